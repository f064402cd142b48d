"""How a benchmark gives jobs to the workers.

Each library has a *worker*, a program with a client for each system. It reads jobs, which are lines of JSON with the
members of `Job`, and prints a line after each. The benchmark measures CPU time around a job. A further worker for Go,
the *feeder*, writes what the others read.
"""

import contextlib
import fnmatch
import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

LIBRARIES = {"threads": "Python", "asyncio": "Python, asyncio", "node": "Node.js", "go": "Go", "rust": "Rust"}
# It only ends a job that hangs, as that of a subscriber does which lacks a message.
DEADLINE = 300


@dataclass(frozen=True)
class Address:
    """Where a client connects. Only a sidecar needs a token."""

    url: str
    token_file: str = ""


@dataclass(frozen=True)
class Job:
    op: str
    system: str
    # A topic, key or prefix.
    name: str
    # A file with the data. It is JSON if it begins with a brace. The jobs of calls.py pad their records with it.
    file: str
    # The number of calls, or of the events of a burst, a subscription or a replay.
    count: int = 1
    # So many threads, tasks or goroutines share the calls.
    lanes: int = 1
    # The number of keys or topics below the prefix.
    keys: int = 0
    # `follow` opens a subscription at each of these.
    addresses: tuple[Address, ...] = ()
    # `follow` replays so many milliseconds of history.
    since: int = 0


class Worker:
    def __init__(self, library: str, built: Path) -> None:
        """`built` is the folder in which the libraries and the workers are installed."""
        self.library = library
        self.built = built
        script = Path(__file__).with_name("worker.py")
        commands: dict[str, list[str | Path]] = {
            "threads": [sys.executable, script, "threads"],
            "asyncio": [sys.executable, script, "asyncio"],
            "node": ["node", built / "worker.mjs"],
            "go": [built / "worker"],
            "rust": [os.environ.get("OVERLAY_BENCH_RUST", "library-worker")],
        }
        environment = os.environ | {"PYTHONPATH": str(built / "python")}
        self._process = subprocess.Popen(
            commands[library], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment
        )
        self.pid = self._process.pid

    def run(self, job: Job) -> None:
        with self.running(job):
            pass

    @contextlib.contextmanager
    def running(self, job: Job) -> Iterator[None]:
        """Starts the job, and waits for it at the end of the block."""
        assert self._process.stdin and self._process.stdout
        print(json.dumps(asdict(job)), file=self._process.stdin, flush=True)
        yield
        readable, _, _ = select.select([self._process.stdout], [], [], DEADLINE)
        if not readable or not self._process.stdout.readline():
            sys.exit(f"the worker for {LIBRARIES[self.library]} has failed at {job}")

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        self._process.kill()
        self._process.wait()


def cpu_seconds(pid: int) -> float:
    # This is the clock that clock_getcpuclockid(3) returns on Linux.
    return time.clock_gettime(~pid << 3 | 2)


def in_turn[T](items: list[T], round_number: int) -> list[T]:
    """Each round begins with another item, so that a slow minute of the machine affects all of them."""
    first = round_number % len(items)
    return items[first:] + items[:first]


def matching(names: Iterable[str], patterns: list[str]) -> list[str]:
    return [name for name in names if any(fnmatch.fnmatch(name, pattern) for pattern in patterns)]


def print_cells(cells: Iterable[str]) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def print_head(titles: list[str]) -> None:
    print_cells(titles)
    print_cells(["---"] * len(titles))
