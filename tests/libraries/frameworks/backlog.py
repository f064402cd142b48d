"""Reads a backlog under uvloop, whose transports empty a socket into their buffers. The argument is a topic."""

import asyncio
import contextlib
import os
import socket
import sys
import time

import uvloop
from rustyonions_overlay import AsyncClient, Message

# Together, they are more than one read returns.
COUNT = 24
SIZE = 15_000


def enlarge_receive_buffers() -> None:
    """The kernel does that by itself for a prompt reader, but not reliably."""
    for descriptor in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            connection = socket.socket(fileno=int(descriptor))
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2 << 20)
            connection.detach()


async def main(topic: str) -> None:
    async with AsyncClient() as client, await client.subscribe(topic) as subscription:
        enlarge_receive_buffers()
        for _ in range(COUNT):
            await client.publish(topic, {"at": time.monotonic(), "text": "x" * SIZE})
        await asyncio.sleep(8)
        for _ in range(COUNT):
            reason = subscription.reason
            message = await anext(subscription)
            assert isinstance(message, Message)
            assert reason == "behind", f"{reason} before a message from {time.monotonic() - message.data['at']} s ago"
            await asyncio.sleep(0.06)


uvloop.run(main(sys.argv[1]))
