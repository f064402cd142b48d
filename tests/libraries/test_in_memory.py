"""The client for an application's own tests. Each test with `either` shows that a sidecar gives the same results."""

import time

import pytest
from app import stored
from mesh import DEADLINE, until

SAMPLES = ["é 🧅", "", {"$bytes": "00ff"}, {"a": [1, None]}, [1, 2], None, 0]


@pytest.fixture(params=["in memory", "with a sidecar"])
def either(request, world, language):
    return world.app_in_memory(language) if request.param == "in memory" else request.getfixturevalue("app")


def test_messages(either, name):
    either.call("publish", topic=f"{name}.a", data="too early")
    either.call("subscribe", topics=[f"{name}.*"])
    either.call("publish", topic=name, data="another topic")
    ids = [either.call("publish", topic=f"{name}.é/?", data=data, sender="mé") for data in SAMPLES]
    either.call("open_publisher", topic=f"{name}.é/?", sender="mé")
    either.call("enqueue", events=SAMPLES)
    ids += either.results()
    events = either.call("next", count=len(ids))
    assert [(event["id"], event["data"]) for event in events] == list(zip(ids, 2 * SAMPLES, strict=True))
    assert {(event["topic"], event["sender"]) for event in events} == {(f"{name}.é/?", "mé")}
    assert len(set(ids)) == len(ids)
    assert either.failure("publish", topic=name, data={"$invalid": "nan"}).is_invalid


def test_values(either, name):
    keys = [f"{name}/é?{number}" for number in range(len(SAMPLES))]
    values = {
        key: stored(data, either.call("set", key=key, data=data)) for key, data in zip(keys, SAMPLES, strict=True)
    }
    either.call("set", key=f"{name}-other", data=1)
    either.call("open_watch", keys=[f"{name}/*"])
    assert sorted(either.changes) == [(key, True) for key in keys]
    either.call("wait_until_current", what="watch")
    assert {key: either.call("get", key=key, timeout=DEADLINE)["value"] for key in keys} == values
    assert either.call("list", keys=[f"{name}/*"], timeout=DEADLINE)["values"] == values
    assert either.call("watched")["values"] == values

    assert either.call("set", key=keys[0], data="brief", ttl=2) > values[keys[0]]["version"]
    either.call("delete", key=keys[1])
    for key in keys[:2]:
        until(lambda key=key: (key, False) in either.changes)
        until(lambda key=key: either.call("get", key=key, timeout=DEADLINE) == {"value": None, "current": True})


@pytest.mark.parametrize("data", ["small", "large" * 14_000], ids=["small", "large"])
def test_a_value_shows_its_end(either, name, data):
    before = time.time()
    either.call("set", key=name, data=data, ttl=7200)
    after = time.time()
    either.call("open_watch", keys=[name])
    ends = either.call("ends", key=name)
    assert ends == 3 * ends[:1]
    assert before - 1 <= ends[0] - 7200 <= after + 1


def test_get_with_a_prefix_names_the_method_for_prefixes(either):
    failure = either.failure("get", key="flags/*")
    assert failure.status == 400
    assert "call list or watch" in failure.detail.lower()


def test_a_cache(either, name):
    either.fill(name)
    either.call("invalidate", keys=["a"])
    assert either.lookup("a") == ("new", "database")
    either.until_cached("b", "old")
    either.call("publish", topic=name, data=["b"])
    either.refill("new", "newer")
    either.call("clear")
    either.refill("newer", "newest")


def test_closing(either, name):
    either.call("subscribe", topics=[name])
    reading = either.start("next", count=1)
    either.call("open_watch", keys=[name])
    either.fill(name)
    either.call("close", what="client")
    assert reading.result(DEADLINE) == []
    assert not any(either.call("is_current", what=what) for what in ["subscription", "watch", "cache"])
    assert "closed" in either.failure("publish", topic=name, data=1).detail
    either.process.stdin.close()
    assert either.process.wait(DEADLINE) == 0


def test_it_stays_current_and_uses_no_sidecar_that_the_environment_names(world, language, relay, sidecar, name):
    app = world.app_in_memory(language, **world.environment(relay))
    sockets = app.process.sockets()
    app.fill(name)
    app.call("open_watch", keys=[name])
    app.call("invalidate", keys=["b"])
    sidecar.witness(name).outlast_deadline()
    assert app.lookup("a") == ("old", "cache")
    assert app.call("is_current", what="watch")
    assert relay.exchanges == []
    assert app.process.sockets() == sockets


def test_a_test_can_have_an_outage(world, language, name):
    def reasons():
        return [app.call("reason", what=what) for what in ["cache", "watch", "subscription"]]

    def answers():
        calls = [("get", {"key": name}), ("get", {"key": "absent"}), ("list", {"keys": [name]})]
        return {app.call(op, **arguments)["current"] for op, arguments in calls}

    app = world.app_in_memory(language)
    app.fill(name)
    app.call("open_watch", keys=[name])
    app.call("subscribe", topics=["events"])
    events = app.start("next", count=2)
    app.call("set_current", is_current=False)
    assert app.lookup("a") == ("new", "database")
    until(lambda: reasons() == ["partition"] * 3)
    assert "current(false)" in app.failure("wait_until_current", what="cache", timeout=0.1).detail.lower()
    app.call("set", key=name, data=1)
    app.call("publish", topic="events", data=1)
    assert answers() == {False}

    app.call("open_cache", topic=name, what="inner")
    assert not app.call("is_current", what="inner")
    app.call("open_watch", keys=[name])
    assert app.call("watched")["values"][name]["data"] == 1
    assert reasons() == ["partition"] * 3

    app.call("set_current", is_current=True)
    assert app.lookup("b") == ("old", "cache")
    assert app.call("is_current", what="inner")
    until(lambda: reasons() == [None] * 3)
    assert answers() == {True}
    app.call("publish", topic="events", data=2)
    assert [event["current"] for event in events.result(DEADLINE)] == [False, True]


def test_no_other_client_can_be_given_an_outage(app):
    assert "only a client for tests" in str(app.failure("set_current", is_current=False))


def test_two_clients_share_nothing(world, language, name):
    app = world.app_in_memory(language)
    app.call("set", key=name, data=1)
    app.call("connect_in_memory")
    assert app.call("get", key=name) == {"value": None, "current": True}


def test_a_missing_variable_does_not_choose_it(world, language):
    app = world.app_in_memory(language)
    advice = str(app.failure("connect"))
    assert "set OVERLAY_URL" in advice
    assert {"node": "inMemory", "go": "NewInMemoryClient"}.get(language, "in_memory") in advice
