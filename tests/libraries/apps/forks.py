"""Forks at awkward moments. The arguments are a function of this file, and a name for its topic or key."""

import asyncio
import os
import queue
import signal
import sys
import threading
import time
import traceback
from unittest import mock

from rustyonions_overlay import Client, OverlayError


def in_child(check):
    """Returns whether the function returns something true in a new process. It must neither raise nor hang."""
    if child := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        assert code in (0, 1), f"the child has ended with {code}"
        return code == 0
    signal.alarm(50)
    try:
        os._exit(0 if check() else 1)
    except BaseException:
        traceback.print_exc()
        os._exit(2)


def endless_wait():
    """A child's first read waits a second for the values. Without that limit, the machine's speed plays no part: a read
    either gets the values, or hangs until `in_child` ends it.
    """
    return mock.patch("rustyonions_overlay._watch._FORK_TIMEOUT", 3600.0)


def works(cache):
    cache.invalidate("a")
    while not cache.current:
        time.sleep(0.05)
    return cache.get("a") == "a"


def during_each_import(name):
    """A thread of the library holds the lock of each module that it imports. This stops it there, and forks."""
    stops = queue.Queue()
    parent = os.getpid()

    def stop(event, _):
        if event == "exec" and os.getpid() == parent and threading.current_thread() is not threading.main_thread():
            may_go_on = threading.Event()
            stops.put(may_go_on)
            may_go_on.wait()

    sys.addaudithook(stop)
    cache = Client().cache(name, str)
    cache.get("a")
    while not cache.current:
        try:
            may_go_on = stops.get(timeout=0.05)
        except queue.Empty:
            continue
        assert in_child(lambda: works(cache))
        may_go_on.set()
    assert in_child(lambda: works(cache))


def while_threads_are_busy(name):
    cache = Client().cache(name, str, max_entries=2)

    def repeat(call):
        while True:
            for key in "abc":
                call(key)

    for call in [cache.get, cache.get, cache.invalidate]:
        threading.Thread(target=repeat, args=[call], daemon=True).start()
    for _ in range(15):
        assert in_child(lambda: works(cache))


def with_waiting_keys_and_counts(name):
    token_file = f"{name}.token"
    client = Client(token_file=token_file)
    cache = client.cache(name, str)
    cache.get("a")
    try:
        cache.invalidate("of the parent", timeout=0.1)
    except OverlayError:
        print("the parent's key waits")

    def check():
        assert (cache.stats.hits, cache.stats.misses, cache.stats.bypassed) == (0, 0, 0)
        os.symlink(os.environ["OVERLAY_TOKEN_FILE"], token_file)
        cache.invalidate("of the child")
        client.close()
        return True

    assert in_child(check)
    assert cache.stats.bypassed == 1
    cache.invalidate("last")


@endless_wait()
def and_read_a_watch_at_once(name):
    client = Client()
    client.set(name, "on")
    watch = client.watch(name)
    for has_value in [lambda: watch.get(name).value, lambda: watch.list().values, lambda: watch.current]:
        assert in_child(has_value)
    # A worker of RQ forks again for each job.
    assert in_child(lambda: watch.current and in_child(lambda: watch.get(name).value))


def and_read_a_watch_without_a_sidecar(name):
    token_file = f"{name}.token"
    os.symlink(os.environ["OVERLAY_TOKEN_FILE"], token_file)
    watch = Client(token_file=token_file).watch(name)
    os.unlink(token_file)
    # If each read waited, the child would not end in time.
    assert in_child(lambda: not any(watch.get(name).current for _ in range(100)))

    async def read_in_a_loop():
        return not watch.get(name).current

    with endless_wait():
        assert in_child(lambda: asyncio.run(read_in_a_loop()))


@endless_wait()
def and_read_a_watch_in_its_callback(name):
    """A callback that waited for its own thread would hang."""
    client = Client()
    client.set(name, "on")
    watches = []
    watches.append(client.watch(name, on_change=lambda key, _: [watch.get(key) for watch in watches]))
    assert in_child(lambda: watches[0].get(name).current)


globals()[sys.argv[1]](sys.argv[2])
