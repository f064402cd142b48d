"""Invalidates the keys on standard input. Keys that queue up during a request share the next message.

It needs the library: see overlay-daemon/docs/libraries.md.
"""

import sys

from rustyonions_overlay import Client


def main() -> None:
    count = 0
    with Client() as client, client.publisher("cache") as publisher:
        for line in sys.stdin:
            for key in line.split():
                publisher.publish(key)
                count += 1
    print(f"keys invalidated: {count}")


if __name__ == "__main__":
    main()
