"""The application of the suite, with Python's AsyncClient. tests/libraries/app.py describes its commands."""

import asyncio
import inspect
import json
import sys

from conversions import answer, database, decode, event, failure, listing, options, send
from rustyonions_overlay import AsyncClient


class App:
    async def connect(self, **arguments):
        self.client = AsyncClient(**arguments)
        return repr(self.client)

    async def close(self, what):
        if inspect.isawaitable(closing := getattr(self, what).close()):
            await closing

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

    async def is_current(self, what):
        return getattr(self, what).current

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

        self.watch = await self.client.watch(*keys, on_change=on_change)

    async def watched(self):
        return listing(self.watch.list())

    async def watched_key(self, key):
        return answer(self.watch.get(key))

    async def open_cache(self, topic, **rest):
        self.cache = self.client.cache(topic, lambda key: asyncio.wrap_future(database.load(key)), **rest)

    async def cached(self, key):
        return await self.cache.get(key)

    async def invalidate(self, key):
        await self.cache.invalidate(key)

    async def loaded(self, load, value):
        database.finish(load, value)


async def run(app, command):
    try:
        send(id=command["id"], result=await getattr(app, command["op"])(**options(command)))
    except Exception as error:
        send(id=command["id"], **failure(error))


async def main():
    app = App()
    tasks = set()
    while line := await asyncio.to_thread(sys.stdin.readline):
        task = asyncio.create_task(run(app, json.loads(line)))
        tasks.add(task)
        task.add_done_callback(tasks.discard)


asyncio.run(main())
