"""While a machine sleeps, its monotonic clock stands still. The wall clock of a program then jumps ahead."""

import shutil
import subprocess
import sys
import time

import pytest
from app import HERE, INSTALLED, PYTHON
from mesh import DEADLINE, until


@pytest.fixture(scope="session")
def preloaded(tmp_path_factory):
    library = tmp_path_factory.mktemp("clock") / "wall_clock.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, HERE / "wall_clock.c"], check=True)
    return library


class WallClock:
    def __init__(self, folder, library):
        self._file = folder / "wall-clock"
        self._file.write_bytes(bytes(8))
        self._seconds = 0
        self.environment = {"LD_PRELOAD": str(library), "WALL_CLOCK_FILE": str(self._file)}

    def jump(self, app, seconds):
        self._seconds += seconds
        with self._file.open("r+b") as file:
            file.write(self._seconds.to_bytes(8, sys.byteorder, signed=True))
        # Go reads its clocks without the C library.
        if app.language == "go":
            app.call("move_wall_clock", seconds=seconds)
        # A machine runs for over a millisecond while it falls asleep and wakes.
        time.sleep(0.002)


@pytest.fixture
def clock(tmp_path, preloaded):
    return WallClock(tmp_path, preloaded)


def test_nothing_is_current_after_a_sleep_until_the_sidecar_has_spoken(
    world, language, sidecar, bystander, clock, name
):
    app = world.app(language, sidecar, **clock.environment)
    app.fill(name)
    app.call("open_watch", keys=[name])
    app.until_current("watch")
    sidecar.process.freeze()
    bystander.publish(name, ["a"])
    clock.jump(app, 25)
    assert app.lookup("a") == ("new", "database")
    assert not app.call("is_current", what="watch")
    sidecar.process.thaw()
    app.until_cached("a", "new")
    app.until_current("watch")


@pytest.mark.parametrize("language", ["threads", "asyncio", "node", "go"])
def test_a_subscription_resumes_on_a_new_connection_after_a_sleep(world, language, relay, sidecar, clock, name):
    app = world.app(language, relay, **clock.environment)
    app.call("subscribe", topics=[name])
    clock.jump(app, 25)
    for number in range(3):
        sidecar.publish(name, number)
    assert app.data(3) == [0, 1, 2]
    until(lambda: len(relay.requests("GET /messages")) == 2)


@pytest.mark.parametrize(("interpreter", "extension"), [(PYTHON, "py"), ("node", "mjs")], ids=["python", "node"])
def test_a_stall_between_the_reads_of_the_two_clocks_is_no_sleep(world, sidecar, interpreter, extension):
    program = shutil.copy(HERE / f"apps/stalled_clock.{extension}", INSTALLED)
    process = world.process([interpreter, program], sidecar)
    assert process.wait(DEADLINE) == 0, process.log()


def test_a_lifetime_counts_a_sleep_once_and_no_clock_that_is_set_back(world, language, clock, name):
    app = world.app_in_memory(language, **clock.environment)
    app.fill(name)
    for seconds in [2_000, -50_000]:
        clock.jump(app, seconds)
        assert [app.lookup("a"), app.lookup("a")] == [("old", "cache")] * 2
    clock.jump(app, 2_000)
    assert app.lookup("a") == ("new", "database")
