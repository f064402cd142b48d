"""The application of the suite, with Python's Client. tests/libraries/app.py describes its commands."""

import json
import sys
import threading
from concurrent.futures import Future

from conversions import answer, database, decode, event, failure, listing, options, send
from rustyonions_overlay import Client


class App:
    def connect(self, **arguments):
        self.client = Client(**arguments)
        return repr(self.client)

    def close(self, what):
        getattr(self, what).close()

    def publish(self, topic, data, **rest):
        return self.client.publish(topic, decode(data), **rest)

    def open_publisher(self, topic, **rest):
        self.publisher = self.client.publisher(topic, **rest)
        self.receipts = []

    def enqueue(self, events):
        for data in events:
            try:
                self.receipts.append(self.publisher.publish(decode(data)))
            except Exception as error:
                self.receipts.append(Future())
                self.receipts[-1].set_exception(error)

    def queued(self):
        return len(self.receipts)

    def results(self):
        return [failure(each.exception()) if each.exception() else {"result": each.result()} for each in self.receipts]

    def subscribe(self, topics, **rest):
        self.subscription = self.client.subscribe(*topics, **rest)

    def next(self, count):
        return [event(each, self.subscription) for _, each in zip(range(count), self.subscription, strict=False)]

    def is_current(self, what):
        return getattr(self, what).current

    def get(self, key, **rest):
        return answer(self.client.get(key, **rest))

    def set(self, key, data, **rest):
        return self.client.set(key, decode(data), **rest)

    def delete(self, key, **rest):
        self.client.delete(key, **rest)

    def list(self, keys, **rest):
        return listing(self.client.list(*keys, **rest))

    def open_watch(self, keys):
        self.watch = self.client.watch(*keys, on_change=lambda key, value: send(change=key, exists=value is not None))

    def watched(self):
        return listing(self.watch.list())

    def watched_key(self, key):
        return answer(self.watch.get(key))

    def open_cache(self, topic, **rest):
        self.cache = self.client.cache(topic, lambda key: database.load(key).result(), **rest)

    def cached(self, key):
        return self.cache.get(key)

    def invalidate(self, key):
        self.cache.invalidate(key)

    def loaded(self, load, value):
        database.finish(load, value)


def run(app, command):
    try:
        send(id=command["id"], result=getattr(app, command["op"])(**options(command)))
    except Exception as error:
        send(id=command["id"], **failure(error))


app = App()
for line in sys.stdin:
    threading.Thread(target=run, args=[app, json.loads(line)], daemon=True).start()
