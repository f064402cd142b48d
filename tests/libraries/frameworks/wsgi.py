"""A WSGI application whose cache and watch are in use before its server forks. Its database is the current folder."""

import json
import os
import time
from concurrent import interpreters
from pathlib import Path

from first_read import first_read
from rustyonions_overlay import Client

NAME = os.environ["NAME"]
loads = []


def load(key):
    loads.append(key)
    return Path(key).read_text()


client = Client()
prices = client.cache(NAME, load, ttl=3600)
flags = client.watch(f"{NAME}/*")
while not prices.current or not flags.current:
    time.sleep(0.05)
prices.get("tea")


def application(environ, start_response):
    sale = first_read(flags, f"{NAME}/sale")
    if environ["REQUEST_METHOD"] == "POST":
        prices.invalidate("tea")
    loads.clear()
    price = prices.get("tea")
    start_response("200 OK", [("Content-Type", "application/json")])
    place = {"worker": os.getpid(), "interpreter": interpreters.get_current().id}
    return [json.dumps(place | {"price": price, "is_cached": not loads, "first_sale": sale}).encode()]
