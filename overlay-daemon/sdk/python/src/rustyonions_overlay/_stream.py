"""The request for a stream, and the thread that follows one."""

import contextlib
import math
import os
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from urllib.parse import urlencode

from . import _clock
from ._connection import BROKEN, Connection, Event, SyncConnection
from ._process import LibraryThread, may_leave_threads
from ._sidecar import REFUSAL_PAUSE, RETRY_PAUSE, OverlayError, Request, Sidecar
from ._waiting import Sleeps, Wake, block, is_loop_running

# A warning names at most so many topics or keys.
_MAX_NAMES = 5
# Where no thread may be left, a read waits for so many seconds for a current connection. After a failure, reads don't
# wait during the pause.
_VISIT_TIMEOUT = 1.0
_VISIT_PAUSE = 5.0


def stream_request(path: str, query: list[tuple[str, str]], timeout: float, closed: threading.Event) -> Request:
    headers = {"Accept": "application/x-ndjson", "Connection": "close"}
    if path == "/messages":
        # A line for each event would cost a subscriber nearly half its speed, so the library unpacks.
        headers["Overlay-Packs"] = "whole"
    path += "?" + urlencode([*query, ("heartbeat", "1s")])
    return Request("GET", path, timeout, headers, closed=closed)


def reconnect_warning(names: Sequence[str], error: Exception) -> str:
    listed = ", ".join(map(str, names[:_MAX_NAMES]))
    if len(names) > _MAX_NAMES:
        listed += f" and {len(names) - _MAX_NAMES} more"
    return f"connecting again for {listed}: {str(error) or type(error).__name__}"


def doubt_of(state: Event) -> str:
    """Why the sidecar says that a stream is not current."""
    return str(state.get("detail") or state.get("unknown") or state.get("reason") or "the sidecar says so")


class Follower(ABC):
    """Reads a stream in a thread of its own, and reconnects until it is closed. It belongs to one process.

    That thread needs no lock to handle an event. Python's locks are not fair, so busy threads could starve it.

    Where no thread may be left running, each caller that needs the stream makes a *visit*: a thread reads the stream
    until the caller has what it waits for. The follower then stays current for up to 5 s, without a connection.
    """

    def __init__(self, sidecar: Sidecar, names: Sequence[str]) -> None:
        self.sidecar = sidecar
        self.closed = threading.Event()
        # Until there is a real connection, this one is never current.
        self.connection = Connection({}, 0.0)
        # Why the last connection has ended, or the last attempt has failed.
        self.failure: Exception | None = None
        self.has_connected = False
        self._names = names
        self._pid = os.getpid()
        # The thread that reads holds it.
        self._reading = threading.Lock()
        self._next_visit = 0.0
        self._start_lock = threading.Lock()
        self._is_started = False
        self._waiters: dict[Wake, Callable[[], bool]] = {}
        sidecar.adopt(self)

    @abstractmethod
    def request(self) -> Request:
        """Prepares for a new connection."""

    @abstractmethod
    def handle(self, event: Event, connection: Connection) -> None: ...

    @abstractmethod
    def handle_failure(self, error: Exception) -> None: ...

    def handle_started(self) -> None:  # noqa: B027
        """It is called once, when the lasting thread has started. A visit doesn't count."""

    @property
    def runs_callbacks(self) -> bool:
        return False

    @property
    def current(self) -> bool:
        return _clock.now() < self.connection.current_until

    @property
    def reason(self) -> str | None:
        """Why the stream is not current, in a word."""
        connection = self.connection
        if _clock.now() < connection.current_until:
            return None
        if connection.has_ended or not self.has_connected:
            return "disconnected"
        return "behind" if connection.is_overdue else connection.reason or "behind"

    @property
    def is_closed(self) -> bool:
        # Under gevent and eventlet, the thread goes on in a forked process, and must end there.
        return self.closed.is_set() or self.sidecar.is_closed or self._pid != os.getpid()

    def start(self) -> None:
        if self._is_started or self.is_closed:
            return
        if not may_leave_threads():
            self._catch_up()
            return
        with self._start_lock:
            if not self._is_started:
                # In memory, connecting takes no time, and so a test needs no waiting.
                connection = self._connect(math.inf) if self.sidecar.is_in_memory else None
                self._start_thread(connection, lambda: False, math.inf)
                self._is_started = True
                self.handle_started()

    def close(self) -> None:
        self.closed.set()
        connection = self.connection
        connection.expire()
        if isinstance(connection, SyncConnection):
            connection.interrupt()
        self._wake_waiters()

    def until(self, condition: Callable[[], bool], wake: Wake, deadline: float) -> Sleeps[bool]:
        """Returns false if the deadline passes or the follower is closed first."""
        if not self._is_started and not may_leave_threads():
            return (yield from self._visit(condition, deadline))
        self._waiters[wake] = condition
        try:
            self.start()
            while not condition():
                remaining = deadline - time.monotonic()
                if remaining <= 0 or self.is_closed:
                    return False
                yield remaining
            return True
        finally:
            del self._waiters[wake]

    def until_current(self, name: str, wake: Wake, timeout: float) -> Sleeps[None]:
        if (yield from self.until(lambda: self.current, wake, time.monotonic() + timeout)):
            return
        if self.is_closed:
            raise OverlayError(f"the {name} is closed")
        status = self.failure.status if isinstance(self.failure, OverlayError) else None
        raise OverlayError(f"the {name} is not current after {timeout} s: {self._why_not_current()}", status)

    def _why_not_current(self) -> str:
        if failure := self.failure:
            return failure.detail if isinstance(failure, OverlayError) else str(failure) or type(failure).__name__
        if not self.has_connected:
            return f"no answer from the sidecar at {self.sidecar.url}"
        return self.connection.doubt or "it is over 5 s behind its sidecar, or the sidecar hangs"

    def _wake_waiters(self) -> None:
        for wake, condition in self._waiters.copy().items():
            if condition() or self.is_closed:
                wake()

    def _note_failure(self, error: Exception) -> None:
        self.failure = error

    def _catch_up(self) -> None:
        # A callback would wait for itself, or for the loop that this call blocks.
        is_callback = isinstance(threading.current_thread(), LibraryThread)
        if self.current or is_callback or (self.runs_callbacks and is_loop_running()):
            return
        now = time.monotonic()
        if now >= self._next_visit and not block(lambda _: self._visit(lambda: self.current, now + _VISIT_TIMEOUT)):
            self._next_visit = time.monotonic() + _VISIT_PAUSE

    def _visit(self, condition: Callable[[], bool], deadline: float) -> Sleeps[bool]:
        thread = self._start_thread(None, lambda: condition() or time.monotonic() >= deadline, deadline)
        # A thread can't announce its own end.
        while thread.is_alive():
            yield 0.001
        return condition()

    def _start_thread(
        self, connection: SyncConnection | None, is_done: Callable[[], bool], deadline: float
    ) -> LibraryThread:
        thread = LibraryThread(
            target=self._run, args=[connection, is_done, deadline], name="overlay-follower", daemon=True
        )
        thread.start()
        return thread

    def _run(self, connection: SyncConnection | None, is_done: Callable[[], bool], deadline: float) -> None:
        with self._reading:
            while connection or not (self.is_closed or is_done()):
                try:
                    self._follow(connection or self._connect(deadline), is_done)
                except Exception as error:
                    self._recover(error)
                connection = None
        self._wake_waiters()

    def _connect(self, deadline: float) -> SyncConnection:
        request = self.request()
        request.timeout = min(request.timeout, deadline - time.monotonic())
        request.on_retry = self._note_failure
        request.is_read_promptly = not self.runs_callbacks
        connection = self.sidecar.connect(request)
        self.failure = None
        self.connection = connection
        self.has_connected = True
        # `close` may have missed this connection.
        if self.is_closed:
            connection.expire()
        return connection

    def _follow(self, connection: SyncConnection, is_done: Callable[[], bool]) -> None:
        with contextlib.closing(connection):
            while not self.is_closed:
                if is_done():
                    self.connection = connection.remainder()
                    return
                if self._waiters:
                    self._wake_waiters()
                self.handle(connection.read(), connection)

    def _recover(self, error: Exception) -> None:
        if self.is_closed:
            return
        self._note_failure(error)
        self.handle_failure(error)
        if not self.is_closed:
            is_expected = isinstance(error, (*BROKEN, OverlayError))
            self.sidecar.warn(reconnect_warning(self._names, error), None if is_expected else error)
            self.closed.wait(RETRY_PAUSE if isinstance(error, BROKEN) else REFUSAL_PAUSE)
