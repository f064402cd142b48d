"""Publishing, one message at a time and in order."""

import itertools
import json

import pytest
from app import COMMANDS, Failure
from mesh import DEADLINE, WHOLE_PACKS, until
from relay import BUSY_KEEPING_ALIVE, REFUSED

TRACE = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
SAMPLES = ["text \u2028 é 🧅\n", "", {"$bytes": "00ff0a"}, {"$bytes": ""}, {"a": [1, 2.5, None, "é"]}, [1, 2], None, 0]
# Strings that look like the structure around them.
SAMPLES += [{'"}': ["]\\", '\\"', {"data": "{"}], "id": "\\\\"}, '"],"id":"\\']


def nested(levels):
    return json.loads("[" * levels + "]" * levels)


def test_each_language_reads_what_the_others_publish(world, mesh, name):
    sidecars = itertools.cycle([world.sidecar(mesh, daemon) for daemon in range(3)])
    apps = [world.app(language, next(sidecars)) for language in COMMANDS]
    for app in apps:
        app.call("subscribe", topics=[f"{name}/*", "unused"])
    for writer in apps:
        topic = f"{name}/../{writer.language} é?#%+"
        sender = f"{writer.language} é🧅"
        ids = [writer.call("publish", topic=topic, data=data, sender=sender, traceparent=TRACE) for data in SAMPLES]
        writer.call("open_publisher", topic=topic, sender=sender)
        writer.call("enqueue", events=SAMPLES)
        ids += writer.results()
        assert len(set(ids)) == 2 * len(SAMPLES)
        traces = [TRACE] * len(SAMPLES) + [None] * len(SAMPLES)
        sent = [(topic, sender, *each) for each in zip(2 * SAMPLES, ids, traces, strict=True)]
        for reader in apps:
            events = reader.call("next", count=len(sent))
            seen = [
                tuple(event[member] for member in ("topic", "sender", "data", "id", "traceparent")) for event in events
            ]
            assert seen == sent, f"from {writer.language} to {reader.language}"


def test_a_publish_outlasts_a_restart_of_its_sidecar(app, sidecar, bystander, name):
    witness = bystander.witness(name)
    sidecar.process.end()
    failure = app.failure("publish", topic=name, data="never", timeout=0.6)
    assert (failure.status, failure.maybe) == (None, False)
    publishing = app.start("publish", topic=name, data="patient", timeout=DEADLINE)
    until(lambda: "trying again" in app.process.log())
    sidecar.start()
    id = publishing.result(DEADLINE)
    assert [(message["id"], message["data"]) for message in until(witness.messages)] == [(id, "patient")]


def test_a_frozen_sidecar_leaves_the_outcome_unknown(app, sidecar, name):
    sidecar.process.freeze()
    failure = app.failure("publish", topic=name, data=1, timeout=3)
    assert (failure.status, failure.maybe) == (None, True)


def test_a_refused_retry_leaves_the_outcome_unknown(relayed, relay, name):
    # If a reused connection breaks, Go's transport repeats the request by itself.
    relay.faults.append(BUSY_KEEPING_ALIVE)
    relay.lose_next_answer().may_break.set()
    relay.faults.append(REFUSED)
    failure = relayed.failure("publish", topic=name, data=1, timeout=DEADLINE)
    assert [exchange.status for exchange in relay.exchanges] == [503, 200, 403]
    assert (failure.status, failure.maybe) == (403, True)


def test_a_retry_at_a_new_sidecar_is_delivered_once(world, language, relayed, relay, sidecar, bystander, name):
    reader = world.app(language, bystander)
    reader.call("subscribe", topics=[name])
    witness = bystander.witness(name, headers=WHOLE_PACKS)
    relayed.call("open_publisher", topic=name, timeout=DEADLINE)
    loss = relay.lose_next_answer()
    relayed.call("enqueue", events=[1])
    assert loss.has_answered.wait(DEADLINE)
    relayed.call("enqueue", events=[2, 3])
    sidecar.process.end()
    sidecar.start()
    loss.may_break.set()

    relayed.call("close", what="publisher")
    until(lambda: len(witness.messages()) == 3)
    assert sorted(message["data"] for message in witness.messages()) == [[1], [1], [2, 3]]
    assert reader.data(3) == [1, 2, 3]


@pytest.mark.slow
def test_a_burst_beyond_the_rate_limit_follows_retry_after(world, language, name):
    mesh = world.mesh(limits={"requestsPerSecond": 4, "perPeerRequestsPerSecond": 4})
    sidecar = world.sidecar(mesh)
    witness = sidecar.witness(name)
    relay = world.call_relay(sidecar)
    app = world.app(language, relay)
    calls = []

    def is_refused():
        while sum(not call.done() for call in calls) < 70:
            calls.append(app.start("publish", topic=name, data=len(calls), timeout=2 * DEADLINE))
        return any(attempt.status == 429 for attempt in relay.attempts())

    until(is_refused)
    ids = [call.result(2 * DEADLINE) for call in calls]

    until(lambda: len(witness.messages()) >= len(ids))
    assert sorted(message["id"] for message in witness.messages()) == sorted(ids)
    attempts = relay.attempts()
    for refusal in [attempt for attempt in attempts if attempt.status == 429]:
        retry = next(each for each in attempts if each.key == refusal.key and each.began > refusal.began)
        assert retry.began - refusal.began > refusal.retry_after - 0.01 > 0


def test_5000_queued_events_reach_three_replicas_in_order_in_25_requests(world, mesh, relayed, relay, sidecar, name):
    replicas = [
        world.app(language, world.sidecar(mesh, daemon)) for daemon, language in enumerate(["threads", "node", "go"])
    ]
    for replica in replicas:
        replica.call("subscribe", topics=[name])
    events = [{"key": f"{number:06}", "table": "products", "op": "update", "tx": 1234567} for number in range(5000)]
    readings = [replica.start("next", count=len(events)) for replica in replicas]
    relayed.call("open_publisher", topic=name, timeout=DEADLINE)
    # The events queue up however slowly the application makes them.
    sidecar.process.freeze()
    relayed.call("enqueue", events=events)
    sidecar.process.thaw()
    relayed.call("close", what="publisher")

    ids = relayed.results()
    for reading in readings:
        assert [(event["data"], event["id"]) for event in reading.result(DEADLINE)] == list(
            zip(events, ids, strict=True)
        )
    assert len(relay.requests("POST")) <= 25


def test_an_event_that_would_spoil_its_pack_is_refused_alone(app, name):
    invalid = [{"$invalid": kind} for kind in ["nan", "surrogate", "huge"]] + [nested(63), "x" * (1 << 20)]
    valid = [nested(62), "[" * 100 + "\\ud800", *(letter * 400_000 for letter in "abc"), "x" * ((1 << 20) - 5)]
    app.call("subscribe", topics=[name])
    reading = app.start("next", count=len(valid))
    app.call("open_publisher", topic=name, timeout=DEADLINE)
    app.call("enqueue", events=valid[:1] + invalid + valid[1:])
    refused = [isinstance(result, Failure) and result.is_invalid for result in app.results()]
    assert refused == [False] + [True] * len(invalid) + [False] * (len(valid) - 1)
    is_intact = [event["data"] for event in reading.result(DEADLINE)] == valid
    assert is_intact
    assert app.failure("publish", topic=name, data={"$invalid": "nan"}).is_invalid


def test_a_publisher_stays_failed_after_an_unknown_outcome(relayed, relay, name):
    relayed.call("open_publisher", topic=name, timeout=5)
    loss = relay.lose_next_answer()
    relayed.call("enqueue", events=["unknown"])
    assert loss.has_answered.wait(DEADLINE)
    relayed.call("enqueue", events=["queued"])
    assert [result.maybe for result in relayed.results()] == [True, False]
    relayed.call("enqueue", events=["later"])
    assert isinstance(relayed.results()[2], Failure)
    assert relayed.failure("close", what="publisher").maybe
    assert [exchange.body for exchange in relay.exchanges] == [b'["unknown"]']


def test_a_publisher_goes_on_after_a_certain_failure(world, mesh, language, sidecar, name):
    file = world.folder / "token"
    file.write_text(mesh.token("--publish", "other"))
    app = world.app(language, sidecar, OVERLAY_TOKEN_FILE=str(file))
    app.call("open_publisher", topic=name)
    app.call("enqueue", events=["refused"])
    assert [(result.status, result.maybe) for result in app.results()] == [(403, False)]
    file.write_text(sidecar.token_file.read_text())
    app.call("subscribe", topics=[name])
    app.call("enqueue", events=["later"])
    assert app.data(1) == ["later"]
    assert not app.failure("close", what="publisher").maybe
    app.call("enqueue", events=["too late"])
    assert "closed" in app.results()[2].detail


def test_closing_the_client_reports_an_earlier_failure_of_its_publisher(relayed, relay, name):
    relayed.call("open_publisher", topic=name)
    relay.faults.append(REFUSED)
    relayed.call("enqueue", events=["refused"])
    assert relayed.results()[0].status == 403
    assert relayed.failure("close", what="client").status == 403
    relayed.call("close", what="client")


def test_the_queue_of_a_publisher_is_bounded(relayed, relay, name):
    relayed.call("open_publisher", topic=name, timeout=DEADLINE)
    loss = relay.lose_next_answer()
    relayed.call("enqueue", events=[0])
    assert loss.has_answered.wait(DEADLINE)
    enqueuing = relayed.start("enqueue", events=list(range(1, 12_001)))
    may_wait = relayed.language in ("threads", "go")
    until(lambda: relayed.call("queued") > 10_000 if may_wait else enqueuing.done())
    assert relayed.call("queued") == (10_001 if may_wait else 12_001)
    loss.may_break.set()

    enqueuing.result(DEADLINE)
    accepted = [not isinstance(result, Failure) for result in relayed.results()]
    assert accepted == [True] * 10_001 + [may_wait] * 2000
    sent = [number for exchange in relay.exchanges[1:] for number in json.loads(exchange.body)]
    assert sent == list(range(accepted.count(True)))
