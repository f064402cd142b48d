"""Uses all that version 0.11.0 has added for asyncio. Its argument is a name for its topics and keys."""

import asyncio
import sys

from rustyonions_overlay import AsyncClient, AsyncWatch, CacheStats, Message, Watch

NAME = sys.argv[1]
PAUSE = 0.02


async def messages(client: AsyncClient) -> None:
    async with await client.subscribe(NAME) as subscription:
        reason: str | None = "unknown"
        while reason is not None:
            await client.publish(NAME, "again")
            assert isinstance(await anext(subscription), Message)
            reason = subscription.reason
    assert subscription.reason == "disconnected"


async def values(client: AsyncClient) -> None:
    key = f"{NAME}/sale"
    await client.set(key, {"percent": 20})
    watch: AsyncWatch = await client.watch(f"{NAME}/*")
    assert isinstance(watch, AsyncWatch) and isinstance(watch, Watch)
    with watch as entered:
        await entered.wait_until_current(timeout=60)
        await watch.wait_until_current()
        while not (value := watch.get(key).value):
            await asyncio.sleep(PAUSE)
        assert value.content_type == "application/json"


async def caches(client: AsyncClient) -> None:
    database = {"tea": 3}

    async def load(key: str) -> int:
        return database[key]

    here = client.cache(f"{NAME}-prices", load)
    there = client.cache(f"{NAME}-prices", load)
    await here.wait_until_current(timeout=60)
    await there.wait_until_current()
    while not there.stats.hits:
        await there.get("tea")
        await asyncio.sleep(PAUSE)
    database["tea"] = 4
    await here.clear(timeout=60)
    while await there.get("tea") != 4:
        await asyncio.sleep(PAUSE)
    await here.clear()
    assert await here.get("tea") == 4
    stats: CacheStats = here.stats
    assert (stats.hits, stats.misses + stats.bypassed) == (0, 1)


async def main() -> None:
    clients: list[AsyncClient] = [AsyncClient(), AsyncClient.in_memory()]
    for client in clients:
        async with client:
            await messages(client)
            await values(client)
            await caches(client)
    print("done")


asyncio.run(main())
