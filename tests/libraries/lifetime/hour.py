"""Lets an hour pass for a cache with the default lifetime, and for one whose entries have no end."""

import time

now = time.monotonic()
time.monotonic = time.time = lambda: now

from rustyonions_overlay import Client  # noqa: E402

with Client.in_memory() as client:
    row = "old"
    caches = [client.cache("rows", lambda _: row), client.cache("rows", lambda _: row, ttl=None)]
    assert [cache.get("a") for cache in caches] == ["old", "old"]
    row = "new"
    now += 3599
    assert [cache.get("a") for cache in caches] == ["old", "old"]
    now += 2
    assert [cache.get("a") for cache in caches] == ["new", "old"]
