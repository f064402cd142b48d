"""`get_many` is `get` for each key, with one call of a loader for those that it must load itself."""

import time

import pytest
from mesh import DEADLINE, until


@pytest.fixture
def cache(world, language, name):
    """An application whose cache has a and b. The database has newer rows for those, and c, d and e."""
    app = world.app_in_memory(language)
    app.fill(name, has_load_many=True)
    app.database.update(dict.fromkeys("cde", "new"))
    return app


def begin_batch(app, keys, held):
    """Returns a call of `get_many`, and its batch with the key `held`, which waits."""
    loads = app.hold(held)
    call = app.start("cached_many", keys=list(keys))
    until(lambda: loads)
    app.stop_holding(held)
    return call, loads[0]


def start_miss(app, **call):
    (misses,) = app.counts("misses")
    started = app.start(**call)
    until(lambda: app.counts("misses") > [misses])
    return started


def test_200_cold_keys_take_one_load(app, name):
    app.fill(name, has_load_many=True)
    cold = {f"key {number}": f"row {number}" for number in range(200)}
    app.database.update(cold)
    hits, misses, loads = app.counts("hits", "misses", "loads")
    for _ in range(2):
        assert app.call("cached_many", keys=["a", *cold, "a", "key 7"]) == {"a": "old"} | cold
    assert app.batches == [sorted(cold)]
    assert app.counts("hits", "misses", "loads") == [hits + 202, misses + 200, loads + 1]
    assert app.lookup("key 7") == ("row 7", "cache")
    assert app.call("cached_many", keys=[]) == {}


def test_without_its_loader_it_gets_each_key(world, language, name):
    app = world.app_in_memory(language)
    app.fill(name)
    app.database.update(c="new", d="new")
    assert app.call("cached_many", keys=list("cadc")) == {"a": "old", "c": "new", "d": "new"}
    assert app.loads == list("abcd")
    assert "no such row" in str(app.failure("cached_many", keys=["a", "absent"]))


def test_a_key_that_the_loader_leaves_out_is_absent_but_not_for_get_or_later(cache):
    call, batch = begin_batch(cache, ["c", "absent"], "c")
    waiter = start_miss(cache, op="cached", key="absent")
    batch.end()
    assert call.result(DEADLINE) == {"c": "new"}
    assert "no such row" in str(waiter.exception(DEADLINE))
    cache.database["absent"] = "inserted"
    assert cache.call("cached_many", keys=["absent"]) == {"absent": "inserted"}


def test_a_key_that_the_loader_adds_to_a_whole_result_is_ignored(cache):
    call, batch = begin_batch(cache, "c", "c")
    batch.value["d"] = "unasked"
    batch.end()
    assert call.result(DEADLINE) == {"c": "new"}
    assert cache.lookup("d") == ("new", "database")


def test_a_key_in_another_spelling_is_not_taken_for_absent(cache, language):
    cache.database["ID-1"] = "new"
    call, batch = begin_batch(cache, ["c", "ID-1"], "c")
    batch.value["id-1"] = batch.value.pop("ID-1")
    batch.end()
    if language == "rust":
        # Its error is the loader's own type, so it asks the other loader.
        assert call.result(DEADLINE) == {"c": "new", "ID-1": "new"}
        message = cache.process.log()
    else:
        message = str(call.exception(DEADLINE))
    assert 'lacks the key "ID-1" and adds "id-1"' in message
    assert cache.call("cached_many", keys=["ID-1", "id-1"]) == {"ID-1": "new"}


@pytest.mark.parametrize("is_current", [True, False], ids=["current", "outage"])
def test_50_callers_share_the_absence_of_a_row(cache, is_current):
    cache.call("set_current", is_current=is_current)
    page = ["c", "d", "deleted"]
    reads = sum(cache.counts("misses", "bypassed"))
    batches = cache.hold("deleted")
    began = time.monotonic()
    calls = cache.start("together", calls=[{"op": "cached_many", "keys": page}] * 50)
    until(lambda: batches and sum(cache.counts("misses", "bypassed")) == reads + 50 * len(page))
    cache.stop_holding("deleted")
    for batch in batches:
        batch.end()
    assert calls.result(DEADLINE) == [{"c": "new", "d": "new"}] * 50
    # In an outage, they share the next load. One that takes a second is joined by another.
    assert cache.loads.count("deleted") <= (1 if is_current else 2) + (time.monotonic() - began) < 50


def test_after_an_absence_no_read_goes_back_to_the_row_of_a_slower_load(cache):
    slow_call, slow_batch = begin_batch(cache, "c", "c")
    del cache.database["c"]
    assert cache.call("cached_many", keys=["c"]) == {}
    slow_batch.end()
    slow_call.result(DEADLINE)
    assert cache.call("cached_many", keys=["c"]) == {}


def test_an_invalidation_discards_only_its_own_key(cache):
    call, batch = begin_batch(cache, "cd", "c")
    cache.database.update(c="newer", d="newer")
    cache.call("invalidate", keys=["c"])
    batch.end()
    assert call.result(DEADLINE) == {"c": "new", "d": "new"}
    assert [cache.lookup(key) for key in "cd"] == [("newer", "database"), ("new", "cache")]


def test_it_loads_its_own_keys_before_it_waits_for_others(cache):
    first_call, first_batch = begin_batch(cache, "cd", "c")
    cache.database["d"] = "newer"
    second_call, second_batch = begin_batch(cache, "de", "e")
    assert cache.batches == [["c", "d"], ["e"]]
    first_batch.end()
    assert first_call.result(DEADLINE) == {"c": "new", "d": "new"}
    second_batch.end()
    assert second_call.result(DEADLINE) == {"d": "new", "e": "new"}
    assert len(cache.batches) == 2


@pytest.mark.parametrize("how", ["fail", "panic", "hang"])
def test_a_batch_in_trouble_fails_nobody_else(cache, how):
    call, batch = begin_batch(cache, "cde", "c")
    single = start_miss(cache, op="cached", key="c")
    page = start_miss(cache, op="cached_many", keys=list("ade"))
    if how != "hang":
        batch.end(how)
        assert call.exception(DEADLINE)
    assert single.result(DEADLINE) == "new"
    assert page.result(DEADLINE) == {"a": "old", "d": "new", "e": "new"}


def test_a_call_that_fails_hands_over_the_keys_that_it_waited_for(cache):
    _, load = cache.begin_load("c")
    call, batch = begin_batch(cache, "cd", "d")
    waiter = start_miss(cache, op="cached", key="c")
    load.end("panic")
    batch.end("fail")
    assert call.exception(DEADLINE)
    assert waiter.result(DEADLINE) == "new"
