"""A FastAPI application with a cache and a watch. Its database is the current folder."""

import os
from contextlib import asynccontextmanager
from pathlib import Path

from fastapi import FastAPI
from rustyonions_overlay import AsyncClient

loads = []


async def load(key):
    loads.append(key)
    return Path(key).read_text()


client = AsyncClient()
prices = client.cache("fastapi", load, ttl=3600)


@asynccontextmanager
async def lifespan(app):
    async with client:
        app.state.flags = await client.watch("fastapi/*")
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def read():
    loads.clear()
    price = await prices.get("tea")
    sale = app.state.flags.get("fastapi/sale").value
    return {"worker": os.getpid(), "price": price, "is_cached": not loads, "sale": sale and sale.data}


@app.post("/")
async def change():
    await prices.invalidate("tea")
    await client.set("fastapi/sale", 20)
