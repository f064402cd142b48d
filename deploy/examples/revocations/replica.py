"""Holds the revoked keys, and prints whether it trusts that list, its length, and each key that is added or removed.

It needs the library: see overlay-daemon/docs/libraries.md.
"""

import math
import time

from rustyonions_overlay import Client


def main() -> None:
    # A service would refuse a request if `revoked.get(key)` has a value, or is not current.
    revoked = Client().watch("revoked/*", timeout=math.inf)
    known: set[str] = set()
    previous = ""
    while True:
        listing = revoked.list()
        keys = set(listing.values)
        state = f"{'trusted' if listing.current else 'untrusted'} {len(keys)}"
        if keys != known or state != previous:
            print(state, " ".join(sorted(keys ^ known)), flush=True)
        known = keys
        previous = state
        time.sleep(0.1)


if __name__ == "__main__":
    main()
