"""Forks: the state and the sockets that a child must not share, and threads that must not leave it a lock."""

import contextlib
import logging
import os
import socket
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

log = logging.getLogger("rustyonions_overlay")

# A fork and the sections that delay it wait for each other for at most so long. A log handler may do anything, and a
# name lookup that takes longer is waiting for the network, during which it holds no lock.
_FORK_DELAY = 2.0


class PerProcess[T]:
    """Gives each process its own state. It goes by the process id, since some servers fork without Python's hooks."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        # The ancestors' states stay referenced: their finalizers could wait for a lock that was held at the fork.
        # A cache hit looks here itself, which saves it a call.
        self.by_pid: dict[int, T] = {}

    def get(self) -> T:
        try:
            return self.by_pid[os.getpid()]
        except KeyError:
            pass
        return self.by_pid.setdefault(os.getpid(), self._create())


@dataclass
class _Process:
    # A fork holds it, so that no section begins.
    gate: threading.RLock = field(default_factory=lambda: threading.RLock())
    # Each running section holds its own lock. All locks are reentrant, since a log handler may fork.
    sections: set[threading.RLock] = field(default_factory=set)
    # A WeakSet runs Python code when a socket is freed, and what a signal handler raises there is lost.
    sockets: set[weakref.ref[socket.socket]] = field(default_factory=set)


_process = PerProcess(_Process)
# What the thread that forks passes from one hook to the next.
_forking = threading.local()


@contextlib.contextmanager
def delaying_forks() -> Iterator[None]:
    """Surrounds a call that takes a lock which no fork resets, such as that of stderr or of name lookups."""
    process = _process.get()
    section = threading.RLock()
    with section:
        try:
            has_gate = process.gate.acquire(timeout=_FORK_DELAY)
            process.sections.add(section)
            if has_gate:
                process.gate.release()
            yield
        finally:
            process.sections.discard(section)


def hide_from_children(connection: socket.socket) -> None:
    """Makes each use of the socket fail in a forked process.

    Under gevent and eventlet, threads are greenlets, and go on in a child. They would read what the parent waits for.
    """
    sockets = _process.get().sockets
    sockets.add(weakref.ref(connection, sockets.discard))


def _before_fork() -> None:
    process = _forking.parent = _process.get()
    deadline = time.monotonic() + _FORK_DELAY
    _forking.has_gate = process.gate.acquire(timeout=_FORK_DELAY)
    for section in process.sections.copy():
        if section.acquire(timeout=max(deadline - time.monotonic(), 0)):
            section.release()


def _after_fork_in_parent() -> None:
    if vars(_forking).pop("has_gate", False):
        _process.get().gate.release()


def _after_fork_in_child() -> None:
    parent: _Process | None = vars(_forking).pop("parent", None)
    references = parent.sockets.copy() if parent else ()
    descriptors = [connection.fileno() for reference in references if (connection := reference())]
    if not descriptors:
        return
    # A pipe without a writer takes each socket's place, and wakes whoever waits for it. If we closed the descriptor,
    # such a greenlet could go on with another file that has got its number.
    dead_end, writer = os.pipe()
    os.close(writer)
    for descriptor in descriptors:
        if descriptor >= 0:
            os.dup2(dead_end, descriptor, inheritable=False)
    os.close(dead_end)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child)


def warn(text: str, error: BaseException | None = None) -> None:
    """Logs a warning, or an error with its traceback."""
    try:
        with delaying_forks():
            log.log(logging.ERROR if error else logging.WARNING, "%s", text, exc_info=error)
    except Exception:
        # A broken filter or handler of the application must not end the thread that warns. In the main thread, this may
        # be a signal handler's exception.
        if threading.current_thread() is threading.main_thread():
            raise


class LibraryThread(threading.Thread):
    """A thread of this library. Whatever code of the application runs in it is a callback."""

    def run(self) -> None:
        pid = os.getpid()
        super().run()
        # A greenlet has gone on in a forked process. `threading` has forgotten it there, and would raise at its end.
        if os.getpid() != pid and self is not threading.main_thread():
            threading.Event().wait()


def may_leave_threads() -> bool:
    """Whether a thread may outlast the call that starts it. That is false in the process from which uWSGI forks.

    uWSGI calls none of Python's hooks, so a worker hangs if another thread had the GIL at the fork, or waited for it.
    """
    # The server provides this module before it loads the application.
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "opt") or uwsgi.worker_id() != 0:
        return True
    # Without a master, this process forks the other workers, and then becomes the first.
    is_parent: bool = uwsgi.masterpid() == os.getpid() if uwsgi.masterpid() else uwsgi.numproc > 1
    return not is_parent


def start_thread(name: str, run: Callable[[], None], *, daemon: bool) -> LibraryThread | None:
    """Returns None if the caller must do the work itself."""
    if not may_leave_threads():
        return None
    try:
        # An isolated interpreter refuses to create a daemon thread.
        thread = LibraryThread(target=run, name=name, daemon=daemon)
        thread.start()
    except RuntimeError:
        return None
    return thread
