"""Uses all that version 0.11.0 has added for threads. Its argument is a name for its topics and keys."""

import dataclasses
import pickle
import sys
import time
from collections.abc import Callable

from rustyonions_overlay import CacheStats, Client, Message, OverlayError, Value

NAME = sys.argv[1]


def until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.02)


def records() -> None:
    """People build these in their own tests."""
    stats = CacheStats(hits=1, misses=2, bypassed=3)
    counts: list[int] = [stats.hits, stats.misses, stats.bypassed]
    assert counts == [1, 2, 3]
    value = Value(data="a", version="1", content_type="text/plain")
    content_type: str | None = pickle.loads(pickle.dumps(value)).content_type
    assert content_type == value.content_type == "text/plain"
    assert value == Value(data="a", version="1", content_type=None)
    assert dataclasses.asdict(value) == {"data": "a", "version": "1"}


def messages(client: Client) -> None:
    with client.subscribe(NAME) as subscription:
        reason: str | None = "unknown"
        while reason is not None:
            client.publish(NAME, "again")
            assert isinstance(next(subscription), Message)
            reason = subscription.reason
    assert subscription.reason == "disconnected"


def values(client: Client) -> None:
    key = f"{NAME}/sale"
    client.set(key, {"percent": 20})
    with client.watch(f"{NAME}/*") as watch:
        watch.wait_until_current(timeout=60)
        watch.wait_until_current()
        until(lambda: watch.get(key).value)
        for value in [watch.get(key).value, client.get(key).value, client.list(key).values[key]]:
            assert value and value.content_type == "application/json"


def caches(client: Client) -> None:
    database = {"tea": 3}
    here = client.cache(f"{NAME}-prices", database.__getitem__)
    there = client.cache(f"{NAME}-prices", database.__getitem__)
    here.wait_until_current(timeout=60)
    there.wait_until_current(60)
    until(lambda: here.get("tea") and here.stats.hits)
    until(lambda: there.get("tea") and there.stats.hits)
    database["tea"] = 4
    here.clear(timeout=60)
    assert here.get("tea") == 4
    until(lambda: there.get("tea") == 4)
    here.clear()

    there.close()
    before: CacheStats = there.stats
    there.get("tea")
    assert there.stats == CacheStats(hits=before.hits, misses=before.misses, bypassed=before.bypassed + 1)
    try:
        there.wait_until_current(timeout=0.1)
    except OverlayError:
        return
    raise AssertionError("a closed cache is current")


def in_memory() -> None:
    database = {"tea": 3}
    with Client.in_memory() as client, Client.in_memory() as other:
        replicas = [client.cache("prices", database.__getitem__, ttl=3600) for _ in range(2)]
        assert [replicas[1].get("tea"), replicas[1].get("tea")] == [3, 3]
        database["tea"] = 5
        replicas[0].invalidate("tea")
        assert replicas[1].get("tea") == 5
        assert replicas[1].stats == CacheStats(hits=1, misses=2, bypassed=0)
        client.set("flag", True)
        assert client.get("flag").value and not other.get("flag").value


records()
in_memory()
for shared in [Client(), Client.in_memory()]:
    with shared:
        messages(shared)
        values(shared)
        caches(shared)
print("done")
