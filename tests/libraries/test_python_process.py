"""Forks and exits at moments at which Python's threads are in the way."""

import pytest
from app import HERE, PYTHON
from mesh import DEADLINE, until


def run(world, sidecar, case, name):
    process = world.process([PYTHON, HERE / "apps/process.py", case, name], sidecar, cwd=world.folder)
    assert process.wait(DEADLINE) == 0, process.log()


@pytest.mark.parametrize("case", ["forks_after_closing", "forks_during_a_warning"])
def test_a_child_inherits_no_held_lock_and_revives_nothing(world, sidecar, name, case):
    run(world, sidecar, case, name)


def test_invalidate_works_when_no_thread_can_start(world, sidecar, name):
    witness = sidecar.witness(name)
    run(world, sidecar, "invalidates_at_exit", name)
    assert until(witness.messages)[0]["data"] == ["a"]
