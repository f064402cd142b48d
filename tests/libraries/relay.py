"""Stands between an application and its sidecar. It notes each request, and injects what no sidecar does on demand."""

import contextlib
import http.client
import json
import math
import socket
import socketserver
import threading
import time
from collections import deque
from dataclasses import dataclass, field
from urllib.parse import unquote


@dataclass
class Exchange:
    line: str
    key: str | None
    body: bytes
    # The header Overlay-Packs.
    packs: str | None
    began: float = field(default_factory=time.monotonic)
    status: int | None = None
    retry_after: int = 0


BUSY = "busy"
# The same, but the connection stays open for another request.
BUSY_KEEPING_ALIVE = "busy, keeping alive"
UNAUTHORIZED = "unauthorized"
REFUSED = "refused"
INVALID = "invalid"
TOO_LARGE = "too large"
_ANSWERS = {
    BUSY: (503, "Retry-After: 1\r\nConnection: close", "the sidecar is short of memory"),
    BUSY_KEEPING_ALIVE: (503, "Retry-After: 1", "the sidecar is short of memory"),
    UNAUTHORIZED: (401, "Connection: close", "the token is not valid yet"),
    REFUSED: (403, "Connection: close", "the token lacks the permission"),
    INVALID: (400, "Connection: close", "the topic is not valid"),
    TOO_LARGE: (413, "Connection: close", "the message is too large"),
}


@dataclass
class Loss:
    """The sidecar answers, but the application's connection breaks instead, once `may_break` is set."""

    has_answered: threading.Event = field(default_factory=threading.Event)
    may_break: threading.Event = field(default_factory=threading.Event)


@dataclass
class Delay:
    """The request reaches the sidecar only once `may_pass` is set."""

    has_arrived: threading.Event = field(default_factory=threading.Event)
    may_pass: threading.Event = field(default_factory=threading.Event)


@dataclass
class OddLine:
    """The answer is a stream that claims to be current, and has this line."""

    line: str
    # If there is one, this line follows twice a second.
    heartbeat: str | None = None


class Relay(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 256

    def __init__(self, port, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.sidecar_port = port
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_address[1]}"
        self.exchanges = []
        # The next requests get these: one of the answers above, a Loss, a Delay or an OddLine.
        self.faults = deque()
        # A larger body gets 413, as from a proxy.
        self.max_body = math.inf
        # A request for this path gets 403.
        self.refused_path = None
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def requests(self, start):
        return [exchange for exchange in self.exchanges if exchange.line.startswith(start)]

    def published(self):
        """The data of each POST, whatever its answer."""
        return [json.loads(exchange.body) for exchange in self.requests("POST")]

    def delay_next_request(self):
        delay = Delay()
        self.faults.append(delay)
        return delay

    def lose_next_answer(self):
        loss = Loss()
        self.faults.append(loss)
        return loss


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        with contextlib.suppress(OSError):
            if line := self.rfile.readline():
                self.relay(line, http.client.parse_headers(self.rfile))

    def relay(self, line, headers):
        body = self.rfile.read(int(headers["Content-Length"] or 0))
        exchange = Exchange(line.decode(), headers["Idempotency-Key"], body, headers["Overlay-Packs"])
        self.server.exchanges.append(exchange)
        fault = self.server.faults.popleft() if self.server.faults else None
        if len(exchange.body) > self.server.max_body:
            fault = TOO_LARGE
        if unquote(exchange.line.split()[1]) == self.server.refused_path:
            fault = REFUSED
        if isinstance(fault, OddLine):
            self.wfile.write(f"HTTP/1.1 200 OK\r\nOverlay-Current: true\r\n\r\n{fault.line}\n".encode())
            # The application has to end the connection.
            while fault.heartbeat:
                time.sleep(0.5)
                self.wfile.write(f"{fault.heartbeat}\n".encode())
            self.rfile.read()
            return
        if isinstance(fault, str):
            exchange.status, head, detail = _ANSWERS[fault]
            body = json.dumps({"status": exchange.status, "detail": detail})
            self.wfile.write(
                f"HTTP/1.1 {exchange.status} Fault\r\n{head}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
            )
            if fault == BUSY_KEEPING_ALIVE:
                self.handle()
            return
        if isinstance(fault, Delay):
            fault.has_arrived.set()
            fault.may_pass.wait()
        del headers["Connection"]
        head = "".join(f"{name}: {value}\r\n" for name, value in headers.items()) + "Connection: close\r\n\r\n"
        with socket.create_connection(("127.0.0.1", self.server.sidecar_port)) as sidecar:
            sidecar.sendall(line + head.encode("latin-1") + exchange.body)
            chunk = sidecar.recv(1 << 16)
            exchange.status = int(chunk[9:12] or 0)
            exchange.retry_after = int(chunk.partition(b"\r\nretry-after: ")[2].partition(b"\r")[0] or 0)
            if isinstance(fault, Loss):
                fault.has_answered.set()
                fault.may_break.wait()
                return
            while chunk:
                self.wfile.write(chunk)
                chunk = sidecar.recv(1 << 16)
