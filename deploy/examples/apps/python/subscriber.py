"""Prints the messages of a topic, each once, and says when some were lost."""

import http.client
import json
import os
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import ProxyHandler, Request, build_opener

URL = os.environ["OVERLAY_URL"]
TOKEN_FILE = Path(os.environ["OVERLAY_TOKEN_FILE"])
TOPIC = os.environ.get("TOPIC", "news")
MAX_SEEN = 10_000
# The default opener would send the token to the proxy in HTTP_PROXY, even for 127.0.0.1.
SIDECAR = build_opener(ProxyHandler({}))


def subscribe(last_id: str | None) -> Iterator[dict[str, str]]:
    """Yields server-sent events, each with its fields, until the response ends."""
    # The token is replaced before it expires, so read it for each request.
    headers = {"Authorization": f"Bearer {TOKEN_FILE.read_text().strip()}", "Accept": "text/event-stream"}
    if last_id:
        headers["Last-Event-ID"] = last_id
    with SIDECAR.open(Request(f"{URL}/messages?{urlencode({'topic': TOPIC})}", headers=headers)) as response:
        print("subscribed", file=sys.stderr, flush=True)
        event = {}
        for line in response:
            name, _, value = line.decode().rstrip("\r\n").partition(":")
            if name:
                event[name] = value.removeprefix(" ")
            elif event:
                yield event
                event = {}


signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
last_id = None
reason = None  # why the subscription is not current
seen: dict[tuple[str, str, str], None] = {}  # topic, source and id of the last messages, oldest first
while True:
    wait = 1
    try:
        for event in subscribe(last_id):
            last_id = event.get("id", last_id)
            if "data" not in event:
                continue
            data = json.loads(event["data"])
            if event.get("event") == "gap":
                print(f"gap: {data['data']['missed']} or more messages were lost", flush=True)
            elif event.get("event") == "position" and data["data"].get("reason") != reason:
                reason = data["data"].get("reason")
                print(f"not current: {reason}" if reason else "current again", file=sys.stderr, flush=True)
            elif event.get("event") == "error":
                print(data["detail"], file=sys.stderr, flush=True)
            elif "event" not in event and (key := (data["overlaytopic"], data["source"], data["id"])) not in seen:
                seen[key] = None
                if len(seen) > MAX_SEEN:
                    del seen[next(iter(seen))]
                print(data["overlaytopic"], data.get("data", data.get("data_base64")), flush=True)
    except HTTPError as error:
        problem = f"{error.code} {error.read().decode()}"
        if "Retry-After" not in error.headers:  # a retry is pointless
            sys.exit(problem)
        print(problem, file=sys.stderr, flush=True)
        wait = int(error.headers["Retry-After"])
    except (OSError, http.client.HTTPException) as error:
        print(error, file=sys.stderr, flush=True)
    time.sleep(wait)
