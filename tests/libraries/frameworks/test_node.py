"""Unchanged third-party software for Node.js on the library."""

import json
import shutil
import subprocess

import pytest
from app import HERE, INSTALLED
from mesh import DEADLINE, free_port, until
from servers import FOLDER, run

ADAPTER = HERE.parents[1] / "deploy/examples/socket.io/adapter.mjs"
MODULES = INSTALLED / "node_modules"


@pytest.fixture
def commonjs(world):
    """A project in the test's folder."""
    shutil.copytree(FOLDER / "commonjs", world.folder, dirs_exist_ok=True)
    (world.folder / "node_modules").symlink_to(MODULES)


def test_a_commonjs_project_compiles_with_tsc_and_runs(world, sidecar, commonjs):
    run(world, sidecar, [MODULES / "typescript/bin/tsc"])
    # Without the option, Node.js could also require the ES module.
    assert "the price is 4" in run(world, sidecar, ["node", "--no-experimental-require-module", "dist/main.js"])


def test_jest_runs_its_tests_and_ends(world, sidecar, commonjs):
    options = ["--runInBand", "--no-cache", "--no-watchman", "--json", "--outputFile=result.json"]
    run(world, sidecar, [MODULES / "jest/bin/jest.js", *options])
    assert json.loads((world.folder / "result.json").read_text())["numPassedTests"] == 5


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
