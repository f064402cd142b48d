"""A replica of the tutorial's shop. It keeps reading a price and a flag, and prints its answer when that changes.

Usage: replica.py [NAME]
"""

import os
import socket
import sys
import time

from database import ADDRESS, read_price
from rustyonions_overlay import Cache, Client, Watch


def answer(prices: Cache[int], flags: Watch) -> str:
    """Does what a handler of requests would do. Usually, neither read leaves this process."""
    hits_before = prices.stats.hits
    price = prices.get("tea")
    source = "cache" if prices.stats.hits > hits_before else "database"

    sale = flags.get("flags/sale")
    is_on = sale.value is not None and sale.value.data is True
    state = "current" if sale.current else "may be stale"
    return f"tea costs {price} ({source}), sale is {'on' if is_on else 'off'} ({state})"


def main() -> None:
    if not os.environ.get("OVERLAY_URL"):
        sys.exit("OVERLAY_URL is not set: paste the export line of `overlay-operator local`, or give the pod a sidecar")
    name = sys.argv[1] if len(sys.argv) > 1 else socket.gethostname()

    client = Client()
    prices = client.cache("prices", read_price)
    flags = client.watch("flags/*")

    previous = ""
    while True:
        try:
            line = answer(prices, flags)
        except OSError as error:
            line = f"the database at {ADDRESS} is unreachable: {error}"
        if line != previous:
            print(f"{name}: {line}", flush=True)
        previous = line
        time.sleep(0.2)


if __name__ == "__main__":
    main()
