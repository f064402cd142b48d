"""Prints the messages of a topic, each once, and says when some were lost or may be late.

It uses no library, as a model for other languages. The rules are in overlay-daemon/docs/http.md.
"""

import http.client
import json
import math
import os
import select
import signal
import socket
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import urlencode, urlsplit

TOPIC = os.environ.get("TOPIC", "news")
# For how many seconds an event shows that the subscription is current. After as much silence, we connect again.
TRUST_TIME = 5
# Duplicates are recognised among so many messages.
MAX_SEEN = 10_000


def log(line: object) -> None:
    print(f"{line}\n", end="", file=sys.stderr, flush=True)  # one write, because two threads log


class TimedSocket(socket.socket):
    """A socket that notes when its reader last found it empty. Whatever the reader gets next is newer than that."""

    empty_at = -math.inf

    # The response's buffer calls this only after all complete lines in it have been handled.
    def recv_into(self, *arguments: Any, **options: Any) -> int:
        now = time.monotonic()
        readable, _, _ = select.select([self], [], [], 0)
        if not readable:
            self.empty_at = now
        return super().recv_into(*arguments, **options)


class Subscriber:
    """A subscription that outlasts its connections."""

    def __init__(self) -> None:
        self._position = ""
        # Topic, source and id of the last messages, oldest first.
        self._seen: dict[tuple[str, str, str], None] = {}
        # Why the sidecar is not current, or None if it has said that it is.
        self._reason: str | None = "connecting"
        self._deadline = -math.inf

    def stale_reason(self) -> str | None:
        """Returns None if the subscription is current. Ask each time before you use what you have built from it."""
        is_overdue = time.monotonic() >= self._deadline
        return self._reason or ("no recent event from the sidecar" if is_overdue else None)

    def run(self) -> None:
        while True:
            try:
                pause = self._subscribe()
            except (OSError, http.client.HTTPException) as error:
                log(error)
                pause = 1
            self._reason = "disconnected"
            time.sleep(pause)

    def _subscribe(self) -> int:
        """Handles events until the response ends. Returns how many seconds to wait before the next request."""
        # The token is replaced before it expires, so read it for each request.
        token = Path(os.environ["OVERLAY_TOKEN_FILE"]).read_text().strip()
        headers = {"Authorization": f"Bearer {token}", "Accept": "text/event-stream", "Last-Event-ID": self._position}
        # Unlike urllib, http.client never sends the token to the proxy in HTTP_PROXY.
        address = urlsplit(os.environ["OVERLAY_URL"]).netloc
        with closing(http.client.HTTPConnection(address, timeout=TRUST_TIME)) as connection:
            connection.connect()
            connection.sock = timed = TimedSocket(fileno=connection.sock.detach())
            timed.settimeout(TRUST_TIME)
            timed.empty_at = time.monotonic()
            connection.request("GET", "/messages?" + urlencode({"topic": TOPIC, "heartbeat": "1s"}), headers=headers)
            with connection.getresponse() as response:
                if response.status != 200:
                    return handle_refusal(response)
                log("subscribed")
                for event in read_events(response):
                    # Not from now: the event may have waited in a buffer.
                    self._deadline = timed.empty_at + TRUST_TIME
                    if "data" in event:
                        self._handle(event.get("event", "message"), json.loads(event["data"]))
                    self._position = event.get("id", self._position)
        return 1

    def _handle(self, kind: str, content: dict[str, Any]) -> None:
        """Later sidecars may send other kinds of events, which this skips."""
        if kind == "message" and self._remember(content):
            print(content["overlaytopic"], content.get("data", content.get("data_base64")), flush=True)
        elif kind == "gap":
            print(f"gap: {content['data']['missed']} or more messages were lost", flush=True)
        elif kind == "position":
            self._reason = None if content["data"]["current"] else content["data"]["reason"]
        elif kind == "error":
            log(content["detail"])

    def _remember(self, message: dict[str, Any]) -> bool:
        """Returns whether the message is new."""
        key = (message["overlaytopic"], message["source"], message["id"])
        if key in self._seen:
            return False
        self._seen[key] = None
        if len(self._seen) > MAX_SEEN:
            del self._seen[next(iter(self._seen))]
        return True


def handle_refusal(response: http.client.HTTPResponse) -> int:
    """Returns how many seconds to wait, or exits if a retry is pointless."""
    problem = f"{response.status} {response.read().decode()}"
    if "Retry-After" not in response.headers:
        sys.exit(problem)
    log(problem)
    return int(response.headers["Retry-After"])


def read_events(response: http.client.HTTPResponse) -> Iterator[dict[str, str]]:
    """Yields the fields of each server-sent event. An event that the connection's end cuts off is discarded."""
    event: dict[str, str] = {}
    for line in response:
        if not line.endswith(b"\n"):
            return
        name, _, value = line.decode().rstrip("\r\n").partition(":")
        if name:
            event[name] = value.removeprefix(" ")
        elif event:
            yield event
            event = {}


def report_state(subscriber: Subscriber) -> None:
    """Prints each change. It has a thread of its own, because the reader may be blocked when the deadline passes."""
    previous = None
    while True:
        time.sleep(0.5)
        reason = subscriber.stale_reason()
        if reason != previous:
            log(f"not current: {reason}" if reason else "current again")
        previous = reason


def main() -> None:
    if not os.environ.get("OVERLAY_URL") or not os.environ.get("OVERLAY_TOKEN_FILE"):
        sys.exit(
            "OVERLAY_URL or OVERLAY_TOKEN_FILE is not set: "
            "paste the export line of `overlay-operator local`, or give the pod a sidecar"
        )
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    subscriber = Subscriber()
    threading.Thread(target=report_state, args=[subscriber], daemon=True).start()
    subscriber.run()


if __name__ == "__main__":
    main()
