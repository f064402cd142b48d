"""Draws overlapping reads, loads, failures, cancellations and invalidations for Python's caches.

    python_cache.py threads|asyncio memory|sidecar FIRST_SEED SEEDS

A seed decides what each caller does, but not how the system schedules threads. The judge knows only what callers and
loaders have seen. An invalidation has arrived when the cache's own `invalidate` has returned. In memory, that also
holds for another replica's call, since a write there returns only when all caches have handled it.
"""

import asyncio
import contextlib
import contextvars
import faulthandler
import random
import sys
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from rustyonions_overlay import AsyncClient, Client

# It only ends a seed that hangs.
DEADLINE = 120
CALLERS = 8
STEPS = 25
# What a load does, and how often. `be overtaken` lasts for a whole write of its key, and `miss a write` has selected
# its row just before an unannounced one.
LOADS = {
    "succeed": 35,
    "be overtaken": 10,
    "miss a write": 15,
    "fail": 15,
    "give up": 15,
    "read own key": 5,
    "read other key": 5,
}
# `there` is another replica. An unannounced write stands for one whose invalidation is still on its way.
WRITES = ["invalidate", "invalidate", "invalidate there", "invalidate there", "clear", "clear there", "unannounced"]


class LoadError(Exception):
    pass


class GaveUp(BaseException):
    """How a thread is cancelled, as by gevent's timeouts."""


@dataclass(eq=False)
class Read:
    key: str
    # What its load does, if it gets to load, and how often it lets others run meanwhile.
    load: str
    pauses: int
    holds_lock: bool = False
    # Only with asyncio: after how many turns of the loop the read is cancelled.
    patience: int | None = None
    has_loaded: bool = False


@dataclass
class Write:
    keys: list[str]
    how: str


@dataclass(frozen=True)
class Row:
    key: str
    version: int
    loaded_by: Read = field(repr=False)
    # The row was loaded when so many reads had begun.
    loaded_at: int


# The read that the present thread or task is within.
reading = contextvars.ContextVar("reading")


class Trial:
    """The plan of one seed, the database, and the judge."""

    def __init__(self, seed, exchange, seen):
        draw = random.Random(seed)
        self.topic = uuid.uuid4().hex
        self.keys = list("abc"[: draw.randint(1, 3)])
        self.options = {"max_entries": draw.choice([1, 2, 100]), "ttl": draw.choice([None, None, 0.005, 60])}
        writes = draw.choice([0.05, 0.2, 0.4])
        # Such a load takes a lock that some readers hold, which can cost seconds. So only some seeds have it.
        self._loads = LOADS | {"lock": draw.choice([0, 0, 0, 0, 0, 15])}
        self.plans = [[self._draw_step(draw, writes) for _ in range(STEPS)] for _ in range(CALLERS)]
        self._is_in_memory = exchange == "memory"
        self._seen = seen
        self._lock = threading.Lock()
        self._database = dict.fromkeys(self.keys, 0)
        # The newest version of each key whose invalidation has arrived, and the newest that a read has returned.
        self._arrived = dict.fromkeys(self.keys, 0)
        self._returned = dict.fromkeys(self.keys, 0)
        self._reads = 0

    def _draw_step(self, draw, writes):
        if draw.random() < writes:
            return Write(draw.sample(self.keys, draw.randint(1, len(self.keys))), draw.choice(WRITES))
        [load] = draw.choices(list(self._loads), list(self._loads.values()))
        patience = draw.randrange(12) if draw.random() < 0.2 else None
        return Read(draw.choice(self.keys), load, draw.randrange(10), draw.random() < 0.05, patience)

    def nested_read(self, read):
        key = read.key if read.load == "read own key" else self.keys[self.keys.index(read.key) - 1]
        return Read(key, "succeed", read.pauses)

    def select(self, key):
        read = reading.get()
        assert read.key == key and not read.has_loaded, f"the loader of {key} runs in the context of {read}"
        read.has_loaded = True
        with self._lock:
            row = Row(key, self._database[key], read, self._reads)
            if read.load == "miss a write":
                self._database[key] += 1
        return row

    def finish(self, row):
        with self._lock:
            self._seen[f"load: {row.loaded_by.load}"] += 1
            self._seen["overtaken load"] += row.version < self._arrived[row.key]
        if row.loaded_by.load == "fail":
            raise LoadError(row.loaded_by)
        return row

    @contextlib.contextmanager
    def writing(self, write):
        with self._lock:
            for key in write.keys:
                self._database[key] += 1
            versions = {key: self._database[key] for key in write.keys}
        yield
        if write.how in ("invalidate", "clear") or (self._is_in_memory and write.how != "unannounced"):
            with self._lock:
                for key, version in versions.items():
                    self._arrived[key] = max(self._arrived[key], version)

    @contextlib.contextmanager
    def judging(self, read, *, selects_in_order):
        """Surrounds a `get`, and yields the function that judges its result.

        If loads select their rows in the order in which they begin, the replica must never return to an older row.
        """
        with self._lock:
            self._reads += 1
            number = self._reads
            arrived = self._arrived[read.key]
            returned = self._returned[read.key]

        def judge(row):
            assert row.key == read.key, f"{read} has got {row}"
            assert row.version >= arrived, f"{read} has got {row} after the invalidation of version {arrived}"
            assert row.version >= returned or not selects_in_order, f"{read} has got {row} after version {returned}"
            assert row.loaded_by.load not in ("fail", "give up"), f"{read} has got the row of a failed load"
            with self._lock:
                self._returned[read.key] = max(self._returned[read.key], row.version)
                self._seen["load begun for a waiter"] += not read.has_loaded and row.loaded_at > number
                self._seen["row of another caller"] += not read.has_loaded

        token = reading.set(read)
        try:
            yield judge
        except (LoadError, GaveUp) as error:
            assert error.args[0] is read, f"{read} has failed because of {error.args[0]}"
        finally:
            reading.reset(token)

    def check_counts(self, stats):
        assert stats.hits + stats.misses + stats.bypassed == self._reads, f"{stats} after {self._reads} reads"
        self._seen["hit"] += stats.hits


def preempt(seed):
    """Makes all threads pause at some of the library's lines, where Python would rarely switch between them."""
    draw = random.Random(seed)
    pauses = [draw.choices([0, 0.0002, 0.005], [94, 2, 4])[0] for _ in range(1000)]

    def trace_line(frame, event, _):
        if event == "line" and (seconds := pauses[frame.f_lineno]) and draw.random() < 0.3:
            time.sleep(seconds)
        return trace_line

    def trace_call(frame, *_):
        return trace_line if frame.f_code.co_filename.endswith(("_entries.py", "_cache.py")) else None

    threading.settrace(trace_call)


def run_threads(trial, client):
    lock = threading.RLock()

    def load(key):
        row = trial.select(key)
        read = row.loaded_by
        if read.load == "be overtaken":
            write(Write([key], WRITES[read.pauses % len(WRITES)]))
        time.sleep(read.pauses / 5000)
        if read.load.startswith("read"):
            get(trial.nested_read(read))
        if read.load == "lock":
            with lock:
                pass
        trial.finish(row)
        if read.load == "give up":
            raise GaveUp(read)
        return row

    def get(read):
        with (
            lock if read.holds_lock else contextlib.nullcontext(),
            trial.judging(read, selects_in_order=False) as judge,
        ):
            judge(cache.get(read.key))

    def call(plan):
        for step in plan:
            if isinstance(step, Read):
                get(step)
            else:
                write(step)

    def write(step):
        with trial.writing(step):
            writer = other if step.how.endswith("there") else cache
            if step.how.startswith("clear"):
                writer.clear()
            elif step.how.startswith("invalidate"):
                writer.invalidate(*step.keys)

    with client, ThreadPoolExecutor(CALLERS) as pool:
        cache = client.cache(trial.topic, load, **trial.options)
        other = client.cache(trial.topic, load)
        list(pool.map(call, trial.plans))
        trial.check_counts(cache.stats)


async def run_tasks(trial, client):
    lock = asyncio.Lock()
    has_lock = contextvars.ContextVar("has_lock", default=False)

    async def pause(turns):
        for _ in range(turns):
            await asyncio.sleep(0)

    async def load(key):
        row = trial.select(key)
        read = row.loaded_by
        if read.load == "be overtaken":
            await write(Write([key], WRITES[read.pauses % len(WRITES)]))
        await pause(read.pauses)
        # An invalidation passes through threads, and takes far longer than a turn of the loop.
        await asyncio.sleep(0.002 if read.pauses > 6 else 0)
        if read.load.startswith("read"):
            await get(trial.nested_read(read))
        if read.load == "lock" and not has_lock.get():
            async with lock:
                pass
        trial.finish(row)
        if read.load == "give up":
            asyncio.current_task().cancel()
            await asyncio.Event().wait()
        return row

    async def get(read):
        async with lock if read.holds_lock else contextlib.nullcontext():
            has_lock.set(has_lock.get() or read.holds_lock)
            with trial.judging(read, selects_in_order=True) as judge:
                judge(await cache.get(read.key))

    async def get_impatiently(read):
        task = asyncio.create_task(get(read))
        if read.patience is not None:
            await pause(read.patience)
            task.cancel()
        await asyncio.wait([task])
        if task.cancelled():
            has_given_up = read.patience is not None or (read.has_loaded and read.load == "give up")
            assert has_given_up, f"{read} is cancelled because of another caller"
        else:
            task.result()

    async def call(plan):
        for step in plan:
            await (get_impatiently(step) if isinstance(step, Read) else write(step))

    async def write(step):
        with trial.writing(step):
            writer = other if step.how.endswith("there") else cache
            if step.how.startswith("clear"):
                await writer.clear()
            elif step.how.startswith("invalidate"):
                await writer.invalidate(*step.keys)

    async with client:
        cache = client.cache(trial.topic, load, **trial.options)
        other = client.cache(trial.topic, load)
        await asyncio.gather(*map(call, trial.plans))
        trial.check_counts(cache.stats)


def main(kind, exchange, first_seed, seeds):
    seen = Counter()
    for seed in range(int(first_seed), int(first_seed) + int(seeds)):
        print("seed", seed, flush=True)
        faulthandler.dump_traceback_later(DEADLINE, exit=True)
        preempt(seed)
        trial = Trial(seed, exchange, seen)
        client_class = Client if kind == "threads" else AsyncClient
        client = client_class.in_memory() if exchange == "memory" else client_class()
        if kind == "threads":
            run_threads(trial, client)
        else:
            asyncio.run(run_tasks(trial, client))
    print(dict(seen))
    expected = ["hit", "row of another caller", "load: fail", "load: give up", "load: read own key"]
    # With a sidecar, the few seeds begin while the cache is bypassed, and need not get to the rarer situations.
    if exchange == "memory":
        expected += ["overtaken load", "load begun for a waiter"]
    assert all(seen[situation] for situation in expected), f"not all of {expected} have come about"


if __name__ == "__main__":
    main(*sys.argv[1:])
