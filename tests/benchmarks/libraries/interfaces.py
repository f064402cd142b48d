"""The last rows of the table: large values and objects over HTTP, a replay, and a folder, beside Redis or rsync.

The servers do most of this work. So the figures are wall times, and the CPU time of all programs together.
"""

import contextlib
import http.client
import importlib
import json
import os
import random
import resource
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

from jobs import cpu_seconds
from servers import children

TITLES = ["With the servers", "Peer", "Wall time", "÷ peer", "CPU time of all programs", "÷ peer"]
DEADLINE = 60
# Without the sidecar's URL, our commands use the daemon's socket.
AT_DAEMON = os.environ | {"OVERLAY_URL": ""}


@dataclass
class Side:
    """One system's part of a row."""

    run: Callable[[], object]
    # The processes that work for it, besides this one and the commands that it waits for.
    pids: list[int]
    # This comes before each round, and is not measured.
    prepare: Callable[[], object] = lambda: None


@dataclass
class Comparison:
    label: str
    ours: Side
    peer: str
    theirs: Side
    # The number of requests in one round.
    count: int = 1


@dataclass
class Setting:
    """What the rows have in common."""

    folder: Path
    scale: float
    redis_pid: int
    # Publishes so many messages on a topic.
    publish: Callable[[str, int], None]
    # Ends with the row.
    stack: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)

    def scaled(self, number: int) -> int:
        return max(round(number * self.scale), 1)

    def redis(self) -> Any:
        client = importlib.import_module("redis").Redis(host="127.0.0.1", port=int(os.environ["REDIS_PORT"]))
        return self.stack.enter_context(client)

    def http(self) -> Callable[[str, str, bytes | None], bytes]:
        connection = http.client.HTTPConnection(os.environ["OVERLAY_URL"].removeprefix("http://"), timeout=DEADLINE)
        self.stack.callback(connection.close)
        headers = {"Authorization": f"Bearer {Path(os.environ['OVERLAY_TOKEN_FILE']).read_text().strip()}"}

        def request(method: str, path: str, body: bytes | None) -> bytes:
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            answer = response.read()
            assert response.status < 300, answer
            return answer

        return request

    def start(self, *words: str | Path) -> int:
        process = self.stack.enter_context(subprocess.Popen(daemon(*words), env=AT_DAEMON, stderr=subprocess.DEVNULL))
        self.stack.callback(process.terminate)
        return process.pid

    def beside_redis(
        self, label: str, ours: Callable[[], object], theirs: Callable[[], object], count: int = 1
    ) -> Comparison:
        return Comparison(label, Side(ours, mesh_pids()), "Redis", Side(theirs, [self.redis_pid]), count)


def mesh_pids() -> list[int]:
    """The daemon and the sidecar, which are the other children of `overlay-operator local`."""
    pids = [pid for pid in children(os.getppid()) if pid != os.getpid()]
    assert pids, "the mesh is no child of this program's parent"
    return pids


def daemon(*words: str | Path) -> list[str | Path]:
    return [Path(os.environ["OVERLAY_PROGRAMS"]) / "overlay-daemon", *words]


def command(words: list[str | Path]) -> Callable[[], object]:
    return lambda: subprocess.run(words, env=AT_DAEMON, check=True, capture_output=True, timeout=DEADLINE)


def subject(path: str, size: int) -> str:
    return f"{'an object' if path == '/objects' else 'a value'} of {size:,} bytes"


def writes(setting: Setting, path: str, size: int) -> Comparison:
    count = setting.scaled(200)
    request = setting.http()
    redis = setting.redis()
    rest = random.randbytes(size - 8)

    def contents() -> Iterator[bytes]:
        return (random.randbytes(8) + rest for _ in range(count))

    return setting.beside_redis(
        f"HTTP: write {subject(path, size)}",
        lambda: [request("PUT", path, content) for content in contents()],
        lambda: [redis.set(path, content) for content in contents()],
        count,
    )


def reads(setting: Setting, path: str, size: int) -> Comparison:
    """It reads 80 contents in turn. Those of 66 kB don't fit into the sidecar's cache."""
    request = setting.http()
    redis = setting.redis()
    paths = []
    for number in range(80):
        content = random.randbytes(size)
        answer = json.loads(request("PUT", path.format(number), content))
        paths.append(f"/objects/{answer['name']}" if path == "/objects" else path.format(number))
        redis.set(paths[-1], content)
    order = paths * setting.scaled(3)
    return setting.beside_redis(
        f"HTTP: read {subject(path, size)}",
        lambda: [request("GET", each, None) for each in order],
        lambda: [redis.get(each) for each in order],
        len(order),
    )


def large_list(setting: Setting) -> Comparison:
    client = setting.stack.enter_context(importlib.import_module("rustyonions_overlay").Client())
    redis = setting.redis()
    keys = setting.scaled(250)
    for number in range(keys):
        content = random.randbytes(70_000)
        client.set(f"large/{number}", content)
        redis.hset("large", number, content)

    def list_ours() -> None:
        assert len(client.list("large/*", timeout=DEADLINE).values) == keys

    return setting.beside_redis(f"Python: list {keys} values of 70 kB", list_ours, lambda: redis.hgetall("large"))


def replay(setting: Setting) -> Comparison:
    """Redis has a stream for each topic, so the other messages are not in its way."""
    setting.publish("noise", setting.scaled(30_000))
    setting.publish("wanted", 1)
    setting.redis().xadd("wanted", {"data": "x" * 100})
    return setting.beside_redis(
        f"`sub`: replay a message behind {setting.scaled(30_000):,} others",
        command(daemon("sub", "wanted", "--since", "1h", "--count", "1")),
        command(["redis-cli", "-h", "127.0.0.1", "-p", os.environ["REDIS_PORT"], "XRANGE", "wanted", "-", "+"]),
    )


def change(setting: Setting) -> Comparison:
    """From the edit of one file until a running follower has it. rsync then copies the same edit locally."""
    source, ours, theirs = (setting.folder / name for name in ["source", "followed", "copied"])
    for number in range(setting.scaled(5000)):
        (source / f"d{number // 100}").mkdir(parents=True, exist_ok=True)
        (source / f"d{number // 100}/f{number}").write_bytes(random.randbytes(1000))
    edited = source / "d0/f0"
    rsync = command(["rsync", "--archive", "--modify-window=-1", f"{source}/", theirs])
    pids = [
        setting.start("value", "sync", source, "folder", "--watch"),
        setting.start("value", "follow", "folder", ours),
    ]

    def wait_for_follower() -> None:
        deadline = time.monotonic() + DEADLINE
        while time.monotonic() < deadline:
            with contextlib.suppress(FileNotFoundError):
                if (ours / "d0/f0").read_bytes() == edited.read_bytes():
                    return
            time.sleep(0.01)
        raise TimeoutError("the follower does not get the edit")

    def settle() -> None:
        wait_for_follower()
        # The edit then falls into any part of the pause between two scans.
        time.sleep(random.uniform(1, 2))

    def edit() -> None:
        (setting.folder / "new").write_bytes(random.randbytes(1000))
        (setting.folder / "new").rename(edited)
        wait_for_follower()

    rsync()
    label = f"`sync --watch`: one edit among {setting.scaled(5000):,} files"
    return Comparison(label, Side(edit, pids + mesh_pids(), settle), "rsync", Side(rsync, [], settle))


ROWS: dict[str, Callable[[Setting], Comparison]] = {
    "http.get-64k": partial(reads, path="/values/get-64k/{}", size=64_000),
    "http.get-66k": partial(reads, path="/values/get-66k/{}", size=66_000),
    "http.set-64k": partial(writes, path="/values/set-64k", size=64_000),
    "http.set-66k": partial(writes, path="/values/set-66k", size=66_000),
    "http.object-get-100": partial(reads, path="/objects", size=100),
    "http.object-put-100": partial(writes, path="/objects", size=100),
    "threads.list-250x70k": large_list,
    "cli.sub-1-behind-30k": replay,
    "files.change-5000": change,
}


def measure(side: Side) -> tuple[float, float]:
    """Returns the wall seconds and the CPU seconds of one round."""

    def cpu() -> float:
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return time.process_time() + commands.ru_utime + commands.ru_stime + sum(map(cpu_seconds, side.pids))

    side.prepare()
    cpu_before = cpu()
    began = time.monotonic()
    side.run()
    return time.monotonic() - began, cpu() - cpu_before


def duration(seconds: float) -> str:
    """It has two significant digits."""
    rounded = float(f"{seconds:.2g}")
    if rounded >= 1:
        return f"{rounded:g} s"
    return f"{rounded * 1e3:g} ms" if rounded >= 1e-3 else f"{rounded * 1e6:g} µs"


def ratio(ours: float, theirs: float) -> str:
    return f"{ours / theirs:.{1 if ours < 10 * theirs else 0}f}"


def measure_row(setting: Setting, name: str, rounds: int) -> list[str]:
    """Returns a cell for each of `TITLES`."""
    with setting.stack:
        row = ROWS[name](setting)
        # The first round only warms up.
        figures = [[measure(row.ours), measure(row.theirs)] for _ in range(1 + rounds)][1:]
    cells = [row.label, row.peer]
    for kind in range(2):
        ours, theirs = (statistics.median(each[side][kind] for each in figures) for side in range(2))
        cells += [duration(ours / row.count), ratio(ours, theirs)]
    print(f"{name}: {', '.join(cells[2:])}", file=sys.stderr)
    return cells
