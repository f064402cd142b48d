"""A count that threads may share without a lock of their own, whether or not Python has a GIL."""

import itertools
import threading


class Counter:
    """`next(counter.ticks)` adds one. Without a GIL, `+=` would lose counts."""

    def __init__(self) -> None:
        self.ticks = itertools.count()
        self._reads = 0
        self._lock = threading.RLock()

    @property
    def value(self) -> int:
        # The only way to read an `itertools.count` is to advance it.
        with self._lock:
            value = next(self.ticks) - self._reads
            self._reads += 1
        return value
