"""Starts the servers of each system on loopback. All keep their data in memory, and only the mesh has TLS.

Each function tells the workers in the environment where to write: at the leader, the primary, or the first sidecar.
"""

import asyncio
import contextlib
import importlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from jobs import Address

DEADLINE = 60
# The history of a Macronode.
HISTORY = {"max_age": 120, "max_bytes": 256 << 20}


@dataclass
class Servers:
    pids: list[int]
    # The first one is the writers'.
    addresses: list[Address]
    # Is called between two rows.
    tidy: Callable[[], object]
    # One for each address, or none.
    sidecar_pids: list[int] = field(default_factory=list)


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        probes = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [probe.getsockname()[1] for probe in probes]


def until(condition: Callable[[], object], failure: str) -> None:
    deadline = time.monotonic() + DEADLINE
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(failure)
        time.sleep(0.05)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def start(stack: contextlib.ExitStack, port: int, *command: str | Path) -> int:
    """Starts a server that ends with `stack`, and returns its process id."""
    words = [*command, "--port", str(port)]
    process = stack.enter_context(subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
    stack.callback(process.kill)
    until(lambda: is_listening(port), f"{command[0]} does not listen")
    return process.pid


@contextlib.contextmanager
def redis(folder: Path, copies: int) -> Iterator[Servers]:
    ports = free_ports(copies)
    os.environ["REDIS_PORT"] = str(ports[0])
    command = ["redis-server", "--bind", "127.0.0.1", "--dir", str(folder), "--save", ""]
    command += ["--client-output-buffer-limit", "pubsub 0 0 0", "--client-output-buffer-limit", "replica 0 0 0"]
    with contextlib.ExitStack() as stack:
        pids = [start(stack, ports[0], *command, "--repl-diskless-sync-delay", "0")]
        for port in ports[1:]:
            replica = ["--replicaof", "127.0.0.1", str(ports[0]), "--dbfilename", f"{port}.rdb"]
            pids.append(start(stack, port, *command, *replica))
        primary = stack.enter_context(importlib.import_module("redis").Redis(host="127.0.0.1", port=ports[0]))

        def is_replicated() -> bool:
            _, replicas = primary.pipeline(transaction=False).set("ready", 1).wait(copies - 1, 100).execute()
            return bool(replicas == copies - 1)

        until(is_replicated, "the replicas of Redis do not follow")
        yield Servers(pids, [Address(f"redis://127.0.0.1:{port}") for port in ports], tidy=primary.flushall)


@contextlib.contextmanager
def nats(folder: Path, copies: int) -> Iterator[Servers]:
    """The servers have the stream `stored` and the bucket `values`. The first server leads both."""
    ports = free_ports(2 * copies)
    routes = [f"nats://127.0.0.1:{port}" for port in ports[copies:]]
    os.environ["NATS_PORT"] = str(ports[0])
    with contextlib.ExitStack() as stack:
        pids = []
        for index in range(copies):
            config: dict[str, object] = {
                "server_name": f"n{index}",
                "host": "127.0.0.1",
                "max_payload": 16 << 20,
                "max_pending": 256 << 20,
                "jetstream": {"store_dir": str(folder / f"nats-{index}")},
            }
            if copies > 1:
                config["cluster"] = {"name": "c", "listen": f"127.0.0.1:{ports[copies + index]}", "routes": routes}
            file = folder / f"nats-{index}.conf"
            file.write_text(json.dumps(config))
            pids.append(start(stack, ports[index], os.environ["OVERLAY_BENCH_NATS"], "--config", file))
        addresses = [Address(f"nats://127.0.0.1:{port}") for port in ports[:copies]]

        def ask(request: Callable[[Any], Any]) -> Any:
            async def connected() -> Any:
                async with await importlib.import_module("nats").connect(addresses[0].url) as client:
                    return await request(client)

            return asyncio.run(connected())

        until(lambda: ask(lambda client: create_stores(client, copies)), "JetStream elects no leader")
        yield Servers(pids, addresses, tidy=lambda: ask(lambda client: client.jetstream().purge_stream("stored")))


async def create_stores(client: Any, copies: int) -> bool:
    """Returns whether the stream and the bucket are ready. They are not while the servers elect their leaders."""
    jetstream = client.jetstream(timeout=2)
    placement = json.dumps({"placement": {"preferred": "n0"}}).encode()
    with contextlib.suppress(importlib.import_module("nats.errors").Error, TimeoutError):
        await jetstream.add_stream(
            name="stored", subjects=["stored.>"], storage="memory", num_replicas=copies, **HISTORY
        )
        await jetstream.create_key_value(bucket="values", storage="memory", replicas=copies, direct=True)
        for stream in ["stored", "KV_values"]:
            info = await jetstream.stream_info(stream)
            if copies > 1 and info.cluster.leader != "n0":
                await client.request(f"$JS.API.STREAM.LEADER.STEPDOWN.{stream}", placement)
                return False
        return True
    return False


@contextlib.contextmanager
def mesh(folder: Path, manifest: Path) -> Iterator[Servers]:
    """Between two rows, it prints the warnings of the daemons and sidecars, such as that of a limit."""
    command: list[str | Path] = [Path(os.environ["OVERLAY_PROGRAMS"]) / "overlay-operator", "local", manifest]
    command += ["--output", "json"]
    # A sidecar remembers each write's key for 5 minutes, and by default takes only as many as its memory limit allows.
    environment = os.environ | {"OVERLAY_MAX_IDEMPOTENCY_KEYS": "30000000"}
    log_file = folder / "mesh.log"
    with contextlib.ExitStack() as stack:
        written = stack.enter_context(log_file.open("w"))
        log = stack.enter_context(log_file.open())
        # The mesh keeps its sockets and keys only in a tmpfs.
        environment["XDG_RUNTIME_DIR"] = stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))
        operator = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=written, env=environment)
        stack.enter_context(operator)
        stack.callback(operator.send_signal, signal.SIGINT)
        assert operator.stdout
        ready = operator.stdout.readline()
        if not ready:
            sys.exit(f"the mesh has not started:\n{log.read()}")
        addresses = [Address(sidecar["url"], sidecar["token_file"]) for sidecar in json.loads(ready)["sidecars"]]
        os.environ["OVERLAY_URL"] = addresses[0].url
        os.environ["OVERLAY_TOKEN_FILE"] = addresses[0].token_file
        words = {pid: Path(f"/proc/{pid}/cmdline").read_text().split("\0") for pid in children(operator.pid)}

        def having(word: str) -> list[int]:
            return [pid for pid in words if word in words[pid]]

        def print_warnings() -> None:
            sys.stderr.writelines(line for line in log.readlines() if re.search("WARN|ERROR|warning:|error:", line))

        sidecar_pids = [having(address.url.removeprefix("http://"))[0] for address in addresses]
        # Nothing is measured during the start.
        log.read()
        yield Servers(having("run"), addresses, print_warnings, sidecar_pids)


def children(pid: int) -> list[int]:
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    return [int(child) for listed in lists for child in listed.read_text().split()]
