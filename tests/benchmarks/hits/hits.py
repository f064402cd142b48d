"""Hits in the library for Python, and in cachetools. table.py describes the output."""

import sys
import threading
import time
from collections.abc import Callable

from cachetools import TTLCache, cached
from rustyonions_overlay import Client

KEYS = [f"product/{number}" for number in range(10_000)]
HITS = 100_000
loads = 0


def load(key: str) -> int:
    global loads
    loads += 1
    return len(key)


def measure(get: Callable[[str], int]) -> float:
    key = KEYS[len(KEYS) // 2]
    start = time.process_time_ns()
    for _ in range(HITS):
        get(key)
    return (time.process_time_ns() - start) / HITS


def main() -> None:
    ours = Client().cache("hits", load, max_entries=len(KEYS), ttl=3600)
    while not ours.current:
        time.sleep(0.01)
    # With a condition, threads may share the cache and its loads. The default key would be a tuple, which is slower.
    peer = cached(TTLCache[str, int](len(KEYS), 3600), key=str, condition=threading.Condition())(load)
    caches: list[tuple[str, Callable[[str], int]]] = [("overlay", ours.get), ("cachetools", peer)]
    for _, get in caches:
        for key in KEYS:
            get(key)
    for _ in range(int(sys.argv[1])):
        for name, get in caches:
            print(f"{name}\t{measure(get)}")
        caches.reverse()
    if loads != len(caches) * len(KEYS):
        sys.exit("some reads were no hits")


main()
