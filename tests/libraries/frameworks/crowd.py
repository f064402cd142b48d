"""Many threads use one small cache, in a Python without a GIL. The argument is a topic."""

import random
import sys
from concurrent.futures import ThreadPoolExecutor

from rustyonions_overlay import Client

THREADS = 8
READS = 30_000


def read(seed: int) -> None:
    keys = random.Random(seed)
    for number in range(READS):
        key = str(keys.randrange(60))
        assert cache.get(key) == key
        if number % 5_000 == 0:
            cache.invalidate(key)


with Client() as client, ThreadPoolExecutor(THREADS) as pool:
    cache = client.cache(sys.argv[1], str, max_entries=50)
    cache.wait_until_current()
    list(pool.map(read, range(THREADS)))
stats = cache.stats
assert stats.hits > 0
assert stats.hits + stats.misses + stats.bypassed == THREADS * READS, stats
assert not sys._is_gil_enabled()
