"""Runs each model whose name is published on the topic 'models', in their order."""

import http.client
import json
import os
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import ProxyHandler, Request, build_opener

SAMPLE = "fast delivery but the box was broken"
# The default opener would send the token to the proxy in HTTP_PROXY, even for 127.0.0.1.
SIDECAR = build_opener(ProxyHandler({}))


def get(path: str, accept: str = "*/*") -> http.client.HTTPResponse:
    token = Path(os.environ["OVERLAY_TOKEN_FILE"]).read_text().strip()  # it is replaced before it expires
    headers = {"Authorization": f"Bearer {token}", "Accept": accept}
    response: http.client.HTTPResponse = SIDECAR.open(Request(os.environ["OVERLAY_URL"] + path, headers=headers))
    return response


def announced_names() -> Iterator[str]:
    """Begins a minute back: the name of the current model is repeated more often than that."""
    with get("/messages?topic=models&since=1m", "application/x-ndjson") as events:
        for line in events:
            name = json.loads(line).get("data") if line.strip() else None
            if isinstance(name, str):
                yield name.strip()


def run(name: str) -> None:
    """Loads a model, which has a weight for each word, and scores a text with it."""
    with get(f"/objects/{quote(name, safe=':')}") as model:
        weights: dict[str, float] = json.load(model)
    print(f"running {name}: {SAMPLE!r} scores {sum(weights.get(word, 0) for word in SAMPLE.split())}", flush=True)


for ending in (signal.SIGTERM, signal.SIGINT):
    signal.signal(ending, lambda *_: sys.exit(0))
running = None
while True:
    try:
        for announced in announced_names():
            try:
                if announced != running:
                    run(announced)
                    running = announced
            except (HTTPError, ValueError) as error:
                print(f"keeping the current model, since {announced} doesn't load: {error}", file=sys.stderr, flush=True)
    except (OSError, http.client.HTTPException) as error:
        print(error, file=sys.stderr, flush=True)
    time.sleep(1)
