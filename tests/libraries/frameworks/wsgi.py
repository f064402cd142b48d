"""A WSGI application whose cache is created, and used, before gunicorn forks. Its database is the current folder."""

import json
import os
import time
from pathlib import Path

from rustyonions_overlay import Client

loads = []


def load(key):
    loads.append(key)
    return Path(key).read_text()


prices = Client().cache("gunicorn", load)
while not prices.current:
    time.sleep(0.05)
prices.get("tea")


def application(environ, start_response):
    if environ["REQUEST_METHOD"] == "POST":
        prices.invalidate("tea")
    loads.clear()
    price = prices.get("tea")
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps({"worker": os.getpid(), "price": price, "is_cached": not loads}).encode()]
