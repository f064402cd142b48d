"""Addresses, tokens, errors and warnings. The fixture `world` also checks after each test that no token was shown."""

import re

import pytest
from mesh import DEADLINE, until
from relay import BUSY, REFUSED


def test_no_proxy_is_used(world, language, sidecar, name):
    proxy = world.relay(sidecar)
    variables = dict.fromkeys(["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"], proxy.url)
    # Go bypasses a proxy for 127.0.0.1 by itself, but not for this name of the same host.
    url = f"http://0.0.0.0:{sidecar.port}"
    app = world.app(language, sidecar, OVERLAY_URL=url, NO_PROXY="", no_proxy="", NODE_USE_ENV_PROXY="1", **variables)
    app.call("subscribe", topics=[name])
    app.call("publish", topic=name, data="direct")
    assert app.data(1) == ["direct"]
    assert proxy.exchanges == []


def test_arguments_override_the_environment(world, mesh, app, bystander, sidecar, name):
    token = mesh.token("--publish", name)
    world.tokens.add(token)
    sidecar.process.end()
    app.call("connect", url=bystander.url + "/", token=token)
    app.call("publish", topic=name, data=1)
    refusal = app.failure("publish", topic="other", data=1)
    assert (refusal.status, refusal.maybe) == (403, False)
    with bystander.open("POST", "/topics/other", "1", token=token) as response:
        assert refusal.detail.replace('"', '\\"') in response.read().decode()
    assert app.failure("subscribe", topics=[name]).status == 403
    assert app.failure("open_watch", keys=[name]).status == 403


def test_wrong_settings_are_explained(world, app, name):
    assert "OVERLAY_URL must begin with http://" in str(app.failure("connect", url="127.0.0.1:9700"))
    world.tokens.add("first-half")
    app.call("connect", token="first-half\nsecond-half")
    failure = app.failure("publish", topic=name, data=1, timeout=0.1)
    assert "token" in failure.detail
    assert not failure.maybe


def test_a_missing_token_file_is_named_and_awaited(world, language, sidecar, name):
    file = world.folder / "late"
    app = world.app(language, sidecar, OVERLAY_TOKEN_FILE=str(file))
    failure = app.failure("publish", topic=name, data=1, timeout=0.2)
    assert failure.detail.startswith("cannot read the token file")
    assert str(file) in failure.detail
    assert not failure.maybe
    publishing = app.start("publish", topic=name, data=1)
    until(lambda: "trying again: cannot read the token file" in app.process.log())
    file.symlink_to(sidecar.token_file)
    publishing.result(DEADLINE)


def test_a_token_file_may_have_a_byte_order_mark(world, language, sidecar, name):
    file = world.folder / "token"
    app = world.app(language, sidecar, OVERLAY_TOKEN_FILE=str(file))
    token = sidecar.token_file.read_text().strip() + "\r\n"
    file.write_text(token, "utf-8-sig")
    app.call("publish", topic=name, data=1, timeout=10)
    file.write_text(token, "utf-16")
    assert "save its file as UTF-8" in app.failure("publish", topic=name, data=1, timeout=0.2).detail


def test_no_answer_names_the_address(app, sidecar, name):
    url = sidecar.url.replace("http:", "https:")
    app.call("connect", url=url)
    failure = app.failure("publish", topic=name, data=1, timeout=0.2)
    assert f"no answer from the sidecar at {url}" in failure.detail
    assert not failure.maybe
    if app.language == "node":
        app.start("publish", topic=name, data=1)
        until(lambda: "begin its address with http://" in app.process.log())


def test_a_refused_stream_is_named_in_its_warning(relayed, relay, sidecar, name):
    relayed.call("open_watch", keys=[f"{name}/a", f"{name}/b"])
    relay.faults.extend([REFUSED] * 1000)
    sidecar.process.end()
    relayed.call("open_cache", topic=name)
    assert not relayed.call("is_current", what="cache")
    for names in [name, f"{name}/a, {name}/b"]:
        until(lambda names=names: re.search(f"connecting again for {names}: .*403", relayed.process.log()))


@pytest.mark.parametrize("language", ["threads", "asyncio"])
def test_python_does_not_take_a_list_for_one_name(app, name):
    for op, argument in [("subscribe", "topics"), ("list", "keys"), ("open_watch", "keys")]:
        assert "must be a string" in str(app.failure(op, **{argument: [[name]]}))


def test_a_renewed_token_is_followed(world, mesh, language, sidecar, name):
    permissions = ["--publish", name, "--subscribe", name]
    file = world.folder / "token"
    app = world.app(language, sidecar, OVERLAY_TOKEN_FILE=str(file))
    old = mesh.token(*permissions, "--ttl", "25s")
    new = mesh.token(*permissions)
    world.tokens.update([old, new])
    file.write_text(old + "\n")
    app.call("subscribe", topics=[name])
    events = app.start("next", count=3)
    app.call("publish", topic=name, data="before")

    # The file is renewed late, so the subscription is refused for a while.
    until(lambda: "401" in app.process.log())
    assert not app.call("is_current", what="subscription")
    assert app.failure("publish", topic=name, data="refused").status == 401
    sidecar.publish(name, "meanwhile")
    file.write_text(new + "\n")
    app.call("publish", topic=name, data="after")
    assert sorted(event["data"] for event in events.result(DEADLINE)) == ["after", "before", "meanwhile"]


def test_warnings_reach_the_log(app, name):
    app.call("subscribe", topics=[f"{name}/#"])
    app.call("publish", topic=name, data=1, sender="x" * 2000)
    for warning in ["are no wildcards here", "at most 1,024 bytes of headers"]:
        until(
            lambda warning=warning: any(
                warning in line and "DEBUG" not in line for line in app.process.log().splitlines()
            )
        )


def test_every_call_outlasts_a_busy_sidecar(relayed, relay, name):
    calls = {
        "subscribe": {"topics": [name]},
        "publish": {"topic": name, "data": 1},
        "set": {"key": name, "data": 1},
        "get": {"key": name, "timeout": DEADLINE},
        "list": {"keys": [name], "timeout": DEADLINE},
        "delete": {"key": name},
        "open_watch": {"keys": [name]},
    }
    for op, arguments in calls.items():
        relay.faults.append(BUSY)
        relayed.call(op, **arguments)
    assert [exchange.status for exchange in relay.exchanges].count(503) == len(calls)


def test_a_closed_client_has_flushed_and_ended_everything(relayed, relay, bystander, name):
    app = relayed
    witness = bystander.witness(name)
    app.call("subscribe", topics=[f"{name}.quiet"])
    app.call("open_watch", keys=[name])
    app.call("open_cache", topic=name)
    for what in ["watch", "cache"]:
        app.until_current(what)
    reading = app.start("next", count=1)
    app.call("open_publisher", topic=name)
    loss = relay.lose_next_answer()
    app.call("enqueue", events=[0])
    assert loss.has_answered.wait(DEADLINE)
    app.call("enqueue", events=list(range(1, 3000)))

    closing = app.start("close", what="client")
    loss.may_break.set()
    closing.result(DEADLINE)
    assert reading.result(DEADLINE) == []
    assert not any(app.call("is_current", what=what) for what in ["subscription", "watch", "cache"])
    assert "closed" in app.failure("publish", topic=name, data=1).detail
    assert [message["data"] for message in witness.until_messages(3000)] == list(range(3000))
    app.process.stdin.close()
    assert app.process.wait(DEADLINE) == 0


@pytest.mark.parametrize("language", ["node", "go"])
def test_a_cancelled_call_says_that_its_outcome_is_unknown(relayed, relay, sidecar, name):
    loss = relay.lose_next_answer()
    publishing = relayed.start("publish", topic=name, data=1, timeout=10 * DEADLINE)
    assert loss.has_answered.wait(DEADLINE)
    relayed.call("cancel", call=publishing.id)
    assert publishing.exception(DEADLINE).maybe


@pytest.mark.parametrize("language", ["node", "go"])
def test_a_cancelled_subscription_ends_its_reader(app, name):
    subscribing = app.start("subscribe", topics=[name])
    subscribing.result(DEADLINE)
    reading = app.start("next", count=1)
    # Node.js takes a signal when it subscribes, and Go a context when it reads.
    app.call("cancel", call=(subscribing if app.language == "node" else reading).id)
    assert reading.exception(DEADLINE) or reading.result() == []
