"""Runs the seeded tests of the caches for Node.js and Go. OVERLAY_SEEDS may name other seeds, such as 200..900.

Two caches of a client in memory read rows that only rise, with `get` and `get_many`. An invalidation has arrived at
both when its call returns.

- No read that begins after an invalidation has arrived gets an older row.
- No read gets an older row than an earlier read of the same cache has returned.
- A read in an outage, or from within the other cache's loader, is as fresh as its own query would be.
- A caller gets no error, cancellation or panic but its own, and the loader runs in its context.
- No caller hangs, unless its own load does.
"""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

HERE = Path(__file__).parent
SEEDS = os.environ.get("OVERLAY_SEEDS", "all").replace("all", "0..200").split("..")
SITUATIONS = ["hit", "shared", "failed", "cancelled", "overtaken", "stuck", "reentered", "bypassed"]
SITUATIONS += ["batch", "nested", "shared in an outage"]


def node_command():
    # The program must be beside the installed package.
    return ["node", shutil.copy(HERE / "cache.mjs", Path(os.environ["OVERLAY_INSTALLED"]) / "seeded.mjs")]


def go_command():
    program = Path(os.environ["OVERLAY_INSTALLED"]) / "seeded"
    subprocess.run(["go", "build", "-o", program, "."], cwd=HERE, check=True)
    return [program]


@pytest.mark.parametrize(
    ("command", "situations"),
    [(node_command, SITUATIONS), (go_command, [*SITUATIONS, "panicked", "gave up"])],
    ids=["node", "go"],
)
def test_no_read_is_stale_and_no_caller_hangs(command, situations):
    done = subprocess.run([*command(), *SEEDS], capture_output=True, text=True, timeout=600, check=False)
    assert done.returncode == 0, done.stderr
    counts = json.loads(done.stdout)
    assert [situation for situation in situations if not counts.get(situation)] == [], counts
