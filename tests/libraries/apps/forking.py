"""Uses every part of the Python library, forks while a load is under way, and checks both processes."""

import os
import sys
import threading
import time

from rustyonions_overlay import Client


def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the condition has not come true"
        time.sleep(0.05)


def load(key):
    if key == "slow" and os.getpid() == parent:
        is_loading.set()
        threading.Event().wait()
    return database[key]


name = sys.argv[1]
parent = os.getpid()
is_loading = threading.Event()
database = {"a": "old", "slow": "loaded"}
client = Client()
cache = client.cache(name, load)
watch = client.watch(name)
subscription = client.subscribe(f"{name}.events")
publisher = client.publisher(f"{name}.events")
until(lambda: cache.current and watch.current)
cache.get("a")
database["a"] = "new"
threading.Thread(target=cache.get, args=["slow"], daemon=True).start()
is_loading.wait()
for number in range(1000):
    publisher.publish(number)

if child := os.fork():
    assert os.waitpid(child, 0)[1] == 0
    # The child has closed its copies of everything.
    until(lambda: cache.get("a") == "new" and cache.current)
    until(lambda: watch.get(name).value)
else:
    assert not subscription.current
    assert cache.get("a") == "new"
    until(lambda: cache.current)
    assert (cache.get("a"), cache.get("slow")) == ("new", "loaded")
    cache.invalidate("a")
    client.set(name, True)
    until(lambda: watch.get(name).value)
    assert [next(subscription).data for _ in range(1000)] == list(range(1000))
    publisher.publish("from the child").result()
    assert next(subscription).data == "from the child"
    client.close()
    os._exit(0)
assert [next(subscription).data for _ in range(1001)] == [*range(1000), "from the child"]
