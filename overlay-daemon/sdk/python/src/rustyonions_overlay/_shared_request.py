"""One request that carries several calls. It is sent once, and never repeated.

Callers and the sender share it without a lock, since a signal handler may raise or call the client anywhere. A call
belongs to whoever removes it from the unsent calls: to the sender, which sends it, or to its caller, who leaves.
"""

import os
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, field
from time import monotonic

from ._channel import Channel
from ._frames import CALLS, AnswerReader, is_set
from ._http import Address, Response
from ._pool import Pool
from ._signals import raise_if_foreign
from ._token import Token

# The sidecar's limits for one request.
_MAX_CALLS = 256
_MAX_BYTES = 64 << 10
# A request that is so many seconds late takes no more calls. A signal handler may have kept its sender from running.
_MAX_LATENESS = 1.0
# A sidecar or proxy refuses the route with these.
_UNSUPPORTED_STATUSES = (403, 404, 405)
# Calls then go alone for so many seconds.
_UNSUPPORTED_PAUSE = 60.0


@dataclass(slots=True)
class Route:
    """What all shared requests of one client have in common, in one process."""

    address: Address
    token: Token
    pid: int = field(default_factory=os.getpid)
    unsupported_until: float = 0.0


class Call(ABC):
    """A call that waits. If it is woken without a response, it goes on alone, unless its deadline has passed."""

    __slots__ = ("deadline", "frame", "may_be_begun", "owner", "request", "response", "token")

    def __init__(self, frame: bytes, deadline: float, owner: object) -> None:
        self.frame = frame
        self.deadline = deadline
        # Keeps the queue busy if the call goes as a plain request.
        self.owner = owner
        self.request: SharedRequest | None = None
        self.response: Response | None = None
        # The token with which it was sent.
        self.token = ""
        # Whether the sidecar may have begun the call.
        self.may_be_begun = False

    @abstractmethod
    def wake(self) -> None: ...

    @property
    def is_leaving(self) -> bool:
        """Whether the caller has given up, and has yet to run."""
        return False


class SharedRequest:
    """It takes calls until `close`. Its sender then calls `send`, if it is worth it, and always `dismiss_all`."""

    def __init__(self, route: Route, pool: Pool, due: float) -> None:
        self._route = route
        self._pool = pool
        # It is 0 once the request is closed.
        self.open_until = due + _MAX_LATENESS
        # Both are ordered sets, whose values are all true.
        self._unsent: dict[Call, bool] = {}
        self._unanswered: dict[Call, bool] = {}
        # Threads may lose an addition, so the sender counts again.
        self._bytes = 0
        # Has the channel while the request is under way. Whoever removes it decides whether it is used again.
        self._channel: list[Channel] = []
        # Ends a sender that has no channel yet, where that is possible.
        self.cancel_sender: Callable[[], object] | None = None

    @property
    def call_count(self) -> int:
        return len(self._unsent)

    @property
    def is_overdue(self) -> bool:
        """Whether a sender should long have closed the request."""
        return 0 < self.open_until < monotonic()

    def add(self, call: Call) -> bool:
        """Returns false if the request is full or closed."""
        size = self._bytes + len(call.frame)
        if size > _MAX_BYTES or len(self._unsent) >= _MAX_CALLS:
            return False
        self._bytes = size
        call.request = self
        self._unsent[call] = True
        if self.open_until:
            return True
        # Another thread has closed the request just now, and may or may not have seen the call.
        was_unsent = self._unsent.pop(call, False)
        return not was_unsent

    def leave(self, call: Call) -> bool:
        """Removes a call that has no response. Returns whether the sidecar may have begun it."""
        was_unsent = self._unsent.pop(call, False)
        self._unanswered.pop(call, False)
        may_be_begun = call.may_be_begun and not was_unsent
        has_callers = self.open_until or self._unsent or self._unanswered
        # Only a hang-up stops a `set` in the sidecar, where it could otherwise overwrite its caller's next write.
        if not has_callers or (may_be_begun and is_set(call.frame)):
            self._abort()
        return may_be_begun

    def close(self) -> list[Call]:
        self.open_until = 0.0
        return list(self._unsent.copy())

    def dismiss_all(self) -> None:
        """Lets each call that has no response go on alone."""
        self.cancel_sender = None
        for call in [*self.close(), *self._unanswered.copy()]:
            call.wake()

    async def send(self, calls: list[Call], on_first_answers: Callable[[], None]) -> None:
        """Hands out the answers as they arrive. It returns as soon as no call is left, and after any failure."""
        deadline = max(call.deadline for call in calls)
        try:
            token = self._route.token.read()
            channel = await self._pool.take(deadline)
            try:
                self._channel.append(channel)
                # A greenlet may have been forked while it waited.
                if self._route.pid == os.getpid() and (sent := self._claim(calls, token)):
                    head = await channel.exchange(self._encode(sent, token), deadline, is_stream=True)
                    if self._handle_head(head, sent):
                        await self._read_answers(channel, sent, deadline, on_first_answers)
            except BaseException:
                self._take_channel()
                self._pool.discard(channel)
                raise
            if self._take_channel() and channel.reader.is_complete:
                self._pool.put_back(channel)
            else:
                self._pool.discard(channel)
        except OSError as error:
            # Each call meets a lasting failure again when it goes on alone, and reports it then.
            raise_if_foreign(error)

    def _claim(self, calls: list[Call], token: str) -> list[Call]:
        """Returns the calls to send. From now on, a caller that gives up is too late."""
        claimed: list[Call] = []
        size = 0
        for call in calls:
            size += len(call.frame)
            if size > _MAX_BYTES or len(claimed) == _MAX_CALLS or call.is_leaving:
                call.wake()
                continue
            call.token = token
            call.may_be_begun = True
            self._unanswered[call] = True
            if self._unsent.pop(call, False):
                claimed.append(call)
            else:
                self._unanswered.pop(call, False)
        return claimed

    def _encode(self, calls: list[Call], token: str) -> bytes:
        headers = {"Authorization": f"Bearer {token}", "Content-Type": CALLS}
        return self._route.address.encode_request("POST", "/calls", headers, b"".join([call.frame for call in calls]))

    def _handle_head(self, head: Response, calls: list[Call]) -> bool:
        """Returns whether answers follow."""
        if head.status_code in _UNSUPPORTED_STATUSES:
            self._route.unsupported_until = monotonic() + _UNSUPPORTED_PAUSE
        if not head.is_success and not head.leaves_effect_unknown:
            for call in calls:
                call.may_be_begun = False
        return head.status_code == 200 and head.headers.get("Content-Type") == CALLS

    async def _read_answers(
        self, channel: Channel, calls: list[Call], deadline: float, on_first_answers: Callable[[], None]
    ) -> None:
        reader = AnswerReader(len(calls))
        has_answered = False
        while True:
            answers = reader.feed(channel.reader.take_body())
            for index, response in answers:
                call = calls[index]
                if call in self._unanswered:
                    call.response = response
                    call.wake()
                    self._unanswered.pop(call, False)
            if answers and not has_answered:
                has_answered = True
                on_first_answers()
            if channel.reader.is_complete or not self._unanswered:
                break
            await channel.receive(deadline)
        # The sender must not outlast its callers, whose event loop may end. So it doesn't wait for the response's end.
        channel.finish_now()

    def _take_channel(self) -> Channel | None:
        try:
            return self._channel.pop()
        except IndexError:
            return None

    def _abort(self) -> None:
        if channel := self._take_channel():
            channel.socket.interrupt()
        if cancel := self.cancel_sender:
            cancel()
