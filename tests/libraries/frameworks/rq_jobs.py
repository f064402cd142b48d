"""The jobs of RQ, which forks for each one. The worker imports this module first, as RQ's manual advises."""

from first_read import first_read
from rustyonions_overlay import Client

client = Client()
flags = client.watch("rq/*")
prices = client.cache("rq", str, ttl=3600)


def job(key):
    sale = first_read(flags, "rq/sale")
    prices.invalidate(key)
    return sale
