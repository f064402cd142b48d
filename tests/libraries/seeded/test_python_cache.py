"""Runs python_cache.py on new seeds. To repeat a failure, set OVERLAY_SEED to the seed that it has printed."""

import os
import random
from pathlib import Path

import pytest
from app import PYTHON
from mesh import DEADLINE


@pytest.mark.parametrize("kind", ["threads", "asyncio"])
@pytest.mark.parametrize(("exchange", "seeds"), [("memory", 60), ("sidecar", 10)])
def test_no_read_is_older_than_an_invalidation_and_no_caller_hangs(world, sidecar, kind, exchange, seeds):
    first = os.environ.get("OVERLAY_SEED") or str(random.getrandbits(32))
    command = [PYTHON, Path(__file__).with_name("python_cache.py"), kind, exchange, first, str(seeds)]
    program = world.process(command, sidecar)
    assert program.wait(10 * DEADLINE) == 0, program.log()
