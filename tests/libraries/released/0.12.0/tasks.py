"""Uses all that version 0.12.0 has added for asyncio. Its argument is a name for its topics and keys."""

import asyncio
import sys
from collections.abc import Callable, Mapping
from datetime import UTC, datetime

from rustyonions_overlay import AsyncCache, AsyncClient

NAME = sys.argv[1]
DATABASE = {"tea": 3, "milk": 2, "sugar": 1}


async def until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.02)


async def load(key: str) -> int:
    return DATABASE[key]


async def load_many(keys: list[str]) -> Mapping[str, int]:
    return {key: DATABASE[key] for key in keys if key in DATABASE}


async def values(client: AsyncClient) -> None:
    key = f"{NAME}/sale"
    await client.set(key, {"percent": 20}, ttl=3600)
    with await client.watch(f"{NAME}/*") as watch:
        await until(lambda: watch.reason is None and watch.get(key).value)
        for value in [watch.get(key).value, (await client.get(key)).value]:
            assert value and value.expires and value.expires > datetime.now(UTC)
    assert watch.reason == "disconnected"


async def caches(client: AsyncClient) -> None:
    cache: AsyncCache[int] = client.cache(f"{NAME}-prices", load, load_many=load_many, ttl=None)
    await until(lambda: cache.reason is None)
    page: dict[str, int] = await cache.get_many(["tea", "milk", "absent"])
    assert page == {"tea": 3, "milk": 2}
    assert cache.stats.loads == 1
    cache.close()
    reason: str | None = cache.reason
    assert reason == "disconnected"

    plain = client.cache(f"{NAME}-prices", load, load_many=None, require_relay=False)
    assert await plain.get_many(keys=iter(page)) == page
    assert plain.stats.loads == 2


async def with_sidecar() -> None:
    async with AsyncClient() as client:
        cache = client.cache(f"{NAME}-relayed", load, require_relay=True)
        await until(lambda: cache.reason == "no_relay")
        assert (await cache.get("tea"), cache.stats.bypassed) == (3, 1)


async def in_memory() -> None:
    async with AsyncClient.in_memory() as client:
        cache = client.cache("prices", load, require_relay=True)
        await cache.wait_until_current()
        reasons = []
        for is_current in (False, True):
            await client.set_current(is_current=is_current)
            reasons.append(cache.reason)
        assert reasons == ["partition", None]


async def main() -> None:
    await in_memory()
    for client in [AsyncClient(), AsyncClient.in_memory()]:
        async with client:
            await values(client)
            await caches(client)
    await with_sidecar()
    print("done")


asyncio.run(main())
