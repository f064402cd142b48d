"""Forks under gevent or eventlet, where the library's threads go on in the child.

The arguments are one of those two, a function of this file, and a topic.
"""

import importlib
import sys

if sys.argv[1] == "gevent":
    importlib.import_module("gevent.monkey").patch_all()
else:
    importlib.import_module("eventlet").monkey_patch()

import contextlib
import os
import time
from collections.abc import Callable
from pathlib import Path

from rustyonions_overlay import Client, OverlayError

KEYS = [str(number) for number in range(50)]


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition has not come true"
        time.sleep(0.02)


def fork(run: Callable[[], None]) -> int:
    if child := os.fork():
        return child
    run()
    # The child ends like any program, so that it waits for what it takes to be its threads.
    sys.exit()


def join(child: int) -> None:
    assert os.waitpid(child, 0)[1] == 0


def leaves_the_invalidations_to_the_parent(topic: str) -> None:
    database = dict.fromkeys(KEYS, "old")
    cache = Client().cache(topic, database.get)
    cache.wait_until_current()
    for key in KEYS:
        cache.get(key)

    def publish() -> None:
        with Client() as client:
            for key in KEYS:
                client.publish(topic, [key])
        # The child's own copy works too.
        cache.wait_until_current()
        Path("published").touch()

    child = fork(publish)
    database.update(dict.fromkeys(KEYS, "new"))
    # This blocks all greenlets, so that a reader in the child would get every message.
    while not Path("published").exists():
        os.sched_yield()
    join(child)
    until(lambda: cache.current and all(cache.get(key) == "new" for key in KEYS))


def leaves_the_queues_to_the_parent(topic: str) -> None:
    client = Client(token_file="token")
    publisher = client.publisher(topic)
    for key in KEYS:
        publisher.publish(key.encode())
    cache = client.cache(topic, str)
    with contextlib.suppress(OverlayError):
        cache.invalidate("of the parent", timeout=0.1)

    def outlast_the_parents_requests() -> None:
        Path("token").symlink_to(os.environ["OVERLAY_TOKEN_FILE"])
        with client.subscribe(topic) as subscription:
            Path("subscribed").touch()
            next(event for event in subscription if getattr(event, "data", None) == "last")

    child = fork(outlast_the_parents_requests)
    until(Path("subscribed").exists)
    publisher.close()
    cache.invalidate()
    client.publish(topic, "last")
    join(child)


globals()[sys.argv[2]](sys.argv[3])
