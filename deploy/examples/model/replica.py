"""Runs the model that is the value models/prod, and each one that replaces it."""

import http.client
import json
import os
import signal
import sys
import time
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

SAMPLE = "fast delivery but the box was broken"
# The default opener would send the token to the proxy in HTTP_PROXY, even for 127.0.0.1.
SIDECAR = build_opener(ProxyHandler({}))


def wait_for_model(etag: str | None) -> http.client.HTTPResponse:
    """Asks for the model. The sidecar answers once there is another one than that with `etag`, or after a minute."""
    token = Path(os.environ["OVERLAY_TOKEN_FILE"]).read_text().strip()  # it is replaced before it expires
    headers = {"Authorization": f"Bearer {token}", "Prefer": "wait=60"} | ({"If-None-Match": etag} if etag else {})
    response: http.client.HTTPResponse = SIDECAR.open(Request(os.environ["OVERLAY_URL"] + "/values/models/prod", headers=headers))
    return response


for ending in (signal.SIGTERM, signal.SIGINT):
    signal.signal(ending, lambda *_: sys.exit(0))
running = None
while True:
    try:
        with wait_for_model(running) as model:
            content, running = model.read(), model.headers["ETag"]
        weights: dict[str, float] = json.loads(content)  # A model has a weight for each word.
        print(f"running {running}: {SAMPLE!r} scores {sum(weights.get(word, 0) for word in SAMPLE.split())}", flush=True)
    except (OSError, ValueError, http.client.HTTPException) as error:
        if not (isinstance(error, HTTPError) and error.code == 304):
            print(f"keeping the current model: {error}", file=sys.stderr, flush=True)
            time.sleep(1)
