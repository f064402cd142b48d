"""Caches the files of a folder, which stands for a database, and drops the keys that messages name.

Usage: replica.py FOLDER KEY...
"""

import http.client
import json
import os
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

URL = os.environ["OVERLAY_URL"] + "/messages?topic=cache&positions=true"
TOKEN_FILE = Path(os.environ["OVERLAY_TOKEN_FILE"])
# The default opener would send the token to the proxy in HTTP_PROXY, even for 127.0.0.1.
SIDECAR = build_opener(ProxyHandler({}))
# The sidecar sends a position after 15 s without a message.
SILENCE_SECONDS = 20


class Cache:
    """A read-through cache, which is bypassed while invalidations may be missing."""

    def __init__(self, database: Path) -> None:
        self.database = database
        self.entries: dict[str, str] = {}
        self.is_current = False
        # A load holds the lock too. Otherwise it could store an old value just after that value's invalidation.
        self.lock = threading.Lock()

    def get(self, key: str) -> tuple[str, str]:
        """Returns the value, and where it came from."""
        with self.lock:
            if self.is_current and key in self.entries:
                return self.entries[key], "cache"
            value = (self.database / key).read_text().strip()
            if self.is_current:
                self.entries[key] = value
            return value, "database"

    def handle(self, event: dict[str, Any]) -> None:
        with self.lock:
            match event["type"]:
                case "io.rustyonions.overlay.message":
                    for key in event["data"]:
                        self.entries.pop(key, None)
                case "io.rustyonions.overlay.gap":
                    self.entries.clear()
                case "io.rustyonions.overlay.position":
                    self.is_current = event["data"]["current"]

    def bypass(self) -> None:
        with self.lock:
            self.is_current = False


def subscribe(position: str) -> Iterator[dict[str, Any]]:
    """Yields the events after a position, until the response ends."""
    headers = {
        "Accept": "application/x-ndjson",
        # The token is replaced before it expires, so each request reads it again.
        "Authorization": "Bearer " + TOKEN_FILE.read_text().strip(),
        "Last-Event-ID": position,
    }
    with SIDECAR.open(Request(URL, headers=headers), timeout=SILENCE_SECONDS) as response:
        for line in response:
            yield json.loads(line)


def follow_invalidations(cache: Cache) -> None:
    position = ""
    while True:
        try:
            for event in subscribe(position):
                cache.handle(event)
                position = event.get("overlayposition", position)
        except (OSError, ValueError, http.client.HTTPException) as error:
            print(error, file=sys.stderr, flush=True)
        finally:
            cache.bypass()
        time.sleep(1)


def main() -> None:
    """Looks the keys up as a service would for each request, and prints the answers when they change."""
    folder, *keys = sys.argv[1:]
    cache = Cache(Path(folder))
    threading.Thread(target=follow_invalidations, args=[cache], daemon=True).start()
    previous: list[str] = []
    while True:
        answers = []
        for key in keys:
            value, origin = cache.get(key)
            answers.append(f"{key}={value} ({origin})")
        if answers != previous:
            print(", ".join(answers), flush=True)
        previous = answers
        time.sleep(0.1)


if __name__ == "__main__":
    main()
