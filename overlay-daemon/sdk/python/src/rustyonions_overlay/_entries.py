"""The entries of a cache, the loads that fill them, and the messages that drop them."""

import contextlib
import math
import threading
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from time import monotonic
from typing import Any, Generic, TypeVar

from ._atomic import Counter, atomic_ordered_dict
from ._connection import Connection, Event
from ._relay import HEARTBEAT_LIFETIME, is_heartbeat
from ._sidecar import TIMEOUT, OverlayError, Request, Sidecar
from ._stream import Follower, stream_request
from ._subscription import GAP, POSITION, handle_notice, is_pack
from ._waiting import Sleeps, Wake

V = TypeVar("V")

# When the newest load of a key has taken so long, one waiter starts another: it may hold what the loader needs.
_TAKEOVER = 1.0


@dataclass(frozen=True, slots=True)
class CacheStats:
    """How many calls of `get` this process has made. A miss may have shared another caller's load."""

    hits: int
    misses: int
    # The cache was not current, or closed.
    bypassed: int


@dataclass(slots=True)
class Entry(Generic[V]):
    value: V
    # When its load began.
    began: float
    expires: float


@dataclass(eq=False, slots=True)
class _Waiter:
    wake: Wake
    has_seen_error: bool = False


@dataclass(eq=False, slots=True)
class _Flight(Generic[V]):
    """The loads of one key since its last invalidation, and the callers that wait for them. Both are oldest first."""

    loads: "dict[Load[V], None]" = field(default_factory=dict)
    waiters: OrderedDict[_Waiter, None] = field(default_factory=OrderedDict)
    takeover_at: float = 0.0
    first_success: Entry[V] | None = None

    def wake_oldest(self) -> None:
        if self.waiters:
            next(iter(self.waiters)).wake()


@dataclass(eq=False, slots=True)
class Load(Generic[V]):
    """One call of the loader. It has no flight if it bypasses the cache."""

    key: str
    flight: _Flight[V] | None
    began: float


# The flights whose loaders the present thread or task is within.
_enclosing: ContextVar[tuple[_Flight[Any], ...]] = ContextVar("rustyonions_overlay.enclosing", default=())


def _invalidated_keys(event: Event) -> list[str] | None:
    """Returns None unless the message is an array of strings, or a pack of such arrays and strings."""
    keys = event.get("data")
    if is_pack(event):
        keys = [key for item in event["data"] for key in (item if isinstance(item, list) else [item])]
    return keys if isinstance(keys, list) and all(isinstance(key, str) for key in keys) else None


class Entries(Follower, Generic[V]):
    """The cache of one process. When it is full, it evicts the least recently used entry.

    Callers share a load through its key's flight. An invalidation detaches the flight: nobody joins it any more, and
    its result is not kept. Hits and invalidations take no lock, and rely on each operation of a dict being atomic.
    """

    def __init__(self, sidecar: Sidecar, topic: str, max_entries: int, ttl: float, *, require_relay: bool) -> None:
        super().__init__(sidecar, [topic])
        self._topic = topic
        self._max_entries = max_entries
        self._ttl = ttl
        self._position = ""
        # A test has no relay, and invalidates for itself.
        self._needs_heartbeats = require_relay and not sidecar.is_in_memory
        # Until when the last heartbeat counts.
        self._vouched_until = -math.inf if self._needs_heartbeats else math.inf
        self._entries: OrderedDict[str, Entry[V]] = atomic_ordered_dict()
        self._flights: dict[str, _Flight[V]] = {}
        # Orders the misses. It is never held during a load. It is reentrant, because the garbage collector may end an
        # abandoned task's load in a thread that holds it.
        self._lock = threading.RLock()
        self._hits = Counter()
        self._misses = Counter()
        self._bypassed = Counter()

    @property
    def stats(self) -> CacheStats:
        return CacheStats(self._hits.value, self._misses.value, self._bypassed.value)

    @property
    def current(self) -> bool:
        return super().current and monotonic() < self._vouched_until

    @property
    def reason(self) -> str | None:
        return super().reason or (None if monotonic() < self._vouched_until else "no_relay")

    def _why_not_current(self) -> str:
        if self.reason == "no_relay":
            return f"no relay has sent a heartbeat on {self._topic} in the last 5 s"
        return super()._why_not_current()

    def request(self) -> Request:
        if not self._position:
            self.drop(None)
        return stream_request("/messages", [("topic", self._topic), ("after", self._position)], TIMEOUT, self.closed)

    def handle_failure(self, error: Exception) -> None:
        # After a rollback, the sidecar may not understand the position. An event that can't be handled would come
        # again and again.
        may_resume = error.status != 400 if isinstance(error, OverlayError) else isinstance(error, OSError)
        if not may_resume:
            self._position = ""

    def handle(self, event: Event, connection: Connection) -> None:
        if self._needs_heartbeats:
            self._check_relay(event, connection)
        # Repeats are not skipped, because a publisher may use an id again.
        if "overlaytopic" in event:
            self._handle_message(event)
        elif event["type"] == GAP:
            self.drop(None)
        else:
            handle_notice(event, connection)
            # Behind a cut, a message can be lost without a gap.
            if event["type"] == POSITION and event["data"].get("reason") == "isolated":
                self.drop(None)
        self._position = event["overlayposition"]

    def _check_relay(self, event: Event, connection: Connection) -> None:
        now = monotonic()
        # The next heartbeat may be an old one, from a frozen sidecar or a healed cut, and must revive nothing.
        if now >= self._vouched_until:
            self.drop(None)
        if is_heartbeat(event) and now < connection.current_until:
            self._vouched_until = now + HEARTBEAT_LIFETIME

    def _handle_message(self, event: Event) -> None:
        keys = _invalidated_keys(event)
        self.drop(keys)
        if keys is None and event.get("data") != {"clear": True}:
            self.sidecar.warn(
                f"a message on {self._topic} has emptied the cache, because it is no array of strings: "
                'publish keys as in ["42"], with the content type application/json'
            )

    def drop(self, keys: Sequence[str] | None) -> None:
        """None stands for all keys. `_keep` relies on the flight going before the entry."""
        if keys is None:
            # Unlike `clear`, this is atomic even if values have finalizers.
            self._flights = {}
            self._entries = atomic_ordered_dict()
        for key in keys or ():
            self._flights.pop(key, None)
            self._entries.pop(key, None)

    def hit(self, key: str) -> Entry[V] | None:
        now = monotonic()
        if now >= self.connection.current_until or now >= self._vouched_until:
            return None
        entries = self._entries
        entry = entries.get(key)
        if entry is None or now >= entry.expires:
            return None
        try:
            entries.move_to_end(key)
        except KeyError:
            # It has just been dropped or evicted.
            return None
        self._hits.increment()
        return entry

    def bypass(self, key: str) -> Load[V] | None:
        """Call it when there is no hit. Returns a load that nobody shares, unless the cache is current."""
        self.start()
        if self.current:
            self._misses.increment()
            return None
        self._bypassed.increment()
        return self._begin_bypass(key)

    def share(self, key: str, wake: Wake) -> Sleeps[Entry[V] | Load[V]]:
        """Waits for another caller's result, or until this caller must load."""
        asked = monotonic()
        waiter = _Waiter(wake)
        while self.current:
            with self._lock:
                entry = self._entries.get(key)
                if entry and asked < entry.expires:
                    return entry
                flight = self._flights.get(key)
                if flight is None:
                    flight = self._flights[key] = _Flight()
                    # The follower takes no lock, so it may have emptied the cache for a doubt since the check above.
                    if not self.current:
                        break
                if not flight.loads and not flight.waiters:
                    return self._begin(key, flight)
                flight.waiters[waiter] = None
            if outcome := (yield from self._wait(key, flight, waiter, asked)):
                return outcome
        return self._begin_bypass(key)

    def _wait(self, key: str, flight: _Flight[V], waiter: _Waiter, asked: float) -> Sleeps[Entry[V] | Load[V] | None]:
        """Returns None if the flight is of no more use to the waiter."""
        try:
            while True:
                with self._lock:
                    if success := flight.first_success:
                        return success if asked < success.expires else None
                    remaining = self._turn(flight, waiter) - monotonic()
                    if remaining <= 0:
                        return self._begin(key, flight) if self._flights.get(key) is flight else None
                yield remaining
        finally:
            with self._lock:
                was_oldest = next(iter(flight.waiters)) is waiter
                del flight.waiters[waiter]
                if was_oldest and not flight.first_success:
                    flight.wake_oldest()
                self._forget_if_idle(key, flight)

    def _turn(self, flight: _Flight[V], waiter: _Waiter) -> float:
        """When the waiter loads for itself."""
        if waiter.has_seen_error or flight in _enclosing.get():
            return 0.0
        # The others step in only if the oldest doesn't, for example because its event loop has stopped.
        is_oldest = next(iter(flight.waiters)) is waiter
        return flight.takeover_at if is_oldest else flight.takeover_at + _TAKEOVER

    def _begin(self, key: str, flight: _Flight[V]) -> Load[V]:
        load = Load(key, flight, monotonic())
        flight.loads[load] = None
        flight.takeover_at = load.began + _TAKEOVER
        return load

    def _begin_bypass(self, key: str) -> Load[V]:
        # This load may see a newer value, and the cache must not go back to an older one afterwards.
        self.drop([key])
        return Load(key, None, monotonic())

    @contextlib.contextmanager
    def loading(self, load: Load[V]) -> Iterator[None]:
        """Surrounds the call of the loader, and that of `succeed`."""
        flight = load.flight
        enclosing = _enclosing.get()
        has_failed = False
        try:
            if flight:
                _enclosing.set((*enclosing, flight))
            yield
        except Exception:
            has_failed = True
            raise
        finally:
            if flight:
                _enclosing.set(enclosing)
                self._end(load, flight, has_failed=has_failed)

    def succeed(self, load: Load[V], value: V) -> V:
        """Returns the value for the load's caller."""
        flight = load.flight
        if flight is None:
            self.drop([load.key])
            return value
        with self._lock:
            if first := flight.first_success:
                # This value may be newer than the one that later callers get.
                return first.value if first.began < load.began < first.expires else value
            flight.first_success = Entry(value, load.began, load.began + self._ttl)
            self._keep(load.key, flight, flight.first_success)
            waiters = list(flight.waiters)
        for waiter in waiters:
            waiter.wake()
        return value

    def _keep(self, key: str, flight: _Flight[V], success: Entry[V]) -> None:
        if self._flights.get(key) is not flight:
            return
        # An invalidation may come at any point. So the entry is inserted as expired, and becomes valid only if the
        # flight is still attached then. In that case, an invalidation has yet to remove the entry, and will find it.
        entry = Entry(success.value, success.began, expires=0.0)
        entries = self._entries
        entries.pop(key, None)
        entries[key] = entry
        if self._flights.pop(key, None) is flight:
            entry.expires = success.expires
        if len(entries) > self._max_entries:
            with contextlib.suppress(KeyError):
                entries.popitem(last=False)

    def _end(self, load: Load[V], flight: _Flight[V], *, has_failed: bool) -> None:
        """After an error, all waiters load for themselves. After a cancellation, one does."""
        with self._lock:
            del flight.loads[load]
            if flight.first_success:
                return
            flight.takeover_at = next(reversed(flight.loads)).began + _TAKEOVER if flight.loads else monotonic()
            if has_failed:
                for waiter in list(flight.waiters):
                    if not waiter.has_seen_error:
                        waiter.has_seen_error = True
                        waiter.wake()
            else:
                flight.wake_oldest()
            self._forget_if_idle(load.key, flight)

    def _forget_if_idle(self, key: str, flight: _Flight[V]) -> None:
        if not flight.loads and not flight.waiters and self._flights.get(key) is flight:
            self._flights.pop(key, None)
