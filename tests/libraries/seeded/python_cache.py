"""Draws overlapping reads, loads, failures, cancellations, invalidations and outages for Python's caches.

    python_cache.py threads|asyncio memory|sidecar FIRST_SEED SEEDS

A seed decides what each caller does, but not how the system schedules threads. The judge knows only what callers and
loaders have seen. An invalidation has arrived when `invalidate` of one of the client's caches has returned. In memory,
that also holds for `publish`, since a write there returns only when all caches have handled it.

A cache of pages loads from the cache of rows, on the same topic or another. Such a read, and one in an outage, must be
as fresh as the database.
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
# `there` is another cache. An unannounced write stands for one whose invalidation is still on its way.
WRITES = ["invalidate", "invalidate there", "publish", "publish", "clear", "clear there", "unannounced"]


class LoadError(Exception):
    pass


class GaveUp(BaseException):
    """How a thread is cancelled, as by gevent's timeouts."""


@dataclass(eq=False)
class Read:
    # With several, it calls `get_many`.
    keys: list[str]
    # What its load does, if it gets to load, and how often it lets others run meanwhile.
    load: str
    pauses: int
    holds_lock: bool = False
    # Only with asyncio: after how many turns of the loop the read is cancelled.
    patience: int | None = None
    is_nested: bool = False
    loaded: set[str] = field(default_factory=set)


@dataclass
class PageRead:
    key: str


@dataclass
class Switch:
    is_current: bool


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
        self._switches = draw.choice([0, 0.1]) if exchange == "memory" else 0
        self.page_topic = draw.choice([self.topic, f"{self.topic}.pages"])
        self.plans = [[self._draw_step(draw, writes) for _ in range(STEPS)] for _ in range(CALLERS)]
        self._is_in_memory = exchange == "memory"
        self._seen = seen
        self._lock = threading.Lock()
        self._database = dict.fromkeys(self.keys, 0)
        # The newest version of each key whose invalidation has arrived, and the newest that a read has returned.
        self._arrived = dict.fromkeys(self.keys, 0)
        self._returned = dict.fromkeys(self.keys, 0)
        self._reads = 0
        # Each outage has an object of its own.
        self._outage = None

    def _draw_step(self, draw, writes):
        if draw.random() < writes:
            return Write(draw.sample(self.keys, draw.randint(1, len(self.keys))), draw.choice(WRITES))
        if draw.random() < self._switches:
            return Switch(draw.random() < 0.5)
        if draw.random() < 0.15:
            return PageRead(draw.choice(self.keys))
        keys = draw.sample(self.keys, draw.choice([1, draw.randint(1, len(self.keys))]))
        [load] = draw.choices(list(self._loads), list(self._loads.values()))
        patience = draw.randrange(12) if draw.random() < 0.2 else None
        return Read(keys, load, draw.randrange(10), draw.random() < 0.05, patience)

    def nested_read(self, read):
        key = read.keys[0] if read.load == "read own key" else self.keys[self.keys.index(read.keys[0]) - 1]
        return Read([key], "succeed", read.pauses)

    def select(self, keys):
        read = reading.get()
        assert set(keys) <= set(read.keys) - read.loaded, f"the loader of {keys} runs in the context of {read}"
        read.loaded.update(keys)
        with self._lock:
            rows = {key: Row(key, self._database[key], read, self._reads) for key in keys}
            if read.load == "miss a write":
                self._database[keys[0]] += 1
        return rows

    def finish(self, rows):
        read = reading.get()
        with self._lock:
            self._seen[f"load: {read.load}"] += 1
            self._seen["load of several keys"] += len(rows) > 1
            self._seen["overtaken load"] += any(row.version < self._arrived[key] for key, row in rows.items())
        if read.load == "fail":
            raise LoadError(read)

    @contextlib.contextmanager
    def writing(self, write):
        with self._lock:
            for key in write.keys:
                self._database[key] += 1
            versions = {key: self._database[key] for key in write.keys}
        yield
        if write.how != "unannounced" and (self._is_in_memory or write.how != "publish"):
            with self._lock:
                for key, version in versions.items():
                    self._arrived[key] = max(self._arrived[key], version)

    @contextlib.contextmanager
    def switching(self, switch):
        """Switches must not overlap."""
        if switch.is_current:
            self._outage = None
        yield
        if not switch.is_current:
            self._outage = self._outage or object()

    def page_judge(self, read):
        arrived = self._arrived[read.key]

        def judge(row):
            assert row.version >= arrived, f"{read} has got {row} after the invalidation of version {arrived}"

        return judge

    @contextlib.contextmanager
    def judging(self, read, *, selects_in_order):
        """Surrounds a `get` or `get_many`, and yields the function that judges its rows.

        If loads select their rows in the order in which they begin, the replica must never return to an older row.
        """
        with self._lock:
            self._reads += len(read.keys)
            number = self._reads
            arrived = self._arrived.copy()
            returned = self._returned.copy()
            stored = self._database.copy()
            outage = self._outage

        def judge(rows):
            assert [row.key for row in rows.values()] == list(rows) == read.keys, f"{read} has got {rows}"
            is_in_outage = outage is not None and outage is self._outage
            for key, row in rows.items():
                got = f"{read} has got {row}"
                assert row.version >= arrived[key], f"{got} after the invalidation of version {arrived[key]}"
                assert row.version >= returned[key] or not selects_in_order, f"{got} after version {returned[key]}"
                if read.is_nested or is_in_outage:
                    assert row.version >= stored[key], f"{got}, while its own query would get version {stored[key]}"
                assert row.loaded_by.load not in ("fail", "give up"), f"{read} has got the row of a failed load"
                is_shared = key not in read.loaded
                with self._lock:
                    self._returned[key] = max(self._returned[key], row.version)
                    self._seen["load begun for a waiter"] += is_shared and row.loaded_at > number
                    self._seen["row of another caller"] += is_shared
                    self._seen["row shared in an outage"] += is_shared and is_in_outage
                    self._seen["nested read"] += read.is_nested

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
        return (
            trace_line
            if frame.f_code.co_filename.endswith(("_entries.py", "_cache.py", "_store.py", "_flight.py", "_read.py"))
            else None
        )

    threading.settrace(trace_call)


def run_threads(trial, client):
    lock = threading.RLock()
    switch_lock = threading.Lock()

    def load_many(keys):
        rows = trial.select(keys)
        read = reading.get()
        if read.load == "be overtaken":
            write(Write(keys[:1], WRITES[read.pauses % len(WRITES)]))
        time.sleep(read.pauses / 5000)
        if read.load.startswith("read"):
            get(trial.nested_read(read))
        if read.load == "lock":
            with lock:
                pass
        trial.finish(rows)
        if read.load == "give up":
            raise GaveUp(read)
        return rows

    def load(key):
        return load_many([key])[key]

    def load_page(key):
        return get(Read([key], "succeed", 1, is_nested=True))[key]

    def get(read):
        with (
            lock if read.holds_lock else contextlib.nullcontext(),
            trial.judging(read, selects_in_order=False) as judge,
        ):
            rows = cache.get_many(read.keys) if len(read.keys) > 1 else {read.keys[0]: cache.get(read.keys[0])}
            judge(rows)
            return rows

    def call(plan):
        for step in plan:
            match step:
                case Read():
                    get(step)
                case PageRead():
                    judge = trial.page_judge(step)
                    judge(pages.get(step.key))
                case Switch():
                    with switch_lock, trial.switching(step):
                        client.set_current(step.is_current)
                case Write():
                    write(step)

    def write(step):
        with trial.writing(step):
            # In this order, a page could be loaded from a row that has yet to be dropped.
            if trial.page_topic != trial.topic and step.how != "unannounced":
                pages.invalidate(*step.keys)
            writer = other if step.how.endswith("there") else cache
            if step.how.startswith("clear"):
                writer.clear()
            elif step.how.startswith("invalidate"):
                writer.invalidate(*step.keys)
            elif step.how == "publish":
                client.publish(trial.topic, step.keys)

    with client, ThreadPoolExecutor(CALLERS) as pool:
        cache = client.cache(trial.topic, load, load_many=load_many, **trial.options)
        other = client.cache(trial.topic, load)
        pages = client.cache(trial.page_topic, load_page)
        list(pool.map(call, trial.plans))
        trial.check_counts(cache.stats)


async def run_tasks(trial, client):
    lock = asyncio.Lock()
    has_lock = contextvars.ContextVar("has_lock", default=False)

    async def pause(turns):
        for _ in range(turns):
            await asyncio.sleep(0)

    async def load_many(keys):
        rows = trial.select(keys)
        read = reading.get()
        if read.load == "be overtaken":
            await write(Write(keys[:1], WRITES[read.pauses % len(WRITES)]))
        await pause(read.pauses)
        # An invalidation passes through threads, and takes far longer than a turn of the loop.
        await asyncio.sleep(0.002 if read.pauses > 6 else 0)
        if read.load.startswith("read"):
            await get(trial.nested_read(read))
        if read.load == "lock" and not has_lock.get():
            async with lock:
                pass
        trial.finish(rows)
        if read.load == "give up":
            asyncio.current_task().cancel()
            await asyncio.Event().wait()
        return rows

    async def load(key):
        return (await load_many([key]))[key]

    async def load_page(key):
        return (await get(Read([key], "succeed", 1, is_nested=True)))[key]

    async def get(read):
        async with lock if read.holds_lock else contextlib.nullcontext():
            has_lock.set(has_lock.get() or read.holds_lock)
            with trial.judging(read, selects_in_order=True) as judge:
                keys = read.keys
                rows = await cache.get_many(keys) if len(keys) > 1 else {keys[0]: await cache.get(keys[0])}
                judge(rows)
                return rows

    async def get_impatiently(read):
        task = asyncio.create_task(get(read))
        if read.patience is not None:
            await pause(read.patience)
            task.cancel()
        await asyncio.wait([task])
        if task.cancelled():
            has_given_up = read.patience is not None or (read.loaded and read.load == "give up")
            assert has_given_up, f"{read} is cancelled because of another caller"
        else:
            task.result()

    async def call(plan):
        for step in plan:
            match step:
                case Read():
                    await get_impatiently(step)
                case PageRead():
                    judge = trial.page_judge(step)
                    judge(await pages.get(step.key))
                case Switch():
                    with trial.switching(step):
                        await client.set_current(step.is_current)
                case Write():
                    await write(step)

    async def write(step):
        with trial.writing(step):
            if trial.page_topic != trial.topic and step.how != "unannounced":
                await pages.invalidate(*step.keys)
            writer = other if step.how.endswith("there") else cache
            if step.how.startswith("clear"):
                await writer.clear()
            elif step.how.startswith("invalidate"):
                await writer.invalidate(*step.keys)
            elif step.how == "publish":
                await client.publish(trial.topic, step.keys)

    async with client:
        cache = client.cache(trial.topic, load, load_many=load_many, **trial.options)
        other = client.cache(trial.topic, load)
        pages = client.cache(trial.page_topic, load_page)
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
    expected = ["hit", "row of another caller", "load: fail", "load: give up", "load: read own key", "nested read"]
    # With a sidecar, the few seeds begin while the cache is bypassed, and need not get to the rarer situations.
    if exchange == "memory":
        expected += ["overtaken load", "load begun for a waiter", "load of several keys", "row shared in an outage"]
    assert all(seen[situation] for situation in expected), f"not all of {expected} have come about"


if __name__ == "__main__":
    main(*sys.argv[1:])
