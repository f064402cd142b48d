"""Calls that overlap share a request, and each still has its own outcome.

With threads and goroutines, the scheduler decides which calls share a request. So a test repeats its steps with new
names until its situation has come about. What it asserts on the way holds whether the calls have shared or not.
"""

import os
import signal
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest
from app import HERE, PYTHON, App, stored
from call_relay import CallRelay, Cut, Refusal, Request
from conftest import World
from mesh import DEADLINE, Mesh, Sidecar, Witness, until

type Command = dict[str, Any]


@pytest.fixture
def relay(world: World, sidecar: Sidecar) -> CallRelay:
    return world.call_relay(sidecar)


def rounds(prefix: str, count: int = 8) -> Iterator[list[str]]:
    """Yields new names for the calls of a round, until the test leaves its loop."""
    for _ in range(50):
        round = uuid.uuid4().hex[:8]
        yield [f"{prefix}/{round}/{number}" for number in range(count)]
    pytest.fail("the calls have never shared a request in the way that this test needs")


def get(key: str, timeout: float = DEADLINE) -> Command:
    return {"op": "get", "key": key, "timeout": timeout}


def put(key: str, data: object = None) -> Command:
    """By default, the value is its key."""
    return {"op": "set", "key": key, "data": data or key, "timeout": DEADLINE}


def publish(topic: str, timeout: float = DEADLINE) -> Command:
    return {"op": "publish", "topic": topic, "data": topic, "timeout": timeout}


def results(calls: list[Future[Any]]) -> list[Any]:
    return [call.result(DEADLINE) for call in calls]


def together(app: App, commands: list[Command]) -> list[Any]:
    return results(app.start_together(commands))


def was_shared(relay: CallRelay, *names: str) -> bool:
    return all(any(attempt.is_shared for attempt in relay.attempts(name)) for name in names)


def delivered(witness: Witness, sidecar: Sidecar, prefix: str) -> list[tuple[str, str]]:
    """The topic and the id of all messages that the sidecar has accepted so far."""
    sidecar.publish(f"{prefix}/last", "last")
    until(lambda: any(message["data"] == "last" for message in witness.messages()))
    return sorted((each["overlaytopic"], each["id"]) for each in witness.messages() if each["data"] != "last")


def test_a_lone_call_has_a_plain_request(relayed: App, relay: CallRelay, name: str) -> None:
    commands = [put(name), get(name), publish(name)] * 3
    for command in commands:
        relayed.call(**command)
    assert relay.shared_requests() == []
    assert [attempt.status for attempt in relay.attempts()].count(200) == len(commands)


def test_calls_that_overlap_share_requests_and_get_their_own_results(
    relayed: App, relay: CallRelay, sidecar: Sidecar, name: str
) -> None:
    samples = ["é 🧅\n", {"$bytes": "0a00ff"}, {"a": [1, None]}, '{"call":0,"status":200,"length":1}\n']
    for names in rounds(f"{name}/../é ?#%+", 16):
        relay.requests.clear()
        values = dict(zip(names, samples * 3, strict=False))
        versions = together(relayed, [put(key, data) for key, data in values.items()])
        answers = together(relayed, [get(key) for key in names])
        expected = [stored(data, version) for data, version in zip(values.values(), versions, strict=True)]
        assert [answer["value"] for answer in answers] == expected + [None] * 4
        if len(relay.requests) <= 8:
            break
    assert {attempt.method for attempt in relay.attempts() if attempt.is_shared} == {"PUT", "GET"}


def test_a_shared_message_is_the_same_as_a_lone_one(
    relayed: App, relay: CallRelay, sidecar: Sidecar, name: str
) -> None:
    witness = sidecar.witness(f"{name}/*")
    expected = {}
    for topics in rounds(name):
        commands = [
            publish(topic) | {"sender": f"é {topic}", "traceparent": f"00-{uuid.uuid4().hex}-00f067aa0ba902b7-01"}
            for topic in topics
        ]
        for command, id in zip(commands, together(relayed, commands), strict=True):
            expected[id] = (command["topic"], command["data"], command["sender"], command["traceparent"])
        if relay.shared_requests():
            break
    messages = witness.until_messages(len(expected))
    members = ["overlaytopic", "data", "overlaysender", "traceparent"]
    assert {message["id"]: tuple(message[member] for member in members) for message in messages} == expected


@pytest.mark.slow
def test_a_warning_of_a_shared_call_reaches_the_log(relayed: App, relay: CallRelay, name: str) -> None:
    # The relay refuses a lone request, so only a shared one can bring the warning.
    relay.choose_fault = lambda request: None if request.is_shared else Refusal(403)
    for topics in rounds(name):
        for call in relayed.start_together([publish(topic) | {"sender": "x" * 2000} for topic in topics]):
            call.exception(DEADLINE)
        if relay.shared_requests():
            break
    warning = "at most 1,024 bytes of headers"
    until(lambda: any(warning in line and "DEBUG" not in line for line in relayed.process.log().splitlines()))


def test_a_refusal_fails_only_its_call(relayed: App, relay: CallRelay, world: World, mesh: Mesh, name: str) -> None:
    token = mesh.token("--publish", f"{name}/*")
    world.tokens.add(token)
    relayed.call("connect", token=token)
    for topics in rounds(name):
        topics[4] = f"forbidden/{topics[4]}"
        calls = relayed.start_together([publish(topic) for topic in topics])
        refusal = calls.pop(4).exception(DEADLINE)
        assert (refusal.status, refusal.maybe) == (403, False)
        assert len(set(results(calls))) == 7
        assert len(relay.attempts(topics[4])) == 1
        if was_shared(relay, topics[4]):
            break
    assert refusal.detail == relayed.failure(**publish(topics[4])).detail


def test_the_timeout_of_a_publish_fails_only_its_call(relayed: App, relay: CallRelay, name: str) -> None:
    for topics in rounds(name):
        hasty, patient = topics[3:5]
        relay.withheld.update([hasty, patient])
        calls = relayed.start_together([publish(topic, 0.5 if topic == hasty else DEADLINE) for topic in topics])
        failure = calls.pop(3).exception(DEADLINE)
        assert failure.status is None
        relay.withheld.clear()
        results(calls)
        if relay.attempts(hasty) and relay.first_request(hasty) is relay.first_request(patient):
            break
    assert failure.maybe
    assert not relay.first_request(patient).is_aborted
    assert [len(relay.attempts(topic)) for topic in topics] == [1] * 8


@pytest.mark.parametrize("language", ["asyncio", "node", "go"])
def test_a_request_is_aborted_only_when_all_its_callers_have_cancelled(
    relayed: App, relay: CallRelay, name: str
) -> None:
    for topics in rounds(name):
        relay.requests.clear()
        relay.withheld.update(topics)
        calls = dict(zip(topics, relayed.start_together([publish(topic) for topic in topics]), strict=True))
        until(lambda topics=topics: all(map(relay.has_answer, topics)))
        request = max(relay.requests, key=lambda request: len(request.attempts))
        if len(request.attempts) >= 3:
            break
        relay.withheld.clear()
    first, survivor, *others = [attempt.name for attempt in request.attempts]

    relayed.call("cancel", call=calls[first].id)
    # asyncio raises its own exception.
    assert calls[first].exception(DEADLINE).maybe or relayed.language == "asyncio"
    relay.withheld.remove(survivor)
    calls[survivor].result(DEADLINE)
    assert not request.is_aborted

    for topic in others:
        relayed.call("cancel", call=calls[topic].id)
        assert calls[topic].exception(DEADLINE)
    until(lambda: request.is_aborted)
    assert [len(relay.attempts(topic)) for topic in topics] == [1] * 8


@pytest.mark.parametrize(
    ("language", "how"),
    [(each, "timeout") for each in ["threads", "asyncio", "node", "go"]]
    + [(each, "cancel") for each in ["asyncio", "node", "go"]],
)
def test_a_set_that_gives_up_aborts_its_request_and_the_other_calls_go_on_alone(
    relayed: App, relay: CallRelay, sidecar: Sidecar, name: str, how: str
) -> None:
    """Otherwise the sidecar would go on with the `set`, and could overwrite its caller's next write."""
    witness = sidecar.witness(f"{name}/*")
    accepted = []
    for names in rounds(name):
        hasty, patient = names[3:5]
        relay.withheld_sets.add(hasty)
        relay.withheld.add(patient)
        commands = [publish(topic, 10 * DEADLINE) for topic in names]
        commands[3] = put(hasty) | {"timeout": 0.5 if how == "timeout" else DEADLINE}
        calls = dict(zip(names, relayed.start_together(commands), strict=True))
        until(lambda patient=patient: relay.has_answer(patient))
        given_up = calls.pop(hasty)
        if how == "cancel":
            relayed.call("cancel", call=given_up.id)
        assert given_up.exception(DEADLINE).status is None
        request = relay.first_request(patient)
        has_shared = any(attempt.name == hasty for attempt in request.attempts)
        if has_shared:
            until(lambda request=request: request.is_aborted)
        relay.withheld.clear()
        accepted += zip(calls, results(list(calls.values())), strict=True)
        if has_shared:
            break

    first, second = relay.attempts(patient)
    assert (second.is_shared, second.key) == (False, first.key)
    assert len(relay.attempts(hasty)) == 1
    assert delivered(witness, sidecar, name) == sorted(accepted)


def test_closing_the_client_ends_its_shared_calls(relayed: App, relay: CallRelay, name: str) -> None:
    for topics in rounds(name):
        relay.withheld.update(topics)
        calls = relayed.start_together([publish(topic, 10 * DEADLINE) for topic in topics])
        until(lambda topics=topics: all(map(relay.has_answer, topics)))
        if relay.shared_requests():
            break
    relayed.call("close", what="client")
    assert [call.exception(DEADLINE).maybe for call in calls] == [True] * 8
    until(lambda: all(request.is_aborted for request in relay.requests))


def test_calls_that_hang_block_no_other_call(relayed: App, relay: CallRelay, name: str) -> None:
    """The hanging calls have a request of their own, share one with others, or fill one."""
    hanging = []
    for names in rounds(name, 12):
        lone, among_others, *others = names[:6]
        relay.withheld.update([lone, among_others, *names[6:]])
        calls = relayed.start_together([publish(topic, 10 * DEADLINE) for topic in names[:6]])
        results(calls[2:])
        hanging += calls[:2] + relayed.start_together([publish(topic, 10 * DEADLINE) for topic in names[6:]])
        until(lambda names=names: all(map(relay.has_answer, names)))
        together(relayed, [command(key) for key in others for command in [put, get, publish]])
        if was_shared(relay, among_others, names[-1]):
            break
    assert not any(call.done() for call in hanging)
    relay.withheld.clear()
    results(hanging)


@pytest.mark.slow
def test_reads_are_answered_while_writes_wait_for_the_mesh(world: World, language: str, name: str) -> None:
    mesh = world.mesh()
    app = world.app(language, world.sidecar(mesh))
    keys = next(rounds(name))
    together(app, [put(key) for key in keys])
    together(app, [get(key) for key in keys])

    mesh.signal_daemons(signal.SIGSTOP)
    # The read of a key that is not in the sidecar's copy waits too, and shares its request with the others.
    commands = [each for key in keys for each in [get(key), get(f"unread-{key}"), publish(key), put(f"{key}/other")]]
    calls = app.start_together(commands)
    reads = calls[::4]
    waiting = [call for call in calls if call not in reads]
    assert [answer["value"]["data"] for answer in results(reads)] == keys
    assert [answer["value"]["data"] for answer in together(app, [get(key) for key in keys])] == keys
    assert not any(call.done() for call in waiting)
    mesh.signal_daemons(signal.SIGCONT)
    results(waiting)


@pytest.mark.parametrize("cut", [Cut(), Cut(answers=1, extra=10)], ids=["all answers", "later answers"])
def test_after_a_lost_answer_each_call_is_repeated_alone_and_delivered_once(
    relayed: App, relay: CallRelay, sidecar: Sidecar, name: str, cut: Cut
) -> None:
    witness = sidecar.witness(f"{name}/*")
    relay.choose_fault = lambda request: cut if request.is_shared else None
    accepted = []
    # An HTTP client is tempted to repeat a request whose connection it had kept.
    for topics in rounds(name):
        accepted += zip(topics, together(relayed, [publish(topic) for topic in topics]), strict=True)
        if any(request.is_on_used_connection for request in relay.shared_requests()):
            break

    assert delivered(witness, sidecar, name) == sorted(accepted)
    for request in relay.shared_requests():
        histories = [relay.attempts(attempt.name) for attempt in request.attempts]
        repeated = [history for history in histories if len(history) > 1]
        assert len(repeated) == len(histories) - cut.answers
        for first, second in repeated:
            assert (second.is_shared, second.key) == (False, first.key)


@pytest.mark.parametrize(("fault", "maybe"), [(Cut(), True), (Refusal(503), False)], ids=["lost", "not begun"])
def test_a_failed_request_leaves_its_writes_unknown_unless_it_was_not_begun(
    relayed: App, relay: CallRelay, name: str, fault: Cut | Refusal, maybe: bool
) -> None:
    relay.choose_fault = lambda request: fault if request.is_shared else Refusal(403)
    for topics in rounds(name):
        calls = relayed.start_together([publish(topic) for topic in topics])
        for topic, call in zip(topics, calls, strict=True):
            failure = call.exception(DEADLINE)
            assert (failure.status, failure.maybe) == (403, maybe and was_shared(relay, topic))
        if relay.shared_requests():
            break


def test_a_large_value_travels_alone_among_small_ones(relayed: App, relay: CallRelay, name: str) -> None:
    for keys in rounds(name):
        values = dict(zip(keys, keys, strict=True)) | {keys[3]: "m" * 20_000, keys[4]: "l" * 70_000}
        together(relayed, [put(key, data) for key, data in values.items()])
        assert not was_shared(relay, keys[3])
        answers = together(relayed, [get(key) for key in keys])
        assert [answer["value"]["data"] for answer in answers] == list(values.values())
        if was_shared(relay, keys[3], keys[4]):
            break
    assert [(attempt.is_shared, attempt.status) for attempt in relay.attempts(keys[3])[1:]] == [(True, 200)]
    reads = [(attempt.is_shared, attempt.status) for attempt in relay.attempts(keys[4])[1:]]
    assert reads == [(True, 421), (False, 200)]
    assert "trying again" not in relayed.process.log()


@pytest.mark.parametrize(("count", "size"), [(300, 1), (12, 15_000)], ids=["calls", "bytes"])
@pytest.mark.slow
def test_a_request_keeps_its_limits(relayed: App, relay: CallRelay, name: str, count: int, size: int) -> None:
    relay.choose_fault = lambda request: Refusal(400 if request.is_shared else 403)
    for topics in rounds("t", count):
        commands = [get(topic) if size == 1 else put(topic, "x" * size) for topic in topics]
        for call in relayed.start_together(commands):
            assert call.exception(DEADLINE).status == 403
        if len(relay.shared_requests()) >= 2:
            break
    assert max(len(request.attempts) for request in relay.requests) <= 256
    assert max(request.size for request in relay.requests) <= 65_536


def test_a_read_sees_its_callers_write_while_older_reads_of_the_key_are_under_way(
    relayed: App, relay: CallRelay, name: str
) -> None:
    def until_read(key: str, times: int) -> None:
        until(lambda: [(each.method, each.status) for each in relay.attempts(key)].count(("GET", 200)) == times)

    for keys in rounds(name):
        key = keys[4]
        relayed.call(**put(key, "old"))
        relay.withheld.add(key)
        earlier = relayed.start_together([get(key)] * 4)
        until_read(key, 4)
        together(relayed, [put(each, "new") for each in keys])
        later = relayed.start_together([get(key)] * 4)
        until_read(key, 8)
        relay.withheld.clear()
        assert [answer["value"]["data"] for answer in results(earlier + later)] == ["old"] * 4 + ["new"] * 4
        if {attempt.method for attempt in relay.attempts(key) if attempt.is_shared} == {"GET", "PUT"}:
            break


@pytest.mark.slow
def test_shared_calls_follow_a_token_that_is_renewed_meanwhile(
    world: World, mesh: Mesh, language: str, relay: CallRelay, name: str
) -> None:
    file = world.folder / "token"
    app = world.app(language, relay, OVERLAY_TOKEN_FILE=str(file))
    renewed = world.folder / "renewed"

    def renew(request: Request) -> Refusal | None:
        if not request.is_shared or len(relay.shared_requests()) > 1:
            return None
        renewed.write_text(token)
        renewed.replace(file)
        return Refusal(401)

    token = mesh.token("--publish", f"{name}/*")
    world.tokens.add(token)
    file.write_text(relay.token_file.read_text())
    relay.choose_fault = renew
    for topics in rounds(name):
        together(app, [publish(topic) for topic in topics])
        if relay.shared_requests():
            break


@pytest.mark.parametrize("kind", ["threads", "asyncio"])
def test_a_forked_process_leaves_the_waiting_calls_to_its_parent(
    world: World, relay: CallRelay, sidecar: Sidecar, name: str, kind: str
) -> None:
    witness = sidecar.witness(f"{name}/*")
    relay.withheld.add(f"{name}/first")
    program = world.process([PYTHON, HERE / "apps/forked_calls.py", kind, name], relay)
    until(lambda: "the child has ended" in program.log() or program.poll() is not None)
    assert relay.attempts(f"{name}/parent") == [], program.log()
    relay.withheld.clear()
    assert program.wait(DEADLINE) == 0, program.log()

    topics = [topic for topic, _ in delivered(witness, sidecar, name)]
    for topic in [f"{name}/parent", f"{name}/child"]:
        assert len(relay.attempts(topic)) == topics.count(topic) == 8


def test_a_sidecar_of_0_12_gets_each_call_alone(world: World, mesh: Mesh, language: str, name: str) -> None:
    """OVERLAY_PREVIOUS_PROGRAMS may name a folder with the real one. Otherwise the relay answers in its place."""
    if programs := os.environ.get("OVERLAY_PREVIOUS_PROGRAMS"):
        relay = world.call_relay(world.sidecar(mesh, programs=Path(programs)))
    else:
        relay = world.call_relay(world.sidecar(mesh))
        relay.choose_fault = lambda request: Refusal(404) if request.is_shared else None
    app = world.app(language, relay)
    keys = next(rounds(name))
    together(app, [put(key) for key in keys])

    for command in [get, put, publish]:
        # A new client has yet to learn that the route is missing.
        app.call("connect")
        relay.requests.clear()
        began = time.monotonic()
        for _ in rounds(name):
            found = together(app, [command(key) for key in keys])
            if command is get:
                assert [answer["value"]["data"] for answer in found] == keys
            if relay.shared_requests():
                break
        assert not any(attempt.status == 200 for attempt in relay.attempts() if attempt.is_shared)

        relay.requests.clear()
        together(app, [each(key) for key in keys for each in [get, put, publish]])
        # After a minute, the client may try again.
        assert relay.shared_requests() == [] or time.monotonic() > began + 60
    assert "trying again" not in app.process.log()


@pytest.mark.parametrize("status", [403, 405])
def test_a_proxy_that_refuses_shared_requests_gets_each_call_alone(
    relayed: App, relay: CallRelay, name: str, status: int
) -> None:
    relay.choose_fault = lambda request: Refusal(status) if request.is_shared else None
    began = time.monotonic()
    for keys in rounds(name):
        together(relayed, [put(key) for key in keys])
        if relay.shared_requests():
            break

    relay.requests.clear()
    together(relayed, [each(key) for key in keys for each in [get, put, publish]])
    # After a minute, the client may try again.
    assert relay.shared_requests() == [] or time.monotonic() > began + 60


@pytest.mark.slow
def test_640_large_calls_reuse_the_connections_of_their_64_callers(relayed: App, relay: CallRelay, name: str) -> None:
    all_have_arrived = threading.Barrier(64, timeout=DEADLINE)

    def answer_when_all_overlap(_: Request) -> Refusal:
        all_have_arrived.wait()
        # This spares the mesh 10 MiB.
        return Refusal(403)

    relay.choose_fault = answer_when_all_overlap
    for _ in range(10):
        for call in relayed.start_together([put(name, "x" * 17_000)] * 64):
            assert call.exception(DEADLINE).status == 403
    assert len(relay.requests) == 640
    assert sum(not request.is_on_used_connection for request in relay.requests) == 64
