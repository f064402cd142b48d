"""While a cache is not current, callers share only a load that began after their call."""

import time

import pytest
from mesh import DEADLINE, until


@pytest.fixture
def away(world, language, name):
    """An application whose cache is not current. It has no sidecar, so that the tests are quick."""
    app = world.app_in_memory(language)
    app.call("open_cache", topic=name, has_load_many=True)
    app.call("set_current", is_current=False)
    app.database["hot"] = "first"
    return app


def start_reads(app, count, call=None):
    """Returns one call for all of them, once each is within the cache."""
    call = call or {"op": "cached", "key": "hot"}
    (bypassed,) = app.counts("bypassed")
    calls = app.start("together", calls=[call] * count)
    until(lambda: app.counts("bypassed") == [bypassed + count * len(call.get("keys", ["hot"]))])
    return calls


def seconds_since(began):
    """A load that takes a second is joined by another."""
    return int(time.monotonic() - began)


@pytest.mark.parametrize("cause", ["no sidecar", "closed", "no relay"])
def test_callers_share_the_next_load(app, sidecar, name, cause):
    app.call("open_cache", topic=name, require_relay=cause == "no relay")
    if cause == "no sidecar":
        sidecar.process.end()
    if cause == "closed":
        app.call("close", what="cache")
    app.until_current("cache", False)
    app.database["hot"] = "first"
    began = time.monotonic()
    early_call, early_load = app.begin_load("hot")
    app.database["hot"] = "second"
    loads = app.hold("hot")
    calls = start_reads(app, 100)
    early_load.end()
    assert early_call.result(DEADLINE) == "first"
    until(lambda: loads)
    app.stop_holding("hot")
    for load in loads:
        load.end()
    assert calls.result(DEADLINE) == ["second"] * 100
    assert app.loads.count("hot") <= 2 + seconds_since(began) < 100
    assert app.lookup("hot") == ("second", "database")


def test_slow_loads_of_a_key_begin_once_a_second_however_many_callers_come(away):
    loads = away.hold("hot")
    began = time.monotonic()
    calls = []

    def has_five_loads():
        calls.append(away.start("cached", key="hot"))
        return len(loads) >= 5

    until(has_five_loads)
    # A timer may be a millisecond early.
    assert len(loads) <= 1 + 1.01 * (time.monotonic() - began)
    away.stop_holding("hot")
    assert away.call("cached", key="hot") == "first"
    # That load began after all calls, so it has served those who waited for the slow ones.
    loaders = {load.caller for load in loads}
    assert {call.result(DEADLINE) for call in calls if call.id not in loaders} == {"first"}


def test_a_caller_shares_no_load_that_has_begun(away):
    _, first = away.begin_load("hot")
    loads = away.hold("hot")
    early_calls = start_reads(away, 1)
    first.end()
    until(lambda: loads)
    away.stop_holding("hot")
    away.database["hot"] = "second"
    late_calls = start_reads(away, 5)
    loads[0].end()
    assert (early_calls.result(DEADLINE), late_calls.result(DEADLINE)) == (["first"], ["second"] * 5)


@pytest.mark.parametrize("how", ["fail", "panic", "hang"])
@pytest.mark.parametrize("position", ["running", "shared"])
def test_a_load_in_trouble_fails_nobody_else(away, position, how):
    call, load = away.begin_load("hot")
    loads = away.hold("hot")
    calls = {each.id: each for each in [away.start("cached", key="hot") for _ in range(10)]}
    until(lambda: away.counts("bypassed") == [11])
    if position == "shared":
        load.end()
        until(lambda: loads)
        load = loads.pop(0)
        call = calls.pop(load.caller)
    away.stop_holding("hot")
    if how != "hang":
        load.end(how)
        assert call.exception(DEADLINE)
    for other in loads:
        other.end()
    assert [each.result(DEADLINE) for each in calls.values()] == ["first"] * len(calls)


@pytest.mark.parametrize("language", ["asyncio", "go", "rust"])
def test_nobody_hangs_because_all_waiters_have_given_up(away):
    call, load = away.begin_load("hot")
    away.hold("hot")
    impatient = start_reads(away, 1)
    away.call("cancel", call=impatient.id)
    assert impatient.exception(DEADLINE)
    away.stop_holding("hot")
    load.end()
    assert [call.result(DEADLINE), away.call("cached", key="hot")] == ["first"] * 2


def test_a_loader_may_read_its_own_key(away):
    call, load = away.begin_load("hot")
    load.end("reenter")
    assert call.result(DEADLINE) == "first"


def test_pages_share_the_next_batch(away):
    keys = ["hot", *map(str, range(50))]
    away.database.update(dict.fromkeys(keys, "first"))
    page = {"op": "cached_many", "keys": keys}
    loads = away.hold("hot")
    began = time.monotonic()
    early_call = start_reads(away, 1, page)
    until(lambda: loads)
    away.database.update(dict.fromkeys(keys, "second"))
    calls = start_reads(away, 20, page)
    away.stop_holding("hot")
    for load in loads:
        load.end()
    assert early_call.result(DEADLINE) == [dict.fromkeys(keys, "first")]
    assert calls.result(DEADLINE) == [dict.fromkeys(keys, "second")] * 20
    assert len(away.batches) <= 2 + 6 * seconds_since(began)


def test_a_shared_load_shows_no_value_that_the_next_read_would_take_back(away):
    call, load = away.begin_load("hot")
    loads = away.hold("hot")
    late_call = start_reads(away, 1)
    load.end()
    until(lambda: loads)
    away.stop_holding("hot")
    away.call("set_current", is_current=True)
    away.until_cached("hot", "first")
    # The load selects its row only now, and the invalidation of that write is still under way.
    away.database["hot"] = loads[0].value = "second"
    loads[0].end()
    assert (call.result(DEADLINE), late_call.result(DEADLINE)) == ("first", ["second"])
    assert away.call("cached", key="hot") == "second"
