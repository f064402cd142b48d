"""Programs that were written against a released version pass their compiler, and run, with today's packages."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from app import INSTALLED
from mesh import DEADLINE

FOLDER = Path(__file__).parent
RELEASES = sorted(path.parent.name for path in FOLDER.glob("*/main.go"))
assert RELEASES

pytestmark = pytest.mark.parametrize("release", RELEASES)


def compile_with(command, folder, **environment):
    result = subprocess.run(command, cwd=folder, env=os.environ | environment, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.fixture
def run(world, sidecar, name):
    def run(*command):
        program = world.process([*command, name], sidecar)
        assert program.wait(2 * DEADLINE) == 0, program.log()
        assert "done" in program.log().splitlines()

    return run


@pytest.mark.parametrize("file", ["threads.py", "tasks.py"])
def test_python(run, release, file):
    program = FOLDER / release / file
    # With this variable, mypy takes the package for an installed one, which needs its `py.typed`.
    compile_with(
        ["mypy", "--strict", "--python-version=3.10", program], INSTALLED, PYTHONPATH=str(INSTALLED / "python")
    )
    run(sys.executable, program)


def test_node(run, release):
    # Node.js and tsc find the packages in the folders above a program.
    folder = INSTALLED / release
    folder.mkdir()
    shutil.copy(FOLDER / release / "program.mts", folder)
    options = ["--strict", "--verbatimModuleSyntax", "--module", "nodenext", "--lib", "es2023", "--types", "node"]
    compile_with([INSTALLED / "node_modules/typescript/bin/tsc", *options, "program.mts"], folder)
    run("node", folder / "program.mjs")


def test_go(run, release, tmp_path):
    compile_with(["go", "build", "-o", tmp_path / "program"], FOLDER / release)
    run(tmp_path / "program")
