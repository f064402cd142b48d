"""What the other files show by the requests over HTTP, or by values, for the library that has a session instead."""

import pytest
from mesh import DEADLINE, until

BACKLOG = 2_000


@pytest.fixture
def rust(world, sidecar):
    return world.app("rust", sidecar)


def test_it_shares_a_topic_with_another_language(world, rust, bystander, name):
    other = world.app("threads", bystander)
    for writer, reader in [(rust, other), (other, rust)]:
        for replica in [writer, reader]:
            replica.fill(f"{name}.{writer.language}")
        writer.call("invalidate", keys=["a"])
        assert writer.lookup("a") == ("new", "database")
        reader.until_cached("a", "new")
        reader.until_cached("b", "old")
        writer.call("clear")
        reader.until_cached("b", "new")
    assert "has emptied the cache" not in rust.process.log() + other.process.log()


def test_a_call_reaches_the_clients_other_caches_at_once(rust, sidecar, name):
    rust.fill(name)
    rust.call("open_cache", topic=name, what="inner")
    rust.database["a"] = "old"
    until(lambda: rust.call("cached", key="a", what="inner") and rust.call("stats", what="inner")["hits"])
    # No message can come any more.
    sidecar.process.freeze()
    rust.failure("invalidate", keys=["a"], timeout=0.1)
    assert rust.call("stats", what="inner")["entries"] == 0


def test_a_test_can_have_an_outage(world, name):
    rust = world.app_in_memory("rust")
    rust.fill(name)
    rust.call("set_current", is_current=False)
    assert rust.lookup("a") == ("new", "database")
    rust.call("open_cache", topic=name, what="inner")
    assert [rust.call("reason", what=what) for what in ["cache", "inner"]] == ["partition"] * 2
    assert "set_current(false)" in rust.failure("wait_until_current", what="cache", timeout=0.1).detail
    rust.call("set_current", is_current=True)
    assert rust.lookup("b") == ("old", "cache")
    assert rust.call("is_current", what="inner")


def test_a_missing_permission_is_named_and_its_keys_are_given_up(world, mesh, sidecar, name):
    file = world.folder / "token"
    file.write_text(mesh.token("--publish", "other", "--subscribe", "other"))
    rust = world.app("rust", sidecar, OVERLAY_TOKEN_FILE=str(file))
    rust.call("open_cache", topic=name)
    until(lambda: "403" in rust.failure("wait_until_current", what="cache", timeout=0.5).detail)
    assert rust.failure("invalidate", keys=["a"]).status == 403
    assert rust.call("stats")["unsent_keys"] == 0
    file.write_text(sidecar.token_file.read_text())
    rust.until_current("cache")


def test_an_invalidation_fails_after_the_timeout_of_its_client_and_says_why(rust, sidecar, name):
    rust.call("connect", publish_timeout=0.5)
    rust.call("open_cache", topic=name)
    sidecar.process.end()
    until(lambda: sidecar.url in rust.failure("invalidate", keys=["a"]).detail)


def test_closing_the_client_sends_the_keys_of_a_failed_invalidation(rust, sidecar, bystander, name):
    witness = bystander.witness(name)
    rust.call("open_cache", topic=name)
    sidecar.process.freeze()
    # The second key waits in the cache, behind the first one's message.
    for key in "ab":
        rust.failure("invalidate", keys=[key], timeout=0.1)
    assert rust.call("stats")["unsent_keys"] == 2
    rust.start("close_and_exit")
    until(lambda: "is closed" in rust.failure("wait_until_current", what="cache", timeout=0).detail)
    sidecar.process.thaw()
    assert rust.process.wait(DEADLINE) == 0
    until(lambda: set(witness.invalidated()) == {"a", "b"})


def test_nothing_is_current_after_a_pause_of_the_process(rust, sidecar, bystander, name):
    rust.fill(name)
    rust.call("open_watch", keys=[name])
    rust.until_current("watch")
    rust.process.freeze()
    for _ in range(2):
        sidecar.witness(name).outlast_deadline()
    sidecar.process.freeze()
    rust.process.thaw()
    assert rust.lookup("a") == ("new", "database")
    assert not rust.call("is_current", what="watch")
    sidecar.process.thaw()
    rust.until_current("watch")
    rust.until_cached("b", "old")


def test_a_watch_stays_current_while_it_is_quiet_but_not_while_its_loop_lags(rust, sidecar, name):
    rust.call("open_watch", keys=[f"{name}/*"])
    rust.until_current("watch")
    sidecar.witness(name).outlast_deadline()
    assert rust.call("is_current", what="watch")

    rust.call("set_pause", seconds=0.1)
    sidecar.write("POST", "/values", {f"{name}/{number}": number for number in range(BACKLOG)})
    until(lambda: rust.call("reason", what="watch") == "behind")
    assert len(rust.changes) < BACKLOG
    rust.call("set_pause", seconds=0)
    rust.until_current("watch")
    assert len(rust.changes) == BACKLOG


def test_a_watch_with_unknown_keys_is_not_current(world):
    rust = world.app("rust", world.sidecar(world.mesh(values={"sources": ["revoked/*"]})))
    rust.call("open_watch", keys=["revoked/*"])
    until(lambda: rust.call("reason", what="watch") == "unknown")
