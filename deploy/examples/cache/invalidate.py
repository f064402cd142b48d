"""Publishes the keys on standard input, in their order. Keys that queue up during a request share the next message."""

import http.client
import json
import os
import sys
import threading
import time
import uuid
from pathlib import Path
from queue import Queue
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

URL = os.environ["OVERLAY_URL"] + "/topics/cache"
TOKEN_FILE = Path(os.environ["OVERLAY_TOKEN_FILE"])
# The default opener would send the token to the proxy in HTTP_PROXY, even for 127.0.0.1.
SIDECAR = build_opener(ProxyHandler({}))
# A message has at most 1 MiB, which leaves about 1 KiB for each key.
MAX_BATCH = 1_000
END_OF_INPUT = ""


def publish(keys: list[str]) -> None:
    """Returns once the mesh has accepted the message. All attempts have the same idempotency key."""
    headers = {"Content-Type": "application/json", "Idempotency-Key": str(uuid.uuid4())}
    while True:
        headers["Authorization"] = "Bearer " + TOKEN_FILE.read_text().strip()
        try:
            with SIDECAR.open(Request(URL, json.dumps(keys).encode(), headers), timeout=30):
                return
        except HTTPError as error:
            if "Retry-After" not in error.headers:
                sys.exit(error.read().decode())
            time.sleep(int(error.headers["Retry-After"]))
        except (OSError, http.client.HTTPException) as error:
            print(error, file=sys.stderr, flush=True)
            time.sleep(1)


def next_batch(queue: Queue[str]) -> list[str]:
    batch = [queue.get()]
    while len(batch) < MAX_BATCH and not queue.empty():
        batch.append(queue.get())
    return batch


def read_keys(queue: Queue[str]) -> None:
    """Stands for the threads of a service, which queue each key after they have changed it in the database."""
    try:
        for line in sys.stdin:
            for key in line.split():
                queue.put(key)
    finally:
        queue.put(END_OF_INPUT)


def main() -> None:
    queue: Queue[str] = Queue(maxsize=10 * MAX_BATCH)
    threading.Thread(target=read_keys, args=[queue], daemon=True).start()
    while True:
        batch = next_batch(queue)
        keys = [key for key in batch if key != END_OF_INPUT]
        if keys:
            publish(keys)
            print(f"published a batch of {len(keys)}", flush=True)
        if END_OF_INPUT in batch:
            return


if __name__ == "__main__":
    main()
