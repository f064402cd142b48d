"""What only Python has: forks, threads and tasks that are interrupted anywhere, and enums that are strings."""

import signal

import pytest
from app import HERE, PYTHON, stored
from mesh import DEADLINE, until
from relay import BUSY


def run(world, sidecar, program, *arguments):
    process = world.process([PYTHON, HERE / "apps" / program, *arguments], sidecar, cwd=world.folder)
    assert process.wait(3 * DEADLINE) == 0, process.log()


def test_a_content_type_survives_copies_and_is_no_field(world, sidecar):
    run(world, sidecar, "content_type.py")


def test_a_forked_process_starts_afresh(world, sidecar, name):
    run(world, sidecar, "forking.py", name)


@pytest.mark.parametrize(
    "case",
    [
        "during_each_import",
        "while_threads_are_busy",
        "and_read_a_watch_at_once",
        "and_read_a_watch_without_a_sidecar",
        "and_read_a_watch_in_its_callback",
    ],
)
def test_a_process_may_be_forked(world, sidecar, name, case):
    run(world, sidecar, "forks.py", case, name)


def test_a_forked_process_leaves_the_waiting_keys_to_its_parent(world, sidecar, name):
    witness = sidecar.witness(name)
    run(world, sidecar, "forks.py", "with_waiting_keys_and_counts", name)
    until(lambda: "last" in witness.invalidated())
    assert sorted(witness.invalidated()) == ["last", "of the child", "of the parent"]


@pytest.mark.parametrize("case", ["forks_after_closing", "forks_during_a_warning", "forks_during_a_name_lookup"])
def test_a_forked_process_inherits_no_held_lock_and_revives_nothing(world, sidecar, name, case):
    run(world, sidecar, "process.py", case, name)


def test_closing_a_client_that_is_connecting_logs_nothing(world, sidecar, name):
    run(world, sidecar, "process.py", "closes_while_connecting", name)


def test_asyncio_connects_to_an_ip_address_without_a_thread(world, sidecar, name):
    run(world, sidecar, "process.py", "needs_no_executor", name)


def test_an_idle_connection_does_not_keep_its_last_answer(world, sidecar, name):
    run(world, sidecar, "process.py", "keeps_no_answer", name)


def test_an_asynchronous_cache_says_which_loader_it_needs(world, sidecar, name):
    run(world, sidecar, "process.py", "awaits_a_plain_loader", name)


def test_invalidate_works_at_exit_where_no_threads_can_start(world, sidecar, name):
    witness = sidecar.witness(name)
    run(world, sidecar, "process.py", "invalidates_at_exit", name)
    assert until(witness.invalidated) == ["a"]


def test_an_invalidation_that_is_accepted_at_once_needs_no_thread(world, sidecar, name):
    run(world, sidecar, "process.py", "invalidates_without_a_thread", name)


@pytest.mark.parametrize(("action", "keys"), [("raises", ["a"]), ("invalidates", ["a", "b"]), ("closes", ["a"])])
def test_a_signal_handler_may_interrupt_an_invalidation(world, sidecar, relay, name, action, keys):
    """The first request never reaches the sidecar."""
    witness = sidecar.witness(name)
    delay = relay.delay_next_request()
    command = [PYTHON, HERE / "apps" / "process.py", f"is_interrupted_by_a_handler_that_{action}", name]
    process = world.process(command, relay)
    assert delay.has_arrived.wait(DEADLINE)
    process.send_signal(signal.SIGUSR1)
    assert process.wait(DEADLINE) == 0, process.log()
    until(lambda: witness.invalidated() == keys)


@pytest.mark.parametrize("kind", ["KeyboardInterrupt", "SystemExit", "TimeLimit", "TimeoutError"])
def test_what_a_signal_handler_raises_reaches_the_caller(world, sidecar, name, kind):
    run(world, sidecar, "interrupted.py", name, kind, "threads")


@pytest.mark.parametrize("kind", ["TimeLimit", "TimeoutError"])
def test_what_a_signal_handler_raises_reaches_the_task(world, sidecar, name, kind):
    """The other two kinds end an event loop."""
    run(world, sidecar, "interrupted.py", name, kind, "asyncio")


def test_it_works_in_a_second_interpreter(world, sidecar, name):
    run(world, sidecar, "process.py", "is_imported_in_a_second_interpreter", name)


@pytest.mark.parametrize("case", ["loses_no_later_key_to_a_handler", "is_interrupted_while_its_thread_starts"])
def test_invalidate_works_after_a_call_was_interrupted_anywhere(world, sidecar, name, case):
    run(world, sidecar, "process.py", case, name)


def test_a_signal_handler_may_interrupt_a_retry_where_no_thread_may_run(world, sidecar, relay, name):
    witness = sidecar.witness(name)
    relay.faults.append(BUSY)
    delay = relay.delay_next_request()
    process = world.process(
        [PYTHON, HERE / "apps" / "process.py", "is_interrupted_in_a_retry_without_threads", name], relay
    )
    assert delay.has_arrived.wait(DEADLINE)
    process.send_signal(signal.SIGUSR1)
    assert process.wait(DEADLINE) == 0, process.log()
    until(lambda: witness.invalidated() == ["a", "b"])


@pytest.mark.parametrize("case", ["publishes_with_a_thread", "publishes_without_a_thread"])
def test_a_publisher_closes_after_a_call_was_interrupted_anywhere(world, sidecar, name, case):
    run(world, sidecar, "process.py", case, name)


def test_a_child_of_multiprocessing_sends_its_keys_when_it_ends(world, relay, name):
    relay.faults.append(BUSY)
    run(world, relay, "process.py", "fails_to_invalidate_in_a_child", name)
    assert [exchange.status for exchange in relay.requests("POST")] == [503, 200]


def test_a_hit_in_one_of_many_threads_blocks_no_invalidation(world, sidecar, name):
    run(world, sidecar, "stopped_hit.py", name)


def test_a_miss_that_an_isolation_interrupts_keeps_nothing(world, sidecar):
    run(world, sidecar, "stopped_miss.py")


def test_a_loader_gets_no_old_entry_from_an_invalidation_that_is_half_handled(world, sidecar):
    run(world, sidecar, "stopped_drop.py")


def test_asyncio_may_cancel_a_call_at_any_step(world, sidecar, name):
    run(world, sidecar, "cancelling.py", name)


def enum(text):
    return {"$enum": text}


@pytest.mark.parametrize("language", ["threads", "asyncio"])
class TestEnums:
    """`str()` of a member of a `(str, Enum)` is its name, and not its value."""

    def test_cache(self, app, sidecar, name):
        witness = sidecar.witness(name)
        app.fill(enum(name))
        assert app.call("cached", key=enum("a")) == "old"
        sidecar.publish(name, ["a"])
        app.until_cached("a", "new")
        app.call("invalidate", keys=[enum("b")])
        assert app.lookup("b") == ("new", "database")
        until(lambda: witness.invalidated() == ["a", "b"])

    def test_messages(self, app, name):
        app.call("subscribe", topics=[enum(name)])
        app.call("publish", topic=enum(name), data=enum("text"), sender=enum("me"))
        app.call("open_publisher", topic=enum(name), sender=enum("me"))
        app.call("enqueue", events=[enum("text")])
        events = app.start("next", count=2).result(DEADLINE)
        assert [(event["topic"], event["data"], event["sender"]) for event in events] == [(name, "text", "me")] * 2

    def test_values(self, app, name):
        value = stored("text", app.call("set", key=enum(name), data=enum("text")))
        for key in [name, enum(name)]:
            assert app.call("get", key=key, timeout=DEADLINE)["value"] == value
        assert app.call("list", keys=[enum(name)], timeout=DEADLINE)["values"] == {name: value}
        app.call("open_watch", keys=[enum(name)])
        until(lambda: app.call("watched_key", key=enum(name)) == {"value": value, "current": True})
        app.call("delete", key=enum(name))
        until(lambda: (name, False) in app.changes)
