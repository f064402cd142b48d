"""The addresses, certificates and answers that a proxy in front of the sidecar can bring."""

import json
import socket
import threading

import pytest
from app import INSTALLED, stored
from mesh import DEADLINE, until


@pytest.fixture
def server(world):
    """Returns a function that serves one connection with these answers, and a second one with those of `then`.

    That function returns the port and the requests.
    """

    def serve(*answers, then=()):
        listener = world.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        requests = []

        def run():
            for of_connection in filter(None, [answers, then]):
                with listener.accept()[0] as connection:
                    for answer in of_connection:
                        requests.append(connection.recv(1 << 16).decode())
                        connection.sendall(answer.encode())

        threading.Thread(target=run, daemon=True).start()
        return listener.getsockname()[1], requests

    return serve


HEADERS = "overlay-current: true\r\nOVERLAY-VERSION: 1\r\nContent-Type: text/plain; charset=utf-8\r\n"
WITH_LENGTH = f"HTTP/1.1 200 OK\r\n{HEADERS}Content-Length: 3\r\n\r\ntea"
TEA = {"value": stored("tea", "1"), "current": True}
CHUNKED = f"HTTP/1.1 200 OK\r\n{HEADERS}Transfer-Encoding: chunked\r\n\r\n"
FRAMINGS = [
    WITH_LENGTH,
    f"{CHUNKED}1\r\nt\r\n2\r\nea\r\n0\r\n\r\n",
    f"{CHUNKED}03;name=value\r\ntea\r\n0\r\nServer-Timing: total\r\n\r\n",
    f"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n{WITH_LENGTH}",
    f"HTTP/1.0 200 OK\r\n{HEADERS}\r\ntea",
]
BROKEN = {
    "cut off": WITH_LENGTH[:-1],
    "not HTTP": "SSH-2.0-OpenSSH\r\n",
    "no last chunk": f"{CHUNKED}3\r\ntea\r\n",
    "long chunk": f"{CHUNKED}2\r\ntea\r\n0\r\n\r\n",
    "no size": f"{CHUNKED}-3\r\ntea\r\n0\r\n\r\n",
    "negative length": WITH_LENGTH.replace(": 3", ": -3"),
    "two lengths": WITH_LENGTH.replace(": 3", ": 3\r\nContent-Length: 2"),
}


def test_one_connection_serves_answers_in_each_framing(app, server):
    port, _ = server(*FRAMINGS)
    app.call("connect", url=f"http://127.0.0.1:{port}")
    for _ in FRAMINGS:
        assert app.call("get", key="a", timeout=DEADLINE) == TEA


@pytest.mark.parametrize("answer", FRAMINGS, ids=range(len(FRAMINGS)))
def test_python_reads_an_answer_wherever_it_is_split(monkeypatch, answer):
    """No server can choose what one read returns, so this feeds the library's reader itself."""
    monkeypatch.syspath_prepend(INSTALLED / "python")
    from rustyonions_overlay._reader import ResponseReader

    data = answer.encode()
    for pieces in [[data[:cut], data[cut:]] for cut in range(len(data))] + [[bytes([byte]) for byte in data]]:
        reader = ResponseReader()
        for piece in pieces:
            reader.feed(piece)
        assert reader.is_complete == reader.is_reusable == answer.startswith("HTTP/1.1")
        reader.feed_end()
        assert (reader.response.headers["Overlay-Version"], reader.take_body()) == ("1", b"tea")


@pytest.mark.parametrize("answer", BROKEN.values(), ids=BROKEN)
def test_a_broken_answer_is_no_value(app, server, answer):
    port, _ = server(answer)
    app.call("connect", url=f"http://127.0.0.1:{port}")
    assert "no answer from the sidecar" in app.failure("get", key="a", timeout=1).detail


def list_answer(keys):
    values = [{"key": key, "version": "1", "content_type": "text/plain", "data": "x" * 1_000} for key in keys]
    listing = {"complete": True, "current": True, "remembers_since": "2026-03-02T08:00:00Z", "values": values}
    body = json.dumps(listing, separators=(",", ":"))
    return f"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}"


def test_a_repeated_list_keeps_no_key_of_the_answer_that_was_cut_off(app, server):
    cut_off = list_answer(f"deleted/{number}" for number in range(200))[:-1]
    port, _ = server(cut_off, then=[list_answer(["kept"])])
    app.call("connect", url=f"http://127.0.0.1:{port}")
    assert list(app.call("list", keys=["*"], timeout=DEADLINE)["values"]) == ["kept"]


def test_a_timeout_does_not_complete_an_answer_without_a_length(app, server):
    # The connection stays open, since the server waits for a second request.
    port, _ = server(f"HTTP/1.0 200 OK\r\n{HEADERS}\r\nte", "")
    app.call("connect", url=f"http://127.0.0.1:{port}")
    app.failure("get", key="a", timeout=1)


def test_a_url_may_have_a_name_and_a_path(app, server):
    port, requests = server(WITH_LENGTH)
    app.call("connect", url=f"http://localhost:{port}/our mesh/")
    assert app.call("get", key="a", timeout=DEADLINE) == TEA
    assert requests[0].startswith("GET /our%20mesh/values/a HTTP/1.1\r\n")
    assert f"\r\nHost: localhost:{port}\r\n" in requests[0]


@pytest.mark.parametrize("scheme", ["https"])
def test_a_certificate_must_be_trusted_and_for_the_host(world, relayed, relay, language, name):
    data = "x" * 900_000
    relayed.call("set", key=name, data=data)
    assert relayed.call("get", key=name, timeout=DEADLINE)["value"]["data"] == data
    exchanges = len(relay.exchanges)
    distrustful = world.app(language, relay, SSL_CERT_FILE="", NODE_EXTRA_CA_CERTS="")
    relayed.call("connect", url=relay.url.replace("127.0.0.1", "localhost"))
    for app in [distrustful, relayed]:
        app.start("publish", topic=name, data=1)
        until(lambda app=app: "cert" in app.process.log().lower())
    assert len(relay.exchanges) == exchanges
