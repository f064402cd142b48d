"""Forks: the state that a child must not share, and threads that must not leave it a lock."""

import codecs
import logging
import os
import sys
import threading
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")

log = logging.getLogger("rustyonions_overlay")

# Python imports a codec at its first use. If one of our threads did that during a fork, the child would inherit the
# module's lock, and hang at its own first request.
for _codec in ("ascii", "idna", "latin-1"):
    codecs.lookup(_codec)

_UWSGI_OPTION = "py-call-uwsgi-fork-hooks"
# A fork and a log record wait for each other for at most so long, because a log handler may do anything.
_LOG_TIMEOUT = 1.0


class PerProcess(Generic[T]):
    """Gives each process its own state. It goes by the process id, since some servers fork without Python's hooks."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        # The ancestors' states stay referenced: their finalizers could wait for a lock that was held at the fork.
        self._states: dict[int, T] = {}

    def get(self) -> T:
        try:
            return self._states[os.getpid()]
        except KeyError:
            pass
        return self._states.setdefault(os.getpid(), self._create())


_logging = PerProcess(threading.RLock)
_forking = threading.local()


def warn(text: str, error: BaseException | None = None) -> None:
    """Logs a warning, or an error with its traceback. A fork waits for it, or the child's stderr could stay locked."""
    lock = _logging.get()
    is_locked = lock.acquire(timeout=_LOG_TIMEOUT)
    try:
        log.log(logging.ERROR if error else logging.WARNING, "%s", text, exc_info=error)
    finally:
        if is_locked:
            lock.release()


def _before_fork() -> None:
    _forking.is_locked = _logging.get().acquire(timeout=_LOG_TIMEOUT)


def _after_fork_in_parent() -> None:
    if vars(_forking).pop("is_locked", False):
        _logging.get().release()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent)


class LibraryThread(threading.Thread):
    """A thread of this library. Whatever code of the application runs in it is a callback."""

    def start(self) -> None:
        _check_uwsgi()
        super().start()


_is_uwsgi_checked = False


def _check_uwsgi() -> None:
    """By default, uWSGI forks without taking the GIL. A worker hangs if one of the master's threads had it."""
    global _is_uwsgi_checked
    if _is_uwsgi_checked:
        return
    _is_uwsgi_checked = True
    # The server provides this module before it loads the application.
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "opt") or uwsgi.worker_id() != 0:
        return
    if uwsgi.opt.get(_UWSGI_OPTION, b"no") in (b"0", b"false", b"no", b"off", b"n"):
        warn(
            "this library starts a thread before uWSGI forks, so workers may hang: "
            f"set uWSGI's option {_UWSGI_OPTION} (2.0.21 or newer), or lazy-apps"
        )
