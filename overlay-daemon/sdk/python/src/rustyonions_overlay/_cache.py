"""A read-through cache whose keys are dropped by messages."""

import inspect
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from enum import Enum
from os import getpid

from ._encoding import check_seconds, plain
from ._entries import Entries
from ._outbox import Outbox
from ._process import PerProcess
from ._sidecar import TIMEOUT, Sidecar
from ._waiting import Sleeps, Wake, block, suspend
from ._watch import matches

# It limits the harm of an invalidation that never comes.
DEFAULT_TTL = 3600.0

_ASYNC_LOADER = "the loader is asynchronous: use the cache of an AsyncClient"


@dataclass(frozen=True, slots=True)
class CacheStats:
    """What a cache has done in this process. Each key of a read counts once under one of the first three.

    Comparisons look only at those three.
    """

    hits: int
    # A miss may have shared another caller's load.
    misses: int
    # The cache was not current, or was read from within another cache's loader.
    bypassed: int
    # How many it has now.
    entries: int = field(default=0, compare=False)
    # The entries that `max_entries` has pushed out.
    evictions: int = field(default=0, compare=False)
    # The calls of either loader.
    loads: int = field(default=0, compare=False)
    # How often it was emptied while it had entries.
    flushes: int = field(default=0, compare=False)
    # The invalidated keys that the mesh has yet to accept. A `clear` counts as one.
    unsent_keys: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True)
class Settings:
    max_entries: int
    ttl: float | None
    require_relay: bool

    def __post_init__(self) -> None:
        if self.ttl is not None:
            check_seconds(self.ttl)
        if self.max_entries < 1 or (self.ttl is not None and self.ttl <= 0):
            raise ValueError("max_entries and ttl must be positive: for entries without an end, pass ttl=None")


def _checked_key(key: str, advice: str = "") -> str:
    # With another type, no message could ever name the key.
    if not isinstance(key, str):
        raise TypeError(f"the keys of a cache are strings{advice}")
    return plain(key)


def _by_name(keys: Iterable[str]) -> dict[str, str]:
    """Returns each key once, under its plain string. Loaders get a key as the caller has passed it."""
    if isinstance(keys, str):
        raise TypeError("get_many takes a list of keys: for one key, call get")
    return {_checked_key(key): key for key in keys}


def _checked_values[V](values: Mapping[str, V], names: list[str]) -> dict[str, V]:
    if not isinstance(values, Mapping):
        raise TypeError("load_many must return a dict from each key to its value")
    # With the numbers of a database, or another spelling, a key would seem to be absent.
    checked = {_checked_key(key, ": convert those that load_many returns"): value for key, value in values.items()}
    lacking = [name for name in names if name not in checked]
    if lacking and (added := checked.keys() - names):
        raise ValueError(
            f'the result of load_many lacks the key "{min(lacking)}" and adds "{min(added)}": '
            "return only the keys that it was given, in the same spelling"
        )
    return checked


def _synchronous[T](result: T) -> T:
    # A lambda can hide an asynchronous function.
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(_ASYNC_LOADER)
    return result


def _asynchronous[T](result: Awaitable[T]) -> Awaitable[T]:
    if not inspect.isawaitable(result):
        raise TypeError("the cache of an AsyncClient needs an asynchronous loader: define it with async def")
    return result


def _hits[V](entries: Entries[V], names: Iterable[str]) -> dict[str, V]:
    return {name: entry.value for name in names if (entry := entries.hit(name))}


class _BaseCache[V]:
    def __init__(self, sidecar: Sidecar, topic: str, load: object, load_many: object, settings: Settings) -> None:
        if not callable(load):
            raise TypeError("a cache needs a function that loads a key, as in cache(topic, load)")
        if load_many is not None and not callable(load_many):
            raise TypeError("load_many must be a function that loads a list of keys")
        if isinstance(topic, str):
            topic = plain(topic)
        if isinstance(topic, Enum):
            raise TypeError("the topic of a cache is a string: pass the member's value")
        # One topic's relay would vouch for all the others.
        if settings.require_relay and topic.endswith("*"):
            raise TypeError("a cache that requires a relay needs that relay's topic, and no prefix")
        self._sidecar = sidecar
        self._topic = topic
        self._is_closed = False

        def new_entries() -> Entries[V]:
            ttl = settings.ttl or math.inf
            entries = Entries[V](sidecar, topic, settings.max_entries, ttl, require_relay=settings.require_relay)
            if self._is_closed:
                entries.close()
            return entries

        self._entries = PerProcess(new_entries)
        self._outbox = PerProcess(lambda: Outbox(sidecar, topic))

    @property
    def current(self) -> bool:
        """Whether the cache is in use. While it is not, reads go to the loader."""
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
        """A snapshot of the counts. A forked process counts from 0."""
        store = self._entries.get().store
        return CacheStats(
            hits=store.hits.value,
            entries=len(store.entries),
            flushes=store.flushes.value,
            unsent_keys=self._outbox.get().unsent_keys,
            **asdict(store.counts),
        )

    def close(self) -> None:
        """Ends the subscription. From then on, reads go to the loader. Invalidations are still sent."""
        self._is_closed = True
        entries = self._entries.get()
        entries.close()
        entries.store.drop(None)

    def _until_current(self, wake: Wake, timeout: float) -> Sleeps[None]:
        return self._entries.get().until_current("cache", wake, timeout)

    def _invalidate(self, keys: Sequence[str] | None, wake: Wake, timeout: float, *, may_block: bool) -> Sleeps[None]:
        """None stands for all keys."""
        if keys is not None:
            keys = [_checked_key(key, ": pass several as separate arguments, as in invalidate(*keys)") for key in keys]
        # The client's other caches on this topic get the message too, but perhaps after this call has returned.
        for part in self._sidecar.parts():
            if isinstance(part, Entries) and matches(self._topic, [part.topic]):
                part.store.drop(keys)
        return self._outbox.get().send(keys, wake, timeout, may_block=may_block)


class Cache[V](_BaseCache[V]):
    """A read-through cache. Any thread may use it, and each process that does gets its own entries."""

    def __init__(
        self,
        sidecar: Sidecar,
        topic: str,
        load: Callable[[str], V],
        load_many: Callable[[list[str]], Mapping[str, V]] | None,
        settings: Settings,
    ) -> None:
        if inspect.iscoroutinefunction(load) or inspect.iscoroutinefunction(load_many):
            raise TypeError(_ASYNC_LOADER)
        super().__init__(sidecar, topic, load, load_many, settings)
        self._load = load
        self._load_many = load_many

    def get(self, key: str) -> V:
        """Returns the cached value, or else the loader's. Callers that miss the same key share one load."""
        try:
            entries = self._entries.by_pid[getpid()]
        except KeyError:
            entries = self._entries.get()
        name = key if type(key) is str else _checked_key(key)
        entry = entries.hit(name)
        return self._miss(entries, name, key) if entry is None else entry.value

    def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Does what `get` does for each key, with one call of `load_many` for those that it must load itself.

        A key that `load_many` leaves out is not in the result. Without `load_many`, it gets one key after the other.
        """
        asked = _by_name(keys)
        if self._load_many is None:
            return {key: self.get(key) for key in asked.values()}
        entries = self._entries.get()
        found = _hits(entries, asked)
        with entries.read([name for name in asked if name not in found], takes_absences=True) as read:
            while not read.is_done and (names := block(read.until_turn)):
                with read.loading():
                    values = _checked_values(_synchronous(self._load_many([asked[name] for name in names])), names)
                read.settle(values)
        found |= read.found
        return {key: found[name] for name, key in asked.items() if name in found}

    def _miss(self, entries: Entries[V], name: str, key: str) -> V:
        with entries.read([name], takes_absences=False) as read:
            if block(read.until_turn):
                with read.loading():
                    value = _synchronous(self._load(key))
                read.settle({name: value})
        return read.found[name]

    def invalidate(self, *keys: str, timeout: float = TIMEOUT) -> None:
        """Drops the keys here at once, and publishes them for all other replicas. Change the database first.

        If it raises OverlayError, the cache goes on sending the keys, unless the status is 400 or 403.
        """
        block(lambda wake: self._invalidate(keys, wake, timeout, may_block=True))

    def clear(self, *, timeout: float = TIMEOUT) -> None:
        """Does what `invalidate` does, for all keys."""
        block(lambda wake: self._invalidate(None, wake, timeout, may_block=True))

    def wait_until_current(self, timeout: float = TIMEOUT) -> None:
        """Raises OverlayError, with the reason, if the cache is closed or is not current within `timeout` seconds."""
        block(lambda wake: self._until_current(wake, timeout))


class AsyncCache[V](_BaseCache[V]):
    """A read-through cache with an asynchronous loader. Each process that uses it gets its own entries."""

    def __init__(
        self,
        sidecar: Sidecar,
        topic: str,
        load: Callable[[str], Awaitable[V]],
        load_many: Callable[[list[str]], Awaitable[Mapping[str, V]]] | None,
        settings: Settings,
    ) -> None:
        super().__init__(sidecar, topic, load, load_many, settings)
        self._load = load
        self._load_many = load_many

    async def get(self, key: str) -> V:
        """Returns the cached value, or else the loader's. Callers that miss the same key share one load."""
        try:
            entries = self._entries.by_pid[getpid()]
        except KeyError:
            entries = self._entries.get()
        name = key if type(key) is str else _checked_key(key)
        entry = entries.hit(name)
        return await self._miss(entries, name, key) if entry is None else entry.value

    async def get_many(self, keys: Iterable[str]) -> dict[str, V]:
        """Does what `get` does for each key, with one call of `load_many` for those that it must load itself.

        A key that `load_many` leaves out is not in the result. Without `load_many`, it gets one key after the other.
        """
        asked = _by_name(keys)
        if self._load_many is None:
            return {key: await self.get(key) for key in asked.values()}
        entries = self._entries.get()
        found = _hits(entries, asked)
        with entries.read([name for name in asked if name not in found], takes_absences=True) as read:
            while not read.is_done and (names := await suspend(read.until_turn)):
                with read.loading():
                    values = _checked_values(
                        await _asynchronous(self._load_many([asked[name] for name in names])), names
                    )
                read.settle(values)
        found |= read.found
        return {key: found[name] for name, key in asked.items() if name in found}

    async def _miss(self, entries: Entries[V], name: str, key: str) -> V:
        with entries.read([name], takes_absences=False) as read:
            if await suspend(read.until_turn):
                with read.loading():
                    value = await _asynchronous(self._load(key))
                read.settle({name: value})
        return read.found[name]

    async def invalidate(self, *keys: str, timeout: float = TIMEOUT) -> None:
        """Drops the keys here at once, and publishes them for all other replicas. Change the database first.

        If it raises OverlayError or is cancelled, the cache goes on sending the keys, unless the status is 400 or 403.
        """
        await suspend(lambda wake: self._invalidate(keys, wake, timeout, may_block=False))

    async def clear(self, *, timeout: float = TIMEOUT) -> None:
        """Does what `invalidate` does, for all keys."""
        await suspend(lambda wake: self._invalidate(None, wake, timeout, may_block=False))

    async def wait_until_current(self, timeout: float = TIMEOUT) -> None:
        """Raises OverlayError, with the reason, if the cache is closed or is not current within `timeout` seconds."""
        await suspend(lambda wake: self._until_current(wake, timeout))
