"""Stops an invalidation of two keys at each line, as a switch of threads can. The loader of one key reads the other."""

import itertools
import sys

from rustyonions_overlay import Client


class Trial:
    def __init__(self, line):
        self.lines_left = line
        self.row = "old"
        self.client = Client.in_memory()
        self.cache = self.client.cache("rows", lambda key: self.cache.get("price") if key == "page" else self.row)

    def stop(self, frame, event, _):
        if event == "line" and frame.f_code.co_filename.endswith("_store.py"):
            self.lines_left -= 1
            if self.lines_left == 0:
                self.cache.get("page")
        return self.stop


for line in itertools.count(1):
    trial = Trial(line)
    with trial.client:
        trial.cache.get("page")
        trial.row = "new"
        # Through `invalidate`, the keys would be dropped twice. Another replica drops them only once.
        store = trial.cache._entries.get().store
        sys.settrace(trial.stop)
        store.drop(["page", "price"])
        sys.settrace(None)
        assert trial.cache.get("page") == "new", f"the old page is kept after a stop at line {line}"
        if trial.lines_left > 0:
            break
assert line > 6
