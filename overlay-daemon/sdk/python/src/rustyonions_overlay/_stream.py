"""The request for a stream, and the thread that follows one."""

import contextlib
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from urllib.parse import urlencode

from ._connection import BROKEN, Connection, Event, SyncConnection
from ._process import LibraryThread
from ._sidecar import REFUSAL_PAUSE, RETRY_PAUSE, OverlayError, Request, Sidecar
from ._waiting import Sleeps, Wake


def stream_request(path: str, query: list[tuple[str, str]], timeout: float, closed: threading.Event) -> Request:
    headers = {"Accept": "application/x-ndjson", "Connection": "close"}
    path += "?" + urlencode([*query, ("heartbeat", "1s")])
    return Request("GET", path, timeout, headers, closed=closed)


def reconnect_warning(names: Sequence[str], error: Exception) -> str:
    return f"connecting again for {', '.join(map(str, names))}: {str(error) or type(error).__name__}"


def doubt_of(state: Event) -> str:
    """Why the sidecar says that a stream is not current."""
    return str(state.get("detail") or state.get("unknown") or state.get("reason") or "the sidecar says so")


class Follower(ABC):
    """Reads a stream in a thread of its own, and reconnects until it is closed. It belongs to one process.

    That thread needs no lock to handle an event. Python's locks are not fair, so busy threads could starve it.
    """

    def __init__(self, sidecar: Sidecar, names: Sequence[str]) -> None:
        self.sidecar = sidecar
        self.closed = threading.Event()
        # Until there is a real connection, this one is never current.
        self.connection = Connection({}, 0.0)
        # Why the last connection has ended, or the last attempt has failed.
        self.failure: Exception | None = None
        self._names = names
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

    @property
    def runs_callbacks(self) -> bool:
        return False

    @property
    def current(self) -> bool:
        return time.monotonic() < self.connection.current_until

    @property
    def reason(self) -> str | None:
        """Why the stream is not current, in a word."""
        connection = self.connection
        if time.monotonic() < connection.current_until:
            return None
        if connection.has_ended or not self.has_connected:
            return "disconnected"
        return "behind" if connection.is_overdue else connection.reason or "behind"

    @property
    def has_connected(self) -> bool:
        return isinstance(self.connection, SyncConnection)

    @property
    def is_closed(self) -> bool:
        return self.closed.is_set() or self.sidecar.is_closed

    def start(self) -> None:
        if self._is_started or self.is_closed:
            return
        with self._start_lock:
            if not self._is_started:
                # In memory, connecting takes no time, and so a test needs no waiting.
                connection = self._connect() if self.sidecar.is_in_memory else None
                LibraryThread(target=self._run, args=[connection], name="overlay-follower", daemon=True).start()
                self._is_started = True

    def close(self) -> None:
        self.closed.set()
        connection = self.connection
        if isinstance(connection, SyncConnection):
            connection.interrupt()
        self._wake_waiters()

    def until(self, condition: Callable[[], bool], wake: Wake, deadline: float) -> Sleeps[bool]:
        """Returns false if the deadline passes or the follower is closed first."""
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

    def _run(self, connection: SyncConnection | None) -> None:
        while connection or not self.is_closed:
            try:
                self._follow(connection or self._connect())
            except Exception as error:
                self._recover(error)
            connection = None
        self._wake_waiters()

    def _connect(self) -> SyncConnection:
        request = self.request()
        request.on_retry = self._note_failure
        request.is_read_promptly = not self.runs_callbacks
        connection = self.sidecar.connect(request)
        self.failure = None
        self.connection = connection
        # `close` may have missed this connection.
        if self.is_closed:
            connection.expire()
        return connection

    def _follow(self, connection: SyncConnection) -> None:
        with contextlib.closing(connection):
            while not self.is_closed:
                if self._waiters:
                    self._wake_waiters()
                self.handle(connection.read(), connection)

    def _recover(self, error: Exception) -> None:
        if self.is_closed:
            return
        self.failure = error
        self.handle_failure(error)
        if not self.is_closed:
            is_expected = isinstance(error, (*BROKEN, OverlayError))
            self.sidecar.warn(reconnect_warning(self._names, error), None if is_expected else error)
            self.closed.wait(RETRY_PAUSE if isinstance(error, BROKEN) else REFUSAL_PAUSE)
