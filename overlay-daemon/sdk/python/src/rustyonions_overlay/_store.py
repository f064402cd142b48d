"""The entries of a cache, and the flights that fill them."""

import contextlib
import threading
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ._atomic import Counter
from ._flight import Absence, Entry, Flight, Load, Waiter
from ._nesting import running_loaders


@dataclass(slots=True)
class Counts:
    """The counts that change under the lock. `CacheStats` describes them."""

    misses: int = 0
    bypassed: int = 0
    evictions: int = 0
    loads: int = 0


def _earlier_success[V](load: Load[V]) -> Entry[V] | None:
    """What the caller of a late load gets. Its own result may be newer than the entry that later callers get."""
    first = load.flight.first_success
    return first if first and first.began < load.began < first.expires else None


class Store[V]:
    """When it is full, it evicts the least recently used entry.

    Callers share a load through its key's flight. An invalidation detaches the flight: nobody joins it any more, and
    its result is not kept. Hits and `drop` take no lock, and rely on each operation of a dict being atomic. The methods
    for flights need `lock`.
    """

    def __init__(self, max_entries: int, ttl: float, is_current: Callable[[], bool]) -> None:
        self.is_current = is_current
        self.entries: OrderedDict[str, Entry[V]] = OrderedDict()
        self.counts = Counts()
        self.hits = Counter()
        self.flushes = Counter()
        # Orders the misses. It is never held during a load. It is reentrant, because the garbage collector may end an
        # abandoned task's load in a thread that holds it.
        self.lock = threading.RLock()
        self._max_entries = max_entries
        self._ttl = ttl
        self._flights: dict[str, Flight[V]] = {}
        # The flight of each key that bypasses the cache, until it is over.
        self._bypasses: dict[str, Flight[V]] = {}
        # A token for each `drop` that is among its keys.
        self._drops: set[object] = set()

    def drop(self, keys: Sequence[str] | None) -> None:
        """None stands for all keys. `_keep` relies on the flight going before the entry."""
        token = object()
        try:
            self._drops.add(token)
            if keys is None:
                if self.entries:
                    next(self.flushes.ticks)
                # Unlike `clear`, this is atomic even if values have finalizers.
                self._flights = {}
                self.entries = OrderedDict()
            for key in keys or ():
                self._drop_key(key)
        finally:
            self._drops.discard(token)

    def _drop_key(self, key: str) -> None:
        self._flights.pop(key, None)
        self.entries.pop(key, None)

    def needs_fresh_load(self) -> bool:
        """Whether the caller is a loader whose result could outlast the invalidation of what it reads here.

        Two caches get their invalidations in any order. So do two keys of one invalidation, while it is handled.
        """
        return any(loader.store is not self or self._drops for loader in running_loaders())

    def find(self, key: str, asked: float, *, is_fresh: bool) -> Entry[V] | Flight[V]:
        """Returns the key's entry, or the flight that a call from the time `asked` joins."""
        if not self.is_current():
            return self._bypass_for(key)
        if is_fresh:
            self._drop_key(key)
        entry = self.entries.get(key)
        if entry and asked < entry.expires:
            return entry
        if flight := self._flights.get(key):
            return flight
        flight = self._flights[key] = Flight(key)
        # The follower takes no lock, so it may have emptied the cache for a doubt since the check above.
        if self.is_current():
            return flight
        self._drop_key(key)
        return self._bypass_for(key)

    def _bypass_for(self, key: str) -> Flight[V]:
        return self._bypasses.get(key) or self._bypasses.setdefault(key, Flight(key, is_bypass=True))

    def begin(self, flight: Flight[V]) -> Load[V] | None:
        """Returns None if the flight is detached."""
        if flight.is_bypass:
            # This load may see a newer value, and the cache must not go back to an older one afterwards.
            self._drop_key(flight.key)
        elif self._flights.get(flight.key) is not flight:
            return None
        return flight.begin()

    def succeed(self, load: Load[V], value: V) -> V:
        """Returns the value for the load's caller. `end` must follow."""
        flight = load.flight
        if flight.first_success:
            earlier = _earlier_success(load)
            return earlier.value if earlier else value
        success = Entry(value, load.began, load.began + self._ttl)
        if flight.is_bypass:
            self._drop_key(flight.key)
        else:
            self._keep(flight, success)
            flight.first_success = success
        flight.share(load, success)
        return value

    def lack(self, load: Load[V]) -> Entry[V] | None:
        """Like `succeed`, for a key that `load_many` has left out. Returns the entry that its caller gets, if any."""
        flight = load.flight
        if flight.first_success:
            return _earlier_success(load)
        # No later read may go back to the row that an earlier load has seen.
        if flight.is_bypass or self._flights.get(flight.key) is flight:
            self._drop_key(flight.key)
        flight.share(load, Absence(load.began + self._ttl))
        return None

    def _keep(self, flight: Flight[V], success: Entry[V]) -> None:
        key = flight.key
        if self._flights.get(key) is not flight:
            return
        # An invalidation may come at any point. So the entry is inserted as expired, and becomes valid only if the
        # flight is still attached then. In that case, an invalidation has yet to remove the entry, and will find it.
        entry = Entry(success.value, success.began, expires=0.0)
        entries = self.entries
        entries.pop(key, None)
        entries[key] = entry
        if self._flights.pop(key, None) is flight:
            entry.expires = success.expires
        if len(entries) > self._max_entries:
            with contextlib.suppress(KeyError):
                entries.popitem(last=False)
                self.counts.evictions += 1

    def end(self, load: Load[V], *, has_failed: bool) -> None:
        load.flight.end(load, has_failed=has_failed)
        self._forget_if_over(load.flight)

    def leave(self, waiter: Waiter[V]) -> None:
        waiter.flight.leave(waiter)
        self._forget_if_over(waiter.flight)

    def _forget_if_over(self, flight: Flight[V]) -> None:
        if not flight.is_over:
            return
        flights = self._bypasses if flight.is_bypass else self._flights
        if flights.get(flight.key) is flight:
            flights.pop(flight.key, None)
