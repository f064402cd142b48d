"""The worker for Python, which jobs.py describes. Its argument is `threads` or `asyncio`.

Each system is written once. With threads, its calls return results in place of awaitables, and nothing suspends.
"""

import asyncio
import importlib
import json
import os
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

IS_ASYNC = sys.argv[1] == "asyncio"


async def done(result: Any) -> Any:
    return await result if IS_ASYNC else result


def next_of(iterator: Any) -> Any:
    return anext(iterator) if IS_ASYNC else next(iterator)


def encode(data: object) -> bytes:
    return data if isinstance(data, bytes) else json.dumps(data).encode()


def decode(body: bytes) -> object:
    return json.loads(body) if body.startswith(b"{") else body


async def load_async(key: str) -> str:
    return key


def below(job: SimpleNamespace) -> list[str]:
    """The keys or topics of a job."""
    return [f"{job.name}.{index}" for index in range(job.keys)]


# Checks a message, and returns whether it was the last.
type Take = Callable[[Any], bool]


@dataclass
class Follower:
    """An open subscription. `read` ends with its last message."""

    read: Callable[[], Awaitable[object]]
    close: Callable[[], Any]


class Overlay:
    async def connect(self) -> None:
        library = importlib.import_module("rustyonions_overlay")
        self._new_client = library.AsyncClient if IS_ASYNC else library.Client
        self._client = self._new_client()
        self._cache: Any = None

    async def publish(self, topic: str, data: object) -> None:
        await done(self._client.publish(topic, data))

    async def burst(self, topic: str, data: object, count: int) -> None:
        publisher = self._client.publisher(topic)
        for number in range(1, count + 1):
            result = publisher.publish(data)
            # A full queue would raise.
            if IS_ASYNC and number % 10_000 == 0:
                await result
        await done(publisher.close())

    async def subscribe(self, topic: str, since: float | None = None) -> None:
        self._subscription = await done(self._client.subscribe(topic, since=since))

    async def receive(self, count: int) -> None:
        while count:
            count -= hasattr(await done(next_of(self._subscription)), "data")
        await done(self._subscription.close())

    async def replay(self, topic: str, count: int) -> None:
        await self.subscribe(topic, since=3600)
        await self.receive(count)

    async def set(self, key: str, data: object) -> None:
        await done(self._client.set(key, data))

    async def get(self, key: str) -> object:
        return (await done(self._client.get(key))).value.data

    async def list(self, prefix: str) -> int:
        return len((await done(self._client.list(f"{prefix}/*", timeout=30))).values)

    async def watch(self, prefix: str) -> int:
        with await done(self._client.watch(f"{prefix}/*")) as watch:
            return len(watch.list().values)

    async def open_cache(self, topic: str) -> None:
        if self._cache:
            self._cache.close()
        self._cache = self._client.cache(topic, load_async if IS_ASYNC else str)
        await done(self._cache.wait_until_current())

    async def cached(self, key: str) -> object:
        return await done(self._cache.get(key))

    async def invalidate(self, _: str, key: str) -> None:
        await done(self._cache.invalidate(key))

    def publisher(self, topic: str) -> Any:
        return self._client.publisher(topic)

    async def follow(self, address: dict[str, str], job: SimpleNamespace, take: Take) -> Follower:
        client = self._new_client(address["url"], token_file=address["token_file"])
        events = await done(client.subscribe(f"{job.name}.*", since=job.since / 1000 or None))

        async def read() -> None:
            # A gap has no data, and so fails.
            while not take((await anext(events) if IS_ASYNC else next(events)).data):
                pass

        return Follower(read, client.close)


class Redis:
    """A prefix is a hash, a history is a stream, and the cache is cachetools. A subscriber drops its keys."""

    _stop_listening: Callable[[], object] | None = None

    async def connect(self) -> None:
        self._library = importlib.import_module("redis.asyncio" if IS_ASYNC else "redis")
        self._client = self._library.Redis(host="127.0.0.1", port=int(os.environ["REDIS_PORT"]), max_connections=256)

    async def publish(self, topic: str, data: object) -> None:
        await done(self._client.publish(topic, encode(data)))

    async def burst(self, topic: str, data: object, count: int) -> None:
        pipeline = self._client.pipeline(transaction=False)
        for _ in range(count):
            pipeline.publish(topic, encode(data))
        await done(pipeline.execute())

    async def subscribe(self, topic: str) -> None:
        self._channel = self._client.pubsub()
        await done(self._channel.subscribe(topic))
        await done(self._channel.get_message(timeout=30))

    async def receive(self, count: int) -> None:
        messages = self._channel.listen()
        for _ in range(count):
            decode((await done(next_of(messages)))["data"])
        await done(self._channel.aclose() if IS_ASYNC else self._channel.close())

    async def replay(self, topic: str, count: int) -> None:
        events = [decode(fields[b"data"]) for _, fields in await done(self._client.xrange(topic))]
        assert len(events) == count

    async def set(self, key: str, data: object) -> None:
        await done(self._client.set(key, encode(data)))

    async def get(self, key: str) -> object:
        return decode(await done(self._client.get(key)))

    async def list(self, prefix: str) -> int:
        return len({key.decode(): decode(body) for key, body in (await done(self._client.hgetall(prefix))).items()})

    watch = list

    async def open_cache(self, topic: str) -> None:
        cachetools = importlib.import_module("cachetools")
        # With a condition, threads may share the cache and its loads.
        condition = threading.Condition()
        entries = cachetools.TTLCache(10_000, 3600)
        self._cached = cachetools.cached(entries, key=str, condition=condition)(str)

        def drop(message: dict[str, Any]) -> None:
            with condition:
                entries.pop(message["data"].decode(), None)

        if self._stop_listening:
            self._stop_listening()
        channel = self._client.pubsub()
        await done(channel.subscribe(**{topic: drop}))
        if IS_ASYNC:
            self._stop_listening = asyncio.create_task(channel.run()).cancel
        else:
            self._stop_listening = channel.run_in_thread(sleep_time=1, daemon=True).stop

    async def cached(self, key: str) -> object:
        return self._cached(key)

    async def invalidate(self, topic: str, key: str) -> None:
        await done(self._client.publish(topic, key))


class ReplicatedRedis(Redis):
    """A topic is a stream, and a write returns once a replica has it."""

    async def _confirmed(self, *command: object) -> None:
        pipeline = self._client.pipeline(transaction=False)
        pipeline.execute_command(*command)
        pipeline.wait(1, 0)
        await done(pipeline.execute())

    async def publish(self, topic: str, data: object) -> None:
        await self._confirmed("XADD", topic, "*", "data", encode(data))

    async def set(self, key: str, data: object) -> None:
        await self._confirmed("SET", key, encode(data))

    async def follow(self, address: dict[str, str], job: SimpleNamespace, take: Take) -> Follower:
        client = self._library.from_url(address["url"], socket_timeout=None)
        await done(client.ping())
        last_ids = {topic.encode(): b"0" for topic in below(job)}

        async def read() -> None:
            while True:
                for topic, messages in await done(client.xread(last_ids, count=1000, block=0)):
                    for _, fields in messages:
                        if take(decode(fields[b"data"])):
                            return
                    last_ids[topic] = messages[-1][0]

        return Follower(read, client.aclose if IS_ASYNC else client.close)


class Nats:
    """`publish` waits for JetStream's answer. Bursts and subscriptions use core NATS."""

    async def connect(self) -> None:
        url = f"nats://127.0.0.1:{os.environ['NATS_PORT']}"
        self._client = await importlib.import_module("nats").connect(url, pending_size=64 << 20)
        self._stream = self._client.jetstream(timeout=30)
        self._bucket = await self._stream.key_value("values")

    async def publish(self, topic: str, data: object) -> None:
        await self._stream.publish(f"stored.{topic}", encode(data))

    async def burst(self, topic: str, data: object, count: int) -> None:
        for _ in range(count):
            await self._client.publish(f"plain.{topic}", encode(data))
        await self._client.flush()

    async def subscribe(self, topic: str) -> None:
        self._subscription = await self._client.subscribe(f"*.{topic}")
        # The first flush may overtake the subscription.
        for _ in range(2):
            await self._client.flush()

    async def receive(self, count: int) -> None:
        messages = self._subscription.messages
        for _ in range(count):
            decode((await anext(messages)).data)
        await self._subscription.unsubscribe()

    async def set(self, key: str, data: object) -> None:
        await self._bucket.put(key, encode(data))

    async def get(self, key: str) -> object:
        return decode((await self._bucket.get(key)).value)

    async def watch(self, prefix: str) -> int:
        watcher = await self._bucket.watch(f"{prefix}.>")
        values = {}
        while True:
            # Its marker for the end of the existing values may come before them.
            if entry := await watcher.updates(30):
                values[entry.key] = decode(entry.value)
                if entry.delta == 0:
                    await watcher.stop()
                    return len(values)

    async def follow(self, address: dict[str, str], job: SimpleNamespace, take: Take) -> Follower:
        """The topics are new, so a consumer of all their messages serves both a replay and a live subscriber."""
        client = await importlib.import_module("nats").connect(address["url"])
        stream = client.jetstream(timeout=30)
        complete = asyncio.get_running_loop().create_future()

        async def handle(message: Any) -> None:
            # The client would only log the error.
            try:
                if take(decode(message.data)):
                    complete.set_result(None)
            except Exception as error:
                complete.set_exception(error)

        subscription = await stream.subscribe(f"stored.{job.name}.*", stream="stored", cb=handle, ordered_consumer=True)

        async def close() -> None:
            consumer = await subscription.consumer_info()
            await stream.delete_consumer("stored", consumer.name)
            await client.close()

        return Follower(lambda: complete, close)


async def repeat(call: Callable[[int], Awaitable[object]], job: SimpleNamespace) -> None:
    async def lane(first: int) -> None:
        for number in range(first, job.count, job.lanes):
            await call(number)

    if IS_ASYNC or job.lanes == 1:
        await asyncio.gather(*map(lane, range(job.lanes)))
    else:
        list(threads.map(lambda first: next(lane(first).__await__(), None), range(job.lanes)))


def tally(count: int, pad_length: int) -> Take:
    missing = set(range(count))

    def take(record: Any) -> bool:
        assert len(record["pad"]) == pad_length
        missing.remove(record["n"])
        return not missing

    return take


def call_jobs(system: Any, job: SimpleNamespace, padding: Any) -> dict[str, Callable[[], Awaitable[object]]]:
    """The jobs of calls.py."""

    async def get_each() -> None:
        keys = below(job)

        async def get(number: int) -> None:
            record = await system.get(keys[number % job.keys])
            assert record["n"] == number % job.keys
            assert len(record["pad"]) == len(padding)

        await repeat(get, job)

    async def write_each(write: Callable[[str, object], Awaitable[object]]) -> None:
        names = below(job)
        pad = padding.decode()
        await repeat(lambda number: write(names[number % job.keys], {"n": number, "pad": pad}), job)

    async def publisher_each() -> None:
        publishers = {topic: system.publisher(topic) for topic in below(job)}

        async def publish(topic: str, data: object) -> object:
            future = publishers[topic].publish(data)
            return await future if IS_ASYNC else future.result()

        await write_each(publish)
        for publisher in publishers.values():
            await done(publisher.close())

    async def follow() -> None:
        for address in job.addresses:
            followers.append(await system.follow(address, job, tally(job.count, len(padding))))

    async def collect() -> None:
        await repeat(lambda index: followers[index].read(), SimpleNamespace(count=len(followers), lanes=len(followers)))

    async def unfollow() -> None:
        while followers:
            await done(followers.pop().close())

    return {
        "get-each": get_each,
        "set-each": lambda: write_each(system.set),
        "publish-each": lambda: write_each(system.publish),
        "publisher-each": publisher_each,
        "follow": follow,
        "collect": collect,
        "unfollow": unfollow,
    }


async def run(system: Any, job: SimpleNamespace, data: object) -> None:
    async def read_all(_: int) -> None:
        assert await getattr(system, job.op)(job.name) == job.keys

    jobs: dict[str, Callable[[], Awaitable[object]]] = {
        "publish": lambda: repeat(lambda _: system.publish(job.name, data), job),
        "burst": lambda: system.burst(job.name, data, job.count),
        "subscribe": lambda: system.subscribe(job.name),
        "receive": lambda: system.receive(job.count),
        "replay": lambda: system.replay(job.name, job.count),
        "set": lambda: repeat(lambda _: system.set(job.name, data), job),
        "get": lambda: repeat(lambda _: system.get(job.name), job),
        "list": lambda: repeat(read_all, job),
        "watch": lambda: repeat(read_all, job),
        "open-cache": lambda: system.open_cache(job.name),
        "miss": lambda: repeat(lambda number: system.cached(str(number)), job),
        "invalidate": lambda: repeat(lambda _: system.invalidate(job.name, "7"), job),
        **call_jobs(system, job, data),
    }
    await jobs[job.op]()


async def main() -> None:
    types = {"overlay": Overlay, "redis": Redis, "replicated-redis": ReplicatedRedis, "nats": Nats}
    systems: dict[str, Any] = {}
    # The first round of a row reads its file, and doesn't count.
    data: dict[str, object] = {}
    while line := await asyncio.to_thread(sys.stdin.readline):
        job = SimpleNamespace(**json.loads(line))
        if job.system not in systems:
            systems[job.system] = types[job.system]()
            await systems[job.system].connect()
        if job.file not in data:
            data[job.file] = decode(Path(job.file).read_bytes())
        await run(systems[job.system], job, data[job.file])
        print(flush=True)


followers: list[Follower] = []
threads = ThreadPoolExecutor(128)
asyncio.run(main())
