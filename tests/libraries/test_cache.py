"""The cache. The suite is its database, and so sees each load."""

import shutil
import signal

import pytest
from app import HERE, INSTALLED, PYTHON
from mesh import DEADLINE, PACK, until
from relay import BUSY

READS = ["hits", "misses", "bypassed"]


def test_a_message_drops_its_keys(app, sidecar, name):
    app.fill(name)
    # The last two have the same id.
    same_id = {"ce-specversion": "1.0", "ce-id": "1", "ce-source": "/a", "ce-type": "t"}
    for round, message in enumerate([(["b"],), (["x", "b"], PACK), ([["x"], ["b"]], PACK), *[(["b"], same_id)] * 2]):
        app.database["b"] = f"round {round}"
        sidecar.publish(name, *message)
        app.until_cached("b", f"round {round}")
        app.until_cached("a", "old")


def test_a_message_that_it_does_not_understand_drops_all(app, sidecar, name):
    app.call("open_cache", topic=name)
    messages = [("x",), ({"key": "x"},), ([{"key": "x"}], PACK), ([7],), ([["x"]],), (["x", None],), (None,)]
    app.refill("0", "1")
    for round, message in enumerate(messages, 1):
        sidecar.publish(name, *message)
        app.refill(str(round), str(round + 1))


def test_it_warns_of_a_message_that_it_does_not_understand_but_not_of_a_clear(app, sidecar, name):
    app.fill(f"{name}.cleared")
    sidecar.publish(f"{name}.cleared", {"clear": True})
    app.refill("new", "newer")
    app.fill(name)
    sidecar.publish(name, [42])
    until(lambda: f"a message on {name} has emptied the cache, because it is no array of strings" in app.process.log())
    assert app.process.log().count("has emptied the cache") == 1


def test_invalidate_reaches_this_replica_at_once_and_others_soon(world, language, relayed, relay, bystander, name):
    other = world.app(language, bystander)
    for replica in [relayed, other]:
        replica.fill(name)
    relay.faults.extend([BUSY] * 1000)
    invalidating = relayed.start("invalidate", keys=["a"])
    until(lambda: relay.requests("POST"))
    assert relayed.lookup("a") == ("new", "database")
    relay.faults.clear()
    invalidating.result(DEADLINE)
    other.until_cached("a", "new")
    other.until_cached("b", "old")


def test_invalidate_refuses_a_key_that_no_message_can_name(app, name):
    app.call("open_cache", topic=name)
    assert app.failure("invalidate", keys=["\ud800"]).is_invalid
    if app.language != "go":
        assert "are strings" in str(app.failure("invalidate", keys=[7]))


def test_a_load_that_an_invalidation_overtakes_is_not_kept(app, sidecar, name):
    app.fill(name)
    for round, message in enumerate([["c", "a"], "all"]):
        key = "cd"[round]
        app.database.update({key: "before", "a": f"round {round}"})
        loading, load = app.begin_load(key)
        app.database[key] = "after"
        sidecar.publish(name, message)
        # This also shows that a load blocks neither invalidations nor other keys.
        app.until_cached("a", f"round {round}")
        load.end()
        assert loading.result(DEADLINE) == "before"
        assert app.lookup(key) == ("after", "database")


def test_it_is_bounded_and_keeps_no_error(app, name):
    app.fill(name, max_entries=2)
    assert "no such row" in str(app.failure("cached", key="c"))
    app.until_cached("a", "old")
    app.database["c"] = "new"
    app.until_cached("c", "new")
    app.until_cached("a", "old")
    assert app.lookup("b") == ("new", "database")


def test_entries_end_with_their_lifetime(app, name):
    app.fill(name, ttl=3)
    app.until_cached("a", "new")


@pytest.mark.parametrize("language", ["python", "node", "go"])
@pytest.mark.slow
def test_entries_end_after_an_hour_unless_they_are_to_have_no_end(world, sidecar, language):
    commands = {
        "python": [PYTHON, HERE / "lifetime/hour.py"],
        "node": ["node", shutil.copy(HERE / "lifetime/hour.mjs", INSTALLED)],
        # With this tag, Go's clock jumps to the end of each sleep.
        "go": ["go", "run", "-C", HERE, "-tags", "faketime", "./lifetime"],
    }
    program = world.process(commands[language], sidecar)
    assert program.wait(10 * DEADLINE) == 0, program.log()


def test_a_message_with_a_64_bit_number_empties_it_like_any_other(app, sidecar, name):
    app.fill(name)
    sidecar.publish(name, [1234567890123456789])
    until(lambda: "has emptied the cache" in app.process.log())
    assert app.lookup("a") == ("new", "database")


def test_it_is_bypassed_without_its_sidecar_and_survives_the_reconnect(app, sidecar, bystander, name):
    app.fill(name)
    app.database["c"] = "old"
    app.until_cached("c", "old")
    app.database["c"] = "new"
    sidecar.process.end()
    until(lambda: app.lookup("c") == ("new", "database"))
    bystander.publish(name, ["b"])
    sidecar.start()
    app.until_current("cache")
    app.until_cached("b", "new")
    app.until_cached("a", "old")
    # No message has named this key, but the application has seen its new value.
    assert app.lookup("c") == ("new", "database")


def test_a_load_that_a_bypassing_load_overtakes_is_not_kept(app, sidecar, name):
    app.fill(name)
    app.database["c"] = "old"
    loading, load = app.begin_load("c")
    app.database["c"] = "new"
    sidecar.process.end()
    app.until_current("cache", False)
    assert app.lookup("c") == ("new", "database")
    load.end()
    assert loading.result(DEADLINE) == "old"
    sidecar.start()
    app.until_current("cache")
    assert app.lookup("c") == ("new", "database")


def test_it_is_bypassed_while_its_sidecar_is_frozen(app, sidecar, bystander, name):
    app.fill(name)
    sidecar.process.freeze()
    bystander.publish(name, ["b"])
    until(lambda: app.lookup("b") == ("new", "database"))
    assert app.lookup("b") == ("new", "database")
    sidecar.process.thaw()
    app.until_cached("b", "new")
    app.until_cached("a", "old")


def test_old_heartbeats_do_not_revive_it_after_a_pause_of_its_process(relayed, relay, sidecar, bystander, name):
    relayed.fill(name)
    relayed.process.freeze()
    sidecar.witness(name).outlast_deadline()
    sidecar.process.freeze()
    bystander.publish(name, ["b"])
    connections = len(relay.exchanges)
    relayed.process.thaw()

    def has_reconnected():
        assert relayed.lookup("b") == ("new", "database")
        return len(relay.exchanges) > connections

    until(has_reconnected)
    sidecar.process.thaw()
    relayed.until_cached("b", "new")


def test_a_restart_of_the_mesh_empties_it(world, language, name):
    mesh = world.mesh()
    app = world.app(language, world.sidecar(mesh))
    app.fill(name)
    mesh.signal_daemons(signal.SIGKILL)
    for key in "ab":
        app.until_cached(key, "new")


def test_it_empties_itself_after_its_daemon_was_isolated(world, language, name):
    """The mesh may lose a message behind a cut without reporting a gap."""
    mesh = world.mesh(replicas=3, readiness={"minPeers": 1})
    sidecar = world.sidecar(mesh)
    app = world.app(language, sidecar)
    app.fill(name)
    witness = sidecar.witness(name)
    app.database["c"] = "old"
    call, load = app.begin_load("c")
    app.database["c"] = "new"
    mesh.signal_peers(0, signal.SIGSTOP)
    until(lambda: any(state.get("reason") == "isolated" for state in witness.notices("position")))
    app.until_current("cache", False)
    mesh.signal_peers(0, signal.SIGCONT)
    app.until_current("cache")
    load.end()
    assert call.result(DEADLINE) == "old"
    assert [app.lookup(key) for key in "abc"] == [("new", "database")] * 3
    assert not witness.notices("gap")


def test_it_keeps_its_entries_while_its_sidecar_has_no_daemon(world, language, name):
    mesh = world.mesh()
    app = world.app(language, world.sidecar(mesh))
    app.fill(name)
    mesh.signal_daemons(signal.SIGSTOP)
    app.until_current("cache", False)
    mesh.signal_daemons(signal.SIGCONT)
    app.until_current("cache")
    app.until_cached("a", "old")


def test_it_counts_each_get_once(app, sidecar, name):
    app.database.update(a="a", b="b")
    app.call("open_cache", topic=name, max_entries=1)
    app.call("wait_until_current", what="cache")
    assert set(app.call("stats").values()) == {0}
    for key in "aaabba":
        app.call("cached", key=key)
    app.failure("cached", key="absent")
    assert app.counts(*READS) == [3, 4, 0]

    # Each of these waits for the first load, and then for its own.
    call, load = app.begin_load("absent")
    waiters = [app.start("cached", key="absent") for _ in range(5)]
    app.call("together", calls=[{"op": "cached", "key": "a"}] * 300)
    load.end()
    assert all(each.exception(DEADLINE) for each in [call, *waiters])
    app.call("clear")
    assert app.counts(*READS) == [303, 10, 0]

    sidecar.process.end()
    app.until_current("cache", False)
    app.call("cached", key="a")
    app.call("close", what="cache")
    app.call("cached", key="a")
    assert app.counts(*READS) == [303, 10, 2]


def test_it_counts_entries_evictions_loads_and_flushes(app, sidecar, name):
    names = ["entries", "evictions", "loads", "flushes"]
    app.database.update(dict.fromkeys("abcde", "row"))
    app.call("open_cache", topic=name, max_entries=3, has_load_many=True)
    app.call("wait_until_current", what="cache")
    for key in "aab":
        app.call("cached", key=key)
    app.failure("cached", key="absent")
    assert app.counts(*names) == [2, 0, 3, 0]
    app.call("cached_many", keys=list("bcde"))
    assert app.counts(*names) == [3, 2, 4, 0]
    sidecar.publish(name, ["e"])
    until(lambda: app.counts(*names) == [2, 2, 4, 0])
    sidecar.publish(name, {"clear": True})
    until(lambda: app.counts(*names) == [0, 2, 4, 1])
    app.call("clear")
    assert app.counts(*names) == [0, 2, 4, 1]


@pytest.mark.parametrize("call", [{"op": "invalidate", "keys": ["a"]}, {"op": "clear"}], ids=["invalidate", "clear"])
@pytest.mark.parametrize("suffix", ["", "*", ".other"], ids=["same topic", "prefix", "other topic"])
def test_a_call_reaches_the_clients_other_caches_at_once(relayed, relay, name, call, suffix):
    relayed.fill(name)
    relayed.call("open_cache", topic=name + suffix, what="inner")
    relayed.database["a"] = "old"
    relayed.until_cached("a", "old", "inner")
    relayed.database["a"] = "new"
    # No message can come before the test ends.
    delay = relay.delay_next_request()
    relayed.start(**call)
    assert delay.has_arrived.wait(DEADLINE)
    assert relayed.call("cached", key="a", what="inner") == ("old" if suffix == ".other" else "new")
    delay.may_pass.set()
