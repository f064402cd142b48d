"""A thread for jobs that come one after another."""

import os
import threading
from collections import deque
from collections.abc import Callable

from ._process import start_thread
from ._waiting import Signal

# The thread waits so many seconds for another job, because starting a thread costs more than a request.
_LINGER = 1.0


class Worker:
    """Its thread doesn't keep the process from ending. Its owner bounds the jobs. It belongs to one process."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._jobs: deque[Callable[[], None]] = deque()
        self._submitted = Signal()
        self._has_thread = False

    @property
    def is_inherited(self) -> bool:
        """Under gevent and eventlet, the thread goes on in a forked process. A job must then return."""
        return self._pid != os.getpid()

    def submit(self, job: Callable[[], None]) -> bool:
        """Returns false if the caller must run the job itself. A job must not raise."""
        with self._lock:
            if not self._has_thread:
                self._has_thread = start_thread(self._name, self._run, daemon=True) is not None
            if self._has_thread:
                self._jobs.append(job)
                self._submitted.set()
            return self._has_thread

    def _run(self) -> None:
        while not self.is_inherited:
            if self._jobs:
                self._jobs.popleft()()
            elif not self._submitted.wait(_LINGER):
                with self._lock:
                    if not self._jobs:
                        self._has_thread = False
                        return
