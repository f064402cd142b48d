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


@pytest.fixture(params=RELEASES)
def release(request):
    return request.param


def compile_with(command, folder, **environment):
    result = subprocess.run(command, cwd=folder, env=os.environ | environment, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def bundle(program, output):
    """Makes one file of a program and its packages. The suffix of `output` decides the format."""
    module_format = {".mjs": "esm", ".cjs": "cjs"}[output.suffix]
    options = ["--bundle", "--platform=node", f"--format={module_format}", f"--outfile={output}"]
    modules = INSTALLED / "node_modules"
    compile_with([modules / "esbuild/bin/esbuild", *options, program], output.parent, NODE_PATH=str(modules))
    return output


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
    compile_with(["mypy", "--strict", program], INSTALLED, PYTHONPATH=str(INSTALLED / "python"))
    run(sys.executable, program)


def test_node(run, release):
    # Node.js and tsc find the packages in the folders above a program.
    folder = INSTALLED / release
    folder.mkdir()
    shutil.copy(FOLDER / release / "program.mts", folder)
    options = ["--strict", "--verbatimModuleSyntax", "--module", "nodenext", "--lib", "es2023", "--types", "node"]
    compile_with([INSTALLED / "node_modules/typescript/bin/tsc", *options, "program.mts"], folder)
    run("node", folder / "program.mjs")


def test_node_in_a_bundle(run, release, tmp_path):
    run("node", bundle(FOLDER / release / "program.mts", tmp_path / "bundle.mjs"))


@pytest.mark.parametrize("output", [None, "bundle.mjs", "bundle.cjs"])
def test_import_and_require_get_the_same_classes(run, output, tmp_path):
    """Otherwise `instanceof OverlayError` would fail for the errors of a dependency."""
    folder = INSTALLED / "both"
    folder.mkdir(exist_ok=True)
    (folder / "dependency.cjs").write_text('module.exports = require("@rustyonions/overlay");')
    program = folder / "program.mjs"
    program.write_text("""
        import { OverlayError } from "@rustyonions/overlay";
        import dependency from "./dependency.cjs";
        if (new dependency.OverlayError("") instanceof OverlayError) console.log("done");
    """)
    run("node", bundle(program, tmp_path / output) if output else program)


def test_go(run, release, tmp_path):
    compile_with(["go", "build", "-o", tmp_path / "program"], FOLDER / release)
    run(tmp_path / "program")
