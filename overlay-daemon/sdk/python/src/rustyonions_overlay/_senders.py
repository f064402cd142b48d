"""Runs the queue of calls with threads, or in an event loop: how a caller waits, and where a sender runs."""

import asyncio
import math
import sys
import threading
import time
from collections import deque
from contextvars import Context
from functools import partial

from ._calls import Queue
from ._pool import Pool
from ._process import warn
from ._shared_request import Call, Route, SharedRequest
from ._tcp import GRACE_TURNS, complete
from ._waiting import Signal, Sleeps
from ._worker import Worker

# A thread that waits looks so often, in seconds, whether a fork or a signal handler has left it without a sender.
_CHECK_INTERVAL = 1.0
# A busy queue alternates between two threads. Further ones serve requests that hang or that overflow.
_MAX_IDLE_WORKERS = 8
# Event loops refuse an infinite delay.
_LONGEST_ALARM = 3600.0


class _ThreadCall(Call):
    __slots__ = ("woken",)

    woken: Signal

    def wake(self) -> None:
        self.woken.set()


class _ThreadQueue(Queue[_ThreadCall]):
    """Each sender has a thread of the library, where no signal handler raises and no caller's timeout strikes."""

    _MAX_YIELDS = 8

    def __init__(self, route: Route, pool: Pool) -> None:
        super().__init__(route, pool)
        self._idle_workers: deque[Worker] = deque(maxlen=_MAX_IDLE_WORKERS)

    def _new_call(self, frame: bytes, deadline: float, owner: object) -> _ThreadCall:
        call = _ThreadCall(frame, deadline, owner)
        call.woken = Signal()
        return call

    async def _wait(self, call: _ThreadCall) -> None:
        # No other thread runs while the interpreter is finalized.
        while not sys.is_finalizing():
            remaining = call.deadline - time.monotonic()
            if remaining <= 0 or call.woken.wait(min(remaining, _CHECK_INTERVAL)):
                return
            if self._is_inherited or (call.request and call.request.is_overdue):
                return

    def _start_sender(self, request: SharedRequest) -> bool:
        try:
            worker = self._idle_workers.pop()
        except IndexError:
            worker = Worker("overlay-calls")
        return worker.submit(lambda: self._run_sender(request, worker))

    def _run_sender(self, request: SharedRequest, worker: Worker) -> None:
        woken = Signal()
        try:
            if calls := _sleep_through(self.gather(request, woken.set), woken):
                complete(self.send(request, calls))
        except Exception as error:
            warn("a shared request has failed", error)
        finally:
            self.finish(request)
        self._idle_workers.append(worker)


def _sleep_through(sleeps: Sleeps[list[Call]], woken: Signal) -> list[Call]:
    while True:
        try:
            seconds = next(sleeps)
        except StopIteration as end:
            calls: list[Call] = end.value
            return calls
        if seconds:
            woken.wait(seconds)
        else:
            time.sleep(0)


class ThreadQueues:
    """The queues for reads and for writes that all threads share."""

    def __init__(self, route: Route, pool: Pool) -> None:
        self._reads = _ThreadQueue(route, pool)
        self._writes = _ThreadQueue(route, pool)

    def of(self, method: str) -> _ThreadQueue:
        return self._reads if method == "GET" else self._writes


class _TaskCall(Call):
    __slots__ = ("woken",)

    woken: asyncio.Future[None]

    def wake(self) -> None:
        try:
            if not self.woken.done():
                self.woken.set_result(None)
        except RuntimeError:
            # A loop may be closed without cancelling its tasks.
            if not self.woken.get_loop().is_closed():
                raise

    @property
    def is_leaving(self) -> bool:
        return self.woken.done()


class _LoopQueue(Queue[_TaskCall]):
    """It belongs to one event loop. One timer serves the deadlines of all its calls."""

    _MAX_YIELDS = 1

    def __init__(self, route: Route, pool: Pool, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(route, pool)
        self.loop = loop
        # The loop has only weak references to its tasks.
        self.tasks: set[asyncio.Task[None]] = set()
        self._waiting: set[_TaskCall] = set()
        self._alarm: asyncio.Handle | None = None
        self._alarm_at = math.inf

    def _new_call(self, frame: bytes, deadline: float, owner: object) -> _TaskCall:
        call = _TaskCall(frame, deadline, owner)
        call.woken = self.loop.create_future()
        return call

    async def _wait(self, call: _TaskCall) -> None:
        try:
            self._waiting.add(call)
            if call.deadline < self._alarm_at:
                self._set_alarm(call.deadline)
            await call.woken
        finally:
            self._waiting.discard(call)
            if not self._waiting:
                self._set_alarm(math.inf)

    def _set_alarm(self, deadline: float) -> None:
        self._alarm_at = math.inf
        if self._alarm:
            self._alarm.cancel()
            self._alarm = None
        if deadline < math.inf:
            delay = min(deadline - time.monotonic(), _LONGEST_ALARM)
            self._alarm = self.loop.call_later(delay, self._handle_alarm, GRACE_TURNS, context=Context())
            self._alarm_at = deadline

    def _handle_alarm(self, turns: int) -> None:
        if turns:
            self._alarm = self.loop.call_soon(self._handle_alarm, turns - 1)
            return
        now = time.monotonic()
        later = [call.deadline for call in self._waiting if call.deadline > now]
        self._set_alarm(min(later, default=math.inf))
        for call in self._waiting.copy():
            if call.deadline <= now:
                call.wake()

    def _start_sender(self, request: SharedRequest) -> bool:
        _LoopSender(self, request).wake()
        return True


class _LoopSender:
    """It gathers in callbacks, and has a task only while callers wait for it. So a loop may end with its last call.

    It runs in an empty context, since it works for no single caller.
    """

    def __init__(self, queue: _LoopQueue, request: SharedRequest) -> None:
        self._queue = queue
        self._request = request
        self._sleeps = queue.gather(request, self.wake)
        self._next_step: asyncio.Handle | None = None

    def wake(self) -> None:
        if self._next_step:
            self._next_step.cancel()
        if not self._queue.loop.is_closed():
            self._next_step = self._queue.loop.call_soon(self._step, context=Context())

    def _step(self) -> None:
        self._next_step = None
        try:
            self._advance()
        except BaseException:
            # A signal handler has raised.
            self._queue.finish(self._request)
            raise

    def _advance(self) -> None:
        loop = self._queue.loop
        try:
            seconds = next(self._sleeps)
        except StopIteration as end:
            calls: list[Call] = end.value
        else:
            self._next_step = loop.call_later(seconds, self._step) if seconds else loop.call_soon(self._step)
            return
        if not calls:
            self._queue.finish(self._request)
            return
        task = loop.create_task(self._queue.send(self._request, calls), name="overlay-calls", context=Context())
        self._queue.tasks.add(task)
        # Unlike a `finally`, this also runs for a task that is cancelled before its first step.
        task.add_done_callback(self._handle_done)
        self._request.cancel_sender = partial(_cancel, task)

    def _handle_done(self, task: asyncio.Task[None]) -> None:
        self._queue.tasks.discard(task)
        self._queue.finish(self._request)


def _cancel(task: asyncio.Task[None]) -> None:
    if not task.get_loop().is_closed():
        task.cancel()


class LoopQueues(threading.local):
    """The queues for reads and for writes of the event loop that each thread has run last."""

    def __init__(self, route: Route, pool: Pool) -> None:
        self._route = route
        self._pool = pool
        self._by_is_read: dict[bool, _LoopQueue] = {}

    def of(self, method: str) -> _LoopQueue:
        loop = asyncio.get_running_loop()
        is_read = method == "GET"
        queue = self._by_is_read.get(is_read)
        if queue is None or queue.loop is not loop:
            queue = self._by_is_read[is_read] = _LoopQueue(self._route, self._pool, loop)
        return queue
