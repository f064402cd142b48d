"""Waits that are written once, for threads and for asyncio.

A wait is a generator function. It takes a function that wakes it, which any thread may call. It yields the longest time
for which it wants to sleep, checks its condition again after each sleep, and returns its result.
"""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Generator

type Wake = Callable[[], None]
type Sleeps[T] = Generator[float, None, T]

# Locks and event loops refuse an infinite timeout.
_LONGEST_SLEEP = 3600.0


class Signal:
    """An event for one waiter, which each wait clears. It costs a fraction of a `threading.Event`."""

    def __init__(self) -> None:
        self._unset = threading.Lock()
        self._unset.acquire()

    def set(self) -> None:
        # It may be set already.
        with contextlib.suppress(RuntimeError):
            self._unset.release()

    def wait(self, seconds: float) -> bool:
        return self._unset.acquire(timeout=min(max(seconds, 0), _LONGEST_SLEEP))


def block[T](wait: Callable[[Wake], Sleeps[T]]) -> T:
    """Runs a wait in this thread."""
    woken = Signal()
    with contextlib.closing(wait(woken.set)) as sleeps:
        while True:
            try:
                seconds = next(sleeps)
            except StopIteration as end:
                result: T = end.value
                return result
            woken.wait(seconds)


async def suspend[T](wait: Callable[[Wake], Sleeps[T]]) -> T:
    """Runs a wait in this task. It needs no thread of the loop's executor, which may be busy."""
    loop = asyncio.get_running_loop()
    woken = asyncio.Event()

    def wake() -> None:
        # The loop may have been closed without cancelling its tasks.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(woken.set)

    with contextlib.closing(wait(wake)) as sleeps:
        while True:
            try:
                seconds = next(sleeps)
            except StopIteration as end:
                result: T = end.value
                return result
            timer = loop.call_later(min(seconds, _LONGEST_SLEEP), woken.set)
            try:
                await woken.wait()
            finally:
                timer.cancel()
            woken.clear()


def is_loop_running() -> bool:
    """Whether blocking this thread would block an event loop."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
