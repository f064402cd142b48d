"""The connection of a subscription, watch or cache, and the deadline until which it is current."""

import contextlib
import json
import os
import socket
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Mapping
from typing import Any

import httpx

from ._inbox import SILENCE, AsyncInbox, Inbox

Event = dict[str, Any]

# An event has at most 6 MiB.
_MAX_LINE_BYTES = 8 << 20
# What ends a connection. Another one may work.
BROKEN = (httpx.RequestError, OSError, ValueError)


class Connection:
    """A stream of events. The reader takes an event only when it has handled the one before."""

    def __init__(self, headers: Mapping[str, str], deadline: float) -> None:
        self.headers = headers
        # Why the sidecar has last said that the stream is not current, or None.
        self.doubt = None if headers.get("Overlay-Current") == "true" else "it has not caught up yet"
        # The same in a word, such as "partition". Only position events change it.
        self.reason = None if self.doubt is None else "behind"
        self.has_ended = False
        # The monotonic time. A cache hit reads only this, so it sums up the other members.
        self.current_until = 0.0
        self._pid = os.getpid()
        self._renew(deadline)

    @property
    def is_inherited(self) -> bool:
        return self._pid != os.getpid()

    @property
    def current(self) -> bool:
        return time.monotonic() < self.current_until and not self.is_inherited

    @property
    def is_overdue(self) -> bool:
        return time.monotonic() >= self._deadline

    def set_doubt(self, doubt: str | None) -> None:
        self.doubt = doubt
        self._renew(self._deadline)

    def expire(self) -> None:
        """Ends `current` for good. Any thread may call it."""
        self.has_ended = True
        self.current_until = 0.0

    def _renew(self, deadline: float) -> None:
        self._deadline = deadline
        self.current_until = deadline if self.doubt is None and not self.has_ended else 0.0
        # Another thread may have called `expire` just now.
        if self.has_ended:
            self.current_until = 0.0


class SyncConnection(Connection, ABC):
    @abstractmethod
    def read(self) -> Event: ...

    @abstractmethod
    def interrupt(self) -> None:
        """Wakes the thread that reads."""

    @abstractmethod
    def close(self) -> None: ...


class AsyncConnection(Connection, ABC):
    @abstractmethod
    async def read_async(self) -> Event: ...

    @abstractmethod
    async def close_async(self) -> None: ...


class _Lines(Connection):
    """A response with lines of JSON.

    A line from a buffer proves nothing about the present, so the deadline counts from the line's stamp. A reader that
    has fallen behind keeps its connection, and is current again when it has caught up.
    """

    def __init__(self, response: httpx.Response, inbox: Inbox | AsyncInbox) -> None:
        super().__init__(response.headers, inbox.stamp + SILENCE)
        self._response = response
        self._lines: deque[bytes] = deque()
        self._partial = b""
        # When the reader has found its deadline passed. It must catch up with that time, or `current` would flap.
        self._lapsed_at: float | None = None

    def _add(self, chunk: bytes | None) -> None:
        if chunk is None:
            raise ConnectionError("the sidecar has ended the response")
        *lines, self._partial = (self._partial + chunk).split(b"\n")
        self._lines.extend(lines)
        if len(self._partial) > _MAX_LINE_BYTES:
            raise ValueError("an event is too long")

    def _take(self, inbox: Inbox | AsyncInbox) -> Event:
        event: Event = json.loads(self._lines.popleft())
        if inbox.has_ended:
            self.expire()
        if self._lapsed_at is None and (now := time.monotonic()) >= self._deadline:
            self._lapsed_at = now
        if self._lapsed_at is None or inbox.stamp >= self._lapsed_at:
            self._lapsed_at = None
            self._renew(inbox.stamp + SILENCE)
        return event


class HttpConnection(_Lines, SyncConnection):
    def __init__(self, response: httpx.Response, requested: float) -> None:
        self._inbox = Inbox(response.extensions["network_stream"], requested)
        self._chunks = response.iter_raw()
        super().__init__(response, self._inbox)

    def read(self) -> Event:
        while not self._lines:
            self._add(next(self._chunks, None))
        self._inbox.read_ahead()
        return self._take(self._inbox)

    def interrupt(self) -> None:
        self.expire()
        if not self.is_inherited:
            with contextlib.suppress(OSError):
                self._response.extensions["network_stream"].get_extra_info("socket").shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.expire()
        if not self.is_inherited:
            self._response.close()


class AsyncHttpConnection(_Lines, AsyncConnection):
    def __init__(self, response: httpx.Response, requested: float) -> None:
        self._inbox = AsyncInbox(response.extensions["network_stream"], requested)
        self._chunks = response.aiter_raw()
        super().__init__(response, self._inbox)

    async def read_async(self) -> Event:
        while not self._lines:
            self._add(await anext(self._chunks, None))
        await self._inbox.read_ahead()
        return self._take(self._inbox)

    async def close_async(self) -> None:
        self.expire()
        if not self.is_inherited:
            await self._response.aclose()
