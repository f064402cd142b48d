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


@dataclass(eq=False, slots=True)
class Waiter[V]:
    flight: Flight[V]
    wake: Wake
    # It has seen a load fail, or is itself within a loader of this key.
    must_load: bool


@dataclass(eq=False, slots=True)
class Load[V]:
    """One key's part in a call of the loader."""

    flight: Flight[V]
    began: float


@dataclass(eq=False, slots=True)
class Flight[V]:
    """The callers that share one key's first success, and never an error. Loads and waiters are oldest first."""

    key: str
    # The cache was not current. Callers join such a flight only before its first load, and nothing is kept.
    is_bypass: bool = False
    loads: dict[Load[V], None] = field(default_factory=dict)
    waiters: OrderedDict[Waiter[V], None] = field(default_factory=OrderedDict)
    takeover_at: float = 0.0
    first_success: Entry[V] | None = None
    has_begun: bool = False
    # Whether its first load waits for the end of an earlier flight, whose successor it is.
    is_held: bool = False
    successor: Flight[V] | None = None

    @property
    def is_over(self) -> bool:
        return self.first_success is not None or not (self.loads or self.waiters or self.is_held)

    def hold_behind(self, earlier: Flight[V]) -> None:
        earlier.successor = self
        self.is_held = True
        self.takeover_at = earlier.takeover_at

    def stop_holding(self) -> None:
        if self.is_held:
            self.is_held = False
            self.takeover_at = _clock.now()
            self._wake_oldest()

    def turn(self, waiter: Waiter[V]) -> float:
        """When the waiter loads for itself."""
        if waiter.must_load:
            return 0.0
        # The others step in only if the oldest doesn't, for example because its event loop has stopped.
        is_oldest = next(iter(self.waiters)) is waiter
        return self.takeover_at if is_oldest else self.takeover_at + _TAKEOVER

    def leave(self, waiter: Waiter[V]) -> None:
        was_oldest = next(iter(self.waiters)) is waiter
        del self.waiters[waiter]
        if was_oldest and not self.first_success:
            self._wake_oldest()

    def begin(self) -> Load[V]:
        load = Load(self, _clock.now())
        self.loads[load] = None
        self.takeover_at = load.began + _TAKEOVER
        self.has_begun = True
        self.is_held = False
        return load

    def share(self, success: Entry[V]) -> None:
        self.first_success = success
        for waiter in list(self.waiters):
            waiter.wake()

    def end(self, load: Load[V], *, has_failed: bool) -> None:
        """After an error, all waiters load for themselves. After a cancellation, one does."""
        del self.loads[load]
        if self.first_success:
            return
        self.takeover_at = next(reversed(self.loads)).began + _TAKEOVER if self.loads else _clock.now()
        if not has_failed:
            self._wake_oldest()
            return
        for waiter in list(self.waiters):
            waiter.must_load = True
            waiter.wake()

    def _wake_oldest(self) -> None:
        if self.waiters:
            next(iter(self.waiters)).wake()
