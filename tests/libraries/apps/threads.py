"""The application of the suite, with Python's Client. tests/libraries/app.py describes its commands."""

import ctypes
import os
import sys
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import copy_context
from dataclasses import asdict

from conversions import (
    Panic,
    answer,
    caller,
    database,
    decode,
    end,
    event,
    failure,
    listing,
    options,
    outcome_of_load,
    parse,
    send,
    spoil_all,
)
from rustyonions_overlay import Client


class App:
    pause = 0

    def connect(self, **arguments):
        self.client = Client(**arguments)
        return repr(self.client)

    def connect_in_memory(self):
        self.client = Client.in_memory()

    def close(self, what):
        getattr(self, what).close()

    def close_and_exit(self):
        try:
            self.client.close()
        finally:
            os._exit(0)

    def set_pause(self, seconds):
        self.pause = seconds

    def stay_busy(self):
        """Holds the GIL as several busy threads would, without using a processor."""
        while True:
            ctypes.PyDLL(None).usleep(100_000)

    def together(self, calls):
        barrier = threading.Barrier(len(calls))

        def call(command):
            barrier.wait()
            return getattr(self, command["op"])(**options(command))

        with ThreadPoolExecutor(len(calls)) as pool:
            return list(pool.map(call, calls))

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

    def discard_events(self):
        for _ in self.subscription:
            pass

    def is_current(self, what):
        return getattr(self, what).current

    def reason(self, what="subscription"):
        return getattr(self, what).reason

    def wait_until_current(self, what, **rest):
        getattr(self, what).wait_until_current(**rest)

    def get(self, key, **rest):
        return answer(self.client.get(key, **rest))

    def set(self, key, data, **rest):
        return self.client.set(key, decode(data), **rest)

    def delete(self, key, **rest):
        self.client.delete(key, **rest)

    def list(self, keys, **rest):
        return listing(self.client.list(*keys, **rest))

    def open_watch(self, keys):
        def on_change(key, value):
            send(change=key, exists=value is not None)
            if value and value.data == "panic":
                raise Panic
            time.sleep(self.pause)

        self.watch = self.client.watch(*keys, on_change=on_change)

    def spoil_watch(self, key):
        seen = {}
        self.watch = self.client.watch(key, on_change=seen.__setitem__)
        return spoil_all(self.watch, key, seen[key])

    def watched(self):
        return listing(self.watch.list())

    def watched_key(self, key):
        return answer(self.watch.get(key))

    def ends(self, key):
        found = [self.client.get(key).value, self.client.list(key).values[key], self.watch.get(key).value]
        return [end(value) for value in found]

    def open_cache(self, topic, what="cache", has_load_many=False, **rest):
        def load(key):
            if what == "cache":
                self.context = copy_context()
            value, how = database.load(key=key).result()
            if how in ("reenter", "nest"):
                return (self.inner if how == "nest" else self.cache).get(key)
            return outcome_of_load(value, how)

        def load_many(keys):
            values, how = database.load(keys=keys).result()
            return self.inner.get_many(keys) if how == "nest" else outcome_of_load(values, how)

        setattr(self, what, self.client.cache(topic, load, load_many=load_many if has_load_many else None, **rest))

    def cached(self, key, what="cache"):
        return getattr(self, what).get(key)

    def cached_many(self, keys):
        return self.cache.get_many(keys)

    def cached_in_last_loader(self, key):
        return self.context.run(self.inner.get, key)

    def set_current(self, is_current):
        self.client.set_current(is_current)

    def read_while(self, key, value):
        last_read = None
        while True:
            began = time.time()
            if self.cache.get(key) != value:
                return last_read
            last_read = began

    def invalidate(self, keys, **rest):
        self.cache.invalidate(*keys, **rest)

    def clear(self, **rest):
        self.cache.clear(**rest)

    def stats(self, what="cache"):
        return asdict(getattr(self, what).stats)

    def loaded(self, load, how, value=None, values=None):
        database.finish(load, value if values is None else values, how)


def run(app, command, barrier):
    caller.set(command["id"])
    barrier.wait()
    try:
        send(id=command["id"], result=getattr(app, command["op"])(**options(command)))
    except BaseException as error:
        send(id=command["id"], **failure(error))


app = App()
for line in sys.stdin:
    commands = parse(line)
    barrier = threading.Barrier(len(commands))
    for command in commands:
        threading.Thread(target=run, args=[app, command, barrier], daemon=True).start()
