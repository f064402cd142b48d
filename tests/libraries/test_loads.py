"""Callers that miss one key share a load, unless that could give one an old value, or make one hang or fail."""

import time

import pytest
from mesh import DEADLINE, until

CAN_CANCEL = pytest.mark.parametrize("language", ["asyncio", "go", "rust"])


@pytest.fixture
def cache(app, name):
    """An application whose cache is current, has a and b, and lacks the key `hot`."""
    app.fill(name)
    app.database["hot"] = "first"
    return app


def gets(count):
    return [{"op": "cached", "key": "hot"}] * count


def start_misses(app, count):
    """Returns one call for all of them, once each is within the cache."""
    misses = app.call("stats")["misses"]
    calls = app.start("together", calls=gets(count))
    until(lambda: app.call("stats")["misses"] == misses + count)
    return calls


def overlapping_loads(app, count):
    """Returns calls with their loads. Each caller but the first loads because it has waited for too long."""
    return [app.begin_load("hot") for _ in range(count)]


def test_200_callers_share_one_load(cache):
    loads = cache.hold("hot")
    began = time.monotonic()
    calls = start_misses(cache, 200)
    until(lambda: loads)
    cache.stop_holding("hot")
    for load in loads:
        load.end()
    assert calls.result(DEADLINE) == ["first"] * 200
    # A load that takes a second is joined by another.
    assert cache.loads.count("hot") <= 1 + (time.monotonic() - began)
    assert cache.lookup("hot") == ("first", "cache")


def test_one_waiter_a_second_takes_over_from_loads_that_hang(cache):
    """A waiter may hold the lock or the last connection that the first loader needs."""
    loads = cache.hold("hot")
    began = time.monotonic()
    calls = {call.id: call for call in [cache.start("cached", key="hot") for _ in range(50)]}
    until(lambda: len(loads) >= 3)
    cache.stop_holding("hot")
    loads[2].end()
    hanging = loads[:2] + loads[3:]
    # Each loader runs in the thread and context of its own caller.
    blocked = [calls.pop(load.caller) for load in hanging]
    assert [call.result(DEADLINE) for call in calls.values()] == ["first"] * len(calls)
    assert cache.loads.count("hot") <= 1 + (time.monotonic() - began)
    for load in hanging:
        load.end()
    assert [call.result(DEADLINE) for call in blocked] == ["first"] * len(blocked)


def test_a_loader_may_read_its_own_key(cache):
    call, load = cache.begin_load("hot")
    load.end("reenter")
    assert call.result(DEADLINE) == "first"
    assert cache.lookup("hot") == ("first", "cache")


@pytest.mark.parametrize("how", ["fail", "panic"])
def test_only_its_own_caller_gets_the_failure_of_a_load(cache, how):
    call, load = cache.begin_load("hot")
    waiters = start_misses(cache, 20)
    load.end(how)
    assert call.exception(DEADLINE)
    assert waiters.result(DEADLINE) == ["first"] * 20
    assert cache.lookup("hot") == ("first", "cache")


def test_each_caller_gets_an_error_of_its_own_load(cache):
    loads = cache.hold("absent")
    calls = [cache.start("cached", key="absent") for _ in range(20)]
    until(lambda: loads)
    cache.stop_holding("absent")
    for load in loads:
        load.end()
    assert all("no such row" in str(call.exception(DEADLINE)) for call in calls)
    assert cache.loads.count("absent") == 20


@pytest.mark.parametrize("how", ["fail", "panic"])
@pytest.mark.parametrize("failing", [0, 1], ids=["earlier", "later"])
def test_a_success_is_kept_after_an_overlapping_load_has_failed(cache, failing, how):
    loads = overlapping_loads(cache, 2)
    call, load = loads.pop(failing)
    load.end(how)
    assert call.exception(DEADLINE)
    call, load = loads.pop()
    load.end()
    assert call.result(DEADLINE) == "first"
    assert cache.lookup("hot") == ("first", "cache")


def test_a_slower_load_does_not_turn_the_value_back(cache):
    slow_call, slow_load = cache.begin_load("hot")
    cache.database["hot"] = "second"
    assert cache.call("cached", key="hot") == "second"
    slow_load.end()
    slow_call.result(DEADLINE)
    assert cache.lookup("hot") == ("second", "cache")


def test_a_later_load_shows_no_value_that_the_next_read_would_take_back(cache):
    early_call, early_load = cache.begin_load("hot")
    cache.database["hot"] = "second"
    late_call, late_load = cache.begin_load("hot")
    early_load.end()
    assert early_call.result(DEADLINE) == "first"
    late_load.end()
    assert (late_call.result(DEADLINE), cache.call("cached", key="hot")) != ("second", "first")


def test_a_waiter_from_before_an_invalidation_shows_no_value_that_the_next_read_would_take_back(cache, sidecar, name):
    _, load = cache.begin_load("hot")
    waiter = start_misses(cache, 1)
    cache.database["hot"] = "second"
    sidecar.publish(name, ["hot"])
    cache.until_cached("hot", "second")
    # The invalidation of this write is still under way.
    cache.database["hot"] = "third"
    load.end("fail")
    assert (*waiter.result(DEADLINE), cache.call("cached", key="hot")) != ("third", "second")


@CAN_CANCEL
def test_nobody_fails_because_the_loading_caller_gives_up(cache):
    began = time.monotonic()
    call, _ = cache.begin_load("hot")
    loads = cache.hold("hot")
    waiters = start_misses(cache, 50)
    cache.call("cancel", call=call.id)
    assert call.exception(DEADLINE)
    until(lambda: loads)
    cache.until_cached("a", "old")
    cache.stop_holding("hot")
    for load in loads:
        load.end()
    assert waiters.result(DEADLINE) == ["first"] * 50
    assert cache.loads.count("hot") <= 2 + (time.monotonic() - began)
    assert cache.lookup("hot") == ("first", "cache")


@CAN_CANCEL
def test_nobody_fails_because_a_waiter_gives_up(cache):
    call, load = cache.begin_load("hot")
    loads = cache.hold("hot")
    impatient, patient = (start_misses(cache, 1) for _ in range(2))
    cache.call("cancel", call=impatient.id)
    assert impatient.exception(DEADLINE)
    cache.stop_holding("hot")
    load.end()
    assert call.result(DEADLINE) == "first"
    assert cache.lookup("hot") == ("first", "cache")
    for late in loads:
        late.end()
    assert patient.result(DEADLINE) == ["first"]


@pytest.mark.parametrize("cause", ["its own", "a message", "an unknown message"])
def test_a_caller_shares_no_load_from_before_an_invalidation(cache, sidecar, name, cause):
    early_call, early_load = cache.begin_load("hot")
    cache.database["hot"] = "second"
    if cause == "its own":
        invalidating = cache.start("invalidate", keys=["hot", "a"])
    else:
        sidecar.publish(name, ["hot", "a"] if cause == "a message" else "all")
    until(lambda: cache.lookup("a")[0] == "new")

    loads = cache.hold("hot")
    late_call = start_misses(cache, 1)
    early_load.end()
    assert early_call.result(DEADLINE) == "first"
    until(lambda: loads or late_call.done())
    cache.stop_holding("hot")
    for load in loads:
        load.end()
    assert late_call.result(DEADLINE) == ["second"]
    if cause == "its own":
        invalidating.result(DEADLINE)
    assert cache.call("cached", key="hot") == "second"


def test_a_caller_shares_no_load_that_is_older_than_the_lifetime(app, name):
    ttl = 0.1
    app.call("open_cache", topic=name, ttl=ttl)
    app.until_current("cache")
    app.database["hot"] = "first"
    early_call, early_load = app.begin_load("hot")
    app.database["hot"] = "second"
    expired_at = time.monotonic() + ttl
    until(lambda: time.monotonic() > expired_at)
    late_call = start_misses(app, 1)
    early_load.end()
    assert early_call.result(DEADLINE) == "first"
    assert late_call.result(DEADLINE) == ["second"]


def test_an_invalidation_of_another_key_does_not_discard_a_load(cache, sidecar, name):
    call, load = cache.begin_load("hot")
    sidecar.publish(name, ["a"])
    cache.until_cached("a", "new")
    load.end()
    assert call.result(DEADLINE) == "first"
    assert cache.lookup("hot") == ("first", "cache")


def test_closing_the_cache_leaves_no_waiter_hanging(cache):
    cache.begin_load("hot")
    # On a slow machine, a waiter takes over before all have come. Its load must not fill the cache.
    loads = cache.hold("hot")
    waiters = start_misses(cache, 20)
    cache.call("close", what="cache")
    cache.stop_holding("hot")
    for load in loads:
        load.end()
    assert waiters.result(DEADLINE) == ["first"] * 20
