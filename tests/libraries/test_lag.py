"""An application that is more than 5 s behind its sidecar is not current, and one that keeps up is."""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from mesh import DEADLINE, PACK, until

BACKLOG = 150
# At this pace, the backlog outlasts each test.
PAUSE = 0.5
# The age of current data that overlay-daemon/docs/promises.md allows.
BOUND = 15


def change_many_values(sidecar, prefix):
    sidecar.write("POST", "/values", {f"{prefix}/{number}": number for number in range(BACKLOG)})


@pytest.mark.parametrize("has_sidecar", [True, False], ids=["with a sidecar", "without"])
def test_a_watch_with_a_slow_callback_does_not_call_a_deleted_key_current(app, sidecar, bystander, name, has_sidecar):
    key = f"{name}/key"
    clock = bystander.witness(name)
    app.call("set", key=key, data="granted")
    app.call("open_watch", keys=[f"{name}/*"])
    app.until_current("watch")
    app.call("set_pause", seconds=PAUSE)
    change_many_values(sidecar, name)
    until(lambda: len(app.changes) > 1)
    sidecar.write("DELETE", f"/values/{key}")
    if not has_sidecar:
        sidecar.process.end()
    clock.outlast_deadline()

    answer = app.call("watched_key", key=key)
    assert not (answer["current"] and answer["value"])
    # The map does not run ahead of its callbacks.
    watched = app.call("watched")["values"]
    assert len(watched) <= len(app.changes) + 1 < BACKLOG

    app.call("set_pause", seconds=0)
    if not has_sidecar:
        sidecar.start()
    until(lambda: app.call("watched_key", key=key) == {"value": None, "current": True})
    expected = [(key, True), (key, False), *((f"{name}/{number}", True) for number in range(BACKLOG))]
    assert sorted(app.changes) == sorted(expected)


def test_a_watch_is_not_current_after_slow_first_callbacks(app, sidecar, bystander, name):
    key = f"{name}/key"
    clock = bystander.witness(name)
    sidecar.write("POST", "/values", {f"{name}/{number}": number for number in range(24)})
    app.call("set_pause", seconds=PAUSE)
    opening = app.start("open_watch", keys=[f"{name}/*"])
    until(lambda: app.changes)
    sidecar.write("PUT", f"/values/{key}", "new")
    sidecar.process.freeze()
    clock.outlast_deadline()
    opening.result(DEADLINE)
    assert not app.call("is_current", what="watch")
    sidecar.process.thaw()
    until(lambda: (answer := app.call("watched_key", key=key))["current"] and answer["value"])


# TLS has a buffer of its own.
@pytest.mark.parametrize(
    ("backlog", "scheme"),
    [("small messages", "http"), ("large messages", "http"), ("large messages", "https"), ("one pack", "http")],
)
@pytest.mark.slow
def test_a_subscriber_with_a_backlog_is_not_current(relayed, relay, sidecar, name, backlog):
    clock = sidecar.witness(f"{name}.quiet")
    relayed.call("subscribe", topics=[name])
    # The large ones are more than the library reads ahead, and more than the sockets hold.
    events = [[number, "x" * (200_000 if backlog == "large messages" else 1)] for number in range(40)]
    had = []
    if backlog == "one pack":
        sidecar.publish(name, events, PACK)
    else:
        for number, event in enumerate(events):
            sidecar.publish(name, event)
            if number % 5 == 0:
                had += relayed.call("next", count=1)

    # It goes on reading, one message for each heartbeat.
    for heartbeats in range(12):
        count = clock.heartbeats()
        until(lambda count=count: clock.heartbeats() > count)
        had += relayed.call("next", count=1)
        assert heartbeats < 7 or not had[-1]["current"]
    had += relayed.call("next", count=len(events) - len(had))
    assert [event["data"][0] for event in had] == list(range(len(events)))
    relayed.start("next", count=1)
    relayed.until_current("subscription")
    assert len(relay.requests("GET")) <= 4


@pytest.mark.slow
def test_a_subscriber_that_falls_behind_slowly_stops_being_current(relayed, relay, sidecar, name):
    clock = sidecar.witness(f"{name}.quiet")
    relayed.call("subscribe", topics=[name])
    # For each message, the number of heartbeats before it.
    published = []

    # It reads two of every three messages.
    def is_far_behind():
        for _ in range(3):
            sidecar.publish(name, len(published))
            published.append(clock.heartbeats())
        heartbeats = clock.heartbeats()
        event = relayed.call("next", count=2)[-1]
        assert event["data"] == len(published) * 2 // 3 - 1
        is_late = heartbeats - published[event["data"] + 1] >= 8
        assert not (is_late and event["current"])
        return is_late

    until(is_far_behind)
    assert len(relay.requests("GET")) <= 4


def until_steadily_true(clock, is_current):
    """Waits until the function has returned true each time for longer than a deadline lasts."""
    since = clock.heartbeats()

    def has_lasted():
        nonlocal since
        if not is_current():
            since = clock.heartbeats()
        return clock.heartbeats() >= since + 9

    until(has_lasted)


@pytest.mark.parametrize(("unread", "scheme"), [(0, "http"), (3, "http"), (3, "https")])
@pytest.mark.slow
def test_a_subscriber_that_keeps_up_with_a_busy_topic_stays_current(relayed, relay, sidecar, name, unread):
    """A busy topic has no heartbeats. With unread messages, the reader never has to wait for one either."""
    clock = sidecar.witness(f"{name}.quiet")
    relayed.call("subscribe", topics=[name])
    for _ in range(unread):
        sidecar.publish(name, "unread")

    def is_current():
        sidecar.publish(name, "busy")
        return relayed.call("next", count=1)[0]["current"]

    until_steadily_true(clock, is_current)
    assert len(relay.requests("GET")) == 1


# Go reads its sockets whatever the other goroutines do.
@pytest.mark.parametrize("language", ["threads", "asyncio", "node"])
@pytest.mark.slow
def test_a_busy_program_that_keeps_up_with_large_messages_stays_current(app, sidecar, name):
    """Each time that the library gets to read its socket, much has arrived."""
    clock = sidecar.witness(f"{name}.quiet")
    app.call("subscribe", topics=[name])
    app.start("discard_events")
    app.start("stay_busy")
    has_ended = threading.Event()

    def publish():
        while not has_ended.wait(0.03):
            sidecar.publish(name, "x" * 40_000)

    with ThreadPoolExecutor(2) as pool:
        publishers = [pool.submit(publish) for _ in range(2)]
        try:
            until_steadily_true(clock, lambda: app.call("is_current", what="subscription"))
        finally:
            has_ended.set()
    for publisher in publishers:
        publisher.result()


@pytest.mark.slow
def test_a_watch_that_keeps_up_with_a_busy_key_stays_current(relayed, relay, sidecar, name):
    clock = sidecar.witness(name)
    relayed.call("open_watch", keys=[name])
    relayed.call("set_pause", seconds=0.02)
    numbers = itertools.count()

    def is_current():
        sidecar.write("PUT", f"/values/{name}", next(numbers))
        return relayed.call("is_current", what="watch")

    until_steadily_true(clock, is_current)
    assert len(relay.requests("GET")) == 1


def test_busy_readers_of_a_cache_get_no_value_beyond_the_bound(app, sidecar, name):
    app.fill(name)
    readings = [app.start("read_while", key="a", value="old") for _ in range(16)]
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda number: sidecar.publish(name, [f"other {number}"]), range(300)))
    sidecar.publish(name, ["a"])
    accepted = time.time()

    last_reads = [last_read for reading in readings if (last_read := reading.result(DEADLINE))]
    assert max(last_reads) < accepted + BOUND
    app.until_cached("a", "new")
