"""A WSGI application whose server forks while its cache is still connecting."""

import os
import time

from rustyonions_overlay import Client

prices = Client().cache("connecting", lambda key: time.sleep(float(os.environ["LOAD_SECONDS"])), ttl=3600)
prices.get("tea")


def application(environ, start_response):
    prices.invalidate("tea")
    start_response("200 OK", [("Content-Type", "application/json")])
    return [b'"invalidated"']
