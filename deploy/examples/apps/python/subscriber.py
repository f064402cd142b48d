"""Prints the messages of a topic, each once, and says when some were lost or may be late."""

import base64
import os
import signal
import sys
import threading
import time

from rustyonions_overlay import Client, Gap, OverlayError, Subscription

TOPIC = os.environ.get("TOPIC", "news")


def report_state(subscription: Subscription) -> None:
    """Prints each change of state. A sidecar that hangs sends no event, so the loop in `main` can't do that."""
    previous = None
    while True:
        time.sleep(0.5)
        reason = subscription.reason
        if reason != previous:
            print(f"not current: {reason}" if reason else "current again", file=sys.stderr, flush=True)
        previous = reason


def main() -> None:
    # The subscription reconnects, resumes, skips duplicates and unpacks packs.
    subscription = Client().subscribe(TOPIC)
    print("subscribed", file=sys.stderr, flush=True)
    threading.Thread(target=report_state, args=[subscription], daemon=True).start()
    for event in subscription:
        if isinstance(event, Gap):
            print(f"gap: {event.missed} or more messages were lost", flush=True)
        elif isinstance(event.data, bytes):
            print(event.topic, base64.b64encode(event.data).decode(), flush=True)
        else:
            print(event.topic, event.data, flush=True)


if __name__ == "__main__":
    if not os.environ.get("OVERLAY_URL"):
        sys.exit("OVERLAY_URL is not set: paste the export line of `overlay-operator local`, or give the pod a sidecar")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    try:
        main()
    except OverlayError as error:
        sys.exit(str(error))
