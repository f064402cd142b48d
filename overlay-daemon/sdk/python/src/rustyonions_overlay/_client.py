"""The clients for threads and for asyncio. All times are in seconds."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, ExitStack
from typing import Self

from . import _values
from ._cache import DEFAULT_TTL, AsyncCache, Cache, Settings
from ._downloads import answers_or_raise, batches, download, download_async
from ._encoding import encode, message_headers
from ._memory import InMemorySidecar
from ._outbox import Outbox, flush
from ._publisher import AsyncPublisher, Publisher, publish_request
from ._sidecar import READ_TIMEOUT, TIMEOUT, Sidecar
from ._stream import Follower
from ._subscription import AsyncSubscription, Subscription
from ._tracing import trace_headers
from ._values import Answer, Listing, OnChange, Value
from ._waiting import Sleeps, Wake, block, suspend
from ._watch import AsyncWatch, Watch

type LoadMany[V] = Callable[[list[str]], Mapping[str, V]]
type AsyncLoadMany[V] = Callable[[list[str]], Awaitable[Mapping[str, V]]]


class _BaseClient:
    def __init__(
        self, url: str | None = None, *, token: str | None = None, token_file: str | os.PathLike[str] | None = None
    ) -> None:
        """The defaults are `OVERLAY_URL` and `OVERLAY_TOKEN_FILE`. Nothing is sent yet."""
        self._sidecar = Sidecar(url, token, token_file)

    @classmethod
    def in_memory(cls) -> Self:
        """Returns a client for tests. It needs no sidecar, and its messages and values reach only itself."""
        client = cls.__new__(cls)
        client._sidecar = InMemorySidecar()
        return client

    def _set_current(self, is_current: bool) -> None:
        if not isinstance(self._sidecar, InMemorySidecar):
            raise TypeError("only a client for tests has set_current: create it with in_memory()")
        self._sidecar.set_current(is_current)

    def _flush_invalidations(self, wake: Wake) -> Sleeps[None]:
        return flush([part for part in self._sidecar.parts() if isinstance(part, Outbox)], wake)


class Client(_BaseClient):
    """A client of the sidecar. Threads may share it, and it goes on working after a fork."""

    def publish(
        self,
        topic: str,
        data: object,
        *,
        sender: str | None = None,
        traceparent: str | None = None,
        timeout: float = TIMEOUT,
    ) -> str:
        """Publishes bytes, text or JSON. Returns the message's id once the mesh has accepted it."""
        request = publish_request(topic, *encode(data), _publish_headers(sender, traceparent), timeout)
        return str(self._sidecar.read_json(self._sidecar.call(request))["id"])

    def publisher(self, topic: str, *, sender: str | None = None, timeout: float = TIMEOUT) -> Publisher:
        """Returns a publisher that keeps the order of its calls. `timeout` applies to each of its requests."""
        return Publisher(self._sidecar, topic, sender, timeout)

    def subscribe(
        self, *topics: str, since: float | None = None, after: str | None = None, timeout: float = TIMEOUT
    ) -> Subscription:
        """Subscribes to topics and prefixes: from now, from `since` seconds ago, or `after` a position."""
        subscription = Subscription(self._sidecar, topics, since, after)
        subscription._connect(timeout)
        return subscription

    def get(self, key: str, *, timeout: float = READ_TIMEOUT) -> Answer:
        """Reads a key. Raises OverlayError if the mesh can't tell whether it has a value."""
        return _values.read_answer(self._sidecar.call(_values.get_request(key, timeout)))

    def set(self, key: str, data: object, *, ttl: float | None = None, timeout: float = TIMEOUT) -> str:
        """Sets a key to bytes, text or JSON, for `ttl` seconds or as long as the mesh allows. Returns the version."""
        response = self._sidecar.call(_values.set_request(key, data, ttl, timeout))
        return str(self._sidecar.read_json(response)["version"])

    def delete(self, key: str, *, timeout: float = TIMEOUT) -> None:
        """Deletes a key, whether it has a value or not."""
        self._sidecar.send(_values.delete_request(key, timeout))

    def list(self, *keys: str, timeout: float = READ_TIMEOUT) -> Listing:
        """Reads keys and prefixes. Raises OverlayError if any of them are unknown."""
        members = self._sidecar.read_json(self._sidecar.send(_values.list_request(keys, timeout)))
        large: dict[str, Answer] = {}
        for batch in batches(members["values"]):
            large |= answers_or_raise(download(self._sidecar, batch, timeout))
        return _values.read_listing(members, large)

    def watch(self, *keys: str, on_change: OnChange | None = None, timeout: float = TIMEOUT) -> Watch:
        """Returns a map that follows keys and prefixes. Its thread calls `on_change` with each key and new value."""
        watch = Watch(self._sidecar, keys, on_change)
        block(lambda wake: watch._open(wake, timeout))
        return watch

    def cache[V](
        self,
        topic: str,
        load: Callable[[str], V],
        *,
        load_many: LoadMany[V] | None = None,
        max_entries: int = 10_000,
        ttl: float | None = DEFAULT_TTL,
        require_relay: bool = False,
    ) -> Cache[V]:
        """Returns a cache of what `load` returns for a key. Messages on `topic` drop its keys.

        An entry lasts for `ttl` seconds, or without end if that is None. With `require_relay`, the cache is current
        only while a relay vouches that it has passed on every change of the database. `load_many` serves `get_many`.
        """
        return Cache(self._sidecar, topic, load, load_many, Settings(max_entries, ttl, require_relay))

    def set_current(self, is_current: bool) -> None:
        """Begins or ends an outage of a client for tests. As in a partition, writes go on."""
        self._set_current(is_current)

    def close(self) -> None:
        """Waits up to 5 s for unsent invalidations, flushes the publishers, and closes all that is open."""
        with ExitStack() as stack:
            stack.callback(self._sidecar.close)
            for part in self._sidecar.parts():
                stack.callback(part.close)
            block(self._flush_invalidations)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient(_BaseClient):
    """A client of the sidecar for asyncio. You may create it before the event loop runs."""

    async def publish(
        self,
        topic: str,
        data: object,
        *,
        sender: str | None = None,
        traceparent: str | None = None,
        timeout: float = TIMEOUT,
    ) -> str:
        """Publishes bytes, text or JSON. Returns the message's id once the mesh has accepted it."""
        request = publish_request(topic, *encode(data), _publish_headers(sender, traceparent), timeout)
        return str(self._sidecar.read_json(await self._sidecar.call_async(request))["id"])

    def publisher(self, topic: str, *, sender: str | None = None, timeout: float = TIMEOUT) -> AsyncPublisher:
        """Returns a publisher that keeps the order of its calls. `timeout` applies to each of its requests."""
        return AsyncPublisher(self._sidecar, topic, sender, timeout)

    async def subscribe(
        self, *topics: str, since: float | None = None, after: str | None = None, timeout: float = TIMEOUT
    ) -> AsyncSubscription:
        """Subscribes to topics and prefixes: from now, from `since` seconds ago, or `after` a position."""
        subscription = AsyncSubscription(self._sidecar, topics, since, after)
        await subscription._connect(timeout)
        return subscription

    async def get(self, key: str, *, timeout: float = READ_TIMEOUT) -> Answer:
        """Reads a key. Raises OverlayError if the mesh can't tell whether it has a value."""
        return _values.read_answer(await self._sidecar.call_async(_values.get_request(key, timeout)))

    async def set(self, key: str, data: object, *, ttl: float | None = None, timeout: float = TIMEOUT) -> str:
        """Sets a key to bytes, text or JSON, for `ttl` seconds or as long as the mesh allows. Returns the version."""
        response = await self._sidecar.call_async(_values.set_request(key, data, ttl, timeout))
        return str(self._sidecar.read_json(response)["version"])

    async def delete(self, key: str, *, timeout: float = TIMEOUT) -> None:
        """Deletes a key, whether it has a value or not."""
        await self._sidecar.send_async(_values.delete_request(key, timeout))

    async def list(self, *keys: str, timeout: float = READ_TIMEOUT) -> Listing:
        """Reads keys and prefixes. Raises OverlayError if any of them are unknown."""
        members = self._sidecar.read_json(await self._sidecar.send_async(_values.list_request(keys, timeout)))
        large: dict[str, Answer] = {}
        for batch in batches(members["values"]):
            large |= answers_or_raise(await download_async(self._sidecar, batch, timeout))
        return _values.read_listing(members, large)

    async def watch(self, *keys: str, on_change: OnChange | None = None, timeout: float = TIMEOUT) -> AsyncWatch:
        """Returns a map that follows keys and prefixes. The event loop calls `on_change` with each key and value."""
        watch = AsyncWatch(self._sidecar, keys, on_change and _in_running_loop(on_change))
        await suspend(lambda wake: watch._open(wake, timeout))
        return watch

    def cache[V](
        self,
        topic: str,
        load: Callable[[str], Awaitable[V]],
        *,
        load_many: AsyncLoadMany[V] | None = None,
        max_entries: int = 10_000,
        ttl: float | None = DEFAULT_TTL,
        require_relay: bool = False,
    ) -> AsyncCache[V]:
        """Returns a cache of what `load` returns for a key. Messages on `topic` drop its keys.

        An entry lasts for `ttl` seconds, or without end if that is None. With `require_relay`, the cache is current
        only while a relay vouches that it has passed on every change of the database. `load_many` serves `get_many`.
        """
        return AsyncCache(self._sidecar, topic, load, load_many, Settings(max_entries, ttl, require_relay))

    async def set_current(self, is_current: bool) -> None:
        """Begins or ends an outage of a client for tests. As in a partition, writes go on."""
        self._set_current(is_current)

    async def close(self) -> None:
        """Waits up to 5 s for unsent invalidations, flushes the publishers, and closes all that is open."""
        async with AsyncExitStack() as stack:
            stack.callback(self._sidecar.close)
            for part in self._sidecar.parts():
                if isinstance(part, AsyncSubscription):
                    stack.push_async_callback(part.close)
                elif isinstance(part, Follower | Outbox):
                    stack.callback(part.close)
                else:
                    stack.push_async_callback(asyncio.to_thread, part.close)
            await suspend(self._flush_invalidations)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def _publish_headers(sender: str | None, traceparent: str | None) -> dict[str, str]:
    headers = message_headers(sender, traceparent)
    return headers if traceparent else headers | trace_headers()


def _in_running_loop(on_change: OnChange) -> OnChange:
    """The watch's thread waits for each call, so that changes don't pile up while the loop is busy."""
    loop = asyncio.get_running_loop()

    async def call(key: str, value: Value | None) -> None:
        result = on_change(key, value)
        if isinstance(result, Awaitable):
            await result

    return lambda key, value: asyncio.run_coroutine_threadsafe(call(key, value), loop).result()
