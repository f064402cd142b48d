"""Waiting until a watch or a cache is current."""

import signal

import pytest
from mesh import DEADLINE, until
from relay import REFUSED


@pytest.fixture(params=["watch", "cache"])
def what(request):
    return request.param


def open_current(app, what, name):
    app.call("open_watch", keys=[name]) if what == "watch" else app.call("open_cache", topic=name)
    app.call("wait_until_current", what=what)
    assert app.call("is_current", what=what)


def test_a_wait_outlasts_an_outage_and_one_that_does_not_says_why(app, sidecar, what, name):
    open_current(app, what, name)
    sidecar.process.end()
    app.until_current(what, False)
    patient = app.start("wait_until_current", what=what, timeout=DEADLINE)
    missing = "no daemon answers" if app.language == "rust" else "sidecar"
    until(lambda: missing in app.failure("wait_until_current", what=what, timeout=0.5).detail)
    assert not patient.done()
    sidecar.start()
    assert patient.result(DEADLINE) is None
    assert app.call("is_current", what=what)


@pytest.mark.slow
def test_a_wait_names_the_reason_that_the_sidecar_gives(world, language, what, name):
    mesh = world.mesh()
    app = world.app(language, world.sidecar(mesh))
    open_current(app, what, name)
    mesh.signal_daemons(signal.SIGSTOP)
    app.until_current(what, False)
    until(lambda: "daemon" in app.failure("wait_until_current", what=what, timeout=0.5).detail)


def test_a_wait_names_a_missing_permission(relayed, relay, name):
    relay.faults.extend([REFUSED] * 1000)
    relayed.call("open_cache", topic=name)
    until(lambda: "lacks the permission" in relayed.failure("wait_until_current", what="cache", timeout=0.5).detail)


@pytest.mark.parametrize("closed", ["itself", "client"])
def test_closing_ends_a_wait(app, sidecar, what, name, closed):
    open_current(app, what, name)
    sidecar.process.end()
    app.until_current(what, False)
    waiting = app.start("wait_until_current", what=what, timeout=10 * DEADLINE)
    app.failure("wait_until_current", what=what, timeout=0.2)
    app.call("close", what=what if closed == "itself" else "client")
    assert "closed" in waiting.exception(DEADLINE).detail
    assert "closed" in app.failure("wait_until_current", what=what, timeout=10 * DEADLINE).detail


@pytest.mark.parametrize("language", ["asyncio", "node", "go", "rust"])
def test_a_cancelled_wait_ends_nothing_else(app, sidecar, what, name):
    open_current(app, what, name)
    sidecar.process.end()
    app.until_current(what, False)
    cancelled, other = (app.start("wait_until_current", what=what, timeout=10 * DEADLINE) for _ in range(2))
    app.failure("wait_until_current", what=what, timeout=0.2)
    app.call("cancel", call=cancelled.id)
    assert cancelled.exception(DEADLINE)
    sidecar.start()
    other.result(DEADLINE)


def test_caches_and_watches_say_why_they_are_not_current(world, language, name):
    def until_reasons(reason):
        until(lambda: [app.call("reason", what=what) for what in ["cache", "watch"]] == [reason] * 2)

    mesh = world.mesh(replicas=3, readiness={"minPeers": 1})
    sidecar = world.sidecar(mesh)
    app = world.app(language, sidecar)
    app.call("open_cache", topic=name)
    app.call("open_watch", keys=[name])
    until_reasons(None)
    mesh.signal_peers(0, signal.SIGSTOP)
    until_reasons("isolated")
    mesh.signal_peers(0, signal.SIGCONT)
    until_reasons(None)
    sidecar.process.end()
    until_reasons("disconnected")
    app.call("open_cache", topic=name, require_relay=True)
    assert app.call("reason", what="cache") == "disconnected"
