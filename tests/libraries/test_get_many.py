"""`get_many` is `get` for each key, with one call of a loader for those that it must load itself."""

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


def test_a_key_that_the_loader_leaves_out_is_absent_and_one_that_it_adds_is_ignored(cache):
    call, batch = begin_batch(cache, ["c", "absent"], "c")
    waiter = start_miss(cache, op="cached", key="absent")
    batch.value["d"] = "unasked"
    batch.end()
    assert call.result(DEADLINE) == {"c": "new"}
    assert "no such row" in str(waiter.exception(DEADLINE))
    cache.database["absent"] = "inserted"
    assert cache.call("cached_many", keys=["absent", "d"]) == {"absent": "inserted", "d": "new"}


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
