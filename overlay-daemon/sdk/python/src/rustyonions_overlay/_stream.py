"""The connection of a subscription or watch, and the deadline until which it is current."""

import contextlib
import json
import os
import socket
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any
from urllib.parse import urlencode

import httpx

from ._sidecar import REFUSAL_PAUSE, RETRY_PAUSE, SILENCE, TIMEOUT, OverlayError, Request, Sidecar

Event = dict[str, Any]

# An event has at most 6 MiB.
_MAX_LINE_BYTES = 8 << 20
# What ends a connection. Another one may work.
BROKEN = (httpx.RequestError, OSError, ValueError)


def stream_request(path: str, query: list[tuple[str, str]], timeout: float, closed: threading.Event) -> Request:
    headers = {"Accept": "application/x-ndjson", "Connection": "close"}
    path += "?" + urlencode([*query, ("heartbeat", "1s")])
    return Request("GET", path, timeout, headers, is_stream=True, closed=closed)


def reconnect_warning(names: Sequence[str], error: Exception) -> str:
    return f"connecting again for {', '.join(names)}: {str(error) or type(error).__name__}"


class Connection:
    """One response with lines of JSON. The reader takes an event only when it has handled the one before."""

    def __init__(self, response: httpx.Response) -> None:
        self.response = response
        # What the sidecar has said last.
        self.says_current = response.headers.get("Overlay-Current") == "true"
        self._pid = os.getpid()
        self._deadline = time.monotonic() + SILENCE
        self._lines: deque[bytes] = deque()
        self._partial = b""
        self._chunks: Iterator[bytes] | None = None
        self._async_chunks: AsyncIterator[bytes] | None = None

    @property
    def is_inherited(self) -> bool:
        return self._pid != os.getpid()

    @property
    def is_alive(self) -> bool:
        """Once false, it stays false: old heartbeats may be waiting in a buffer, ahead of newer changes."""
        return time.monotonic() < self._deadline and not self.is_inherited

    @property
    def current(self) -> bool:
        return self.says_current and self.is_alive

    def read(self) -> Event:
        self._chunks = self._chunks or self.response.iter_raw()
        while not self._lines:
            self._add(next(self._chunks, None))
        return self._take()

    async def read_async(self) -> Event:
        self._async_chunks = self._async_chunks or self.response.aiter_raw()
        while not self._lines:
            self._add(await anext(self._async_chunks, None))
        return self._take()

    def _add(self, chunk: bytes | None) -> None:
        if chunk is None:
            raise ConnectionError("the sidecar has ended the response")
        *lines, self._partial = (self._partial + chunk).split(b"\n")
        self._lines.extend(lines)
        if len(self._partial) > _MAX_LINE_BYTES:
            raise ValueError("an event is too long")

    def _take(self) -> Event:
        event: Event = json.loads(self._lines.popleft())
        if self.is_alive:
            self._deadline = time.monotonic() + SILENCE
        return event

    def expire(self) -> None:
        self._deadline = 0

    def interrupt(self) -> None:
        """Wakes the thread that reads."""
        self.expire()
        if not self.is_inherited:
            with contextlib.suppress(OSError):
                self.response.extensions["network_stream"].get_extra_info("socket").shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.expire()
        if not self.is_inherited:
            self.response.close()

    async def close_async(self) -> None:
        self.expire()
        if not self.is_inherited:
            await self.response.aclose()


class Follower(ABC):
    """Reads a stream in a thread of its own, and reconnects until it is closed. It belongs to one process."""

    def __init__(self, sidecar: Sidecar, names: Sequence[str]) -> None:
        self.sidecar = sidecar
        self._names = names
        self.closed = threading.Event()
        # Guards the subclass's data too. It is never held during I/O, or while the application's code runs.
        self.lock = threading.Lock()
        self._connection: Connection | None = None
        self._is_started = False
        sidecar.adopt(self)

    @abstractmethod
    def connect(self, timeout: float) -> Connection: ...

    @abstractmethod
    def handle(self, event: Event, connection: Connection) -> None: ...

    @property
    def current(self) -> bool:
        connection = self._connection
        return connection is not None and connection.current and not self.closed.is_set()

    def start(self, connection: Connection | None = None) -> None:
        with self.lock:
            if not self._is_started:
                threading.Thread(target=self._run, args=[connection], name="overlay-follower", daemon=True).start()
                self._is_started = True

    def close(self) -> None:
        self.closed.set()
        if connection := self._connection:
            connection.interrupt()

    def _run(self, connection: Connection | None) -> None:
        while connection or not (self.closed.is_set() or self.sidecar.closed.is_set()):
            pause = RETRY_PAUSE
            try:
                self._follow(connection or self.connect(TIMEOUT))
            except (*BROKEN, OverlayError) as error:
                if isinstance(error, OverlayError):
                    pause = REFUSAL_PAUSE
                if not self.closed.is_set():
                    self.sidecar.warn(reconnect_warning(self._names, error))
            connection = None
            self.closed.wait(pause)

    def _follow(self, connection: Connection) -> None:
        self._connection = connection
        with contextlib.closing(connection):
            while connection.is_alive and not self.closed.is_set():
                self.handle(connection.read(), connection)
