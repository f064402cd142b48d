"""Calls keep their limits, give their sockets back, and followers outlast what nobody has expected."""

import shutil
import socket

import pytest
from app import HERE, INSTALLED, stored
from mesh import DEADLINE, until
from relay import OddLine


@pytest.mark.parametrize("line", ["{}", "null", '{"type": "set"}'])
def test_a_cache_and_a_watch_outlast_a_line_that_no_sidecar_sends(relayed, relay, sidecar, name, line):
    relayed.fill(name)
    relayed.call("open_watch", keys=[name])
    relay.faults.extend([OddLine(line)] * 2)
    sidecar.process.end()
    sidecar.start()
    until(lambda: not relay.faults)
    sidecar.publish(name, ["a"])
    sidecar.write("PUT", f"/values/{name}", 1)
    until(lambda: (answer := relayed.call("watched_key", key=name))["current"] and answer["value"])
    relayed.until_cached("a", "new")


# In Go, a panic ends the process.
@pytest.mark.parametrize("language", ["threads", "asyncio", "node"])
def test_a_watch_outlasts_whatever_its_callback_throws(app, name):
    app.call("open_watch", keys=[name])
    app.call("set", key=name, data="panic")
    until(lambda: app.changes)
    version = app.call("set", key=name, data="calm")
    until(lambda: app.call("watched_key", key=name) == {"value": stored("calm", version), "current": True})


@pytest.mark.parametrize("scheme", ["http", "https"])
@pytest.mark.slow
def test_a_cache_gives_up_a_connection_that_is_never_answered(app, name, scheme):
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(DEADLINE)
        app.call("connect", url=f"{scheme}://127.0.0.1:{server.getsockname()[1]}")
        app.call("open_cache", topic=name)
        assert not app.call("is_current", what="cache")
        with server.accept()[0] as first:
            first.settimeout(DEADLINE)
            while first.recv(1 << 16):
                pass
            server.accept()[0].close()


def test_a_call_that_has_timed_out_leaves_no_handshake_behind(app, name):
    with socket.create_server(("127.0.0.1", 0)) as server:
        sockets = app.process.sockets()
        app.call("connect", url=f"https://127.0.0.1:{server.getsockname()[1]}")
        for _ in range(3):
            assert not app.failure("publish", topic=name, data=1, timeout=0.5).maybe
        until(lambda: app.process.sockets() <= sockets)


@pytest.mark.parametrize("language", ["node"])
def test_ending_an_iterator_on_a_quiet_topic_closes_its_socket(app, name):
    sockets = app.process.sockets()
    for is_reading in [False, True]:
        app.call("subscribe", topics=[name])
        reading = is_reading and app.start("next", count=1)
        app.start("end_iterator")
        until(lambda: app.process.sockets() == sockets)
    assert reading.result(DEADLINE) == []


@pytest.mark.parametrize("language", ["asyncio", "node", "go"])
def test_cancelled_calls_leave_no_sockets(app, sidecar, name):
    sockets = app.process.sockets()
    sidecar.process.freeze()
    calls = []
    # Each call waits for the one before to connect, so that they share no request.
    for op, arguments in [("publish", {"topic": name, "data": 1}), ("subscribe", {"topics": [name]})] * 10:
        calls.append(app.start(op, **arguments))
        until(lambda: app.process.sockets() == sockets + len(calls))
    for call in calls:
        app.call("cancel", call=call.id)
        assert call.exception(DEADLINE)
    until(lambda: app.process.sockets() == sockets)


def test_a_call_of_node_ends_while_the_thread_pool_is_blocked(world, sidecar, name):
    program = shutil.copy(HERE / "apps/blocked_pool.mjs", INSTALLED)
    process = world.process(["node", program, name, world.folder / "pipe"], sidecar)
    assert process.wait(DEADLINE) == 0, process.log()
