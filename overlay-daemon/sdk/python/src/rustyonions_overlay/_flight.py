"""The overlapping loads of one key, and the callers that wait for them. The store's lock guards all of this."""

from collections import OrderedDict
from dataclasses import dataclass, field

from . import _clock
from ._waiting import Wake

# When the newest load of a key has taken so long, one waiter starts another: it may hold what the loader needs.
_TAKEOVER = 1.0


@dataclass(slots=True)
class Entry[V]:
    value: V
    # When its load began.
    began: float
    expires: float


@dataclass(slots=True)
class Absence:
    """`load_many` has left the key out. It is shared, but never kept."""

    expires: float


@dataclass(eq=False, slots=True)
class Waiter[V]:
    flight: Flight[V]
    wake: Wake
    # It is a call of `get_many`. For `get`, only its own loader can say what an absent key means.
    takes_absence: bool
    # It has seen a load fail, or is itself within a loader of this key.
    must_load: bool
    # The number of the first load that is fresh enough for it.
    first_load: int = 0
    shared: Entry[V] | Absence | None = None


@dataclass(eq=False, slots=True)
class Load[V]:
    """One key's part in a call of the loader."""

    flight: Flight[V]
    number: int
    began: float


@dataclass(eq=False, slots=True)
class Flight[V]:
    """The callers that share the results of one key's loads, and never an error. Loads and waiters are oldest first."""

    key: str
    # The cache was not current. So nothing is kept, and a caller shares only a load that begins after it has joined.
    is_bypass: bool = False
    loads: dict[Load[V], None] = field(default_factory=dict)
    waiters: OrderedDict[Waiter[V], None] = field(default_factory=OrderedDict)
    takeover_at: float = 0.0
    loads_begun: int = 0
    # It ends the flight, so a bypass has none.
    first_success: Entry[V] | None = None

    @property
    def is_over(self) -> bool:
        return self.first_success is not None or not (self.loads or self.waiters)

    def join(self, waiter: Waiter[V]) -> None:
        waiter.first_load = self.loads_begun if self.is_bypass else 0
        self.waiters[waiter] = None

    def turn(self, waiter: Waiter[V]) -> float:
        """When the waiter loads for itself."""
        if waiter.must_load:
            return 0.0
        # The others step in only if the oldest doesn't, for example because its event loop has stopped.
        return self.takeover_at if self._oldest() is waiter else self.takeover_at + _TAKEOVER

    def leave(self, waiter: Waiter[V]) -> None:
        was_oldest = self._oldest() is waiter
        self.waiters.pop(waiter, None)
        if was_oldest:
            self._wake_oldest()

    def begin(self) -> Load[V]:
        load = Load(self, self.loads_begun, _clock.now())
        self.loads_begun += 1
        self.loads[load] = None
        self.takeover_at = load.began + _TAKEOVER
        return load

    def share(self, load: Load[V], result: Entry[V] | Absence) -> None:
        for waiter in self._waiters_for(load):
            if waiter.takes_absence or isinstance(result, Entry):
                waiter.shared = result
                del self.waiters[waiter]
                waiter.wake()

    def end(self, load: Load[V], *, has_failed: bool) -> None:
        """After an error, all who waited for the load run their own. Otherwise, one of the remaining waiters does."""
        del self.loads[load]
        self.takeover_at = next(reversed(self.loads)).began + _TAKEOVER if self.loads else _clock.now()
        if has_failed:
            for waiter in self._waiters_for(load):
                waiter.must_load = True
                waiter.wake()
        self._wake_oldest()

    def _waiters_for(self, load: Load[V]) -> list[Waiter[V]]:
        return [waiter for waiter in list(self.waiters) if waiter.first_load <= load.number]

    def _oldest(self) -> Waiter[V] | None:
        return next(iter(self.waiters), None)

    def _wake_oldest(self) -> None:
        if oldest := self._oldest():
            oldest.wake()
