"""Sends requests to the sidecar, and repeats them where that is safe."""

import asyncio
import contextlib
import logging
import os
import re
import ssl
import threading
import time
import uuid
import weakref
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

import httpx

from ._process import PerProcess

log = logging.getLogger("rustyonions_overlay")

# Default timeouts, in seconds. That of a read allows for the 4 s in which the sidecar looks for a daemon.
TIMEOUT = 30.0
READ_TIMEOUT = 5.0
# A stream counts as alive for so long after its last event. The sidecar sends at least one each second.
SILENCE = 5.0
# The pause before a request without an answer is repeated, and before a stream reconnects.
RETRY_PAUSE = 0.25
# The pause before a stream that the sidecar has refused tries again.
REFUSAL_PAUSE = 1.0
# The same warning is logged only once in this time.
_WARNING_INTERVAL = 60.0
# Callers bound the number of connections. With a limit here, open streams would block all other requests.
_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=16)


class OverlayError(Exception):
    """A request has failed.

    `status` and `detail` are the sidecar's, and `status` is None if it has not answered. If `maybe_accepted` is false,
    the write has had no effect.
    """

    def __init__(self, detail: str, status: int | None = None, maybe_accepted: bool = False) -> None:
        super().__init__(detail, status, maybe_accepted)
        self.detail = detail
        self.status = status
        self.maybe_accepted = maybe_accepted

    def __str__(self) -> str:
        status = f"{self.status}: " if self.status else ""
        return status + self.detail + (" (the mesh may have accepted the write)" if self.maybe_accepted else "")


class _TokenError(OSError):
    """There is no usable token. The request is repeated, because the file may yet be written."""


@dataclass
class Request:
    method: str
    path: str
    timeout: float
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""
    is_stream: bool = False
    # Ends the retries.
    closed: threading.Event | None = None


class _Part(Protocol):
    def close(self) -> object: ...


@dataclass
class _Resources:
    """What a client has opened in one process."""

    pool: httpx.HTTPTransport
    # A part that runs a thread is referenced by that thread.
    parts: "weakref.WeakSet[_Part]" = field(default_factory=weakref.WeakSet)
    parts_lock: threading.Lock = field(default_factory=threading.Lock)
    # Asynchronous connections work only in the loop that has opened them.
    of_loop: tuple[asyncio.AbstractEventLoop, httpx.AsyncHTTPTransport] | None = None


class Sidecar:
    """The address, token and connections of one client. It uses httpx's transports, which know no proxy or redirect."""

    def __init__(self, url: str | None, token: str | None, token_file: str | os.PathLike[str] | None) -> None:
        self.url = (url or os.environ.get("OVERLAY_URL", "")).rstrip("/")
        if not self.url:
            raise ValueError("set OVERLAY_URL to the sidecar's address, such as http://127.0.0.1:9700, or pass url")
        if not re.match(r"https?://[^/]", self.url):
            raise ValueError("url or OVERLAY_URL must begin with http:// or https://, as in http://127.0.0.1:9700")
        self._token = token
        self._token_file = token_file or os.environ.get("OVERLAY_TOKEN_FILE", "")
        if not token and not self._token_file:
            raise ValueError("set OVERLAY_TOKEN_FILE, or pass token_file or token")
        self.is_token_renewable = not token
        self.closed = threading.Event()
        # Loading the system's certificates is slow, and plain HTTP needs none.
        is_tls = self.url.startswith("https")
        self._tls = ssl.create_default_context() if is_tls else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._resources = PerProcess(lambda: _Resources(httpx.HTTPTransport(verify=self._tls, limits=_LIMITS)))
        self._warned: dict[str, float] = {}

    def read_token(self) -> str:
        try:
            token = (self._token or Path(self._token_file).read_text("latin-1")).strip()
        except OSError as error:
            raise _TokenError(f"cannot read the token file: {error}") from None
        # httpx would quote an invalid header in its error.
        if not re.fullmatch(r"[!-~]+", token):
            raise _TokenError("the token is empty, or has characters that no token has")
        return token

    def warn(self, text: str) -> None:
        if time.monotonic() < self._warned.get(text, 0):
            return
        if len(self._warned) >= 64:
            self._warned.clear()
        self._warned[text] = time.monotonic() + _WARNING_INTERVAL
        log.warning("%s", text)

    def read_json(self, response: httpx.Response) -> dict[str, Any]:
        """Returns the members of an answer, and logs its warnings."""
        members: dict[str, Any] = response.json()
        for warning in members.get("warnings", ()):
            self.warn(warning)
        return members

    def send(self, request: Request) -> httpx.Response:
        attempts = _Attempts(self, request)
        while True:
            try:
                response = self._resources.get().pool.handle_request(attempts.begin())
                if not (request.is_stream and response.is_success):
                    response.read()
                pause = attempts.handle_response(response)
                if pause is None:
                    return response
            except (httpx.RequestError, OSError) as error:
                pause = attempts.handle_no_answer(error)
            (request.closed or self.closed).wait(pause)

    async def send_async(self, request: Request) -> httpx.Response:
        attempts = _Attempts(self, request)
        while True:
            try:
                response = await self._async_pool().handle_async_request(attempts.begin())
                if not (request.is_stream and response.is_success):
                    await response.aread()
                pause = attempts.handle_response(response)
                if pause is None:
                    return response
            except (httpx.RequestError, OSError) as error:
                pause = attempts.handle_no_answer(error)
            await asyncio.sleep(pause)

    def _async_pool(self) -> httpx.AsyncHTTPTransport:
        resources = self._resources.get()
        loop = asyncio.get_running_loop()
        of_loop = resources.of_loop
        if of_loop is None or of_loop[0] is not loop:
            of_loop = resources.of_loop = (loop, httpx.AsyncHTTPTransport(verify=self._tls, limits=_LIMITS))
        return of_loop[1]

    def adopt(self, part: _Part) -> None:
        """Notes something that must be closed with the client."""
        resources = self._resources.get()
        with resources.parts_lock:
            resources.parts.add(part)

    def parts(self) -> list[_Part]:
        resources = self._resources.get()
        with resources.parts_lock:
            return list(resources.parts)

    def close(self) -> None:
        self.closed.set()
        # httpx 0.23 closes its connections, and then raises if a thread has yet to release one.
        with contextlib.suppress(RuntimeError):
            self._resources.get().pool.close()

    async def close_async(self) -> None:
        self.close()
        with contextlib.suppress(RuntimeError):
            await self._async_pool().aclose()


class _Attempts:
    """Decides whether a request is repeated. `handle_*` returns the pause before the next attempt, or raises."""

    def __init__(self, sidecar: Sidecar, request: Request) -> None:
        self._sidecar = sidecar
        self._request = request
        self._deadline = time.monotonic() + request.timeout
        self._idempotency_key = None if request.method == "GET" else str(uuid.uuid4())
        self._token = ""
        self._maybe_accepted = False
        self._status: int | None = None
        self._detail = ""
        self._timeouts: dict[str, float] = {}

    def begin(self) -> httpx.Request:
        request = self._request
        if self._sidecar.closed.is_set() or (request.closed and request.closed.is_set()):
            raise OverlayError("the client is closed", None, self._maybe_accepted)
        self._token = self._sidecar.read_token()
        headers = request.headers | {"Authorization": f"Bearer {self._token}"}
        if self._idempotency_key:
            headers["Idempotency-Key"] = self._idempotency_key
        seconds = min(max(self._deadline - time.monotonic(), 0.001), TIMEOUT)
        self._timeouts = dict.fromkeys(("connect", "read", "write", "pool"), seconds)
        return httpx.Request(
            request.method,
            self._sidecar.url + request.path,
            headers=[(name.encode(), value.encode()) for name, value in headers.items()],
            content=request.body,
            extensions={"timeout": self._timeouts},
        )

    def handle_response(self, response: httpx.Response) -> float | None:
        """Returns None if this is the answer."""
        for warning in response.headers.get_list("Overlay-Warning"):
            self._sidecar.warn(warning)
        status = response.status_code
        # Only the 404 of an absent key has this header. Any other comes from a wrong path.
        if response.is_success or (status == 404 and "Overlay-Current" in response.headers):
            # httpx looks this up again when it begins to read the body of a stream.
            self._timeouts["read"] = SILENCE
            return None
        self._status = status
        try:
            self._detail = str(response.json()["detail"])
        except (ValueError, LookupError, TypeError):
            self._detail = response.reason_phrase
        if self._idempotency_key and status >= 500 and status != 503:
            self._maybe_accepted = True
        if (retry_after := response.headers.get("Retry-After", "")).isdecimal():
            return self._pause(max(int(retry_after), RETRY_PAUSE))
        if status == 401 and self._sidecar.read_token() != self._token:
            return self._pause(0)
        raise self._error()

    def handle_no_answer(self, error: Exception) -> float:
        is_unsent = isinstance(error, httpx.ConnectError | httpx.ConnectTimeout | httpx.PoolTimeout | OSError)
        if self._idempotency_key and not is_unsent:
            self._maybe_accepted = True
        # If the deadline has cut this attempt short, an earlier answer explains more.
        if self._status is None or time.monotonic() < self._deadline:
            self._status = None
            self._detail = str(error) or type(error).__name__
            if not isinstance(error, _TokenError):
                self._detail = f"no answer from the sidecar at {self._sidecar.url}: {self._detail}"
        return self._pause(RETRY_PAUSE)

    def _pause(self, seconds: float) -> float:
        if time.monotonic() + seconds >= self._deadline:
            raise self._error() from None
        self._sidecar.warn(f"trying again: {self._detail}")
        return seconds

    def _error(self) -> OverlayError:
        return OverlayError(self._detail, self._status, self._maybe_accepted)
