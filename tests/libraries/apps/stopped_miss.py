"""Stops a miss at each line before its load, as a switch of threads can. Meanwhile, the cache's daemon is isolated.

The row changes during the load, and the cut loses its invalidation. No real daemon can be isolated at a chosen line, so
the notices are put into the stream of a client in memory.
"""

import itertools
import json
import sys

from rustyonions_overlay import Client


class Trial:
    def __init__(self, line):
        self.lines_left = line
        self.is_isolated = False
        self.row = "old"
        self.client = Client.in_memory()
        self.cache = self.client.cache("rows", self.load)
        self.cache.wait_until_current()

    def notify(self, **state):
        stream = self.cache._entries.get().connection
        stream.add(json.dumps({"type": "io.rustyonions.overlay.position", "data": state, "overlayposition": "1"}))
        stream.wait_until_handled()

    def stop(self, frame, event, _):
        if event == "line" and "rustyonions_overlay" in frame.f_code.co_filename:
            self.lines_left -= 1
            if self.lines_left == 0:
                self.notify(current=False, reason="isolated")
                self.is_isolated = True
        return self.stop

    def load(self, key):
        sys.settrace(None)
        row = self.row
        self.row = "new"
        self.notify(current=True)
        return row


for line in itertools.count(1):
    trial = Trial(line)
    with trial.client:
        sys.settrace(trial.stop)
        trial.cache.get("key")
        if not trial.is_isolated:
            break
        assert trial.cache.get("key") == "new", f"the old row is kept after a stop at line {line}"
assert line > 10
