"""Caches the prices of the table `products`, and prints the answer for a name whenever it changes.

Usage: replica.py NAME

It needs psycopg and the library: see overlay-daemon/docs/postgresql.md.
"""

import os
import sys
import time

import psycopg
from rustyonions_overlay import Client


def read_price(name: str) -> int | None:
    with psycopg.connect(os.environ.get("DATABASE_URL", "")) as connection:
        row = connection.execute("SELECT price FROM products WHERE name = %s", [name]).fetchone()
        return row[0] if row else None


def main() -> None:
    [name] = sys.argv[1:]
    prices = Client().cache("prices", read_price, require_relay=True)
    previous = ""
    while True:
        reason = prices.reason
        answer = f"{name}={prices.get(name)} ({f'not current: {reason}' if reason else 'current'})"
        if answer != previous:
            print(answer, flush=True)
        previous = answer
        time.sleep(0.1)


if __name__ == "__main__":
    main()
