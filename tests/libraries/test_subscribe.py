"""Subscriptions."""

import os
import signal

import pytest
from mesh import DEADLINE, PACK, until


def test_it_begins_now_or_at_a_time_or_at_a_position(app, sidecar, name):
    sidecar.publish(name, "earlier")
    app.call("subscribe", topics=[name])
    sidecar.publish(name, [1, 2, 3], PACK)
    sidecar.publish(name, "last")
    events = app.call("next", count=4)
    assert [event["data"] for event in events] == [1, 2, 3, "last"]

    # The position passes a pack only with its last event.
    for had, following in [(1, 1), (2, 1), (3, "last")]:
        app.call("close", what="subscription")
        app.call("subscribe", topics=[name], after=events[had - 1]["position"])
        assert app.data(1) == [following]
    app.call("subscribe", topics=[name], since=3600)
    # The history is shorter than that.
    assert app.data(3) == ["a gap", "earlier", 1]
    assert app.failure("subscribe", topics=[name], after="v2.corrupt").status == 400


def test_a_cloud_event_of_any_type_is_a_message(app, sidecar, name):
    app.call("subscribe", topics=[name])
    event = {"specversion": "1.0", "id": "1", "type": "com.example.order", "subject": "other", "overlaysender": 7}
    for source in ["/a", "/a", "/b"]:
        sidecar.publish(
            name, event | {"source": source, "data": source}, {"Content-Type": "application/cloudevents+json"}
        )
    assert [(event["topic"], event["data"]) for event in app.call("next", count=2)] == [(name, "/a"), (name, "/b")]


def test_no_odd_cloud_event_blocks_it(app, sidecar, name):
    app.call("subscribe", topics=[name])
    oddities = [
        *({member: 7} for member in ["subject", "datacontenttype", "data_base64", "overlayposition", "id", "source"]),
        *({member: 7} for member in ["Type", "OverlayTopic", "\u017fource", "payload"]),
        {"data_base64": "not Base64"},
        {"data_base64": "YQ"},
        {"data_base64": None},
    ]
    for number, oddity in enumerate(oddities):
        event = {"specversion": "1.0", "id": str(number), "source": "/a", "type": "t"}
        sidecar.publish(name, event | oddity, {"Content-Type": "application/cloudevents+json"})
    sidecar.publish(name, "last")
    assert app.data(len(oddities) + 1)[-1] == "last"


@pytest.mark.parametrize("count", [6_400, 65_536])
def test_it_takes_as_many_topics_as_the_sidecar(app, sidecar, bystander, name, count):
    topics = [f"{name[:4]}{number:x}" for number in range(count)]
    app.call("subscribe", topics=topics)
    bystander.publish(topics[-1], "before")
    assert app.data(1) == ["before"]
    reading = app.start("next", count=1)
    sidecar.process.end()
    bystander.publish(topics[0], "meanwhile")
    sidecar.start()
    assert reading.result(DEADLINE)[0]["data"] == "meanwhile"
    assert f"{topics[4]} and {count - 5} more" in app.process.log()


def test_too_many_names_are_refused_with_the_limit(app, name):
    for op, argument, names, limit in [
        ("subscribe", "topics", [str(number) for number in range(65_537)], "1 to 65536 topics"),
        ("subscribe", "topics", [f"{name}{number}" for number in range(30_000)], "at most 1 MiB"),
        ("list", "keys", [f"{name}{number}" for number in range(6_400)], "at most 64 keys"),
        ("open_watch", "keys", [f"{name}{number}" for number in range(6_400)], "at most 64 keys"),
    ]:
        failure = app.failure(op, **{argument: names})
        assert limit in failure.detail
        assert not failure.maybe


def test_it_resumes_after_a_killed_sidecar(app, sidecar, bystander, name):
    app.call("subscribe", topics=[name])
    reading = app.start("next", count=3)
    app.until_current("subscription")
    sidecar.process.end()
    app.until_current("subscription", False)
    bystander.publish(name, 1)
    bystander.publish(name, 2)
    sidecar.start()
    app.until_current("subscription")
    bystander.publish(name, 3)
    assert [event["data"] for event in reading.result(DEADLINE)] == [1, 2, 3]


def test_it_is_current_while_it_is_quiet_but_not_while_its_sidecar_is_frozen(app, sidecar, bystander, name):
    app.call("subscribe", topics=[name])
    reading = app.start("next", count=1)
    bystander.witness(name).outlast_deadline()
    app.until_current("subscription")
    sidecar.process.freeze()
    bystander.publish(name, "missed")
    app.until_current("subscription", False)
    sidecar.process.thaw()
    assert reading.result(DEADLINE)[0]["data"] == "missed"


@pytest.mark.slow
def test_it_says_why_it_is_not_current(world, language, name):
    mesh = world.mesh(replicas=4, readiness={"minPeers": 1})
    sidecar = world.sidecar(mesh)
    app = world.app(language, sidecar)
    app.call("subscribe", topics=[name])
    reading = app.start("next", count=1)
    until(lambda: app.call("reason") is None)

    # Two of the four daemons stay frozen.
    peers = mesh.signal_peers(0, signal.SIGSTOP)
    os.kill(min(peers), signal.SIGCONT)
    until(lambda: app.call("reason") == "partition")

    # The loop stops reading, so the sidecar's last reason may be out of date.
    sidecar.publish(name, "last")
    reading.result(DEADLINE)
    until(lambda: app.call("reason") == "behind")
    mesh.signal_peers(0, signal.SIGCONT)
    app.start("next", count=1)
    until(lambda: app.call("reason") is None)

    sidecar.process.end()
    until(lambda: app.call("reason") == "disconnected")
    app.call("close", what="subscription")
    assert app.call("reason") == "disconnected"


@pytest.mark.slow
def test_old_heartbeats_do_not_make_a_stalled_reader_current(relayed, relay, sidecar, bystander, name):
    witness = sidecar.witness(name)
    relayed.call("subscribe", topics=[name])
    witness.outlast_deadline()
    assert not relayed.call("is_current", what="subscription")
    bystander.publish(name, "buffered")
    until(witness.messages)
    sidecar.process.freeze()

    reading = relayed.start("next", count=1)
    until(lambda: reading.done() or len(relay.requests("GET /messages")) > 1)
    assert not relayed.call("is_current", what="subscription")
    sidecar.process.thaw()
    assert reading.result(DEADLINE)[0]["data"] == "buffered"
    relayed.start("next", count=1)
    relayed.until_current("subscription")


@pytest.mark.slow
def test_a_restart_of_the_mesh_is_a_gap_that_even_a_slow_reader_gets_past(world, language, name):
    mesh = world.mesh(replicas=3, readiness={"minPeers": 1})
    sidecar = world.sidecar(mesh)
    app = world.app(language, sidecar)
    app.call("subscribe", topics=[name])
    sidecar.publish(name, "before")
    assert app.data(1) == ["before"]
    reading = app.start("next", count=1)
    mesh.signal_daemons(signal.SIGSTOP)
    app.until_current("subscription", False)
    mesh.signal_daemons(signal.SIGKILL)
    assert reading.result(DEADLINE)[0].get("gap")

    # The reader loads its state for longer than its deadline, and would do so at each further gap.
    sidecar.witness("quiet").outlast_deadline()
    sidecar.publish(name, "after")
    assert app.data(1) == ["after"]


@pytest.mark.slow
def test_it_ends_with_an_error_if_it_may_not_resume(world, mesh, app, name):
    token = mesh.token("--subscribe", name, "--ttl", "25s")
    world.tokens.add(token)
    app.call("connect", token=token)
    app.call("subscribe", topics=[name])
    assert app.failure("next", count=1).status == 401


def test_closing_ends_a_reader_that_waits_for_its_sidecar(app, sidecar, name):
    app.call("subscribe", topics=[name])
    reading = app.start("next", count=1)
    sidecar.process.end()
    until(lambda: "trying again" in app.process.log())
    app.call("close", what="subscription")
    assert reading.result(DEADLINE) == []
