"""How a cache sends its invalidations: packed, split, and again after a failure."""

import json

import pytest
from mesh import DEADLINE, until
from relay import BUSY, INVALID, REFUSED, UNAUTHORIZED

CLEAR = {"clear": True}
MAX_MESSAGE_BYTES = 256 << 10


@pytest.fixture
def witness(bystander, name):
    return bystander.witness(name)


@pytest.fixture
def writer(relayed, name):
    """An application behind the relay. Its cache is connected, so all further requests are invalidations."""
    relayed.fill(name)
    return relayed


def long_keys(count, length):
    return [f"{number:0{length}}" for number in range(count)]


def until_all_arrived(witness, keys):
    until(lambda: len(witness.invalidated()) >= len(keys))
    has_each_once = sorted(witness.invalidated()) == sorted(keys)
    assert has_each_once


def test_an_invalidation_that_fails_in_an_outage_is_sent_after_it(world, app, sidecar, bystander, witness, name):
    other = world.app(app.language, bystander)
    for replica in [app, other]:
        replica.fill(name)
    sidecar.process.end()
    failure = app.failure("invalidate", keys=["a"], timeout=0.5)
    # In Rust, the application sets this limit with tokio, whose error it gets.
    assert app.language == "rust" or "no answer from the sidecar" in failure.detail
    witness.outlast_deadline()
    sidecar.start()
    until_all_arrived(witness, ["a"])
    other.until_cached("a", "new")
    other.until_cached("b", "old")


def test_an_invalidation_outlasts_an_expired_token(world, language, sidecar, witness, name):
    file = world.folder / "token"
    file.write_text("expired")
    app = world.app(language, sidecar, OVERLAY_TOKEN_FILE=str(file))
    app.call("open_cache", topic=name)
    app.failure("invalidate", keys=["a"], timeout=2)
    file.write_text(sidecar.token_file.read_text())
    until_all_arrived(witness, ["a"])


def test_an_invalidation_outlasts_the_refusal_of_a_fixed_token(relayed, relay, witness, name):
    relayed.call("connect", token=relay.token_file.read_text())
    relayed.fill(name)
    relay.faults.append(UNAUTHORIZED)
    assert relayed.failure("invalidate", keys=["a"]).status == 401
    until_all_arrived(witness, ["a"])


@pytest.mark.parametrize("language", ["asyncio", "node", "go"])
def test_an_invalidation_whose_caller_gives_up_is_still_sent(writer, relay, witness):
    relay.faults.extend([BUSY] * 1000)
    call = writer.start("invalidate", keys=["a"])
    until(relay.published)
    writer.call("cancel", call=call.id)
    assert call.exception(DEADLINE)
    relay.faults.clear()
    until_all_arrived(witness, ["a"])


def test_a_caller_does_not_fail_because_another_has_run_out_of_time(writer, relay, witness):
    relay.faults.extend([BUSY] * 1000)
    hasty = writer.start("invalidate", keys=["hasty"], timeout=1.5)
    until(relay.published)
    patient = writer.start("invalidate", keys=["patient"], timeout=DEADLINE)
    assert hasty.exception(DEADLINE)
    relay.faults.clear()
    patient.result(DEADLINE)
    until(lambda: set(witness.invalidated()) == {"hasty", "patient"})


def test_a_request_that_outlasts_its_caller_is_published_once(writer, relay, witness):
    loss = relay.lose_next_answer()
    writer.failure("invalidate", keys=["a"], timeout=0.5)
    assert loss.has_answered.wait(DEADLINE)
    loss.may_break.set()
    writer.call("invalidate", keys=["b"], timeout=DEADLINE)
    until(lambda: "b" in witness.invalidated())
    assert witness.invalidated() == ["a", "b"]


@pytest.mark.parametrize("refusal", [INVALID, REFUSED])
def test_a_refused_invalidation_is_not_sent_again(writer, relay, witness, refusal):
    relay.faults.append(refusal)
    assert writer.failure("invalidate", keys=["a"]).status in (400, 403)
    writer.call("invalidate", keys=["b"])
    writer.call("close", what="client")
    assert relay.published() == [["a"], ["b"]]


def test_an_invalid_key_does_not_spoil_the_keys_of_others(writer, relay, witness):
    delay = relay.delay_next_request()
    calls = [writer.start("invalidate", keys=["a"])]
    assert delay.has_arrived.wait(DEADLINE)
    calls.append(writer.start("invalidate", keys=["b"]))
    assert writer.failure("invalidate", keys=["\ud800"]).is_invalid
    delay.may_pass.set()
    for call in calls:
        call.result(DEADLINE)
    until_all_arrived(witness, ["a", "b"])


def test_a_key_that_is_invalidated_during_its_request_is_sent_again(writer, relay, witness):
    """Another replica may have loaded the key between the first message and the second write."""
    loss = relay.lose_next_answer()
    first = writer.start("invalidate", keys=["a"], timeout=DEADLINE)
    assert loss.has_answered.wait(DEADLINE)
    second = writer.start("invalidate", keys=["a", "b"], timeout=DEADLINE)
    until(lambda: writer.lookup("b")[0] == "new")
    loss.may_break.set()
    for call in [first, second]:
        call.result(DEADLINE)
    until(lambda: "b" in witness.invalidated())
    assert witness.invalidated().count("a") >= 2


def test_a_call_returns_only_once_its_own_keys_are_accepted(writer, relay):
    delays = [relay.delay_next_request() for _ in range(2)]
    first = writer.start("invalidate", keys=["a"], timeout=DEADLINE)
    assert delays[0].has_arrived.wait(DEADLINE)
    second = writer.start("invalidate", keys=["b"], timeout=DEADLINE)
    until(lambda: writer.lookup("b")[0] == "new")
    delays[0].may_pass.set()
    first.result(DEADLINE)
    assert delays[1].has_arrived.wait(DEADLINE)
    writer.lookup("a")
    assert not second.done()
    delays[1].may_pass.set()
    second.result(DEADLINE)


def test_overlapping_invalidations_are_packed(writer, relay, witness):
    # Each call needs a thread there.
    keys = long_keys(500 if writer.language == "threads" else 8000, 10)
    sockets = writer.process.sockets()
    delay = relay.delay_next_request()
    calls = [{"op": "invalidate", "keys": [key], "timeout": 2 * DEADLINE} for key in [*keys, "a"]]
    invalidating = writer.start("together", calls=calls)
    assert delay.has_arrived.wait(DEADLINE)
    until(lambda: writer.lookup("a")[0] == "new")
    assert len(relay.published()) == 1
    assert writer.process.sockets() <= sockets + 5
    delay.may_pass.set()

    invalidating.result(2 * DEADLINE)
    until_all_arrived(witness, [*keys, "a"])
    assert len(relay.published()) <= len(keys) / 5


@pytest.mark.parametrize("letter", ["x", "é", "\n"], ids=["ascii", "two bytes", "escaped"])
def test_30000_keys_are_split(writer, relay, witness, letter):
    keys = [key + letter * 30 for key in long_keys(30_000, 10)]
    writer.call("invalidate", keys=keys, timeout=DEADLINE)
    assert sum(len(json.loads(each.body)) for each in relay.requests("POST") if each.status == 200) == len(keys)
    assert max(len(exchange.body) for exchange in relay.exchanges) <= MAX_MESSAGE_BYTES
    until_all_arrived(witness, keys)


def test_a_message_that_is_too_large_for_a_proxy_is_halved(writer, relay, witness):
    relay.max_body = 3000
    keys = long_keys(1000, 10)
    writer.call("invalidate", keys=keys, timeout=DEADLINE)
    until_all_arrived(witness, keys)


def test_a_key_that_fits_into_no_message_empties_the_other_caches(world, language, app, bystander, name):
    other = world.app(language, bystander)
    other.fill(name)
    app.call("open_cache", topic=name)
    app.call("invalidate", keys=["x" * 600_000], timeout=DEADLINE)
    app.call("invalidate", keys=["a"])
    other.until_cached("a", "new")
    other.until_cached("b", "old")
    app.call("invalidate", keys=["x" * (1 << 20)], timeout=DEADLINE)
    other.until_cached("b", "new")


@pytest.mark.parametrize(("count", "length"), [(140_000, 6), (200, 100_000)], ids=["many keys", "many bytes"])
def test_one_message_replaces_the_waiting_keys_beyond_their_bound(app, sidecar, witness, name, count, length):
    app.call("open_cache", topic=name)
    sidecar.process.end()
    keys = long_keys(count, length)
    for part in range(4):
        app.failure("invalidate", keys=keys[part::4], timeout=0.1)
    sidecar.start()
    app.call("invalidate", keys=["last"], timeout=DEADLINE)
    until(lambda: CLEAR in [message["data"] for message in witness.messages()])
    app.call("close", what="client")
    assert len(witness.invalidated()) < count / 2


def test_it_counts_the_keys_that_are_not_accepted_yet(writer, relay):
    relay.max_body = 8
    relay.faults.extend([BUSY] * 1000)
    writer.failure("invalidate", keys=["a", "b", "c"], timeout=0.5)
    until(relay.published)
    writer.failure("invalidate", keys=["d"], timeout=0.1)
    assert writer.counts("unsent_keys") == [4]
    relay.faults.clear()
    until(lambda: writer.counts("unsent_keys") == [0])

    relay.max_body = 100
    relay.faults.append(REFUSED)
    writer.failure("invalidate", keys=["a"])
    assert writer.counts("unsent_keys") == [0]
    relay.faults.extend([BUSY] * 1000)
    writer.failure("clear", timeout=0.1)
    assert writer.counts("unsent_keys") == [1]


def test_closing_the_client_waits_for_a_pending_invalidation(writer, relay, witness):
    relay.faults.append(BUSY)
    writer.start("invalidate", keys=["a"])
    until(relay.published)
    writer.start("close_and_exit")
    assert writer.process.wait(DEADLINE) == 0
    until_all_arrived(witness, ["a"])


@pytest.mark.parametrize("is_cache_closed", [False, True], ids=["open cache", "closed cache"])
def test_closing_the_client_sends_the_keys_of_a_failed_invalidation(writer, relay, witness, is_cache_closed):
    relay.faults.extend([BUSY] * 1000)
    writer.failure("invalidate", keys=["a"], timeout=0.5)
    if is_cache_closed:
        writer.call("close", what="cache")
    relay.faults.clear()
    writer.start("close_and_exit")
    assert writer.process.wait(DEADLINE) == 0
    until_all_arrived(witness, ["a"])


# Go runs nothing when `main` returns.
@pytest.mark.parametrize("language", ["threads", "asyncio", "node"])
def test_a_program_that_ends_sends_the_keys_of_a_failed_invalidation(writer, relay, witness):
    # Each attempt is followed by a pause of a second, in which the program could end.
    relay.faults.extend([BUSY] * 2)
    writer.call("close", what="cache")
    writer.failure("invalidate", keys=["a"], timeout=0.1)
    writer.process.stdin.close()
    assert writer.process.wait(DEADLINE) == 0
    assert [exchange.status for exchange in relay.requests("POST")] == [503, 503, 200]
    until_all_arrived(witness, ["a"])


@pytest.mark.parametrize("outage", ["end", "freeze"])
def test_closing_the_client_in_an_outage_ends_it_and_its_calls(app, sidecar, name, outage):
    app.fill(name)
    getattr(sidecar.process, outage)()
    call = app.start("invalidate", keys=["a"], timeout=10 * DEADLINE)
    until(lambda: app.lookup("a")[0] == "new")
    app.start("close", what="client").exception(DEADLINE)
    assert "closed" in call.exception(DEADLINE).detail
    app.process.stdin.close()
    assert app.process.wait(DEADLINE) == 0


@pytest.mark.parametrize("outage", ["end", "freeze"])
def test_retries_keep_no_process_alive(app, sidecar, name, outage):
    app.fill(name)
    getattr(sidecar.process, outage)()
    app.failure("invalidate", keys=["a"], timeout=0.5)
    app.call("close", what="cache")
    app.process.stdin.close()
    assert app.process.wait(DEADLINE) == 0
    assert app.language == "go" or f"invalidations on {name}" in app.process.log()


@pytest.mark.parametrize("language", ["node"])
def test_a_caller_that_waits_keeps_its_process_alive(writer, relay, witness):
    writer.call("close", what="cache")
    relay.faults.extend([BUSY] * 2)
    call = writer.start("invalidate", keys=["a"])
    writer.process.stdin.close()
    call.result(DEADLINE)
    assert writer.process.wait(DEADLINE) == 0
    until_all_arrived(witness, ["a"])


def test_a_closed_cache_still_invalidates(writer, witness):
    writer.call("close", what="cache")
    writer.call("invalidate", keys=["a"])
    until_all_arrived(witness, ["a"])


def test_clear_empties_this_cache_at_once_and_others_even_after_a_failure(
    world, language, writer, relay, bystander, name
):
    other = world.app(language, bystander)
    other.fill(name)
    relay.faults.extend([BUSY] * 1000)
    assert writer.failure("clear", timeout=0.5).status == 503
    assert [writer.lookup(key) for key in "ab"] == [("new", "database")] * 2
    relay.faults.clear()
    other.refill("new", "newer")
    writer.call("clear")
    other.refill("newer", "newest")
    assert all(data == CLEAR for data in relay.published())


def test_a_key_that_is_invalidated_during_a_clear_is_not_swallowed(writer, relay, witness):
    loss = relay.lose_next_answer()
    clearing = writer.start("clear", timeout=DEADLINE)
    assert loss.has_answered.wait(DEADLINE)
    writer.refill("new", "newer")
    invalidating = writer.start("invalidate", keys=["a"], timeout=DEADLINE)
    until(lambda: writer.lookup("a")[0] == "newer")
    loss.may_break.set()
    for call in [clearing, invalidating]:
        call.result(DEADLINE)
    until(lambda: len(witness.messages()) >= 2)
