"""What a process does beside the library's threads. The arguments are a function of this file, and a topic or key."""

import atexit
import logging
import os
import sys
import threading

from rustyonions_overlay import Client, OverlayError


def exit_code(child):
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def forks_after_closing(name):
    client = Client()
    parts = [client.cache(name, str), client.watch(name)]
    for part in parts:
        part.close()
    if child := os.fork():
        assert exit_code(child) == 0
        return
    for part in parts:
        try:
            part.wait_until_current()
        except OverlayError as error:
            assert "is closed" in str(error)
        else:
            os._exit(1)
    os._exit(0)


def forks_during_a_warning(name):
    """The lock stands for that of stderr, which no fork resets."""
    lock = threading.Lock()
    is_logging = threading.Event()
    is_forking = threading.Event()

    class Handler(logging.Handler):
        def emit(self, _):
            with lock:
                is_logging.set()
                is_forking.wait()
                # Lets the fork happen here, unless it waits.
                has_forked.wait(0.1)

    has_forked = threading.Event()
    logging.getLogger("rustyonions_overlay").addHandler(Handler())
    os.register_at_fork(before=is_forking.set, after_in_parent=has_forked.set)
    Client(token_file="absent").cache(name, str).get("a")
    is_logging.wait()
    if child := os.fork():
        assert exit_code(child) == 0
    else:
        os._exit(1 if lock.locked() else 0)


def invalidates_at_exit(name):
    """Some versions of Python start no thread in `atexit`."""

    def refuse(_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    cache = Client().cache(name, str)
    atexit.register(cache.invalidate, "a")
    atexit.register(setattr, threading.Thread, "start", refuse)


globals()[sys.argv[1]](sys.argv[2])
