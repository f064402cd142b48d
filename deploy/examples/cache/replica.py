"""Caches the files of a folder, which stands for a database, and prints the answers for some keys when they change.

Usage: replica.py FOLDER KEY...

It needs the library: see overlay-daemon/docs/libraries.md.
"""

import sys
import time
from pathlib import Path

from rustyonions_overlay import Client


def main() -> None:
    folder, *keys = sys.argv[1:]
    loaded: set[str] = set()

    def load(key: str) -> str:
        loaded.add(key)
        return Path(folder, key).read_text().strip()

    cache = Client().cache("cache", load)
    previous: list[str] = []
    while True:
        loaded.clear()
        values = {key: cache.get(key) for key in keys}
        answers = [f"{key}={value} ({'database' if key in loaded else 'cache'})" for key, value in values.items()]
        if answers != previous:
            print(", ".join(answers), flush=True)
        previous = answers
        time.sleep(0.1)


if __name__ == "__main__":
    main()
