"""Puts the model in a file, and publishes its name until it is stopped: replicas that start later need it too."""

import json
import os
import signal
import sys
import time
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

# The default opener would send the token to the proxy in HTTP_PROXY, even for 127.0.0.1.
SIDECAR = build_opener(ProxyHandler({}))


def send(method: str, path: str, body: bytes | None = None, content_type: str = "text/plain") -> bytes:
    token = Path(os.environ["OVERLAY_TOKEN_FILE"]).read_text().strip()  # it is replaced before it expires
    headers = {"Authorization": f"Bearer {token}", "Content-Type": content_type}
    with SIDECAR.open(Request(os.environ["OVERLAY_URL"] + path, body, headers, method=method)) as response:
        return bytes(response.read())


if len(sys.argv) != 2:
    sys.exit("usage: release.py MODEL.json")
for ending in (signal.SIGTERM, signal.SIGINT):
    signal.signal(ending, lambda *_: sys.exit(0))
model = Path(sys.argv[1]).read_bytes()
while True:
    try:
        name = json.loads(send("PUT", "/objects?ttl=1h", model, "application/json"))["name"]
        print(f"released {name}", flush=True)
        for _ in range(60):  # then it is put again, long before its lifetime ends
            send("POST", "/topics/models", name.encode())
            time.sleep(30)
            send("HEAD", f"/objects/{name}")
    except OSError as error:
        problem = f"{error} {error.read().decode() if isinstance(error, HTTPError) else ''}"
        if isinstance(error, HTTPError) and error.code != 404 and "Retry-After" not in error.headers:
            sys.exit(problem)
        print(problem, file=sys.stderr, flush=True)
        time.sleep(1)
