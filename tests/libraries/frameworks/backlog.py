"""Reads a backlog under uvloop, whose transports empty a socket into their buffers. The argument is a topic."""

import asyncio
import sys
import time

import uvloop
from rustyonions_overlay import AsyncClient, Message

COUNT = 100


async def publish(client: AsyncClient, topic: str) -> None:
    for _ in range(COUNT):
        await client.publish(topic, {"at": time.monotonic(), "text": "x" * 15_000})


async def main(topic: str) -> None:
    async with AsyncClient() as client, await client.subscribe(topic) as subscription:
        # A prompt reader makes the kernel's buffer grow.
        await publish(client, topic)
        for _ in range(COUNT):
            await anext(subscription)
        await publish(client, topic)
        await asyncio.sleep(8)
        for _ in range(COUNT):
            reason = subscription.reason
            message = await anext(subscription)
            assert isinstance(message, Message)
            assert reason == "behind", f"{reason} before a message from {time.monotonic() - message.data['at']} s ago"
            await asyncio.sleep(0.02)


uvloop.run(main(sys.argv[1]))
