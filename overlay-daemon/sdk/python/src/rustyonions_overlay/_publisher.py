"""Publishes on one topic in the order of the calls, and packs what has queued up."""

import asyncio
import contextlib
import os
import threading
import time
from collections import deque
from collections.abc import Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Self

from ._encoding import PACK, encode, encode_json, message_headers, segment
from ._process import PerProcess, start_thread
from ._sidecar import ForkError, OverlayError, Request, Sidecar
from ._waiting import Signal

_MAX_QUEUED_EVENTS = 10_000
_MAX_QUEUED_BYTES = 16 << 20
# A pack grows only to this size. A single event may be larger, up to what fits into a message with its brackets.
_PACK_BYTES = 256 << 10
_MAX_EVENT_BYTES = (1 << 20) - 3
# Before the next request, the callers that were just answered get at most so many seconds to publish again.
_MAX_YIELD_TIME = 0.01
# Threads get at most so many turns for that.
_MAX_TURNS = 8


def publish_request(topic: str, body: bytes, content_type: str, headers: dict[str, str], timeout: float) -> Request:
    return Request("POST", f"/topics/{segment(topic)}", timeout, headers | {"Content-Type": content_type}, body)


def foreign_answer(error: Exception) -> OverlayError:
    return OverlayError(f"the answer is not a sidecar's: {error}", None, True)


@dataclass(slots=True)
class _Event:
    body: bytes
    content_type: str
    result: Future[str] | asyncio.Future[str]
    # The event's id or error, on its way to `result`.
    outcome: str | OverlayError = ""


def _settle(events: Sequence[_Event]) -> None:
    """Passes the outcomes to the futures. It wakes each event loop once."""
    of_loops: dict[asyncio.AbstractEventLoop, list[_Event]] = {}
    for event in events:
        if isinstance(event.result, Future):
            _set_results([event])
        else:
            of_loops.setdefault(event.result.get_loop(), []).append(event)
    for loop, of_loop in of_loops.items():
        # The loop may have been closed.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(_set_results, of_loop)


def _set_results(events: Sequence[_Event]) -> None:
    for event in events:
        result = event.result
        if result.done():
            # A task was cancelled while it awaited the result.
            continue
        if isinstance(event.outcome, str):
            result.set_result(event.outcome)
        else:
            result.set_exception(event.outcome)
            # The publisher logs a failure once. asyncio would do it again for each error that nobody has looked at.
            result.exception()


def _wait_for_turn(loop: asyncio.AbstractEventLoop) -> None:
    """Waits until the tasks have run that `_settle` has woken: one turn sets their results, and the next runs them."""
    has_turned = Signal()
    try:
        loop.call_soon_threadsafe(loop.call_soon, has_turned.set)
    except RuntimeError:
        # The loop is closed.
        return
    has_turned.wait(_MAX_YIELD_TIME)


class _Queue:
    """The events of one process. Its thread runs only while there are any, and keeps the process from ending."""

    def __init__(self, sidecar: Sidecar, topic: str, headers: dict[str, str], timeout: float) -> None:
        self._sidecar = sidecar
        self._topic = topic
        self._headers = headers
        self._timeout = timeout
        self._pid = os.getpid()
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._events: deque[_Event] = deque()
        self._bytes = 0
        # The events of the latest request.
        self._batch: list[_Event] = []
        # The event whose call has begun the sending that goes on, or None. It identifies the one `_run` that may send.
        self._opener: _Event | None = None
        # None if that call sends by itself, because no thread may run.
        self._thread: threading.Thread | None = None
        # Why no more events are taken.
        self._refusal: OverlayError | None = None
        self._unreported: OverlayError | None = None
        sidecar.adopt(self)

    def add(self, data: object, result: Future[str] | asyncio.Future[str], *, may_wait: bool) -> None:
        is_binary = isinstance(data, bytes | bytearray | memoryview)
        body, content_type = encode(data) if is_binary else (encode_json(data), PACK)
        if len(body) > _MAX_EVENT_BYTES:
            raise ValueError("an event must be smaller than 1 MiB")
        event = _Event(body, content_type, result)
        try:
            if self._enqueue(event, may_wait=may_wait):
                self._run(event)
        except BaseException:
            # A signal handler has raised, and nobody else would end this call's sending.
            if self._opener is event and not self._thread:
                self._abandon()
            raise

    def _enqueue(self, event: _Event, *, may_wait: bool) -> bool:
        """Returns whether the caller must send."""
        size = len(event.body)
        with self._lock:
            while not self._refusal and self._is_full(size):
                if not may_wait:
                    raise OverlayError("the publisher's queue is full: wait for earlier events first")
                self._refuse_own_thread("wait for its full queue")
                self._changed.wait()
            if self._refusal:
                raise OverlayError(self._refusal.detail, self._refusal.status)
            if not self._opener:
                # If a signal handler raises here, nothing is queued, and a thread that has started ends at once.
                self._thread = start_thread("overlay-publisher", lambda: self._run(event), daemon=False)
                self._opener = event
            self._bytes += size
            self._events.append(event)
            return self._opener is event and not self._thread

    def _abandon(self) -> None:
        """`close` reports no error for this, since that would replace the exception that the caller gets."""
        with self._changed:
            self._opener = None
            self._changed.notify_all()
            self._fail(self._batch, OverlayError("a call of publish was interrupted", None, bool(self._batch)))
            self._batch = []

    def _is_full(self, size: int) -> bool:
        return len(self._events) >= _MAX_QUEUED_EVENTS or self._bytes + size > _MAX_QUEUED_BYTES

    def _refuse_own_thread(self, action: str) -> None:
        """The thread would wait for itself."""
        if threading.current_thread() is self._thread:
            raise RuntimeError(f"a future's callback runs on the publisher's thread, and cannot {action}")

    def close(self) -> None:
        self._refuse_own_thread("close the publisher")
        with self._changed:
            self._refusal = self._refusal or OverlayError("the publisher is closed")
            self._changed.notify_all()
            self._changed.wait_for(lambda: not self._opener)
            error = self._unreported
            self._unreported = None
        if error:
            raise error

    def _run(self, opener: _Event) -> None:
        # Under gevent and eventlet, the thread goes on in a forked process. The events are the parent's.
        while self._pid == os.getpid() and (batch := self._next_batch(opener)):
            try:
                self._send(batch)
            except ForkError:
                return
            except OverlayError as error:
                self._handle_failure(batch, error)
            except Exception as error:
                # In a caller's thread, it may be a signal handler's.
                if not self._thread:
                    raise
                self._handle_failure(batch, foreign_answer(error))

    def _next_batch(self, opener: _Event) -> list[_Event]:
        batch: list[_Event] = []
        size = 0
        with self._changed:
            if self._opener is not opener:
                return []
            self._batch = batch
            while self._events:
                event = self._events[0]
                size += len(event.body) + 1
                if batch and (size > _PACK_BYTES or not batch[0].content_type == event.content_type == PACK):
                    break
                batch.append(self._events.popleft())
                self._bytes -= len(event.body)
            self._changed.notify_all()
            if not batch:
                self._opener = None
        return batch

    def _send(self, batch: list[_Event]) -> None:
        content_type = batch[0].content_type
        is_pack = content_type == PACK
        body = b"[%b]" % b",".join(event.body for event in batch) if is_pack else batch[0].body
        response = self._sidecar.send(publish_request(self._topic, body, content_type, self._headers, self._timeout))
        try:
            id = self._sidecar.read_json(response)["id"]
        except (ValueError, AttributeError, KeyError) as error:
            raise foreign_answer(error) from None
        for index, event in enumerate(batch):
            event.outcome = f"{id}.{index}" if is_pack else str(id)
        _settle(batch)
        if self._thread and self._may_pack_more():
            self._yield_to_callers(batch)

    def _may_pack_more(self) -> bool:
        with self._lock:
            if self._refusal or self._bytes >= _PACK_BYTES:
                return False
            return not self._events or self._events[0].content_type == PACK

    def _yield_to_callers(self, batch: list[_Event]) -> None:
        """Lets the callers of a batch publish again. Otherwise, two halves of them would alternate."""
        result = batch[-1].result
        if not isinstance(result, Future):
            _wait_for_turn(result.get_loop())
            return
        deadline = time.monotonic() + _MAX_YIELD_TIME
        expected = len(self._events) + len(batch)
        for _ in range(_MAX_TURNS):
            count_before = len(self._events)
            time.sleep(0)
            count = len(self._events)
            if count == count_before or count >= expected or time.monotonic() >= deadline:
                return

    def _handle_failure(self, batch: list[_Event], error: OverlayError) -> None:
        self._unreported = self._unreported or error
        self._fail(batch, error)

    def _fail(self, batch: list[_Event], error: OverlayError) -> None:
        unsent = OverlayError(f"an earlier event has failed: {error.detail}", error.status)
        with self._changed:
            queued = self._events
            self._events = deque()
            self._bytes = 0
            # The sidecar may go on trying, so a later event could overtake these.
            if error.maybe_accepted:
                self._refusal = unsent
        self._sidecar.warn(f"publishing on {self._topic} has failed: {error}")
        for event in batch:
            event.outcome = error
        for event in queued:
            event.outcome = unsent
        _settle([*batch, *queued])


class _BasePublisher:
    def __init__(self, sidecar: Sidecar, topic: str, sender: str | None, timeout: float) -> None:
        headers = message_headers(sender, None)
        self._queue = PerProcess(lambda: _Queue(sidecar, topic, headers, timeout))


class Publisher(_BasePublisher):
    """Publishes on one topic, in the order of the calls. Any thread may use it."""

    def publish(self, data: object) -> Future[str]:
        """Queues bytes or JSON, and blocks only while the queue is full. The future has the event's id or error."""
        result: Future[str] = Future()
        # A running future can't be cancelled, and a queued event can't be taken back.
        result.set_running_or_notify_cancel()
        self._queue.get().add(data, result, may_wait=True)
        return result

    def close(self) -> None:
        """Waits for all queued events, and raises the first error that any event has had."""
        self._queue.get().close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncPublisher(_BasePublisher):
    """Publishes on one topic, in the order of the calls."""

    def publish(self, data: object) -> asyncio.Future[str]:
        """Queues bytes or JSON, or raises if the queue is full. You may await the event's id, but need not."""
        result: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._queue.get().add(data, result, may_wait=False)
        return result

    async def close(self) -> None:
        """Waits for all queued events, and raises the first error that any event has had."""
        await asyncio.to_thread(self._queue.get().close)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
