"""The queue in which calls that overlap wait for a shared request. It decides for both threads and asyncio.

A call that finds the queue free is sent at once, by its caller, and keeps the queue busy. Calls that come meanwhile
join the next shared request. That has a sender of its own, so no caller depends on another.

The queue has no lock. If threads race, two requests go where one would have done, and each still has its sender.
"""

import os
from abc import ABC, abstractmethod
from collections.abc import Awaitable
from dataclasses import dataclass
from time import monotonic

from ._http import Response
from ._pool import Pool
from ._shared_request import Call, Route, SharedRequest
from ._waiting import Sleeps, Wake

# A call with a larger frame goes alone.
MAX_FRAME_BYTES = 16 << 10
# A request without an answer keeps the queue busy for at most so many seconds.
_MAX_BUSY_TIME = 0.01


@dataclass(slots=True)
class Outcome:
    """How a call has left the queue."""

    response: Response | None
    # The token that the response is for.
    token: str
    # Whether the sidecar may have begun a call that has no response.
    may_be_begun: bool


class Queue[C: Call](ABC):
    """A caller tries `hold_if_free`, and otherwise `share`. It always calls `release` after its first attempt.

    Callers bound its length, since each waits for its call.
    """

    # How often a sender lets others run, at most, so that the callers that were just answered can call again.
    _MAX_YIELDS: int

    def __init__(self, route: Route, pool: Pool) -> None:
        self._route = route
        self.pool = pool
        # Whose request keeps the queue busy.
        self._holder: object = None
        self._busy_until = 0.0
        # The request that calls join, unless it is closed.
        self._next: SharedRequest | None = None
        # Wakes the senders that wait for the holder.
        self._senders: set[Wake] = set()

    def hold_if_free(self, owner: object) -> bool:
        """Returns whether the caller sends a plain request at once."""
        now = monotonic()
        if now < self._route.unsupported_until:
            return True
        if now < self._busy_until or self._open_request(now):
            return False
        self._hold(owner, now)
        return True

    def release(self, owner: object) -> None:
        if self._holder is owner:
            self._holder = None
            self._busy_until = 0.0
            if self._senders:
                for wake in self._senders.copy():
                    wake()

    async def share(self, frame: bytes, deadline: float, owner: object) -> Outcome:
        """Returns when the call has a response, must go on alone, or has reached its deadline."""
        call = self._new_call(frame, deadline, owner)
        may_be_begun = False
        try:
            if self._join(call):
                await self._wait(call)
        finally:
            response = call.response
            if response is None and call.request:
                may_be_begun = call.request.leave(call)
        return Outcome(response, call.token, may_be_begun)

    def _hold(self, owner: object, now: float) -> None:
        self._holder = owner
        self._busy_until = now + _MAX_BUSY_TIME

    def _open_request(self, now: float) -> SharedRequest | None:
        request = self._next
        return request if request and now < request.open_until else None

    def _new_request(self) -> SharedRequest:
        return SharedRequest(self._route, self.pool, due=max(monotonic(), self._busy_until))

    def _join(self, call: Call) -> bool:
        request = self._open_request(monotonic())
        if request and request.add(call):
            return True
        request = self._new_request()
        request.add(call)
        return self._open(request)

    def _open(self, request: SharedRequest) -> bool:
        """Starting a thread blocks, and other calls join meanwhile. They go alone if the sender doesn't start."""
        has_sender = False
        try:
            self._next = request
            has_sender = self._start_sender(request)
        finally:
            # A signal handler or a greenlet's timeout may have raised.
            if not has_sender:
                self.finish(request)
        return has_sender

    def gather(self, request: SharedRequest, wake: Wake) -> Sleeps[list[Call]]:
        """A sender's first step. Returns the calls to send, if any. A sleep of 0 lets the others run."""
        try:
            self._senders.add(wake)
            remaining = self._busy_until - monotonic()
            if remaining > 0:
                yield remaining
        finally:
            self._senders.discard(wake)

        # Without these yields, two halves of the callers would alternate.
        for _ in range(self._MAX_YIELDS):
            count_before = request.call_count
            yield 0
            if request.call_count == count_before:
                break

        calls = request.close()
        now = monotonic()
        if not calls or self.pool.is_closed or now < self._route.unsupported_until or self._is_inherited:
            return []
        if len(calls) == 1:
            self._hold(calls[0].owner, now)
            return []
        self._hold(request, now)
        return calls

    async def send(self, request: SharedRequest, calls: list[Call]) -> None:
        """A sender's second step."""
        await request.send(calls, lambda: self._handle_first_answers(request))

    def finish(self, request: SharedRequest) -> None:
        """A sender's last step, however the others have ended. It may be repeated."""
        request.dismiss_all()
        self.release(request)

    def _handle_first_answers(self, request: SharedRequest) -> None:
        # The callers that were just answered must join one request, and not find the queue free.
        if not self._open_request(monotonic()):
            self._open(self._new_request())
        self.release(request)

    @property
    def _is_inherited(self) -> bool:
        return self._route.pid != os.getpid()

    @abstractmethod
    def _new_call(self, frame: bytes, deadline: float, owner: object) -> C: ...

    @abstractmethod
    def _wait(self, call: C) -> Awaitable[None]:
        """Ends when the call is woken, or at its deadline."""

    @abstractmethod
    def _start_sender(self, request: SharedRequest) -> bool:
        """Runs `gather`, `send` and `finish` apart from any caller. Returns false if that is not possible."""
