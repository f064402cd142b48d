"""Stands between an application and its sidecar, and notes each `get`, `publish` and `set`, whether shared or alone.

Unlike the relay of relay.py, it keeps its connections open, passes on no streams, and can withhold single answers.
"""

import contextlib
import http.client
import io
import json
import select
import socket
import socketserver
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import unquote

from mesh import DEADLINE, Sidecar

CALLS = "application/vnd.rustyonions.overlay.calls"


@dataclass
class Attempt:
    """One attempt of a call."""

    method: str
    # The topic or the key.
    name: str
    # The idempotency key.
    key: str | None
    is_shared: bool
    began: float = field(default_factory=time.monotonic)
    # The sidecar's answer, even if the application never gets it.
    status: int | None = None
    retry_after: int = 0


@dataclass
class Request:
    attempts: list[Attempt]
    is_shared: bool
    size: int
    # Whether its connection has had a request before.
    is_on_used_connection: bool
    fault: Fault | None = None
    # Whether the application has closed the connection while an answer was withheld.
    is_aborted: bool = False


@dataclass
class Refusal:
    """The relay answers the whole request, which never reaches the sidecar."""

    status: int


@dataclass
class Cut:
    """The sidecar answers all calls, but the connection breaks after the first `answers` of them, and `extra` bytes."""

    answers: int = 0
    extra: int = 0


@dataclass
class Trickle:
    """The answers come in chunks of this size."""

    size: int


type Fault = Refusal | Cut | Trickle


def read_frames(body: bytes) -> Iterator[tuple[dict[str, Any], bytes]]:
    """Yields the members of each call or answer, and its whole frame."""
    stream = io.BytesIO(body)
    while line := stream.readline():
        members = json.loads(line)
        yield members, line + stream.read(members.get("length", 0))


def new_attempt(method: str, path: str, headers: dict[str, str], *, is_shared: bool) -> Attempt:
    name = unquote(path.partition("?")[0].split("/", 2)[2])
    keys = [value for header, value in headers.items() if header.lower() == "idempotency-key"]
    return Attempt(method, name, keys[0] if keys else None, is_shared)


class CallRelay(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 256

    def __init__(self, sidecar: Sidecar) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.sidecar_port = sidecar.port
        self.token_file = sidecar.token_file
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.requests: list[Request] = []
        # A `publish` or `get` has no answer while its topic or key is in this set.
        self.withheld: set[str] = set()
        # The same for a `set`. It is separate, so that a test can change a key while it is being read.
        self.withheld_sets: set[str] = set()
        self.choose_fault: Callable[[Request], Fault | None] = lambda _: None
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def is_withheld(self, attempt: Attempt) -> bool:
        return attempt.name in (self.withheld_sets if attempt.method == "PUT" else self.withheld)

    def attempts(self, name: str | None = None) -> list[Attempt]:
        """All attempts, or those for one topic or key."""
        return [each for request in self.requests for each in request.attempts if name in (None, each.name)]

    def shared_requests(self) -> list[Request]:
        return [request for request in self.requests if request.is_shared]

    def first_request(self, name: str) -> Request:
        return next(request for request in self.requests if any(each.name == name for each in request.attempts))

    def has_answer(self, name: str) -> bool:
        """Whether the sidecar has answered a call for this topic or key."""
        return any(attempt.status for attempt in self.attempts(name))


class Handler(socketserver.StreamRequestHandler):
    """Each method that answers raises ConnectionError to end the connection."""

    server: CallRelay
    disable_nagle_algorithm = True

    def handle(self) -> None:
        is_used = False
        with contextlib.suppress(OSError, http.client.HTTPException):
            while line := self.rfile.readline():
                self.relay(line.decode(), is_used)
                is_used = True

    def relay(self, line: str, is_used: bool) -> None:
        method, path, _ = line.split()
        headers = http.client.parse_headers(self.rfile)
        length = int(headers["Content-Length"] or 0)
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionError
        is_shared = path == "/calls"
        calls = [{"method": method, "path": path, "headers": dict(headers)}]
        if is_shared:
            calls = [members for members, _ in read_frames(body)]
        attempts = [
            new_attempt(call["method"], call["path"], call.get("headers", {}), is_shared=is_shared) for call in calls
        ]
        request = Request(attempts, is_shared, length, is_used)
        self.server.requests.append(request)
        request.fault = self.server.choose_fault(request)
        if isinstance(request.fault, Refusal):
            self.refuse(request.fault.status)
            return

        sidecar = http.client.HTTPConnection("127.0.0.1", self.server.sidecar_port, timeout=DEADLINE)
        with contextlib.closing(sidecar):
            sidecar.request(method, path, body or None, dict(headers))
            response = sidecar.getresponse()
            content = response.read()
        if is_shared and response.status == 200:
            self.pass_on_frames(request, content)
        else:
            self.pass_on_response(request, response, content)

    def refuse(self, status: int) -> None:
        body = json.dumps({"status": status, "detail": "the relay refuses"})
        retry_after = "Retry-After: 0\r\n" if status == 503 else ""
        self.wfile.write(f"HTTP/1.1 {status} Fault\r\n{retry_after}Content-Length: {len(body)}\r\n\r\n{body}".encode())

    def pass_on_response(self, request: Request, response: http.client.HTTPResponse, content: bytes) -> None:
        for attempt in request.attempts:
            attempt.retry_after = int(response.headers["Retry-After"] or 0)
            attempt.status = response.status
        if isinstance(request.fault, Cut):
            raise ConnectionError
        while self.server.is_withheld(request.attempts[0]):
            self.pause(request)
        del response.headers["Transfer-Encoding"]
        del response.headers["Content-Length"]
        head = "".join(f"{name}: {value}\r\n" for name, value in response.headers.items())
        head = f"HTTP/1.1 {response.status} {response.reason}\r\n{head}Content-Length: {len(content)}\r\n\r\n"
        self.wfile.write(head.encode("latin-1") + content)

    def pass_on_frames(self, request: Request, content: bytes) -> None:
        frames: dict[int, bytes] = {}
        for members, frame in read_frames(content):
            attempt = request.attempts[members["call"]]
            attempt.retry_after = int(members.get("headers", {}).get("retry-after", 0))
            attempt.status = members["status"]
            frames[members["call"]] = frame
        head = f"HTTP/1.1 200 OK\r\nContent-Type: {CALLS}\r\nTransfer-Encoding: chunked\r\n\r\n".encode()

        if isinstance(cut := request.fault, Cut):
            ready = [frame for call, frame in frames.items() if not self.server.is_withheld(request.attempts[call])]
            passed = b"".join(ready[: cut.answers]) + b"".join(ready[cut.answers :])[: cut.extra]
            if passed:
                self.write_chunks(request, head, passed)
            raise ConnectionError

        while frames:
            calls = [call for call in frames if not self.server.is_withheld(request.attempts[call])]
            if calls:
                self.write_chunks(request, head, b"".join([frames.pop(call) for call in calls]))
                head = b""
            else:
                self.pause(request)
        self.wfile.write(b"0\r\n\r\n")

    def write_chunks(self, request: Request, head: bytes, data: bytes) -> None:
        size = request.fault.size if isinstance(request.fault, Trickle) else len(data)
        for start in range(0, len(data), size):
            chunk = data[start : start + size]
            self.wfile.write(b"%s%x\r\n%s\r\n" % (head if start == 0 else b"", len(chunk), chunk))

    def pause(self, request: Request) -> None:
        """Waits a moment, unless the application gives the request up."""
        is_readable, _, _ = select.select([self.connection], [], [], 0.02)
        if is_readable:
            request.is_aborted = True
            self.connection.shutdown(socket.SHUT_RDWR)
            raise ConnectionError
