"""Uses each part of the library that has a thread, while its server loads it."""

import asyncio
import os

from rustyonions_overlay import AsyncClient, Client

NAME = os.environ["NAME"]

client = Client()
changes = []
flags = client.watch(f"{NAME}/sale", on_change=lambda key, _: changes.append(key))
assert changes == [f"{NAME}/sale"]
flags.wait_until_current()
cache = client.cache(NAME, str)
cache.wait_until_current()
cache.invalidate("invalidated")
client.publisher(NAME).publish("published").result()


async def watch_in_a_loop() -> None:
    with await AsyncClient().watch(f"{NAME}/sale", on_change=lambda key, _: changes.append(key)):
        assert len(changes) == 2


asyncio.run(watch_in_a_loop())
client.publish(NAME, "loaded")
