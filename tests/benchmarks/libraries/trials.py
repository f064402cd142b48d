"""How `tests/bench calls` measures one row with one system. calls.py describes the benchmark."""

import itertools
import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path

from jobs import Job, Worker, cpu_seconds
from servers import Servers

SUBSCRIBERS = 8
# A round writes no more than this, so that a subscriber which lags still finds its messages in each system's history.
MAX_WRITTEN_BYTES = 32_000_000
# With fewer calls for each caller, a round would mostly measure how the callers start and end.
MIN_CALLS = 4
# `get` and `set` use so many keys in turn, or fewer if their values would take more bytes.
MAX_KEYS = 1000
MAX_VALUE_BYTES = 3_000_000
# The messages of a replay, for each second that a round should take.
REPLAYED = 20_000
# The JSON around a record's padding: {"n":12345,"pad":""}
RECORD_BYTES = 20
KINDS = ["caller", "its sidecar", "servers", "subscribers' sidecars", "subscribers"]

names = (f"n{number}" for number in itertools.count())


@dataclass(frozen=True)
class Work:
    # get, set, publish, publisher or replay.
    op: str
    size: int
    callers: int = 32
    topics: int = 1


@dataclass
class Contender:
    """A system's client in one language."""

    title: str
    # As the workers name it.
    system: str
    servers: Servers
    caller: Worker
    subscribers: Worker
    # The ops that these workers have run.
    warm: set[str] = field(default_factory=set)


@dataclass(frozen=True)
class Sample:
    count: int
    seconds: float
    # For each of `KINDS`, the CPU seconds of one call or message.
    cpu_of: dict[str, float]

    @property
    def rate(self) -> float:
        return self.count / self.seconds

    @property
    def cpu(self) -> float:
        return sum(self.cpu_of.values())


class Trial:
    """Each round has as many calls as fit into `seconds` at the rate of the round before."""

    def __init__(self, work: Work, contender: Contender, feeder: Worker, folder: Path, seconds: float) -> None:
        self._work = work
        self._contender = contender
        self._folder = folder
        self._seconds = seconds
        self._count = work.callers
        self._job = self._new_job()
        self._fed_at = time.monotonic()
        if work.op == "get":
            feeder.run(replace(self._job, op="set-each", count=self._job.keys, lanes=32))
            # A sidecar asks its daemon at the first read of each key.
            self._count = max(self._count, self._job.keys)
        if work.op == "replay":
            self._count = max(min(round(REPLAYED * seconds), MAX_WRITTEN_BYTES // work.size), 1)
            self._job = replace(self._job, count=self._count)
            feeder.run(replace(self._job, op="publish-each", lanes=128))

    def warm_up(self, seconds: float) -> None:
        """Its runs are shorter than a round, so that the first guesses of the rate cost little."""
        began = time.monotonic()
        sample = self._run()
        while time.monotonic() - began < seconds * 0.75:
            self._plan(sample.rate * self._seconds / 3)
            sample = self._run()
        self._plan(sample.rate * self._seconds)

    def measure(self) -> Sample:
        sample = self._run()
        self._plan(sample.rate * self._seconds)
        return sample

    def _run(self) -> Sample:
        runs = {"get": self._get, "set": self._set, "replay": self._replay}
        return runs.get(self._work.op, self._publish)()

    def _plan(self, count: float) -> None:
        """Sets the number of calls of the next run."""
        self._count = max(round(count), MIN_CALLS * self._work.callers)
        if self._work.op not in ("get", "replay"):
            self._count = min(self._count, MAX_WRITTEN_BYTES // self._work.size)

    def _new_job(self) -> Job:
        """Its topics and its data are new, since the mesh would not store the same large value twice."""
        work = self._work
        name = next(names)
        file = self._folder / name
        file.write_text(name.ljust(work.size - RECORD_BYTES, "x"))
        job = Job(f"{work.op}-each", self._contender.system, name, str(file), self._count, work.callers, work.topics)
        if work.op in ("get", "set"):
            keys = max(min(MAX_KEYS, MAX_VALUE_BYTES // work.size), 1)
            return replace(job, name=f"{work.op}-{work.size}", keys=keys)
        return job

    def _get(self) -> Sample:
        job = replace(self._job, count=self._count)
        return self._timed(job.count, lambda: self._contender.caller.run(job))

    def _set(self) -> Sample:
        job = self._new_job()
        return self._timed(job.count, lambda: self._contender.caller.run(job))

    def _publish(self) -> Sample:
        """The time ends when all subscribers have all messages."""
        contender = self._contender
        job = self._new_job()
        if contender.system != "overlay":
            # A peer's one connection keeps the order anyway.
            job = replace(job, op="publish-each")

        def run() -> None:
            with contender.subscribers.running(replace(job, op="collect")):
                contender.caller.run(job)

        contender.subscribers.run(self._following(job, SUBSCRIBERS))
        sample = self._timed(job.count, run)
        contender.subscribers.run(replace(job, op="unfollow"))
        return sample

    def _replay(self) -> Sample:
        """One subscriber reads the same history several times."""
        subscriber = self._contender.subscribers
        replays = max(round(self._count / self._job.count), 1)

        def run() -> None:
            for _ in range(replays):
                # The margin is for the time until the subscription is open.
                since = round(1000 * (time.monotonic() - self._fed_at)) + 1000
                subscriber.run(replace(self._following(self._job, 1), since=since))
                subscriber.run(replace(self._job, op="collect"))
                subscriber.run(replace(self._job, op="unfollow"))

        return self._timed(replays * self._job.count, run)

    def _following(self, job: Job, subscribers: int) -> Job:
        """Subscribers take turns at the addresses, after the writers' one."""
        addresses = itertools.islice(itertools.cycle(self._contender.servers.addresses), 1, 1 + subscribers)
        return replace(job, op="follow", addresses=tuple(addresses))

    def _timed(self, count: int, run: Callable[[], None]) -> Sample:
        contender = self._contender
        sidecars = contender.servers.sidecar_pids
        groups = [
            [contender.caller.pid],
            sidecars[:1],
            contender.servers.pids,
            sidecars[1:],
            [contender.subscribers.pid],
        ]
        pids = dict(zip(KINDS, groups, strict=True))

        def cpu() -> dict[str, float]:
            return {kind: sum(map(cpu_seconds, pids[kind])) for kind in KINDS}

        before = cpu()
        began = time.monotonic()
        run()
        seconds = time.monotonic() - began
        after = cpu()
        return Sample(count, seconds, {kind: (after[kind] - before[kind]) / count for kind in KINDS})
