"""One call of `get` or `get_many`, for the keys that had no hit."""

import math
from collections.abc import Mapping
from contextlib import AbstractContextManager
from typing import Self

from . import _clock
from ._flight import Entry, Load, Waiter
from ._nesting import Loader, running_loaders, within
from ._store import Store
from ._waiting import Sleeps, Wake


class Read[V]:
    """Enter it, and repeat until `is_done`: wait `until_turn`, call the loader within `loading`, and `settle`.

    It never waits while it has a key to load, so two calls with several keys can't wait for each other.
    """

    def __init__(self, store: Store[V], keys: list[str], *, takes_absences: bool) -> None:
        self.found: dict[str, V] = {}
        self._store = store
        self._takes_absences = takes_absences
        self._asked = _clock.now()
        self._is_fresh = store.needs_fresh_load()
        self._own_loaders = [loader for loader in running_loaders() if loader.store is store]
        # Each key that is not finished is in one of these.
        self._unjoined = keys
        self._waiters: dict[str, Waiter[V]] = {}
        self._loads: dict[str, Load[V]] = {}
        # It is set while the caller sleeps.
        self._wake: Wake | None = None

    def __enter__(self) -> Self:
        store = self._store
        with store.lock:
            if self._is_fresh or not store.is_current():
                store.counts.bypassed += len(self._unjoined)
            else:
                store.counts.misses += len(self._unjoined)
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if self.is_done:
            return
        with self._store.lock:
            self._end_loads(has_failed=isinstance(error, Exception))
            while self._waiters:
                self._store.leave(self._waiters.popitem()[1])

    @property
    def is_done(self) -> bool:
        return not (self._unjoined or self._waiters or self._loads)

    def until_turn(self, wake: Wake) -> Sleeps[list[str]]:
        """Returns the keys that the caller must load now. Without any, the read is done."""
        while True:
            with self._store.lock:
                next_turn = self._advance()
                if self._loads or self.is_done:
                    self._store.counts.loads += bool(self._loads)
                    return list(self._loads)
                self._wake = wake
            yield next_turn - _clock.now()

    def loading(self) -> AbstractContextManager[None]:
        return within(Loader(self._store, set(self._loads)))

    def settle(self, values: Mapping[str, V]) -> None:
        """Takes the loader's result."""
        with self._store.lock:
            for key, load in self._loads.items():
                if key in values:
                    self.found[key] = self._store.succeed(load, values[key])
                elif earlier := self._store.lack(load):
                    self.found[key] = earlier.value
            self._end_loads(has_failed=False)

    def _end_loads(self, *, has_failed: bool) -> None:
        while self._loads:
            self._store.end(self._loads.popitem()[1], has_failed=has_failed)

    def _wake_once(self) -> None:
        if wake := self._wake:
            self._wake = None
            wake()

    def _advance(self) -> float:
        """Takes each key as far as it gets without waiting. Returns the next time at which the caller must load."""
        while True:
            for key in self._unjoined:
                self._join(key)
            self._unjoined = []
            next_turn = math.inf
            for waiter in list(self._waiters.values()):
                next_turn = min(next_turn, self._poll(waiter))
            if not self._unjoined:
                return next_turn

    def _join(self, key: str) -> None:
        found = self._store.find(key, self._asked, is_fresh=self._is_fresh)
        if isinstance(found, Entry):
            self.found[key] = found.value
            return
        is_own_key = any(key in loader.keys for loader in self._own_loaders)
        waiter = self._waiters[key] = Waiter(found, self._wake_once, self._takes_absences, must_load=is_own_key)
        found.join(waiter)

    def _poll(self, waiter: Waiter[V]) -> float:
        """Returns the waiter's turn if it goes on waiting."""
        flight = waiter.flight
        shared = waiter.shared or flight.first_success
        if not shared and (turn := flight.turn(waiter)) > _clock.now():
            return turn
        if shared and self._asked < shared.expires:
            if isinstance(shared, Entry):
                self.found[flight.key] = shared.value
        elif not shared and (load := self._store.begin(flight)):
            self._loads[flight.key] = load
        else:
            # The flight is detached, or its value has expired.
            self._unjoined.append(flight.key)
        self._store.leave(self._waiters.pop(flight.key))
        return math.inf
