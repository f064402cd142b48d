"""Uses all that version 0.10.0 exports for asyncio. Its argument is a name for its topics and keys."""

import asyncio
import os
import sys
from pathlib import Path

from rustyonions_overlay import (
    Answer,
    AsyncCache,
    AsyncClient,
    AsyncPublisher,
    AsyncSubscription,
    Gap,
    Listing,
    Message,
    OverlayError,
    Value,
    Watch,
)

NAME = sys.argv[1]
URL = os.environ["OVERLAY_URL"]
TOKEN_FILE = Path(os.environ["OVERLAY_TOKEN_FILE"])
TRACEPARENT = f"00-{'1' * 32}-{'2' * 16}-01"
PAUSE = 0.02


async def next_message(subscription: AsyncSubscription) -> Message:
    event: Message | Gap = await anext(subscription)
    assert isinstance(event, Message), event
    return event


async def clients() -> None:
    for client in [AsyncClient(URL, token=TOKEN_FILE.read_text()), AsyncClient(url=URL, token_file=TOKEN_FILE)]:
        await client.publish(NAME, None)
        await client.close()
    async with AsyncClient(token="wrong") as client:
        try:
            await client.publish(NAME, 1)
        except OverlayError as error:
            assert error.status == 401
        else:
            raise AssertionError("a wrong token is accepted")


async def messages(client: AsyncClient) -> None:
    topic = f"{NAME}.orders"
    async with await client.subscribe(f"{NAME}.*", f"{NAME}-other", timeout=60) as subscription:
        first: str = await client.publish(topic=topic, data=[7], sender="shop", traceparent=TRACEPARENT, timeout=60)
        expected = Message(topic=topic, data=[7], id=first, sender="shop", traceparent=TRACEPARENT)
        assert await next_message(subscription) == expected
        position: str = subscription.position
        current = False
        while not current:
            await client.publish(topic, "text")
            await next_message(subscription)
            current = subscription.current
    assert [event async for event in subscription] == []

    resumed = await client.subscribe(f"{NAME}.*", f"{NAME}-other", after=position)
    assert isinstance(resumed, AsyncSubscription)
    assert (await next_message(resumed)).data == "text"
    await resumed.close()
    async for event in await client.subscribe(topic, since=600):
        if isinstance(event, Message):
            assert event == expected
            break


async def publishers(client: AsyncClient) -> None:
    topic = f"{NAME}-events"
    events = [{"row": 1}, "text", b"\xff"]
    async with await client.subscribe(topic) as subscription:
        async with client.publisher(topic=topic, sender="shop", timeout=60) as publisher:
            futures: list[asyncio.Future[str]] = [publisher.publish(data=event) for event in events]
        for event, future in zip(events, futures, strict=True):
            message = await next_message(subscription)
            assert (message.data, message.id, message.sender) == (event, await future, "shop")
        another: AsyncPublisher = client.publisher(topic)
        assert isinstance(another, AsyncPublisher)
        another.publish(4)
        await another.close()
        assert (await next_message(subscription)).data == 4


async def values(client: AsyncClient) -> None:
    key = f"{NAME}/sale"
    version: str = await client.set(key=key, data={"percent": 20}, ttl=3600, timeout=60)
    value = Value(data={"percent": 20}, version=version)
    while await client.get(key=key, timeout=60) != Answer(value=value, current=True):
        await asyncio.sleep(PAUSE)
    listing: Listing = await client.list(f"{NAME}/*", f"{NAME}-other", timeout=60)
    assert listing.values == {key: value}

    # A callback runs in the event loop, whether it is asynchronous or not.
    changes: asyncio.Queue[tuple[str, Value | None]] = asyncio.Queue()

    async def on_change(key: str, value: Value | None) -> None:
        await changes.put((key, value))

    awaited: Watch = await client.watch(f"{NAME}/*", f"{NAME}-other", on_change=on_change, timeout=60)
    with await client.watch(key, on_change=lambda *change: changes.put_nowait(change)) as called:
        assert [changes.get_nowait(), changes.get_nowait()] == [(key, value)] * 2
        assert called.get(key).value == value
        await client.delete(key=key, timeout=60)
        assert [await changes.get(), await changes.get()] == [(key, None)] * 2
    awaited.close()


async def caches(client: AsyncClient) -> None:
    database = {"tea": 3, "milk": 1}
    loads: list[str] = []

    async def load(key: str) -> int:
        loads.append(key)
        return database[key]

    async def until_cached(cache: AsyncCache[int]) -> None:
        while True:
            loads.clear()
            prices: dict[str, int] = {key: await cache.get(key=key) for key in database}
            if cache.current and prices == database and not loads:
                return
            await asyncio.sleep(PAUSE)

    topic = f"{NAME}-prices"
    here: AsyncCache[int] = client.cache(topic=topic, load=load, max_entries=2, ttl=3600)
    there = client.cache(topic, lambda key: load(key))
    assert isinstance(here, AsyncCache)
    await until_cached(here)
    await until_cached(there)
    database.update(tea=4, milk=5)
    await here.invalidate("tea", "milk", timeout=60)
    # Both calls are coroutines, so they can be tasks.
    await asyncio.create_task(here.invalidate("tea"))
    assert await asyncio.create_task(here.get("tea")) == 4
    await until_cached(there)
    there.close()
    assert not there.current


async def main(unopened: AsyncClient) -> None:
    await clients()
    async with unopened as client:
        await messages(client)
        await publishers(client)
        await values(client)
        await caches(client)


asyncio.run(main(AsyncClient()))
print("done")
