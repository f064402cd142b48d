"""Changes a price in the database of the tutorial's shop, and tells every replica.

Usage: set_price.py PRODUCT PRICE
"""

import os
import sys

from database import read_price, write_price
from rustyonions_overlay import Client


def main() -> None:
    if len(sys.argv) != 3 or not sys.argv[2].isdecimal():
        sys.exit("usage: set_price.py PRODUCT PRICE, such as: set_price.py tea 4")
    if not os.environ.get("OVERLAY_URL"):
        sys.exit("OVERLAY_URL is not set: paste the export line of `overlay-operator local`, or give the pod a sidecar")
    product = sys.argv[1]
    price = int(sys.argv[2])

    with Client() as client:
        prices = client.cache("prices", read_price)
        # In the other order, a replica could load the old price again, and keep it.
        write_price(product, price)
        prices.invalidate(product)


if __name__ == "__main__":
    main()
