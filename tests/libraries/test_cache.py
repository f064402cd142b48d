"""The cache. The suite is its database, and so sees each load."""

import signal

from app import HERE, PYTHON
from mesh import DEADLINE, PACK, until
from relay import BUSY


def fill(app, topic, **options):
    """Caches the keys a and b. Afterwards the database has new values for both."""
    app.call("open_cache", topic=topic, **options)
    refill(app, "old", "new")


def refill(app, cached, stored):
    app.database.update(a=cached, b=cached)
    for key in "ab":
        app.until_cached(key, cached)
    app.database.update(a=stored, b=stored)


def test_a_message_drops_its_keys(app, sidecar, name):
    fill(app, name)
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
    refill(app, "0", "1")
    for round, message in enumerate(messages, 1):
        sidecar.publish(name, *message)
        refill(app, str(round), str(round + 1))


def test_invalidate_reaches_this_replica_at_once_and_others_soon(world, language, relayed, relay, bystander, name):
    other = world.app(language, bystander)
    for replica in [relayed, other]:
        fill(replica, name)
    relay.faults.extend([BUSY] * 1000)
    invalidating = relayed.start("invalidate", key="a")
    until(lambda: relay.requests("POST"))
    assert relayed.lookup("a") == ("new", "database")
    relay.faults.clear()
    invalidating.result(DEADLINE)
    other.until_cached("a", "new")
    other.until_cached("b", "old")


def test_invalidate_refuses_a_key_that_no_message_can_name(app, name):
    app.call("open_cache", topic=name)
    assert app.failure("invalidate", key="\ud800").is_invalid
    if app.language != "go":
        assert "are strings" in str(app.failure("invalidate", key=7))


def test_a_load_that_an_invalidation_overtakes_is_not_kept(app, sidecar, name):
    fill(app, name)
    for round, message in enumerate([["c", "a"], "all"]):
        key = "cd"[round]
        app.database.update({key: "before", "a": f"round {round}"})
        app.held[key] = None
        loading = app.start("cached", key=key)
        until(lambda key=key: app.held[key])
        app.database[key] = "after"
        sidecar.publish(name, message)
        # This also shows that a load blocks neither invalidations nor other keys.
        app.until_cached("a", f"round {round}")
        app.release(key)
        assert loading.result(DEADLINE) == "before"
        assert app.lookup(key) == ("after", "database")


def test_it_is_bounded_and_keeps_no_error(app, name):
    fill(app, name, max_entries=2)
    assert "no such row" in str(app.failure("cached", key="c"))
    app.until_cached("a", "old")
    app.database["c"] = "new"
    app.until_cached("c", "new")
    app.until_cached("a", "old")
    assert app.lookup("b") == ("new", "database")


def test_entries_end_with_their_lifetime(app, name):
    fill(app, name, ttl=3)
    app.until_cached("a", "new")


def test_it_is_bypassed_without_its_sidecar_and_survives_the_reconnect(app, sidecar, bystander, name):
    fill(app, name)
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
    fill(app, name)
    app.database["c"] = "old"
    app.held["c"] = None
    loading = app.start("cached", key="c")
    until(lambda: app.held["c"])
    app.database["c"] = "new"
    sidecar.process.end()
    app.until_current("cache", False)
    assert app.lookup("c") == ("new", "database")
    app.release("c")
    assert loading.result(DEADLINE) == "old"
    sidecar.start()
    app.until_current("cache")
    assert app.lookup("c") == ("new", "database")


def test_it_is_bypassed_while_its_sidecar_is_frozen(app, sidecar, bystander, name):
    fill(app, name)
    sidecar.process.freeze()
    bystander.publish(name, ["b"])
    until(lambda: app.lookup("b") == ("new", "database"))
    assert app.lookup("b") == ("new", "database")
    sidecar.process.thaw()
    app.until_cached("b", "new")
    app.until_cached("a", "old")


def test_old_heartbeats_do_not_revive_it_after_a_pause_of_its_process(relayed, relay, sidecar, bystander, name):
    fill(relayed, name)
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
    fill(app, name)
    mesh.signal_daemons(signal.SIGKILL)
    for key in "ab":
        app.until_cached(key, "new")


def test_a_forked_python_process_starts_afresh(world, sidecar, name):
    program = world.process([PYTHON, HERE / "apps/forking.py", name], sidecar)
    assert program.wait(2 * DEADLINE) == 0, program.log()
