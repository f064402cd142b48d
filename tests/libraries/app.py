"""Drives an application of apps/, which passes each command to its library and reports what it saw.

A command is a line of JSON with `id`, `op` and arguments, and runs beside all others. Its answer has that `id`, and
`result` or `error`. Times are in seconds. {"$bytes": HEX} stands for bytes, {"$invalid": KIND} for data that no library
may send, and {"$enum": TEXT} for a member of a Python enum. The application also reports each `change` of its watch,
and each `load` of its caches, which this side answers with the command `loaded`. The commands for the cache apply to a
second one if `what` is "inner". A line may also have a list of commands, which begin at the same moment.
"""

import itertools
import json
import os
import signal
import sys
import threading
from concurrent.futures import Future, wait
from dataclasses import dataclass
from pathlib import Path
from subprocess import PIPE
from typing import Any

from mesh import DEADLINE, PROGRAMS, Process, until

HERE = Path(__file__).parent
# tests/libraries/run has installed the built packages there.
INSTALLED = Path(os.environ["OVERLAY_INSTALLED"])
PYTHON = sys.executable
COMMANDS = {
    "threads": [PYTHON, HERE / "apps/threads.py"],
    "asyncio": [PYTHON, HERE / "apps/tasks.py"],
    "node": ["node", INSTALLED / "app.mjs"],
    "go": [INSTALLED / "app"],
}
# Cargo builds it. It has the commands for caches only, so it takes no part in a loop over the others.
RUST_COMMAND = [PROGRAMS / "library-app"]


def stored(data, version):
    """The value that an application reports after a library has set `data`."""
    if isinstance(data, str):
        content_type = "text/plain; charset=utf-8"
    elif isinstance(data, dict) and "$bytes" in data:
        content_type = "application/octet-stream"
    else:
        content_type = "application/json"
    return {"data": data, "version": version, "content_type": content_type}


class Failure(Exception):
    """An error that the application has got from its library."""

    def __init__(self, members):
        super().__init__(members["text"])
        self.status = members.get("status")
        self.detail = members.get("detail")
        self.maybe = members.get("maybe")
        self.is_invalid = members.get("invalid", False)


@dataclass
class Load:
    """A call of the cache's loader, which has read the database and waits for the suite."""

    app: App
    number: int
    # That of `load_many` is a dict.
    value: str | dict | None
    # The id of the command in whose thread or context the loader runs.
    caller: int

    def end(self, how="return"):
        """The loader may `return` its value, `fail` or `panic`.

        It may also `reenter` the cache, or `nest` a read of the inner cache, and return what that gives it.
        """
        if isinstance(self.value, dict):
            return self.app.start("loaded", load=self.number, values=self.value, how=how)
        return self.app.start("loaded", load=self.number, value=self.value, how="fail" if self.value is None else how)


class App:
    def __init__(self, language, log, environment):
        self.language = language
        command = RUST_COMMAND if language == "rust" else COMMANDS[language]
        self.process = Process(command, log, environment, stdin=PIPE, stdout=PIPE)
        # What the cache's loader reads.
        self.database = {}
        # The key of each load, and the keys of each call of `load_many`.
        self.loads = []
        self.batches = []
        self.changes = []
        self.output = []
        self._held = {}
        self._calls = {}
        self._ids = itertools.count()
        self._input = threading.Lock()
        threading.Thread(target=self._read, daemon=True).start()

    def start(self, op, **arguments):
        future = self._expect_answer()
        self._write({"id": future.id, "op": op, **arguments})
        return future

    def start_together(self, commands: list[dict[str, Any]]) -> list[Future[Any]]:
        """Unlike the command `together`, this gives each command a result of its own."""
        futures = [self._expect_answer() for _ in commands]
        self._write([{"id": future.id} | command for future, command in zip(futures, commands, strict=True)])
        return futures

    def call(self, op, **arguments):
        call = self.start(op, **arguments)
        assert wait([call], 2 * DEADLINE).done, f"{op} hangs: {self._abort()}"
        return call.result()

    def failure(self, op, **arguments):
        error = self.start(op, **arguments).exception(2 * DEADLINE)
        assert isinstance(error, Failure), f"{op} has succeeded"
        return error

    def data(self, count):
        """The data of the subscription's next events."""
        return [event.get("data", "a gap") for event in self.call("next", count=count)]

    def results(self):
        """The id or the failure of each event of the publisher."""
        return [Failure(each["error"]) if "error" in each else each["result"] for each in self.call("results")]

    def until_current(self, what, is_current=True):
        until(lambda: self.call("is_current", what=what) == is_current)

    def lookup(self, key, what="cache"):
        """Asks the cache, and returns the value and where it came from."""
        before = self.loads.count(key)
        value = self.call("cached", key=key, what=what)
        return value, "cache" if self.loads.count(key) == before else "database"

    def until_cached(self, key, value, what="cache"):
        until(lambda: self.lookup(key, what) == (value, "cache"))

    def fill(self, topic, **options):
        """Opens a cache with the keys a and b. Afterwards the database has new values for both."""
        self.call("open_cache", topic=topic, **options)
        self.refill("old", "new")

    def refill(self, cached, stored):
        self.database.update(a=cached, b=cached)
        for key in "ab":
            self.until_cached(key, cached)
        self.database.update(a=stored, b=stored)

    def hold(self, key):
        """Returns a list that gets all further loads of the key. They wait until the test ends them."""
        return self._held.setdefault(key, [])

    def stop_holding(self, key):
        """Later loads of the key end at once again."""
        del self._held[key]

    def begin_load(self, key):
        """Asks the cache for a key that it lacks. Returns that call, and its load, which waits."""
        loads = self.hold(key)
        call = self.start("cached", key=key)
        until(lambda: loads)
        self.stop_holding(key)
        return call, loads[0]

    def counts(self, *names):
        stats = self.call("stats")
        return [stats[name] for name in names]

    def _expect_answer(self) -> Future[Any]:
        future = Future()
        future.id = next(self._ids)
        self._calls[future.id] = future
        return future

    def _write(self, line: object) -> None:
        with self._input:
            self.process.stdin.write(json.dumps(line).encode() + b"\n")
            self.process.stdin.flush()

    def _abort(self):
        """Returns the application's state, its last output and its log, to which Python and Go add their stacks."""
        state = Path(f"/proc/{self.process.pid}/stat").read_text().split()[2]
        self.process.send_signal(signal.SIGABRT)
        self.process.thaw()
        self.process.wait(DEADLINE)
        return f"in state {state}, after {self.output[-3:]}\n{self.process.log()[-8000:]}"

    def _read(self):
        for line in self.process.stdout:
            self.output.append(line.decode())
            members = json.loads(line)
            if "change" in members:
                self.changes.append((members["change"], members["exists"]))
            elif "keys" in members:
                self._handle_batch(members["load"], members["keys"], members["caller"])
            elif "load" in members:
                self._handle_load(members["load"], members["key"], members["caller"])
            elif "error" in members:
                self._calls.pop(members["id"]).set_exception(Failure(members["error"]))
            else:
                self._calls.pop(members["id"]).set_result(members["result"])
        for future in list(self._calls.values()):
            future.set_exception(RuntimeError(f"the application has ended: {self.process.log()[-2000:]}"))

    def _handle_load(self, number, key, caller):
        self.loads.append(key)
        load = Load(self, number, self.database.get(key), caller)
        if (held := self._held.get(key)) is None:
            load.end()
        else:
            held.append(load)

    def _handle_batch(self, number, keys, caller):
        """A batch waits in the list of its first key that is held."""
        self.loads.extend(keys)
        self.batches.append(sorted(keys))
        load = Load(self, number, {key: self.database[key] for key in keys if key in self.database}, caller)
        lists = [held for key in keys if (held := self._held.get(key)) is not None]
        if lists:
            lists[0].append(load)
        else:
            load.end()
