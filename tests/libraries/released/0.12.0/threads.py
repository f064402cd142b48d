"""Uses all that version 0.12.0 has added for threads. Its argument is a name for its topics and keys."""

import dataclasses
import pickle
import sys
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta

from rustyonions_overlay import Cache, CacheStats, Client, Value

NAME = sys.argv[1]
DATABASE = {"tea": 3, "milk": 2, "sugar": 1}
HOUR = timedelta(hours=1)


def until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.02)


def load(key: str) -> int:
    return DATABASE[key]


def load_many(keys: list[str]) -> Mapping[str, int]:
    return {key: load(key) for key in keys if key in DATABASE}


def records() -> None:
    """People build these in their own tests."""
    stats = CacheStats(hits=1, misses=2, bypassed=3, entries=4, evictions=5, loads=6, flushes=7, unsent_keys=8)
    counts: list[int] = [stats.entries, stats.evictions, stats.loads, stats.flushes, stats.unsent_keys]
    assert counts == [4, 5, 6, 7, 8]
    assert stats == CacheStats(hits=1, misses=2, bypassed=3)
    value = Value(data="a", version="1", expires=datetime.now(UTC))
    expires: datetime | None = pickle.loads(pickle.dumps(value)).expires
    assert expires and expires == value.expires
    assert value == Value(data="a", version="1", expires=None)
    assert dataclasses.asdict(value) == {"data": "a", "version": "1"}


def values(client: Client) -> None:
    key = f"{NAME}/sale"
    client.set(key, {"percent": 20}, ttl=HOUR.total_seconds())
    with client.watch(f"{NAME}/*") as watch:
        until(lambda: watch.reason is None and watch.get(key).value)
        for value in [watch.get(key).value, client.get(key).value, client.list(key).values[key]]:
            assert value and value.expires and value.data == {"percent": 20}
            assert round((value.expires - datetime.now(UTC)) / HOUR) == 1
    reason: str | None = watch.reason
    assert reason == "disconnected"


def caches(client: Client) -> None:
    cache: Cache[int] = client.cache(f"{NAME}-prices", load, load_many=load_many, ttl=None)
    until(lambda: cache.reason is None)
    page: dict[str, int] = cache.get_many(["tea", "milk", "absent"])
    assert page == {"tea": 3, "milk": 2}
    assert cache.stats.loads == 1
    cache.close()
    reason: str | None = cache.reason
    assert reason == "disconnected"

    plain = client.cache(f"{NAME}-prices", load, load_many=None, require_relay=False)
    assert plain.get_many(keys=iter(page)) == page
    assert plain.stats.loads == 2


def with_sidecar() -> None:
    with Client() as client:
        cache = client.cache(f"{NAME}-relayed", load, require_relay=True)
        until(lambda: cache.reason == "no_relay")
        assert (cache.get("tea"), cache.stats.bypassed) == (3, 1)
        try:
            client.set_current(False)
        except TypeError:
            return
    raise AssertionError("a real client has an outage")


def in_memory() -> None:
    with Client.in_memory() as client:
        cache = client.cache("prices", load, load_many=load_many, max_entries=2, require_relay=True)
        cache.get_many(DATABASE)
        assert (cache.stats.entries, cache.stats.evictions, cache.stats.loads) == (2, 1, 1)
        cache.clear()
        assert (cache.stats.flushes, cache.stats.unsent_keys) == (1, 0)

        reasons = []
        for is_current in (False, True):
            client.set_current(is_current=is_current)
            reasons.append(cache.reason)
        assert reasons == ["partition", None]


records()
in_memory()
for shared in [Client(), Client.in_memory()]:
    with shared:
        values(shared)
        caches(shared)
with_sidecar()
print("done")
