"""A read-through cache whose keys are dropped by messages."""

import inspect
import math
from collections.abc import Awaitable, Callable, Sequence
from enum import Enum
from typing import Generic, TypeVar

from ._encoding import check_seconds, plain
from ._entries import CacheStats, Entries, Entry, Load
from ._outbox import Outbox
from ._process import PerProcess
from ._sidecar import TIMEOUT, Sidecar
from ._waiting import Sleeps, Wake, block, suspend

V = TypeVar("V")

# It limits the harm of an invalidation that never comes.
DEFAULT_TTL = 3600.0

_ASYNC_LOADER = "the loader is asynchronous: use the cache of an AsyncClient"


def _checked_key(key: str, advice: str = "") -> str:
    # With another type, no message could ever name the key.
    if not isinstance(key, str):
        raise TypeError(f"the keys of a cache are strings{advice}")
    return plain(key)


class _BaseCache(Generic[V]):
    def __init__(
        self, sidecar: Sidecar, topic: str, load: object, max_entries: int, ttl: float | None, require_relay: bool
    ) -> None:
        if not callable(load):
            raise TypeError("a cache needs a function that loads a key, as in cache(topic, load)")
        if isinstance(topic, str):
            topic = plain(topic)
        if isinstance(topic, Enum):
            raise TypeError("the topic of a cache is a string: pass the member's value")
        if ttl is not None:
            check_seconds(ttl)
        if max_entries < 1 or (ttl is not None and ttl <= 0):
            raise ValueError("max_entries and ttl must be positive: for entries without an end, pass ttl=None")
        self._is_closed = False

        def new_entries() -> Entries[V]:
            entries = Entries[V](sidecar, topic, max_entries, ttl or math.inf, require_relay=require_relay)
            if self._is_closed:
                entries.close()
            return entries

        self._entries = PerProcess(new_entries)
        self._outbox = PerProcess(lambda: Outbox(sidecar, topic))

    @property
    def current(self) -> bool:
        """Whether the cache is in use. While it is not, each `get` calls the loader."""
        entries = self._entries.get()
        entries.start()
        return entries.current

    @property
    def reason(self) -> str | None:
        """Why the cache is not current, such as "disconnected" or "no_relay". None if it is current."""
        entries = self._entries.get()
        entries.start()
        return entries.reason

    @property
    def stats(self) -> CacheStats:
        """The numbers of hits, misses and bypassed reads so far. A forked process counts from 0."""
        return self._entries.get().stats

    def close(self) -> None:
        """Ends the subscription. From then on, each `get` calls the loader. Invalidations are still sent."""
        self._is_closed = True
        entries = self._entries.get()
        entries.close()
        entries.drop(None)

    def _until_current(self, wake: Wake, timeout: float) -> Sleeps[None]:
        return self._entries.get().until_current("cache", wake, timeout)

    def _invalidate(self, keys: Sequence[str] | None, wake: Wake, timeout: float) -> Sleeps[None]:
        """None stands for all keys."""
        if keys is not None:
            keys = [_checked_key(key, ": pass several as separate arguments, as in invalidate(*keys)") for key in keys]
        self._entries.get().drop(keys)
        return self._outbox.get().send(keys, wake, timeout)


class Cache(_BaseCache[V]):
    """A read-through cache. Any thread may use it, and each process that does gets its own entries."""

    def __init__(
        self,
        sidecar: Sidecar,
        topic: str,
        load: Callable[[str], V],
        max_entries: int,
        ttl: float | None,
        require_relay: bool,
    ) -> None:
        if inspect.iscoroutinefunction(load):
            raise TypeError(_ASYNC_LOADER)
        super().__init__(sidecar, topic, load, max_entries, ttl, require_relay)
        self._load = load

    def get(self, key: str) -> V:
        """Returns the cached value, or else the loader's. Callers that miss the same key share one load."""
        entries = self._entries.get()
        name = key if type(key) is str else _checked_key(key)
        entry = entries.hit(name)
        return self._miss(entries, name, key) if entry is None else entry.value

    def _miss(self, entries: Entries[V], name: str, key: str) -> V:
        outcome: Entry[V] | Load[V] | None = entries.bypass(name)
        if outcome is None:
            outcome = block(lambda wake: entries.share(name, wake))
        if isinstance(outcome, Entry):
            return outcome.value
        with entries.loading(outcome):
            value = self._load(key)
            # A lambda can hide an asynchronous function.
            if inspect.iscoroutine(value):
                value.close()
                raise TypeError(_ASYNC_LOADER)
            return entries.succeed(outcome, value)

    def invalidate(self, *keys: str, timeout: float = TIMEOUT) -> None:
        """Drops the keys here at once, and publishes them for all other replicas. Change the database first.

        If it raises OverlayError, the cache goes on sending the keys, unless the status is 400 or 403.
        """
        block(lambda wake: self._invalidate(keys, wake, timeout))

    def clear(self, *, timeout: float = TIMEOUT) -> None:
        """Does what `invalidate` does, for all keys."""
        block(lambda wake: self._invalidate(None, wake, timeout))

    def wait_until_current(self, timeout: float = TIMEOUT) -> None:
        """Raises OverlayError, with the reason, if the cache is closed or is not current within `timeout` seconds."""
        block(lambda wake: self._until_current(wake, timeout))


class AsyncCache(_BaseCache[V]):
    """A read-through cache with an asynchronous loader. Each process that uses it gets its own entries."""

    def __init__(
        self,
        sidecar: Sidecar,
        topic: str,
        load: Callable[[str], Awaitable[V]],
        max_entries: int,
        ttl: float | None,
        require_relay: bool,
    ) -> None:
        super().__init__(sidecar, topic, load, max_entries, ttl, require_relay)
        self._load = load

    async def get(self, key: str) -> V:
        """Returns the cached value, or else the loader's. Callers that miss the same key share one load."""
        entries = self._entries.get()
        name = key if type(key) is str else _checked_key(key)
        entry = entries.hit(name)
        return await self._miss(entries, name, key) if entry is None else entry.value

    async def _miss(self, entries: Entries[V], name: str, key: str) -> V:
        outcome: Entry[V] | Load[V] | None = entries.bypass(name)
        if outcome is None:
            outcome = await suspend(lambda wake: entries.share(name, wake))
        if isinstance(outcome, Entry):
            return outcome.value
        with entries.loading(outcome):
            loading = self._load(key)
            if not inspect.isawaitable(loading):
                raise TypeError("the cache of an AsyncClient needs an asynchronous loader: define it with async def")
            return entries.succeed(outcome, await loading)

    async def invalidate(self, *keys: str, timeout: float = TIMEOUT) -> None:
        """Drops the keys here at once, and publishes them for all other replicas. Change the database first.

        If it raises OverlayError or is cancelled, the cache goes on sending the keys, unless the status is 400 or 403.
        """
        await suspend(lambda wake: self._invalidate(keys, wake, timeout))

    async def clear(self, *, timeout: float = TIMEOUT) -> None:
        """Does what `invalidate` does, for all keys."""
        await suspend(lambda wake: self._invalidate(None, wake, timeout))

    async def wait_until_current(self, timeout: float = TIMEOUT) -> None:
        """Raises OverlayError, with the reason, if the cache is closed or is not current within `timeout` seconds."""
        await suspend(lambda wake: self._until_current(wake, timeout))
