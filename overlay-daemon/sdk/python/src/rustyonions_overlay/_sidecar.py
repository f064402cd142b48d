"""Sends requests to the sidecar, and repeats them where that is safe."""

import asyncio
import math
import os
import re
import ssl
import threading
import time
import weakref
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Protocol

from . import _clock
from ._calls import MAX_FRAME_BYTES, Queue
from ._channel import Channel
from ._connection import AsyncConnection, AsyncHttpConnection, HttpConnection, SyncConnection
from ._frames import encode_call
from ._http import Address, Response
from ._pool import Pool
from ._process import PerProcess, warn
from ._senders import LoopQueues, ThreadQueues
from ._shared_request import Route
from ._signals import raise_if_foreign
from ._tcp import AsyncSocket, BlockingSocket, complete
from ._token import Token, TokenError

# Default timeouts, in seconds. That of a read allows for the 4 s in which the sidecar looks for a daemon.
TIMEOUT = 30.0
READ_TIMEOUT = 5.0
# The pause before a request without an answer is repeated, and before a stream reconnects.
RETRY_PAUSE = 0.25
# The pause before a stream or an invalidation that the sidecar has refused tries again.
REFUSAL_PAUSE = 1.0
# The same warning is logged only once in this time.
_WARNING_INTERVAL = 60.0
# A subscription with a longer path is sent as a form. Proxies often take only 8 KiB of URL and headers.
_LONG_PATH = 4 << 10
# The sidecar takes 64 KiB of URL and headers. Its advice for more is to send a form, which only a subscription can.
_MAX_PATH = 56 << 10
# The status of a shared call whose value is too large to share a response.
_READ_ALONE = 421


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


class ForkError(OverlayError):
    """A request has begun before a fork. Under gevent and eventlet, its caller goes on in the child too."""


@dataclass(slots=True)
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
    # A write without one gets a new key each time that it is passed to the client.
    idempotency_key: str | None = None


def new_idempotency_key() -> str:
    return os.urandom(16).hex()


class _Part(Protocol):
    def close(self) -> object: ...


@dataclass
class _Resources:
    """What a client has opened in one process."""

    pool: Pool
    async_pool: Pool
    queues: ThreadQueues
    async_queues: LoopQueues
    # A part that runs a thread is referenced by that thread.
    parts: weakref.WeakSet[_Part] = field(default_factory=weakref.WeakSet)
    parts_lock: threading.Lock = field(default_factory=threading.Lock)
    # Wakes the threads that pause before a retry.
    closed: threading.Event = field(default_factory=threading.Event)


def _new_resources(address: Address, token: Token, tls: ssl.SSLContext | None) -> _Resources:
    route = Route(address, token)
    pool = Pool(BlockingSocket, address, tls)
    async_pool = Pool(AsyncSocket, address, tls)
    return _Resources(pool, async_pool, ThreadQueues(route, pool), LoopQueues(route, async_pool))


class Sidecar:
    """The address, token and connections of one client. It knows no proxy or redirect."""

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
        try:
            self.address = Address(self.url)
        except ValueError as error:
            raise ValueError(f"url or OVERLAY_URL is no address such as http://127.0.0.1:9580: {error}") from None
        token_file = token_file or os.environ.get("OVERLAY_TOKEN_FILE", "")
        if not token and not token_file:
            raise ValueError("set OVERLAY_TOKEN_FILE, or pass token_file or token")
        self.token = Token(token, token_file)
        self.is_token_renewable = not token
        self.is_closed = False
        # Loading the system's certificates is slow, and plain HTTP needs none.
        tls = ssl.create_default_context() if self.address.is_tls else None
        self._resources = PerProcess(partial(_new_resources, self.address, self.token, tls))
        self._warned: dict[str, float] = {}

    def warn(self, text: str, error: Exception | None = None) -> None:
        if time.monotonic() < self._warned.get(text, 0):
            return
        if len(self._warned) >= 64:
            self._warned.clear()
        self._warned[text] = time.monotonic() + _WARNING_INTERVAL
        warn(text, error)

    def read_json(self, response: Response) -> dict[str, Any]:
        """Returns the members of an answer, and logs its warnings."""
        members: dict[str, Any] = response.json()
        for warning in members.get("warnings", ()):
            self.warn(warning)
        return members

    def send(self, request: Request) -> Response:
        return self._send(_Attempts(self, request, is_stream=False)).response

    def send_once(self, request: Request, deadline: float) -> Response | float:
        """Makes one attempt, which ends at the deadline. Returns the answer, or the pause before the next attempt."""
        outcome = complete(_Attempts(self, request, is_stream=False).make(self._resources.get().pool, deadline))
        return outcome.response if isinstance(outcome, _Answer) else outcome

    async def send_async(self, request: Request) -> Response:
        answer = await self._send_async(_Attempts(self, request, is_stream=False))
        return answer.response

    def call(self, request: Request) -> Response:
        """Sends a `get`, `publish` or `set`. Its first attempt may share a request with others."""
        resources = self._resources.get()
        attempts = _Attempts(self, request, is_stream=False)
        outcome = complete(attempts.make_first(resources.queues.of(request.method)))
        if isinstance(outcome, Response):
            return outcome
        resources.closed.wait(outcome)
        return self._send(attempts).response

    async def call_async(self, request: Request) -> Response:
        """Sends a `get`, `publish` or `set`. Its first attempt may share a request with others."""
        attempts = _Attempts(self, request, is_stream=False)
        outcome = await attempts.make_first(self._resources.get().async_queues.of(request.method))
        if isinstance(outcome, Response):
            return outcome
        await asyncio.sleep(outcome)
        answer = await self._send_async(attempts)
        return answer.response

    def connect(self, request: Request) -> SyncConnection:
        """Opens a stream."""
        attempts = _Attempts(self, request, is_stream=True)
        return HttpConnection(self._send(attempts).channel, attempts.last_began)

    async def connect_async(self, request: Request) -> AsyncConnection:
        """Opens a stream."""
        attempts = _Attempts(self, request, is_stream=True)
        answer = await self._send_async(attempts)
        return AsyncHttpConnection(answer.channel, attempts.last_began)

    def _send(self, attempts: _Attempts) -> _Answer:
        resources = self._resources.get()
        closed = attempts.request.closed or resources.closed
        while True:
            outcome = complete(attempts.make(resources.pool))
            if isinstance(outcome, _Answer):
                return outcome
            closed.wait(outcome)

    async def _send_async(self, attempts: _Attempts) -> _Answer:
        pool = self._resources.get().async_pool
        while True:
            outcome = await attempts.make(pool)
            if isinstance(outcome, _Answer):
                return outcome
            await asyncio.sleep(outcome)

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
        resources = self._resources.get()
        resources.closed.set()
        resources.pool.close()
        resources.async_pool.close()


@dataclass(slots=True)
class _Answer:
    response: Response
    # The caller owns it if the request was for a stream. Otherwise, it is back in the pool.
    channel: Channel


def _within_limits(request: Request) -> Request:
    """Returns a request that means the same, and whose URL the sidecar takes."""
    if len(request.path) > _LONG_PATH and request.path.startswith("/messages?"):
        path, _, query = request.path.partition("?")
        headers = request.headers | {"Content-Type": "application/x-www-form-urlencoded"}
        return replace(request, method="POST", path=path, headers=headers, body=query.encode())
    if len(request.path) > _MAX_PATH:
        raise OverlayError(
            "a list or watch has at most 64 keys and prefixes, and a key or topic at most 255 bytes", 400
        )
    return request


class _Attempts:
    """Sends a request, and decides whether it is repeated. `_handle_*` returns the pause before that, or raises."""

    def __init__(self, sidecar: Sidecar, request: Request, *, is_stream: bool) -> None:
        self._sidecar = sidecar
        self.request = _within_limits(request)
        self._is_stream = is_stream
        self._pid = os.getpid()
        self.last_began = _clock.now()
        self._deadline = time.monotonic() + request.timeout
        self._idempotency_key = None if request.method == "GET" else request.idempotency_key or new_idempotency_key()
        self._token = ""
        self._maybe_accepted = False
        self._status: int | None = None
        self._detail = ""

    async def make(self, pool: Pool, deadline: float = math.inf) -> _Answer | float:
        """Makes one attempt, which may have a deadline of its own. Returns the answer, or the pause before the next."""
        self.last_began = _clock.now()
        self._check_open()
        try:
            answer = await self._exchange(pool, self._encode(), min(deadline, self._deadline))
            pause = self._handle_response(answer.response)
        except OSError as error:
            raise_if_foreign(error)
            return self._handle_no_answer(error)
        return answer if pause is None else pause

    async def make_first(self, queue: Queue[Any]) -> Response | float:
        """Makes the first attempt, through the queue. Returns the answer, or the pause before the next attempt."""
        request = self.request
        is_small = len(request.path) + len(request.body) < MAX_FRAME_BYTES
        try:
            if is_small and not queue.hold_if_free(self) and (frame := self._encode_frame()):
                shared = await queue.share(frame, self._deadline, self)
                if shared.response and shared.response.status_code != _READ_ALONE:
                    self._token = shared.token
                    return self._handle_shared_response(shared.response)
                if self._idempotency_key and shared.may_be_begun:
                    self._maybe_accepted = True
                if time.monotonic() >= self._deadline:
                    return self._handle_no_answer(ConnectionError("timed out"))
            outcome = await self.make(queue.pool)
        finally:
            queue.release(self)
        return outcome.response if isinstance(outcome, _Answer) else outcome

    def _encode_frame(self) -> bytes | None:
        """Returns None if the call is too large to share a request."""
        request = self.request
        headers = request.headers
        if self._idempotency_key:
            headers = headers | {"Idempotency-Key": self._idempotency_key}
        frame = encode_call(request.method, request.path, headers, request.body)
        return frame if len(frame) <= MAX_FRAME_BYTES else None

    def _handle_shared_response(self, response: Response) -> Response | float:
        try:
            pause = self._handle_response(response)
        except TokenError as error:
            return self._handle_no_answer(error)
        return response if pause is None else pause

    def _encode(self) -> bytes:
        request = self.request
        self._token = self._sidecar.token.read()
        headers = request.headers | {"Authorization": f"Bearer {self._token}"}
        if self._idempotency_key:
            headers["Idempotency-Key"] = self._idempotency_key
        return self._sidecar.address.encode_request(request.method, request.path, headers, request.body)

    async def _exchange(self, pool: Pool, encoded: bytes, deadline: float) -> _Answer:
        channel = await pool.take(deadline)
        try:
            # A greenlet may have been forked while it looked the address up.
            self._check_open()
        except OverlayError:
            pool.discard(channel)
            raise
        try:
            response = await channel.exchange(encoded, deadline, is_stream=self._is_stream)
        except BaseException:
            pool.discard(channel)
            if self._idempotency_key:
                self._maybe_accepted = True
            raise
        if self._is_stream and response.is_success:
            pool.detach(channel)
        else:
            pool.put_back(channel)
        return _Answer(response, channel)

    def _handle_response(self, response: Response) -> float | None:
        """Returns None if this is the answer."""
        if warnings := response.headers.get("Overlay-Warning"):
            for warning in warnings.splitlines():
                self._sidecar.warn(warning)
        status = response.status_code
        # Only the 404 of an absent key has this header. Any other comes from a wrong path.
        if response.is_success or (status == 404 and "Overlay-Current" in response.headers):
            return None
        self._status = status
        try:
            self._detail = str(response.json()["detail"])
        except ValueError, LookupError, TypeError:
            self._detail = response.reason_phrase
        if self._idempotency_key and response.leaves_effect_unknown:
            self._maybe_accepted = True
        if (retry_after := response.headers.get("Retry-After", "")).isdecimal():
            return self._pause(max(float(retry_after), RETRY_PAUSE))
        if status == 401 and self._sidecar.token.read() != self._token:
            return self._pause(0.0)
        raise self._error()

    def _handle_no_answer(self, error: OSError) -> float:
        # If the deadline has cut this attempt short, an earlier answer explains more.
        if self._status is None or time.monotonic() < self._deadline:
            self._status = None
            self._detail = str(error) or type(error).__name__
            if not isinstance(error, TokenError):
                self._detail = f"no answer from the sidecar at {self._sidecar.url}: {self._detail}"
        return self._pause(RETRY_PAUSE)

    def _check_open(self) -> None:
        if self._pid != os.getpid():
            is_write = self._idempotency_key is not None
            raise ForkError("the process was forked, and the parent completes the call", None, is_write) from None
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
