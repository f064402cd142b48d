"""Unchanged web servers for Python on the library."""

import os
import sys
import threading

import pytest
from mesh import DEADLINE, free_port, until
from servers import FOLDER, ask, assert_all_have_seen, gunicorn, kill, start, until_all_workers

WORKERS = 3


@pytest.fixture
def price(world):
    file = world.folder / "tea"
    file.write_text("3")
    return file


@pytest.fixture
def flags(bystander, name):
    """Sets the sale, and keeps changing another flag, so that the library's thread is busy when the server forks."""
    bystander.write("PUT", f"/values/{name}/sale", 20)
    ended = threading.Event()

    def change():
        while not ended.wait(0.05):
            bystander.write("PUT", f"/values/{name}/other", 1)

    writer = threading.Thread(target=change)
    writer.start()
    yield
    ended.set()
    writer.join()


def uwsgi(world, sidecar, name, *options):
    address = f"127.0.0.1:{free_port()}"
    usual = [f"--processes={WORKERS}", f"--home={sys.prefix}", "--need-app"]
    server = start(world, sidecar, ["uwsgi", f"--http-socket={address}", "--module=wsgi", *usual, *options], NAME=name)
    return server, f"http://{address}"


def check_workers(url, price, sidecar):
    answers = until_all_workers(url, WORKERS, price="3", is_cached=True)
    assert_all_have_seen([answer["first_sale"] for answer in answers], 20)
    price.write_text("4")
    ask("POST", url)
    until_all_workers(url, WORKERS, price="4", is_cached=True)
    sidecar.process.freeze()
    price.write_text("5")
    until_all_workers(url, WORKERS, price="5", is_cached=False)


def test_each_worker_of_gunicorn_with_preload_has_its_flags_and_a_working_cache(world, sidecar, name, price, flags):
    _, url = gunicorn(world, sidecar, "wsgi", WORKERS, NAME=name)
    check_workers(url, price, sidecar)


def test_no_worker_of_gunicorn_hangs_if_it_is_forked_while_the_cache_connects(world, sidecar):
    # The load's length moves the fork through the steps of the first connection.
    for step in range(16):
        server, url = gunicorn(world, sidecar, "wsgi_connecting", 1, LOAD_SECONDS=step * 0.0002)
        assert ask("POST", url) == "invalidated"
        kill(server)


@pytest.mark.parametrize("options", ["--master", "--master --lazy-apps", "--master --py-call-uwsgi-fork-hooks", ""])
def test_each_worker_of_uwsgi_has_its_flags_and_a_working_cache(world, sidecar, name, price, flags, options):
    _, url = uwsgi(world, sidecar, name, *options.split())
    check_workers(url, price, sidecar)


def test_uwsgi_forks_without_a_thread_of_the_library_whatever_the_application_has_used(
    world, sidecar, name, price, flags
):
    witness = sidecar.witness(name)
    server, url = uwsgi(world, sidecar, name, "--master", "--import=everything")
    until_all_workers(url, WORKERS)
    assert len(os.listdir(f"/proc/{server.pid}/task")) == 1
    until(lambda: len(witness.messages()) == 3)
    assert [message["data"] for message in witness.messages()] == [["invalidated"], "published", "loaded"]


def test_uwsgi_serves_two_applications_with_an_interpreter_each(world, sidecar, name, price, flags):
    mounts = [f"--mount=/{path}={FOLDER}/wsgi.py" for path in ["one", "two"]]
    _, url = uwsgi(world, sidecar, name, "--master", "--lazy-apps", "--manage-script-name", *mounts)
    interpreters = set()
    for path in ["one", "two"]:
        answers = until_all_workers(f"{url}/{path}", WORKERS, price="3", is_cached=True)
        interpreters |= {answer["interpreter"] for answer in answers}
    assert len(interpreters) == 2
    price.write_text("4")
    ask("POST", f"{url}/one")
    until_all_workers(f"{url}/two", WORKERS, price="4", is_cached=True)


def test_two_replicas_of_fastapi_share_invalidations_and_flags(world, sidecar, bystander, price):
    servers = {}
    for own_sidecar in [sidecar, bystander]:
        port = str(free_port())
        command = [sys.executable, "-m", "uvicorn", "--port", port, "asgi:app"]
        servers[f"http://127.0.0.1:{port}"] = start(world, own_sidecar, command)
    for url in servers:
        until_all_workers(url, 1, price="3", is_cached=True, sale=None)
    price.write_text("4")
    ask("POST", next(iter(servers)))
    for url, server in servers.items():
        until_all_workers(url, 1, price="4", is_cached=True, sale=20)
        server.terminate()
        server.wait(DEADLINE)
        assert "Application shutdown complete" in server.log()
