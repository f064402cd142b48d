"""Stops a hit at each line of the library, as a switch of threads can. Invalidations must be handled meanwhile."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

from rustyonions_overlay import Client


def until_loaded(key):
    while cache.get(key) != database[key]:
        time.sleep(0.02)


def stop(frame, event, _):
    if event == "line" and "rustyonions_overlay" in frame.f_code.co_filename:
        database["other"] += 1
        client.publish(name, ["other"])
        pool.submit(until_loaded, "other").result(30)
    return stop


name = sys.argv[1]
database = {"hot": "cached", "other": 0}
client = Client()
cache = client.cache(name, database.get)
pool = ThreadPoolExecutor(1)
while not cache.current:
    time.sleep(0.02)
for key in database:
    cache.get(key)
database["hot"] = "loaded"

sys.settrace(stop)
value = cache.get("hot")
sys.settrace(None)
assert value == "cached"
assert database["other"] >= 5
