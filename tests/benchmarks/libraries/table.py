"""`tests/bench libraries`: the CPU time of each feature in each library, beside the clients of Redis and NATS.

It measures only the worker's CPU time, so the servers' work doesn't count. jobs.py describes the workers, and the one
for Rust is in `tests/benchmarks/peers`. interfaces.py has the last rows of the table.
"""

import argparse
import contextlib
import itertools
import json
import os
import random
import statistics
import sys
from dataclasses import dataclass, replace
from pathlib import Path

import interfaces
import servers
from jobs import LIBRARIES, Job, Worker, cpu_seconds, in_turn, matching, print_cells, print_head

SYSTEMS = ["overlay", "redis", "nats"]
# What NATS has no counterpart for. Its client for Python needs asyncio, too.
NOT_IN_NATS = {"list", "replay", "miss", "invalidate"}
# The client for Rust delivers a pack as one message.
NOT_IN_RUST = "rust.receive-packs"
# A row that reads needs this job of the feeder first.
FEEDS = {"get": "set", "list": "fill", "watch": "fill", "replay": "append"}


@dataclass(frozen=True)
class Row:
    # What the table calls it. It may name `size`, `lanes` and `keys`.
    label: str
    op: str
    count: int
    # The size of the data. Without one, it is a record of 100 bytes.
    json_bytes: int = 0
    raw_bytes: int = 0
    lanes: int = 1
    keys: int = 0
    # How the feeder sends the events that a subscription receives.
    sent_by: str = "publish"

    def scaled(self, scale: float) -> Row:
        return replace(
            self,
            count=max(round(self.count * scale), self.lanes),
            json_bytes=round(self.json_bytes * scale),
            raw_bytes=round(self.raw_bytes * scale),
            keys=round(self.keys * scale) or self.keys,
        )

    def __str__(self) -> str:
        size = self.json_bytes or self.raw_bytes
        text = f"{size / 1e6:.3g} MB" if size >= 1e6 else f"{size / 1e3:.3g} kB"
        return self.label.format(size=text, lanes=self.lanes, keys=f"{self.keys:,}")


ROWS = {
    "publish": Row("publish", "publish", 2000),
    "publish-64": Row("publish, {lanes} at once", "publish", 2000, lanes=64),
    "publish-500k-json": Row("publish {size} of JSON", "publish", 12, json_bytes=500_000),
    "publisher": Row("publish an event of a burst", "burst", 5000),
    "receive": Row("receive", "receive", 3000),
    "receive-packs": Row("receive an event of a burst", "receive", 10_000, sent_by="burst"),
    "receive-500k-json": Row("receive {size} of JSON", "receive", 6, json_bytes=500_000),
    "receive-500k-bytes": Row("receive {size} of bytes", "receive", 6, raw_bytes=500_000),
    "replay": Row("replay a message", "replay", 3000),
    "set": Row("set", "set", 2000),
    "set-5m-bytes": Row("set {size} of bytes", "set", 3, raw_bytes=5_000_000),
    "set-5m-json": Row("set {size} of JSON", "set", 2, json_bytes=5_000_000),
    "get": Row("get", "get", 2000),
    "get-5m": Row("get {size} of bytes", "get", 6, raw_bytes=5_000_000),
    "list-10": Row("list {keys} values", "list", 500, keys=10),
    "list-20k": Row("list {keys} values", "list", 1, keys=20_000),
    "watch-10": Row("open a watch of {keys} values", "watch", 50, keys=10),
    "watch-20k": Row("open a watch of {keys} values", "watch", 1, keys=20_000),
    "cache-miss": Row("cache miss, without the load", "miss", 20_000),
    "cache-invalidate": Row("invalidate", "invalidate", 2000),
    # The whole process: its start, the import, and one message.
    "first-call": Row("start a program and publish", "first-call", 1),
}


class Bench:
    def __init__(self, folder: Path, feeder: Worker) -> None:
        self._folder = folder
        self._feeder = feeder
        self._names = (f"n{number}" for number in itertools.count())
        self._fed: dict[tuple[Row, str], Job] = {}

    def measure(self, worker: Worker, row: Row, system: str) -> float:
        """Returns the CPU seconds for each call or event."""
        job = self._prepare(row, system)
        if row.op == "first-call":
            with contextlib.closing(Worker(worker.library, worker.built)) as fresh:
                fresh.run(replace(job, op="publish"))
                return cpu_seconds(fresh.pid)
        if row.op in ("miss", "invalidate"):
            worker.run(replace(job, op="open-cache"))
        if row.op == "receive":
            worker.run(replace(job, op="subscribe"))
        before = cpu_seconds(worker.pid)
        if row.op == "receive":
            # Each system's client then finds all events waiting, however fast its server is.
            with worker.stopped():
                self._feeder.run(replace(job, op=row.sent_by, lanes=min(job.count, 6)))
        worker.run(job)
        return (cpu_seconds(worker.pid) - before) / job.count

    def forget_histories(self) -> None:
        """The mesh keeps messages for only two minutes, so each library replays new ones."""
        self._fed = {key: job for key, job in self._fed.items() if job.op != "replay"}

    def publish(self, topic: str, count: int) -> None:
        self._feeder.run(Job("publish", "overlay", topic, self._file(ROWS["publish"]), count, min(count, 16)))

    def _prepare(self, row: Row, system: str) -> Job:
        if fed := self._fed.get((row, system)):
            return fed
        job = Job(row.op, system, next(self._names), self._file(row), row.count, row.lanes, row.keys)
        if feed := FEEDS.get(row.op):
            writes = {"set": 1, "fill": row.keys, "append": row.count}[feed]
            self._feeder.run(replace(job, op=feed, count=writes, lanes=min(writes, 16)))
            self._fed[row, system] = job
        return job

    def _file(self, row: Row) -> str:
        file = self._folder / f"data-{row.json_bytes}-{row.raw_bytes}"
        if row.raw_bytes:
            file.write_bytes(b"x" + random.randbytes(row.raw_bytes))
        else:
            items = [record(number) for number in range(row.json_bytes // 100)]
            file.write_text(json.dumps({"items": items} if items else record(7), separators=(",", ":")))
        return str(file)


def record(number: int) -> dict[str, object]:
    return {"id": number, "name": f"product-{number}", "price": 12.5, "tags": ["tea", "green"], "note": "first flush"}


def measure_cell(bench: Bench, worker: Worker, library: str, row: Row, rounds: int) -> str:
    systems = SYSTEMS[:2] if library == "threads" or row.op in NOT_IN_NATS else SYSTEMS
    # Node.js optimises its code during the first few thousand calls, and that would be most of its CPU time.
    warm_ups = 6 if library == "node" and row.count > 100 else 1
    figures: dict[str, list[float]] = {system: [] for system in systems}
    for number in range(warm_ups + rounds):
        for system in in_turn(systems, number):
            figures[system].append(bench.measure(worker, row, system))
    ours, *theirs = (statistics.median(figures[system][warm_ups:]) for system in systems)
    ratios = ", ".join(interfaces.ratio(ours, figure) for figure in theirs)
    return f"{interfaces.duration(ours)} ({ratios})"


def print_libraries(cells: dict[str, str], scale: float) -> None:
    """`cells` has names such as go.get."""
    print_head(["CPU time of the client (÷ Redis, ÷ NATS)", *LIBRARIES.values()])
    for name, row in ROWS.items():
        found = [cells.get(f"{library}.{name}") for library in LIBRARIES]
        if any(found):
            print_cells([str(row.scaled(scale)), *(cell or "\N{EN DASH}" for cell in found)])


def main() -> None:
    description = f"Each library has the rows {', '.join(ROWS)}. The other rows are {', '.join(interfaces.ROWS)}."
    parser = argparse.ArgumentParser(prog="tests/bench libraries", description=description)
    parser.add_argument("rows", nargs="*", default=["*"], help="patterns such as go.list-20k, 'asyncio.*' or '*.get'")
    parser.add_argument("--repeat", type=int, default=3, help="rounds of each row")
    parser.add_argument(
        "--scale", type=float, default=1.0, help="a factor for all numbers, and for the sizes in the libraries' rows"
    )
    arguments = parser.parse_args()
    built = Path(os.environ["OVERLAY_INSTALLED"])
    names = [f"{library}.{row}" for library in LIBRARIES for row in ROWS]
    selected = matching((name for name in names if name != NOT_IN_RUST), arguments.rows)
    others = matching(interfaces.ROWS, arguments.rows)
    if not selected and not others:
        parser.error(f"no row matches: the libraries are {', '.join(LIBRARIES)}")

    with (
        servers.redis(built, copies=1) as redis,
        servers.nats(built, copies=1),
        contextlib.closing(Worker("go", built)) as feeder,
    ):
        bench = Bench(built, feeder)
        cells = {}
        for library, of_library in itertools.groupby(selected, lambda name: name.partition(".")[0]):
            bench.forget_histories()
            with contextlib.closing(Worker(library, built)) as worker:
                for name in of_library:
                    row = ROWS[name.partition(".")[2]].scaled(arguments.scale)
                    cells[name] = measure_cell(bench, worker, library, row, arguments.repeat)
                    print(f"{name}: {cells[name]}", file=sys.stderr)
        setting = interfaces.Setting(built, arguments.scale, redis.pids[0], bench.publish)
        last_rows = [interfaces.measure_row(setting, name, arguments.repeat) for name in others]
    print_libraries(cells, arguments.scale)
    if last_rows:
        print_cells(f"**{title}**" for title in interfaces.TITLES)
    for last_row in last_rows:
        print_cells(last_row)


main()
