"""Subscriptions, which resume, skip repeats and unpack."""

import asyncio
import base64
import hashlib
import math
import threading
import time
from abc import ABC, abstractmethod
from collections import OrderedDict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Self

from ._connection import BROKEN, AsyncConnection, Connection, Event, SyncConnection
from ._encoding import PACK, duration, repeated
from ._sidecar import REFUSAL_PAUSE, RETRY_PAUSE, ForkError, OverlayError, Request, Sidecar
from ._signals import raise_if_foreign
from ._stream import doubt_of, reconnect_warning, stream_request

POSITION = "io.rustyonions.overlay.position"
GAP = "io.rustyonions.overlay.gap"
# Repeats are recognised among so many messages.
_MAX_SEEN = 10_000
# A task with waiting events lets the others run after a slice of time. The slice is as long as their last turn, within
# these bounds, so that the task keeps up in a busy loop.
_SHORTEST_SLICE = 0.01
_LONGEST_SLICE = 0.1


@dataclass(frozen=True, kw_only=True, slots=True)
class Message:
    """A message, or one event of a pack. `data` is parsed JSON, `str` for text, or else `bytes`."""

    topic: str
    data: Any
    id: str
    sender: str | None
    traceparent: str | None


@dataclass(frozen=True, kw_only=True, slots=True)
class Gap:
    """Messages are lost, or may be. `topic` is None if it is unknown, and `missed` is a lower bound."""

    topic: str | None
    missed: int


def is_pack(event: Event) -> bool:
    return event.get("datacontenttype") == PACK and isinstance(event.get("data"), list)


def handle_notice(event: Event, connection: Connection) -> None:
    """Handles an event that is neither a message nor a gap. Later sidecars may send other types."""
    if event["type"] == POSITION:
        state = event["data"]
        connection.reason = None if state["current"] else state.get("reason", "behind")
        connection.set_doubt(None if state["current"] else doubt_of(state))
    elif event["type"] == "io.rustyonions.overlay.error":
        raise ConnectionError(event["data"]["detail"])


def _unpack(event: Event) -> list[Message]:
    if is_pack(event):
        items = [(f"{event['id']}.{index}", data) for index, data in enumerate(event["data"])]
    elif "data_base64" in event and "data" not in event:
        items = [(event["id"], base64.b64decode(event["data_base64"]))]
    else:
        items = [(event["id"], event.get("data"))]
    topic = event["overlaytopic"]
    sender = event.get("overlaysender")
    traceparent = event.get("traceparent")
    return [Message(topic=topic, data=data, id=id, sender=sender, traceparent=traceparent) for id, data in items]


class _BaseSubscription[C: Connection](ABC):
    """Everything but I/O."""

    def __init__(self, sidecar: Sidecar, topics: Sequence[str], since: float | None, after: str | None) -> None:
        self._sidecar = sidecar
        self._topics = topics
        self._query = repeated("topic", topics)
        if since is not None:
            self._query.append(("since", duration(since)))
        self._position = after or ""
        self._connection: C | None = None
        self._is_broken = False
        self._closed = threading.Event()
        self._seen: OrderedDict[bytes, None] = OrderedDict()
        # What is left of the last event, and the position after it.
        self._pending: deque[Message | Gap] = deque()
        self._pending_position = ""
        sidecar.adopt(self)

    @abstractmethod
    def close(self) -> object: ...

    @property
    def current(self) -> bool:
        """Whether the subscription is current, and your loop is less than 5 s behind the sidecar."""
        connection = self._connection
        return connection is not None and connection.current and not self._closed.is_set()

    @property
    def reason(self) -> str | None:
        """Why the subscription is not current, such as "partition" or "disconnected". None if it is current."""
        connection = self._usable_connection()
        if connection is None or connection.has_ended or self._closed.is_set():
            return "disconnected"
        return "behind" if connection.is_overdue else connection.reason

    @property
    def position(self) -> str:
        """Pass it as `after` to resume behind the events that you have had. Within a pack, it is before that pack."""
        return self._position

    def _request(self, timeout: float) -> Request:
        return stream_request("/messages", [*self._query, ("after", self._position)], timeout, self._closed)

    def _handle_connected(self, connection: C) -> None:
        self._position = connection.headers["Overlay-Position"]
        self._connection = connection
        self._is_broken = False

    def _usable_connection(self) -> C | None:
        connection = self._connection
        return None if connection is None or connection.is_inherited or self._is_broken else connection

    def _handle(self, event: Event, connection: Connection) -> None:
        # It is set first, so that pending events always have it. An error may lack one.
        self._pending_position = event.get("overlayposition", self._position)
        if "overlaytopic" in event:
            self._handle_message(event)
        elif event["type"] == GAP:
            self._pending.append(Gap(topic=event.get("subject"), missed=event["data"]["missed"]))
        else:
            handle_notice(event, connection)
        if not self._pending:
            self._position = self._pending_position

    def _handle_message(self, event: Event) -> None:
        key = hashlib.sha256(repr((event["overlaytopic"], event["source"], event["id"])).encode()).digest()
        if key in self._seen:
            return
        # A signal handler may raise at any call. The message then comes again, and must not count as a repeat.
        self._pending += _unpack(event)
        self._seen[key] = None
        if len(self._seen) > _MAX_SEEN:
            self._seen.popitem(last=False)

    def _take(self) -> Message | Gap:
        # After a call of `popleft`, a signal handler could raise before the item is returned.
        item = self._pending[0]
        del self._pending[0]
        if not self._pending:
            self._position = self._pending_position
        return item

    def _handle_error(self, error: BaseException) -> float:
        """Returns the pause before the next connection. Raises an error that is the application's, or is final."""
        # A signal handler's exception may have lost bytes or an event too, so reading on resumes from the position.
        self._is_broken = True
        if self._connection:
            self._connection.expire()
        if not isinstance(error, (*BROKEN, OverlayError)):
            raise error
        raise_if_foreign(error)
        if self._closed.is_set() or isinstance(error, ForkError):
            return 0
        # The token's file may be renewed late.
        if isinstance(error, OverlayError) and not (error.status == 401 and self._sidecar.is_token_renewable):
            raise error
        self._sidecar.warn(reconnect_warning(self._topics, error))
        return REFUSAL_PAUSE if isinstance(error, OverlayError) else RETRY_PAUSE


class Subscription(_BaseSubscription[SyncConnection]):
    """An iterator of messages and gaps, for one thread at a time. Any thread may close it."""

    _is_reading = False

    def _connect(self, timeout: float) -> None:
        if self._connection:
            self._connection.close()
        self._handle_connected(self._sidecar.connect(self._request(timeout)))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Message | Gap:
        self._is_reading = True
        try:
            while not self._pending and not self._closed.is_set():
                self._advance()
        finally:
            self._is_reading = False
        if self._closed.is_set():
            self.close()
            raise StopIteration
        return self._take()

    def _advance(self) -> None:
        try:
            if connection := self._usable_connection():
                self._handle(connection.read(), connection)
            else:
                self._connect(math.inf)
        except BaseException as error:
            self._closed.wait(self._handle_error(error))

    def close(self) -> None:
        """Ends the iteration."""
        self._closed.set()
        if connection := self._connection:
            connection.interrupt()
            if not self._is_reading:
                connection.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncSubscription(_BaseSubscription[AsyncConnection]):
    """An asynchronous iterator of messages and gaps, for one task at a time. A cancelled wait loses nothing."""

    _reader: asyncio.Task[None] | None = None
    _slice_ends = 0.0
    # Whether the loop has had a turn since the last event. It outlasts a cancelled wait.
    _has_yielded = False

    async def _connect(self, timeout: float) -> None:
        if self._connection:
            self._connection.close()
        self._handle_connected(await self._sidecar.connect_async(self._request(timeout)))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message | Gap:
        while not self._closed.is_set():
            if self._pending:
                self._has_yielded = False
                return self._take()
            try:
                if time.monotonic() < self._slice_ends and self._handle_waiting():
                    continue
            except BaseException as error:
                await asyncio.sleep(self._handle_error(error))
            await self._end_slice()
        raise StopAsyncIteration

    async def _end_slice(self) -> None:
        began = time.monotonic()
        if self._has_yielded:
            await self._wait_for_reader()
        else:
            # In a busy loop, one turn often brings more events, while the reader would take three.
            self._has_yielded = True
            await asyncio.sleep(0)
        now = time.monotonic()
        self._slice_ends = now + min(max(now - began, _SHORTEST_SLICE), _LONGEST_SLICE)

    def _handle_waiting(self) -> bool:
        """Handles an event that has arrived already, which needs no task. Returns whether there was one."""
        connection = self._usable_connection()
        if connection is None or (self._reader and not self._reader.done()):
            return False
        event = connection.read_waiting()
        if event is not None:
            self._handle(event, connection)
        return event is not None

    async def _wait_for_reader(self) -> None:
        # The reader outlasts a cancelled wait, because a cancelled read of a socket may lose bytes.
        if self._reader is None or self._reader.done():
            self._reader = asyncio.create_task(self._read())
        reader = self._reader
        await asyncio.wait([reader])
        if not reader.cancelled():
            reader.result()

    async def _read(self) -> None:
        while not self._pending and not self._closed.is_set():
            try:
                if connection := self._usable_connection():
                    self._handle(await connection.read_async(), connection)
                else:
                    await self._connect(math.inf)
            except BaseException as error:
                await asyncio.sleep(self._handle_error(error))

    async def close(self) -> None:
        """Ends the iteration."""
        self._closed.set()
        if self._reader and self._reader.cancel():
            await asyncio.wait([self._reader])
        if self._connection:
            self._connection.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
