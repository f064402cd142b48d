"""Closes a publisher, and overfills its queue, in callbacks that run on the publisher's own thread."""

import os
import sys
from concurrent.futures import Future

from rustyonions_overlay import Client


def in_callback(action):
    outcome = Future()

    def call(_):
        try:
            outcome.set_result(action())
        except RuntimeError as error:
            outcome.set_result(error)

    first.add_done_callback(call)
    return outcome


topic, token_file = sys.argv[1:]
with Client(token_file=token_file) as client, client.publisher(topic) as publisher:
    # Without its token file, this event stays pending until it has its callbacks.
    first = publisher.publish("first")
    closing = in_callback(publisher.close)
    filling = in_callback(lambda: [publisher.publish(number) for number in range(10_001)])
    os.symlink(os.environ["OVERLAY_TOKEN_FILE"], token_file)
    assert "cannot close" in str(closing.result())
    assert "full queue" in str(filling.result())
    publisher.publish("last").result()
