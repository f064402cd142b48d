"""Values, and the watched map."""

import json
import signal
import time
from concurrent.futures import wait

import pytest
from app import COMMANDS, stored
from mesh import DEADLINE, until
from relay import OddLine

SAMPLES = {
    "text": "é 🧅",
    "empty": "",
    "null": None,
    "json": {"on": [True]},
    "bytes": {"$bytes": "6162"},
    "no bytes": {"$bytes": ""},
    "../odd ?#%+é": 1,
    "large": "x" * 70_000,
    "large json": ["y" * 70_000],
}


def data(listing):
    return {key: value["data"] for key, value in listing["values"].items()}


def until_watched(app, values, is_current=True):
    return until(lambda: (seen := app.call("watched"))["current"] == is_current and data(seen) == values and seen)


def test_each_language_reads_what_the_others_set(world, sidecar, name):
    apps = [world.app(language, sidecar) for language in COMMANDS]
    for app in apps:
        app.call("open_watch", keys=[f"{name}/*"])
    expected = {}
    for writer in apps:
        for key, sample in SAMPLES.items():
            key = f"{name}/{writer.language}/{key}"
            expected[key] = stored(sample, writer.call("set", key=key, data=sample))
    for reader in apps:
        assert {key: reader.call("get", key=key, timeout=DEADLINE)["value"] for key in expected} == expected
        listing = reader.call("list", keys=[f"{name}/*"], timeout=DEADLINE)
        assert listing["values"] == expected
        watched = until_watched(reader, data(listing))
        assert (watched["values"], watched["remembers_since"]) == (expected, listing["remembers_since"])


@pytest.mark.parametrize("op", ["list", "open_watch"])
@pytest.mark.parametrize(("size", "at_once"), [(70_000, 8), (500_000, 2)])
def test_large_values_are_downloaded_several_at_once(world, language, relay, name, op, size, at_once):
    app = world.app(language, relay)
    # Small values stand between the large ones.
    expected = {f"{name}/{number:02}": str(number % 10) * (size if number % 2 else 1) for number in range(20)}
    for key, text in expected.items():
        app.call("set", key=key, data=text)

    relay.faults.append(None)
    delays = [relay.delay_next_request() for _ in range(at_once)]
    options = {"timeout": DEADLINE} if op == "list" else {}
    call = app.start(op, keys=[f"{name}/*"], **options)
    assert all(delay.has_arrived.wait(DEADLINE) for delay in delays)
    # Any download beyond the limit has time to arrive while all but one of these are answered.
    for delay in delays[1:]:
        delay.may_pass.set()
    until(lambda: sum(exchange.status == 200 for exchange in relay.requests("GET /values/")) >= at_once - 1)
    # A library that sends one at a time gets this far only after its timeouts.
    downloads = [exchange.line for exchange in relay.requests("GET /values/")]
    assert len(downloads) == len(set(downloads)) == at_once
    delays[0].may_pass.set()

    result = call.result(DEADLINE)
    if op == "list":
        assert data(result) == expected
    else:
        until_watched(app, expected)
        assert [key for key, _ in app.changes] == list(expected)


def set_values(sidecar, name, samples):
    """Returns the keys, which sort as the samples do."""
    keys = [f"{name}/{number:02}" for number in range(len(samples))]
    for key, sample in zip(keys, samples, strict=True):
        sidecar.write("PUT", f"/values/{key}", SAMPLES[sample])
    return keys


def test_downloads_that_share_the_link_share_their_timeouts(relayed, relay, sidecar, name):
    keys = set_values(sidecar, name, ["large"] * 8)
    relay.faults.append(None)
    delays = [relay.delay_next_request() for _ in keys]
    call = relayed.start("list", keys=[f"{name}/*"])
    assert all(delay.has_arrived.wait(DEADLINE) for delay in delays)
    # A single read has 5 s.
    assert not wait([call], 6).done
    for delay in delays:
        delay.may_pass.set()
    assert sorted(data(call.result(DEADLINE))) == keys


def test_closing_ends_the_callbacks_of_the_first_values(app, sidecar, name):
    pause = 0.3
    set_values(sidecar, name, ["large"] + ["text"] * 30)
    app.call("set_pause", seconds=pause)
    app.start("open_watch", keys=[f"{name}/*"])
    until(lambda: app.changes)
    app.call("close", what="client")
    # One call may have begun without having reported yet.
    allowed = len(app.changes) + 1
    time.sleep(5 * pause)
    assert len(app.changes) <= allowed


def test_a_watch_applies_what_precedes_a_failed_download(relayed, relay, sidecar, name):
    keys = set_values(sidecar, name, ["large", "text", "large", "text"])
    relay.refused_path = f"/values/{keys[2]}"
    call = relayed.start("open_watch", keys=[f"{name}/*"])
    until(lambda: len(relay.requests("GET /values?")) > 1)
    assert [key for key, _ in relayed.changes] == keys[:2]
    relay.refused_path = None
    call.result(DEADLINE)
    assert [key for key, _ in relayed.changes] == keys


@pytest.mark.parametrize(("large", "small"), [(9, 0), (1, 300)])
def test_a_watch_downloads_a_full_batch_before_its_state_comes(relayed, relay, name, large, small):
    contents = [{"object": "any", "size": 70_000}] * large + [{"data": "text"}] * small
    events = [{"type": "set", "key": f"{name}/{n}", "version": "1"} | each for n, each in enumerate(contents)]
    relay.faults.append(OddLine("\n".join(map(json.dumps, events))))
    relayed.start("open_watch", keys=[f"{name}/*"])
    until(lambda: len(relay.exchanges) > 1)
    assert relay.exchanges[1].line.startswith("GET /values/")


def test_a_watch_follows_sets_deletes_and_lifetimes(app, sidecar, name):
    kept, deleted, brief = (f"{name}/{key}" for key in ["kept", "deleted", "brief"])
    for key in [kept, deleted]:
        app.call("set", key=key, data=1)
    with sidecar.open("PUT", f"/values/{name}", "no type") as response:
        assert response.status == 200
    app.call("open_watch", keys=[f"{name}/*", name])
    untyped = app.call("get", key=name, timeout=DEADLINE)["value"]["data"]
    assert data(app.call("watched")) == {kept: 1, deleted: 1, name: untyped}
    app.call("delete", key=deleted)
    app.call("set", key=brief, data=2, ttl=3)
    until(lambda: (brief, False) in app.changes)
    until_watched(app, {kept: 1, name: untyped})
    assert sorted(app.changes[3:]) == [(brief, False), (brief, True), (deleted, False)]
    assert app.call("watched_key", key=deleted) == {"value": None, "current": True}
    assert app.call("watched_key", key=f"{name}-unwatched") == {"value": None, "current": False}


def test_a_value_without_a_type_is_an_octet_stream(app, sidecar, name):
    # Without a body, the request has no Content-Type.
    with sidecar.open("PUT", f"/values/{name}") as response:
        assert response.status == 200
    app.call("open_watch", keys=[name])
    values = [
        app.call("get", key=name, timeout=DEADLINE)["value"],
        app.call("list", keys=[name], timeout=DEADLINE)["values"][name],
        app.call("watched_key", key=name)["value"],
    ]
    assert [value["content_type"] for value in values] == 3 * ["application/octet-stream"]


def test_a_value_shows_the_end_that_nobody_chose(app, name):
    app.call("set", key=name, data=1)
    app.call("open_watch", keys=[name])
    days = [round((end - time.time()) / 86_400) for end in app.call("ends", key=name)]
    assert days == [30] * 3


def test_json_may_begin_with_a_byte_order_mark(app, sidecar, name):
    content = '\ufeff{"on": false}'.encode()
    app.call("subscribe", topics=[name])
    for method, path in [("PUT", f"/values/{name}"), ("POST", f"/topics/{name}")]:
        with sidecar.open(method, path, content, {"Content-Type": "application/json"}) as response:
            assert response.status < 300
    app.call("open_watch", keys=[name])
    found = [
        app.call("get", key=name, timeout=DEADLINE)["value"]["data"],
        data(app.call("list", keys=[name], timeout=DEADLINE))[name],
        data(app.call("watched"))[name],
        *app.data(1),
    ]
    assert found == [{"on": False}] * 4


NUMBERS = [
    1234567890123456789,
    -(2**63),
    2**53,
    2**127,
    2**53 - 1,
    1e20,
    -(2.0**60),
    6.02e23,
    0.5,
    "1234567890123456789",
]


@pytest.mark.parametrize("where", ["sidecar", "memory"])
@pytest.mark.parametrize("padding", ["", "x" * 70_000], ids=["small", "large"])
def test_a_number_keeps_its_value_and_its_type(world, language, sidecar, name, where, padding):
    app = world.app(language, sidecar) if where == "sidecar" else world.app_in_memory(language)
    sample = {"numbers": NUMBERS, "padding": padding}
    app.call("subscribe", topics=[name])
    app.call("set", key=name, data=sample)
    app.call("open_watch", keys=[name])
    app.call("publish", topic=name, data=sample)
    app.call("open_publisher", topic=name)
    app.call("enqueue", events=[sample])
    found = [
        app.call("get", key=name, timeout=DEADLINE)["value"]["data"],
        data(app.call("list", keys=[name], timeout=DEADLINE))[name],
        data(app.call("watched"))[name],
        *app.data(2),
    ]
    assert [repr(each["numbers"]) for each in found] == [repr(NUMBERS)] * 5
    if where == "sidecar":
        with sidecar.open("GET", f"/values/{name}") as response:
            assert repr(json.load(response)["numbers"]) == repr(NUMBERS)


def test_absent_unknown_and_stale_differ(world, language):
    mesh = world.mesh(values={"sources": ["revoked/*"]})
    app = world.app(language, world.sidecar(mesh))
    app.call("set", key="flag", data=True)
    until(lambda: app.call("get", key="absent", timeout=DEADLINE) == {"value": None, "current": True})
    assert app.call("get", key="flag", timeout=DEADLINE)["current"]
    assert app.failure("get", key="revoked/1").status == 503
    assert app.failure("list", keys=["revoked/*"]).status == 503
    assert app.failure("get", key="").status == 404
    app.call("open_watch", keys=["revoked/*"])
    assert app.call("watched_key", key="revoked/1") == {"value": None, "current": False}
    until(lambda: app.call("reason", what="watch") == "unknown")

    mesh.signal_daemons(signal.SIGSTOP)
    until(lambda: app.call("get", key="absent", timeout=DEADLINE) == {"value": None, "current": False})
    stale = app.call("get", key="flag", timeout=DEADLINE)
    assert (stale["value"]["data"], stale["current"]) == (True, False)


@pytest.mark.parametrize("write", [{"op": "set", "data": "first"}, {"op": "delete"}], ids=["set", "delete"])
def test_a_repeated_write_does_not_undo_a_later_one(relayed, relay, sidecar, name, write):
    loss = relay.lose_next_answer()
    writing = relayed.start(**write, key=name, timeout=DEADLINE)
    assert loss.has_answered.wait(DEADLINE)
    sidecar.write("PUT", f"/values/{name}", "later")
    sidecar.process.end()
    sidecar.start()
    loss.may_break.set()
    writing.result(DEADLINE)
    assert len(relay.exchanges) == 2
    assert relayed.call("get", key=name, timeout=DEADLINE)["value"]["data"] == "later"


def test_a_watch_is_not_current_while_its_sidecar_is_frozen(app, sidecar, bystander, name):
    app.call("set", key=name, data="old")
    app.call("open_watch", keys=[name])
    until_watched(app, {name: "old"})
    sidecar.process.freeze()
    bystander.write("PUT", f"/values/{name}", "new")
    until_watched(app, {name: "old"}, is_current=False)
    sidecar.process.thaw()
    until_watched(app, {name: "new"})


def test_a_watch_drops_lost_keys_only_once_it_is_synced_again(world, language):
    mesh = world.mesh(values={"sources": ["revoked/*"]})
    sidecar = world.sidecar(mesh)
    app = world.app(language, sidecar)
    sidecar.write("POST", "/values?complete=revoked/*", {"revoked/1": 1})
    app.call("open_watch", keys=["revoked/*"])
    before = until_watched(app, {"revoked/1": 1})

    sidecar.process.end()
    mesh.signal_daemons(signal.SIGKILL)
    sidecar.start()
    sidecar.write("PUT", "/values/revoked/2", 2)
    until(lambda: app.call("watched")["remembers_since"] > before["remembers_since"])
    until_watched(app, {"revoked/1": 1, "revoked/2": 2}, is_current=False)
    sidecar.write("POST", "/values?complete=revoked/*", {"revoked/2": 2})
    until_watched(app, {"revoked/2": 2})
    assert ("revoked/1", False) in app.changes


@pytest.mark.parametrize("items", [[], [{"key": "a"}] * 300], ids=["text", "like entries"])
def test_go_cuts_a_long_list_only_between_its_entries(world, sidecar, name, items):
    values = {f"{name}/{number}": [f"{number:04}" * 150, *items] for number in range(150)}
    app = world.app("go", sidecar)
    for key, value in values.items():
        app.call("set", key=key, data=value)
    assert data(app.call("list", keys=[f"{name}/*"], timeout=DEADLINE)) == values
