"""Sends requests to the sidecar, and repeats them where that is safe."""

import asyncio
import contextlib
import os
import re
import ssl
import threading
import time
import uuid
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

import httpx

from ._connection import AsyncConnection, AsyncHttpConnection, HttpConnection, SyncConnection
from ._pool import AsyncPool
from ._process import PerProcess, warn

# Default timeouts, in seconds. That of a read allows for the 4 s in which the sidecar looks for a daemon.
TIMEOUT = 30.0
READ_TIMEOUT = 5.0
# The pause before a request without an answer is repeated, and before a stream reconnects.
RETRY_PAUSE = 0.25
# The pause before a stream or an invalidation that the sidecar has refused tries again.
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
    # Ends the retries.
    closed: threading.Event | None = None
    # Gets each failure after which the request is repeated.
    on_retry: Callable[[OverlayError], None] | None = None
    # Whether a stream's reader never runs the application's code, so that a writer in memory can wait for it.
    is_read_promptly: bool = False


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
    async_pool: AsyncPool | None = None
    # Wakes the threads that pause before a retry.
    closed: threading.Event = field(default_factory=threading.Event)


class Sidecar:
    """The address, token and connections of one client. It uses httpx's transports, which know no proxy or redirect."""

    is_in_memory = False

    def __init__(self, url: str | None, token: str | None, token_file: str | os.PathLike[str] | None) -> None:
        self.url = (url or os.environ.get("OVERLAY_URL", "")).rstrip("/")
        if not self.url:
            raise ValueError(
                "set OVERLAY_URL to the sidecar's address, such as http://127.0.0.1:9580, or pass url. "
                "In tests, Client.in_memory() or AsyncClient.in_memory() needs no sidecar"
            )
        if not re.match(r"https?://[^/]", self.url):
            raise ValueError("url or OVERLAY_URL must begin with http:// or https://, as in http://127.0.0.1:9580")
        self._token = token
        self._token_file = token_file or os.environ.get("OVERLAY_TOKEN_FILE", "")
        if not token and not self._token_file:
            raise ValueError("set OVERLAY_TOKEN_FILE, or pass token_file or token")
        self.is_token_renewable = not token
        self.is_closed = False
        # Loading the system's certificates is slow, and plain HTTP needs none.
        is_tls = self.url.startswith("https")
        self._tls = ssl.create_default_context() if is_tls else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._resources = PerProcess(lambda: _Resources(httpx.HTTPTransport(verify=self._tls, limits=_LIMITS)))
        self._warned: dict[str, float] = {}

    def read_token(self) -> str:
        try:
            token = self._token or Path(self._token_file).read_bytes().decode(errors="replace")
        except OSError as error:
            raise _TokenError(f"cannot read the token file: {error}") from None
        # Some editors begin a file with a byte order mark.
        token = token.removeprefix("\ufeff").strip()
        if "\0" in token:
            raise _TokenError("the token seems to be UTF-16: save its file as UTF-8")
        # httpx would quote an invalid header in its error.
        if not re.fullmatch(r"[!-~]+", token):
            raise _TokenError("the token is empty, or has characters that no token has")
        return token

    def warn(self, text: str, error: Exception | None = None) -> None:
        if time.monotonic() < self._warned.get(text, 0):
            return
        if len(self._warned) >= 64:
            self._warned.clear()
        self._warned[text] = time.monotonic() + _WARNING_INTERVAL
        # A broken filter or handler of the application must not end the thread that warns.
        with contextlib.suppress(Exception):
            warn(text, error)

    def read_json(self, response: httpx.Response) -> dict[str, Any]:
        """Returns the members of an answer, and logs its warnings."""
        members: dict[str, Any] = response.json()
        for warning in members.get("warnings", ()):
            self.warn(warning)
        return members

    def send(self, request: Request) -> httpx.Response:
        return self._send(_Attempts(self, request), is_stream=False)

    async def send_async(self, request: Request) -> httpx.Response:
        return await self._send_async(_Attempts(self, request), is_stream=False)

    def connect(self, request: Request) -> SyncConnection:
        """Opens a stream."""
        attempts = _Attempts(self, request)
        response = self._send(attempts, is_stream=True)
        return HttpConnection(response, attempts.last_began)

    async def connect_async(self, request: Request) -> AsyncConnection:
        """Opens a stream."""
        attempts = _Attempts(self, request)
        response = await self._send_async(attempts, is_stream=True)
        return AsyncHttpConnection(response, attempts.last_began)

    def _send(self, attempts: "_Attempts", *, is_stream: bool) -> httpx.Response:
        resources = self._resources.get()
        while True:
            try:
                response = resources.pool.handle_request(attempts.begin())
                if not (is_stream and response.is_success):
                    response.read()
                pause = attempts.handle_response(response)
                if pause is None:
                    return response
            except (httpx.RequestError, OSError) as error:
                pause = attempts.handle_no_answer(error)
            (attempts.request.closed or resources.closed).wait(pause)

    async def _send_async(self, attempts: "_Attempts", *, is_stream: bool) -> httpx.Response:
        while True:
            try:
                response = await self._async_pool().exchange(attempts.begin(), is_stream=is_stream)
                pause = attempts.handle_response(response)
                if pause is None:
                    return response
            except (httpx.RequestError, OSError) as error:
                pause = attempts.handle_no_answer(error)
            await asyncio.sleep(pause)

    def _async_pool(self) -> AsyncPool:
        resources = self._resources.get()
        pool = resources.async_pool
        if pool is None or pool.loop is not asyncio.get_running_loop():
            pool = resources.async_pool = AsyncPool(self._tls)
        return pool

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
        self.is_closed = True
        self._resources.get().closed.set()
        # httpx 0.23 closes its connections, and then raises if a thread has yet to release one.
        with contextlib.suppress(RuntimeError):
            self._resources.get().pool.close()

    async def close_async(self) -> None:
        self.close()
        await self._async_pool().close()


class _Timeouts(dict[str, float]):
    """httpx looks a timeout up for each step of a request. Each gets the time that is left, or they would add up."""

    def __init__(self, deadline: float) -> None:
        self._deadline = deadline
        super().__init__(dict.fromkeys(("connect", "read", "write", "pool"), self.get()))

    def get(self, *_: object) -> float:
        return min(max(self._deadline - time.monotonic(), 0.001), TIMEOUT)


class _Attempts:
    """Decides whether a request is repeated. `handle_*` returns the pause before the next attempt, or raises."""

    def __init__(self, sidecar: Sidecar, request: Request) -> None:
        self._sidecar = sidecar
        self.request = request
        self.last_began = time.monotonic()
        self._deadline = time.monotonic() + request.timeout
        self._idempotency_key = None if request.method == "GET" else str(uuid.uuid4())
        self._token = ""
        self._maybe_accepted = False
        self._status: int | None = None
        self._detail = ""

    def begin(self) -> httpx.Request:
        request = self.request
        self.last_began = time.monotonic()
        self._check_open()
        self._token = self._sidecar.read_token()
        headers = request.headers | {"Authorization": f"Bearer {self._token}"}
        if self._idempotency_key:
            headers["Idempotency-Key"] = self._idempotency_key
        return httpx.Request(
            request.method,
            self._sidecar.url + request.path,
            headers=[(name.encode(), value.encode()) for name, value in headers.items()],
            content=request.body,
            extensions={"timeout": _Timeouts(self._deadline)},
        )

    def handle_response(self, response: httpx.Response) -> float | None:
        """Returns None if this is the answer."""
        for warning in response.headers.get_list("Overlay-Warning"):
            self._sidecar.warn(warning)
        status = response.status_code
        # Only the 404 of an absent key has this header. Any other comes from a wrong path.
        if response.is_success or (status == 404 and "Overlay-Current" in response.headers):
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

    def _check_open(self) -> None:
        closed = self.request.closed
        if self._sidecar.is_closed or (closed and closed.is_set()):
            raise OverlayError("the client is closed", None, self._maybe_accepted) from None

    def _pause(self, seconds: float) -> float:
        # Closing the client breaks its connections, which is no failure of the sidecar.
        self._check_open()
        if time.monotonic() + seconds >= self._deadline:
            raise self._error() from None
        self._sidecar.warn(f"trying again: {self._detail}")
        if self.request.on_retry:
            self.request.on_retry(self._error())
        return seconds

    def _error(self) -> OverlayError:
        return OverlayError(self._detail, self._status, self._maybe_accepted)
