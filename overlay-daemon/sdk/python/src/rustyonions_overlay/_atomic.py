"""What threads may share without a lock of their own, whether or not Python has a GIL."""

import itertools
import sysconfig
import threading
from collections import OrderedDict
from typing import Any

_IS_FREE_THREADED = bool(sysconfig.get_config_var("Py_GIL_DISABLED"))


class _LockedOrderedDict(OrderedDict[Any, Any]):
    """Without a GIL, concurrent changes of an `OrderedDict` can crash the interpreter (python/cpython#125996)."""

    def __init__(self) -> None:
        super().__init__()
        self._lock = threading.RLock()

    def __setitem__(self, key: Any, value: Any) -> None:
        with self._lock:
            super().__setitem__(key, value)

    def pop(self, *arguments: Any) -> Any:
        with self._lock:
            return super().pop(*arguments)

    def popitem(self, last: bool = True) -> tuple[Any, Any]:
        with self._lock:
            return super().popitem(last)

    def move_to_end(self, key: Any, last: bool = True) -> None:
        with self._lock:
            super().move_to_end(key, last)


def atomic_ordered_dict() -> OrderedDict[Any, Any]:
    """Its lookups, assignments, `pop`, `popitem` and `move_to_end` are atomic.

    With a GIL, it has no lock: a thread that lost the GIL while it held one would make all others queue up.
    """
    return _LockedOrderedDict() if _IS_FREE_THREADED else OrderedDict()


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
