"""A read-through cache whose keys are dropped by messages."""

import inspect
import math
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Generic, TypeVar

from ._encoding import JSON, check_seconds, encode_json
from ._process import PerProcess
from ._publisher import publish_request
from ._sidecar import TIMEOUT, OverlayError, Request, Sidecar
from ._stream import Connection, Event, Follower, stream_request
from ._subscription import GAP, handle_notice, is_pack

V = TypeVar("V")

_ASYNC_LOADER = "the loader is asynchronous: use the cache of an AsyncClient"


def _check_key(key: str, advice: str = "") -> None:
    # With another type, no message could ever name the key.
    if not isinstance(key, str):
        raise TypeError(f"the keys of a cache are strings{advice}")


def _invalidated_keys(event: Event) -> list[str] | None:
    """Returns None unless the message is an array of strings, or a pack of such arrays and strings."""
    keys = event.get("data")
    if is_pack(event):
        keys = [key for item in event["data"] for key in (item if isinstance(item, list) else [item])]
    return keys if isinstance(keys, list) and all(isinstance(key, str) for key in keys) else None


@dataclass(slots=True)
class _Entry(Generic[V]):
    value: V
    expires: float


class _Entries(Follower, Generic[V]):
    """The cache of one process. When it is full, it evicts the least recently used entry."""

    def __init__(self, sidecar: Sidecar, topic: str, max_entries: int, ttl: float) -> None:
        super().__init__(sidecar, [topic])
        self._topic = topic
        self._max_entries = max_entries
        self._ttl = ttl
        self._position = ""
        self._entries: OrderedDict[str, _Entry[V]] = OrderedDict()
        # A ticket for each key that is being loaded. An invalidation removes it, so that the result is not kept.
        self._tickets: dict[str, object] = {}

    def connect(self, timeout: float) -> Connection:
        if not self._position:
            self.drop(None)
        query = [("topic", self._topic), ("after", self._position)]
        try:
            return Connection(self.sidecar.send(stream_request("/messages", query, timeout, self.closed)))
        except OverlayError as error:
            # After a rollback, the sidecar may not understand the position.
            if error.status == 400:
                self._position = ""
            raise

    def handle(self, event: Event, connection: Connection) -> None:
        # Repeats are not skipped, because a publisher may use an id again.
        if "overlaytopic" in event:
            self.drop(_invalidated_keys(event))
        elif event["type"] == GAP:
            self.drop(None)
        else:
            handle_notice(event, connection)
        self._position = event["overlayposition"]

    def drop(self, keys: Sequence[str] | None) -> None:
        """None stands for all keys."""
        with self.lock:
            if keys is None:
                self._entries.clear()
                self._tickets.clear()
            for key in keys or ():
                self._entries.pop(key, None)
                self._tickets.pop(key, None)

    def find(self, key: str) -> _Entry[V] | None:
        self.start()
        with self.lock:
            entry = self._entries.get(key) if self.current else None
            if entry is None or entry.expires <= time.monotonic():
                return None
            self._entries.move_to_end(key)
            return entry

    @contextmanager
    def loading(self, key: str) -> Iterator[Callable[[V], V]]:
        """Surrounds a load. The function that it yields keeps the result, unless an invalidation has come meanwhile."""
        expires = time.monotonic() + self._ttl
        with self.lock:
            if self.current:
                ticket = self._tickets.setdefault(key, object())
            else:
                # This load may see a newer value, and the cache must not go back to an older one afterwards.
                self._entries.pop(key, None)
                self._tickets.pop(key, None)
                ticket = object()

        def keep(value: V) -> V:
            with self.lock:
                if self._tickets.get(key) is ticket:
                    self._entries[key] = _Entry(value, expires)
                    self._entries.move_to_end(key)
                if len(self._entries) > self._max_entries:
                    self._entries.popitem(last=False)
            return value

        try:
            yield keep
        finally:
            with self.lock:
                if self._tickets.get(key) is ticket:
                    del self._tickets[key]


class _BaseCache(Generic[V]):
    def __init__(self, sidecar: Sidecar, topic: str, load: object, max_entries: int, ttl: float | None) -> None:
        if not callable(load):
            raise TypeError("a cache needs a function that loads a key, as in cache(topic, load)")
        if ttl is not None:
            check_seconds(ttl)
        if max_entries < 1 or (ttl is not None and ttl <= 0):
            raise ValueError("max_entries and ttl must be positive")
        self._sidecar = sidecar
        self._topic = topic
        self._entries = PerProcess(lambda: _Entries[V](sidecar, topic, max_entries, ttl or math.inf))

    @property
    def current(self) -> bool:
        """Whether the cache is in use. While it is not, each `get` calls the loader."""
        entries = self._entries.get()
        entries.start()
        return entries.current

    def close(self) -> None:
        """Ends the subscription. From then on, each `get` calls the loader."""
        entries = self._entries.get()
        entries.close()
        entries.drop(None)

    def _find(self, key: str) -> _Entry[V] | None:
        _check_key(key)
        return self._entries.get().find(key)

    def _begin_invalidation(self, keys: Sequence[str], timeout: float) -> Request:
        for key in keys:
            _check_key(key, ": pass several as separate arguments, as in invalidate(*keys)")
        self._entries.get().drop(keys)
        return publish_request(self._topic, encode_json(keys), JSON, {}, timeout)


class Cache(_BaseCache[V]):
    """A read-through cache. Any thread may use it, and each process that does gets its own entries."""

    def __init__(
        self, sidecar: Sidecar, topic: str, load: Callable[[str], V], max_entries: int, ttl: float | None
    ) -> None:
        if inspect.iscoroutinefunction(load):
            raise TypeError(_ASYNC_LOADER)
        super().__init__(sidecar, topic, load, max_entries, ttl)
        self._load = load

    def get(self, key: str) -> V:
        """Returns the cached value, or else the loader's."""
        if entry := self._find(key):
            return entry.value
        with self._entries.get().loading(key) as keep:
            value = self._load(key)
            # A lambda can hide an asynchronous function.
            if inspect.iscoroutine(value):
                value.close()
                raise TypeError(_ASYNC_LOADER)
            return keep(value)

    def invalidate(self, *keys: str, timeout: float = TIMEOUT) -> None:
        """Drops the keys here at once, and publishes them for all other replicas. Change the database first."""
        self._sidecar.send(self._begin_invalidation(keys, timeout))


class AsyncCache(_BaseCache[V]):
    """A read-through cache with an asynchronous loader. Each process that uses it gets its own entries."""

    def __init__(
        self, sidecar: Sidecar, topic: str, load: Callable[[str], Awaitable[V]], max_entries: int, ttl: float | None
    ) -> None:
        super().__init__(sidecar, topic, load, max_entries, ttl)
        self._load = load

    async def get(self, key: str) -> V:
        """Returns the cached value, or else the loader's."""
        if entry := self._find(key):
            return entry.value
        with self._entries.get().loading(key) as keep:
            return keep(await self._load(key))

    async def invalidate(self, *keys: str, timeout: float = TIMEOUT) -> None:
        """Drops the keys here at once, and publishes them for all other replicas. Change the database first."""
        await self._sidecar.send_async(self._begin_invalidation(keys, timeout))
