"""The connection of a subscription, watch or cache, and the deadline until which it is current."""

import json
import os
from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Any

from . import _clock
from ._channel import Channel
from ._inbox import SILENCE, Inbox
from ._tcp import complete

type Event = dict[str, Any]

# What ends a connection. Another one may work.
BROKEN = (OSError, ValueError)


class Connection:
    """A stream of events. The reader takes an event only when it has handled the one before."""

    def __init__(self, headers: Mapping[str, str], deadline: float) -> None:
        self.headers = headers
        # Why the sidecar has last said that the stream is not current, or None.
        self.doubt = None if headers.get("Overlay-Current") == "true" else "it has not caught up yet"
        # The same in a word, such as "partition". Only position events change it.
        self.reason = None if self.doubt is None else "behind"
        self.has_ended = False
        # A time of `_clock`. A cache hit reads only this, so it sums up the other members.
        self.current_until = 0.0
        self._pid = os.getpid()
        self._renew(deadline)

    @property
    def is_inherited(self) -> bool:
        return self._pid != os.getpid()

    @property
    def current(self) -> bool:
        return _clock.now() < self.current_until and not self.is_inherited

    @property
    def is_overdue(self) -> bool:
        return _clock.now() >= self._deadline

    def set_doubt(self, doubt: str | None) -> None:
        self.doubt = doubt
        self._renew(self._deadline)

    def expire(self) -> None:
        """Ends `current` for good. Any thread may call it."""
        self.has_ended = True
        self.current_until = 0.0

    def remainder(self) -> Connection:
        """Returns what stays true after this connection is closed: that its reader is current until the deadline."""
        remainder = Connection(self.headers, self._deadline)
        remainder.has_ended = self.has_ended
        remainder.set_doubt(self.doubt)
        return remainder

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

    def read_waiting(self) -> Event | None:
        """Returns an event if that needs no waiting. No `read_async` may be running."""
        return None

    @abstractmethod
    def close(self) -> None:
        """No `read_async` may be running."""


class _Lines(Connection):
    """A response with lines of JSON.

    A line from a buffer proves nothing about the present, so the deadline counts from the line's stamp. A reader that
    has fallen behind keeps its connection, and is current again when it has caught up.
    """

    def __init__(self, channel: Channel, requested: float) -> None:
        super().__init__(channel.reader.response.headers, requested + SILENCE)
        self._socket = channel.socket
        self._inbox = Inbox(channel, requested)
        # When the reader has found its deadline passed. It must catch up with that time, or `current` would flap.
        self._lapsed_at: float | None = None

    def _take(self) -> Event:
        line, stamp = self._inbox.take()
        event: Event = json.loads(line)
        if self._inbox.end:
            self.expire()
        if self._lapsed_at is None and (now := _clock.now()) >= self._deadline:
            self._lapsed_at = now
        if self._lapsed_at is None or stamp >= self._lapsed_at:
            self._lapsed_at = None
            self._renew(stamp + SILENCE)
        return event

    def close(self) -> None:
        self.expire()
        self._socket.close()


class HttpConnection(_Lines, SyncConnection):
    def read(self) -> Event:
        complete(self._inbox.wait_for_line())
        return self._take()

    def interrupt(self) -> None:
        self.expire()
        self._socket.interrupt()


class AsyncHttpConnection(_Lines, AsyncConnection):
    async def read_async(self) -> Event:
        await self._inbox.wait_for_line()
        return self._take()

    def read_waiting(self) -> Event | None:
        return self._take() if self._inbox.has_line() else None
