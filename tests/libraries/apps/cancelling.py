"""Cancels calls of an AsyncClient after each number of turns of the event loop, and counts the sockets that stay."""

import asyncio
import contextlib
import gc
import os
import sys
import time
from pathlib import Path

from rustyonions_overlay import AsyncClient


def sockets():
    count = 0
    for file in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            count += os.readlink(file).startswith("socket:")
    return count


async def cancel_after(turns, call):
    """Returns whether the call was still running."""
    task = asyncio.create_task(call)
    for _ in range(turns):
        # The sidecar gets time to answer, so that a call needs only a few turns.
        time.sleep(0.002)
        await asyncio.sleep(0)
    is_cancelled = task.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        if hasattr(result := await task, "__aexit__"):
            await result.close()
    return is_cancelled


async def main(name):
    before = sockets()
    async with AsyncClient() as client:
        for call in [client.get, client.subscribe] * 3:
            turns = 1
            while await cancel_after(turns, call(name)):
                turns += 1
        await client.get(name, timeout=60)
        # A few idle connections may stay for the next calls.
        deadline = time.monotonic() + 30
        while sockets() > before + 3:
            assert time.monotonic() < deadline, f"{sockets() - before} sockets are open"
            await asyncio.sleep(0.05)


# A socket must not stay open until a collection finds it.
gc.disable()
asyncio.run(main(sys.argv[1]))
