"""Unchanged third-party software on the libraries."""

import json
import shutil
import subprocess
import sys

import httpx
from app import HERE, INSTALLED
from mesh import DEADLINE, free_port, until

FOLDER = HERE / "frameworks"
ADAPTER = HERE.parents[1] / "deploy/examples/socket.io/adapter.mjs"


def until_all_workers(url, count, **expected):
    """Waits until so many workers have given this answer, and returns all answers meanwhile."""
    answers = []

    def have_all():
        try:
            answers.append(httpx.get(url, trust_env=False, timeout=DEADLINE).raise_for_status().json())
        except httpx.ConnectError:
            return False
        return len({answer["worker"] for answer in answers if expected.items() <= answer.items()}) == count

    until(have_all)
    return answers


def test_each_worker_of_gunicorn_with_preload_has_a_working_cache(world, sidecar):
    price = world.folder / "tea"
    price.write_text("3")
    address = f"127.0.0.1:{free_port()}"
    options = ["--preload", "--workers", "2", "--bind", address, "--pythonpath", FOLDER, "--no-control-socket"]
    server = world.process([sys.executable, "-m", "gunicorn", *options, "wsgi"], sidecar, cwd=world.folder)
    world.stack.callback(server.wait)
    world.stack.callback(server.terminate)
    url = f"http://{address}"
    until_all_workers(url, 2, price="3", is_cached=True)
    price.write_text("4")
    httpx.post(url, trust_env=False, timeout=DEADLINE).raise_for_status()
    until_all_workers(url, 2, price="4", is_cached=True)
    sidecar.process.freeze()
    price.write_text("5")
    until_all_workers(url, 2, price="5", is_cached=False)


def test_two_replicas_of_fastapi_share_invalidations_and_flags(world, sidecar, bystander):
    price = world.folder / "tea"
    price.write_text("3")
    servers = {}
    for own_sidecar in [sidecar, bystander]:
        port = str(free_port())
        command = [sys.executable, "-m", "uvicorn", "--app-dir", FOLDER, "--port", port, "asgi:app"]
        servers[f"http://127.0.0.1:{port}"] = world.process(command, own_sidecar, cwd=world.folder)
    for url in servers:
        until_all_workers(url, 1, price="3", is_cached=True, sale=None)
    price.write_text("4")
    httpx.post(next(iter(servers)), trust_env=False, timeout=DEADLINE).raise_for_status()
    for url, server in servers.items():
        until_all_workers(url, 1, price="4", is_cached=True, sale=20)
        server.terminate()
        server.wait(DEADLINE)
        assert "Application shutdown complete" in server.log()


def test_socket_io_on_three_replicas_keeps_the_order_of_every_burst(world, mesh):
    rounds = 12
    count = 300
    assert len(ADAPTER.read_text().splitlines()) <= 30
    # Node.js finds the packages in the folders above a program.
    folder = INSTALLED / "socket.io"
    folder.mkdir(exist_ok=True)
    for file in [ADAPTER, FOLDER / "replica.mjs", FOLDER / "clients.mjs"]:
        shutil.copy(file, folder)
    ports = [str(free_port()) for _ in range(3)]
    for daemon, port in enumerate(ports):
        replica = world.process(["node", folder / "replica.mjs", port], world.sidecar(mesh, daemon))
        until(lambda replica=replica: "listening" in replica.log() or replica.poll())
        assert replica.poll() is None, replica.log()

    command = ["node", folder / "clients.mjs", str(rounds), str(count), *ports]
    seen = json.loads(subprocess.check_output(command, timeout=2 * DEADLINE))
    is_ordered = [burst == list(range(count)) for burst in seen["bursts"]]
    assert is_ordered == [True] * (rounds * 3 * 3)
    assert seen["sockets"] == 3
