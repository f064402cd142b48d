"""The application of the suite, with Python's AsyncClient. tests/libraries/app.py describes its commands."""

import asyncio
import inspect
import os
import sys
import time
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
from rustyonions_overlay import AsyncClient

# The running commands, by their ids.
tasks = {}


class App:
    pause = 0

    async def connect(self, **arguments):
        self.client = AsyncClient(**arguments)
        return repr(self.client)

    async def connect_in_memory(self):
        self.client = AsyncClient.in_memory()

    async def close(self, what):
        if inspect.isawaitable(closing := getattr(self, what).close()):
            await closing

    async def close_and_exit(self):
        try:
            await self.client.close()
        finally:
            os._exit(0)

    async def cancel(self, call):
        tasks[call].cancel()

    async def set_pause(self, seconds):
        self.pause = seconds

    async def stay_busy(self):
        """Each turn of the loop takes long, as in a server under load."""
        while True:
            time.sleep(0.2)
            await asyncio.sleep(0)

    async def together(self, calls):
        return await asyncio.gather(*(getattr(self, command["op"])(**options(command)) for command in calls))

    async def publish(self, topic, data, **rest):
        return await self.client.publish(topic, decode(data), **rest)

    async def open_publisher(self, topic, **rest):
        self.publisher = self.client.publisher(topic, **rest)
        self.receipts = []

    async def enqueue(self, events):
        for data in events:
            try:
                self.receipts.append(self.publisher.publish(decode(data)))
            except Exception as error:
                self.receipts.append(asyncio.Future())
                self.receipts[-1].set_exception(error)

    async def queued(self):
        return len(self.receipts)

    async def results(self):
        results = await asyncio.gather(*self.receipts, return_exceptions=True)
        return [failure(each) if isinstance(each, Exception) else {"result": each} for each in results]

    async def subscribe(self, topics, **rest):
        self.subscription = await self.client.subscribe(*topics, **rest)

    async def next(self, count):
        events = []
        while len(events) < count:
            # Like many programs, it cancels its wait now and then.
            waiting = asyncio.ensure_future(anext(self.subscription, None))
            await asyncio.wait([waiting], timeout=0.1)
            if waiting.cancel():
                continue
            if waiting.result() is None:
                break
            events.append(event(waiting.result(), self.subscription))
        return events

    async def discard_events(self):
        async for _ in self.subscription:
            pass

    async def is_current(self, what):
        return getattr(self, what).current

    async def reason(self, what="subscription"):
        return getattr(self, what).reason

    async def wait_until_current(self, what, **rest):
        await getattr(self, what).wait_until_current(**rest)

    async def get(self, key, **rest):
        return answer(await self.client.get(key, **rest))

    async def set(self, key, data, **rest):
        return await self.client.set(key, decode(data), **rest)

    async def delete(self, key, **rest):
        await self.client.delete(key, **rest)

    async def list(self, keys, **rest):
        return listing(await self.client.list(*keys, **rest))

    async def open_watch(self, keys):
        async def on_change(key, value):
            send(change=key, exists=value is not None)
            if value and value.data == "panic":
                raise Panic
            await asyncio.sleep(self.pause)

        self.watch = await self.client.watch(*keys, on_change=on_change)

    async def spoil_watch(self, key):
        seen = {}
        self.watch = await self.client.watch(key, on_change=seen.__setitem__)
        return spoil_all(self.watch, key, seen[key])

    async def watched(self):
        return listing(self.watch.list())

    async def watched_key(self, key):
        return answer(self.watch.get(key))

    async def ends(self, key):
        found = [
            (await self.client.get(key)).value,
            (await self.client.list(key)).values[key],
            self.watch.get(key).value,
        ]
        return [end(value) for value in found]

    async def open_cache(self, topic, what="cache", has_load_many=False, **rest):
        async def load(key):
            if what == "cache":
                self.context = copy_context()
            value, how = await asyncio.wrap_future(database.load(key=key))
            if how in ("reenter", "nest"):
                return await (self.inner if how == "nest" else self.cache).get(key)
            return outcome_of_load(value, how)

        async def load_many(keys):
            values, how = await asyncio.wrap_future(database.load(keys=keys))
            return await self.inner.get_many(keys) if how == "nest" else outcome_of_load(values, how)

        setattr(self, what, self.client.cache(topic, load, load_many=load_many if has_load_many else None, **rest))

    async def cached(self, key, what="cache"):
        return await getattr(self, what).get(key)

    async def cached_many(self, keys):
        return await self.cache.get_many(keys)

    async def cached_in_last_loader(self, key):
        return await self.context.run(asyncio.create_task, self.inner.get(key))

    async def set_current(self, is_current):
        await self.client.set_current(is_current)

    async def read_while(self, key, value):
        last_read = None
        while True:
            began = time.time()
            if await self.cache.get(key) != value:
                return last_read
            last_read = began

    async def invalidate(self, keys, **rest):
        await self.cache.invalidate(*keys, **rest)

    async def clear(self, **rest):
        await self.cache.clear(**rest)

    async def stats(self, what="cache"):
        return asdict(getattr(self, what).stats)

    async def loaded(self, load, how, value=None, values=None):
        database.finish(load, value if values is None else values, how)


async def run(app, command):
    caller.set(command["id"])
    try:
        send(id=command["id"], result=await getattr(app, command["op"])(**options(command)))
    except BaseException as error:
        send(id=command["id"], **failure(error))
    finally:
        del tasks[command["id"]]


async def main():
    app = App()
    while line := await asyncio.to_thread(sys.stdin.readline):
        for command in parse(line):
            tasks[command["id"]] = asyncio.create_task(run(app, command))


asyncio.run(main())
