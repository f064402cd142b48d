"""Sets the model in a file as the value models/prod. Replicas get it now, or whenever they start."""

import json
import os
import sys
import time
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

# The default opener would send the token to the proxy in HTTP_PROXY, even for 127.0.0.1.
SIDECAR = build_opener(ProxyHandler({}))

if len(sys.argv) != 2:
    sys.exit("usage: release.py MODEL.json")
model = Path(sys.argv[1]).read_bytes()
while True:
    token = Path(os.environ["OVERLAY_TOKEN_FILE"]).read_text().strip()  # it is replaced before it expires
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    try:
        with SIDECAR.open(Request(os.environ["OVERLAY_URL"] + "/values/models/prod", model, headers, method="PUT")) as answer:
            print(f"released version {json.load(answer)['version']}")
            break
    except OSError as error:
        problem = f"{error} {error.read().decode() if isinstance(error, HTTPError) else ''}"
        if isinstance(error, HTTPError) and "Retry-After" not in error.headers:
            sys.exit(problem)
        print(problem, file=sys.stderr, flush=True)
        time.sleep(1)
