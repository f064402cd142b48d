"""State that a fork must not share."""

import os
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")


class PerProcess(Generic[T]):
    """Gives each process its own state. It goes by the process id, since some servers fork without Python's hooks."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        # The ancestors' states stay referenced: their finalizers could wait for a lock that was held at the fork.
        self._states: dict[int, T] = {}

    def get(self) -> T:
        pid = os.getpid()
        if pid not in self._states:
            self._states.setdefault(pid, self._create())
        return self._states[pid]
