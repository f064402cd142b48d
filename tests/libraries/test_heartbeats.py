"""A cache that requires a relay. The suite sends the relay's heartbeats."""

import threading
from contextlib import contextmanager

import pytest
from mesh import DEADLINE, until
from relay import OddLine

HEARTBEAT = {"Content-Type": "application/vnd.rustyonions.overlay.heartbeat+json"}


@contextmanager
def vouching(sidecar, topic, headers=HEARTBEAT):
    has_ended = threading.Event()

    def send():
        while not has_ended.wait(0.2):
            sidecar.publish(topic, [], headers)

    thread = threading.Thread(target=send)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()


def until_reason(app, reason):
    until(lambda: app.call("reason", what="cache") == reason)


def test_it_is_current_only_with_heartbeats(app, sidecar, name):
    app.call("open_cache", topic=name, require_relay=True)
    app.database["a"] = "old"
    # An empty invalidation is no heartbeat.
    with vouching(sidecar, name, headers=None):
        until_reason(app, "no_relay")
        failure = app.failure("wait_until_current", what="cache", timeout=1)
    assert f"no relay has sent a heartbeat on {name}" in failure.detail
    assert not app.call("is_current", what="cache")
    assert [app.lookup("a"), app.lookup("a")] == [("old", "database")] * 2

    waiting = app.start("wait_until_current", what="cache", timeout=DEADLINE)
    with vouching(sidecar, name, {"Content-Type": HEARTBEAT["Content-Type"] + "; charset=utf-8"}):
        waiting.result(DEADLINE)
        app.refill("old", "new")
        sidecar.publish(name, ["b"])
        app.until_cached("b", "new")
        sidecar.witness(f"{name}.quiet").outlast_deadline()
        assert app.lookup("a") == ("old", "cache")
        assert app.call("reason", what="cache") is None
    until_reason(app, "no_relay")
    assert app.lookup("a") == ("new", "database")


@pytest.mark.slow
def test_an_outage_that_lasts_gets_one_line_and_its_end_another(app, sidecar, name):
    def lines():
        return [line.partition(f"the cache of {name} ")[2] for line in app.process.log().splitlines() if name in line]

    clock = sidecar.witness(f"{name}.quiet")
    app.call("open_cache", topic=name, require_relay=True)
    until_reason(app, "no_relay")
    until(lines)
    clock.outlast_deadline()
    with vouching(sidecar, name):
        until(lambda: len(lines()) > 1)
        app.call("close", what="cache")
    for _ in range(2):
        clock.outlast_deadline()
    began, ended = lines()
    assert began.startswith("is not current, so all reads go to its loader: no_relay")
    assert ended.startswith("is current again after")


def test_a_cache_without_a_sidecar_logs_its_reason(app, sidecar, name):
    app.fill(name)
    sidecar.process.end()
    until(lambda: f"{name} is not current, so all reads go to its loader: disconnected" in app.process.log())


@pytest.mark.slow
def test_a_cache_logs_an_outage_while_it_waits_for_a_frozen_sidecar(app, sidecar, bystander, name):
    def is_logged():
        return f"{name} is not current, so all reads go to its loader" in app.process.log()

    app.fill(name)
    sidecar.process.freeze()
    clock = bystander.witness(f"{name}.quiet")
    # The line is due after 15 s. The first attempt to reconnect fails only after 35 s.
    until(lambda: is_logged() or clock.heartbeats() > 30)
    assert is_logged()


def test_a_late_heartbeat_revives_no_entry_and_no_load(app, sidecar, name):
    with vouching(sidecar, name):
        app.fill(name, require_relay=True)
        app.database["c"] = "old"
        call, load = app.begin_load("c")
    app.database["c"] = "new"
    until_reason(app, "no_relay")
    with vouching(sidecar, name):
        app.until_current("cache")
        load.end()
        assert call.result(DEADLINE) == "old"
        assert [app.lookup(key) for key in "abc"] == [("new", "database")] * 3


def test_a_heartbeat_does_not_count_while_the_subscription_is_not_current(relayed, relay, name):
    position = '{"type": "io.rustyonions.overlay.position", "overlayposition": "1", "data": {"current": %s}}'
    message = '{"type": "m", "overlaytopic": "%s", "overlayposition": "1", "datacontenttype": "%s", "data": %s}'
    heartbeat = message % (name, HEARTBEAT["Content-Type"], "[]")
    # The warning for the last line shows that the cache has handled the others.
    lines = [position % "false", heartbeat, position % "true", message % (name, "application/json", "[42]")]
    relay.faults.append(OddLine("\n".join(lines)))
    relayed.call("open_cache", topic=name, require_relay=True)
    relayed.call("is_current", what="cache")
    until(lambda: "has emptied the cache" in relayed.process.log())
    assert not relayed.call("is_current", what="cache")


def test_no_heartbeat_vouches_for_a_prefix(world, sidecar, name):
    """The other libraries refuse to create such a cache."""
    app = world.app("go", sidecar)
    app.call("open_cache", topic=f"{name}.*", require_relay=True)
    until_reason(app, "no_relay")
    sidecar.publish(f"{name}.a", [], HEARTBEAT)
    # The warning for this message shows that the cache has handled the heartbeat.
    sidecar.publish(f"{name}.a", [42])
    until(lambda: "has emptied the cache" in app.process.log())
    assert not app.call("is_current", what="cache")
    assert "no prefix" in app.process.log()


def test_another_cache_ignores_heartbeats(app, sidecar, name):
    app.fill(name)
    sidecar.publish(name, [], HEARTBEAT)
    sidecar.witness(name).outlast_deadline()
    assert app.lookup("a") == ("old", "cache")


def test_the_client_for_tests_needs_no_heartbeats(world, language, name):
    app = world.app_in_memory(language)
    app.call("open_cache", topic=name, require_relay=True)
    app.database["a"] = "old"
    assert [app.lookup("a"), app.lookup("a")] == [("old", "database"), ("old", "cache")]
