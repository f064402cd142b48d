"""Forks while calls wait in the queue. The arguments are `threads` or `asyncio`, and a prefix of topics.

The test withholds the answers for PREFIX/first, until the parent has printed that its child has ended.
"""

import asyncio
import os
import signal
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from rustyonions_overlay import AsyncClient, Client, OverlayError

kind, prefix = sys.argv[1:]
CALLS = 8


def run_in_child(action: Callable[[], object]) -> None:
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
        print("the child has ended", flush=True)
        return
    signal.alarm(50)
    try:
        action()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def with_threads() -> None:
    client = Client()

    def has_waited_in_queue() -> bool:
        try:
            client.publish(f"{prefix}/first", "", timeout=0.2)
        except OverlayError as error:
            return not error.maybe_accepted
        return False

    def publish_in_child() -> None:
        with ThreadPoolExecutor(CALLS) as pool:
            list(pool.map(client.publish, [f"{prefix}/child"] * CALLS, range(CALLS)))
        client.close()

    with ThreadPoolExecutor(1 + CALLS) as pool:
        first = pool.submit(client.publish, f"{prefix}/first", "", timeout=120)
        while not has_waited_in_queue():
            pass
        calls = [pool.submit(client.publish, f"{prefix}/parent", number, timeout=120) for number in range(CALLS)]
        assert has_waited_in_queue()
        run_in_child(publish_in_child)
        for call in [first, *calls]:
            call.result()


async def with_asyncio() -> None:
    client = AsyncClient()

    async def publish_all(process: str) -> None:
        await asyncio.gather(*(client.publish(f"{prefix}/{process}", number, timeout=120) for number in range(CALLS)))

    async def has_waited_in_queue() -> bool:
        try:
            await client.publish(f"{prefix}/first", "", timeout=0.2)
        except OverlayError as error:
            return not error.maybe_accepted
        return False

    async def publish_in_child() -> None:
        await publish_all("child")
        await client.close()

    first = asyncio.create_task(client.publish(f"{prefix}/first", "", timeout=120))
    while not await has_waited_in_queue():
        pass
    calls = asyncio.create_task(publish_all("parent"))
    assert await has_waited_in_queue()
    run_in_child(lambda: asyncio.run(publish_in_child()))
    await asyncio.gather(first, calls)


# The calls then wait for as long as the first has no answer. A child that kept the queue would hang.
with mock.patch("rustyonions_overlay._calls._MAX_BUSY_TIME", 3600.0):
    if kind == "threads":
        with_threads()
    else:
        asyncio.run(with_asyncio())
