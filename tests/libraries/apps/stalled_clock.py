"""Stalls just before, and just after, the library reads the wall clock. Both clocks run on, so that is no sleep."""

import importlib
import time

real_monotonic = time.monotonic
real_time = time.time
stalled = 0
# The seconds for which the next read of the wall clock stalls.
before = 0
after = 0


def stalling_time() -> float:
    global stalled, before, after
    wall = real_time() + stalled + before
    stalled += before + after
    before = after = 0
    return wall


time.monotonic = lambda: real_monotonic() + stalled
time.time = stalling_time
cache = importlib.import_module("rustyonions_overlay").Client.in_memory().cache("rows", str, ttl=3_000)
cache.get("a")
before = 1_000
while before:
    cache.get("a")
after = 1_000
while after:
    cache.get("a")
cache.get("a")
assert cache.stats.loads == 1, "a stall has counted twice"
