"""The invalidations of a cache that the mesh has not accepted yet."""

import atexit
import math
import sys
import threading
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from json.encoder import encode_basestring

from ._encoding import JSON, segment
from ._process import PerProcess
from ._publisher import foreign_answer, publish_request
from ._sidecar import REFUSAL_PAUSE, ForkError, OverlayError, Request, Sidecar, new_idempotency_key
from ._waiting import Sleeps, Wake, block
from ._worker import Worker

_MAX_KEYS = 100_000
_MAX_BYTES = 16 << 20
# Only a message with a single key may be larger.
_MESSAGE_BYTES = 256 << 10
_CLEAR = b'{"clear":true}'
# Closing a client, or the end of the program, waits for so long for the invalidations of all caches.
_FLUSH_TIMEOUT = 5.0
# As a sender, the outbox's own thread. No thread has this identifier.
_WORKER = 0


@dataclass(eq=False, slots=True)
class _Call:
    """A caller that waits. It has succeeded when no message is left that has one of its keys."""

    wake: Wake
    error: OverlayError | None = None


@dataclass(eq=False, slots=True)
class _Message:
    # Each key is a string of JSON.
    keys: list[bytes] = field(default_factory=list)
    # With the brackets, and a comma between the keys.
    size: int = 1
    is_clear: bool = False
    calls: set[_Call] = field(default_factory=set)
    idempotency_key: str = field(default_factory=new_idempotency_key)
    next_attempt: float = 0.0

    def body(self) -> bytes:
        return _CLEAR if self.is_clear else b"[%b]" % b",".join(self.keys)

    def add(self, key: bytes) -> None:
        self.keys.append(key)
        self.size += len(key) + 1


class Outbox:
    """Packs the keys of one cache into messages, and sends one at a time until it is accepted or refused for good.

    Beyond its bounds, one message that empties the other caches takes the place of the keys. It belongs to one process.

    Waking a thread costs more than a request. So a caller that finds the outbox idle makes the first attempt itself, if
    it may block. The outbox's thread makes all others, and delays the end of the process by at most 5 s.
    """

    def __init__(self, sidecar: Sidecar, topic: str) -> None:
        # Raises for a topic that no request can name.
        segment(topic)
        self._sidecar = sidecar
        self._topic = topic
        # It is reentrant, because the garbage collector may end an abandoned task's call in a thread that holds it.
        self._lock = threading.RLock()
        # This message takes no more keys: the mesh may already have delivered it.
        self._in_flight: _Message | None = None
        self._queue: deque[_Message] = deque()
        self._queued_keys: dict[bytes, _Message] = {}
        self._worker = Worker("overlay-invalidations")
        # Who sends: `_WORKER`, or the identifier of a caller's thread.
        self._sender: int | None = None
        # Why the message in flight has not been accepted so far.
        self._failure: OverlayError | None = None
        self._flushes: set[Wake] = set()
        self._closed = threading.Event()
        sidecar.adopt(self)

    def send(self, keys: Sequence[str] | None, wake: Wake, timeout: float, *, may_block: bool) -> Sleeps[None]:
        """Queues keys, or all for None, and waits until the mesh has accepted them. A failure leaves them queued."""
        deadline = time.monotonic() + timeout
        encoded = None if keys is None else [encode_basestring(key).encode() for key in keys]
        call = _Call(wake)
        try:
            try:
                with self._lock:
                    if self._closed.is_set() or self._sidecar.is_closed:
                        raise OverlayError("the client is closed")
                    self._add(encoded, call)
                    message = self._next(threading.get_ident(), deadline) if may_block else None
                if message:
                    self._attempt(message, deadline)
            finally:
                # A signal handler may have raised.
                has_sender = self._hand_over()
            if not has_sender:
                try:
                    self._run(threading.get_ident(), deadline)
                finally:
                    self._hand_over()
            while True:
                with self._lock:
                    if call.error:
                        raise call.error
                    if not self._is_waiting(call):
                        return
                    remaining = deadline - time.monotonic()
                    if remaining <= 0:
                        raise self._timeout_error()
                yield remaining
        finally:
            with self._lock:
                for message in self._messages():
                    message.calls.discard(call)

    @property
    def unsent_keys(self) -> int:
        with self._lock:
            return sum(1 if message.is_clear else len(message.keys) for message in self._messages())

    def until_empty(self, wake: Wake, deadline: float) -> Sleeps[None]:
        self._flushes.add(wake)
        try:
            self._hand_over()
            while self._sender is not None and (remaining := deadline - time.monotonic()) > 0:
                yield remaining
        finally:
            self._flushes.discard(wake)

    def close(self) -> None:
        """Gives up on what is left."""
        with self._lock:
            self._closed.set()
            unsent = self._messages()
            for message in unsent:
                self._fail(message, OverlayError("the client is closed", None, message is self._in_flight))
            self._in_flight = None
            self._queue.clear()
            self._queued_keys.clear()
        if unsent:
            self._sidecar.warn(f"the client is closed before all invalidations on {self._topic} were sent")

    def _messages(self) -> list[_Message]:
        return [self._in_flight, *self._queue] if self._in_flight else list(self._queue)

    def _is_waiting(self, call: _Call) -> bool:
        return any(call in message.calls for message in self._messages())

    def _timeout_error(self) -> OverlayError:
        failure = self._failure or OverlayError(f"no answer from the sidecar at {self._sidecar.url} in time")
        return OverlayError(failure.detail, failure.status, maybe_accepted=True)

    def _add(self, keys: list[bytes] | None, call: _Call) -> None:
        if keys is None or (self._queue and self._queue[0].is_clear):
            self._replace_queue().calls.add(call)
            return
        if not keys:
            self._message_for(b"").calls.add(call)
        for key in keys:
            message = self._queued_keys.get(key)
            # At any call, a signal handler may raise, or send the message. So a listed message may have left the queue.
            while message is None or message not in self._queue:
                message = self._message_for(key)
                message.add(key)
                self._queued_keys[key] = message
            message.calls.add(call)
            if len(self._queued_keys) > _MAX_KEYS:
                break
        messages = self._messages()
        count = sum(len(message.keys) for message in messages)
        if count > _MAX_KEYS or sum(message.size for message in messages) > _MAX_BYTES:
            self._replace_queue()

    def _message_for(self, key: bytes) -> _Message:
        last = self._queue[-1] if self._queue else None
        if last is None or (last.keys and last.size + len(key) + 1 > _MESSAGE_BYTES):
            last = _Message()
            self._queue.append(last)
        return last

    def _replace_queue(self) -> _Message:
        """Returns the message that empties the other caches, which is then the only one in the queue."""
        if not (self._queue and self._queue[0].is_clear):
            clear = _Message(is_clear=True, calls={call for message in self._queue for call in message.calls})
            self._queue = deque([clear])
            self._queued_keys.clear()
        return self._queue[0]

    def _may_send(self, sender: int) -> bool:
        """A signal handler takes over from the call that it has interrupted, for which it would wait in vain."""
        return self._sender in (None, sender) and not self._worker.is_inherited

    def _set_sender(self, sender: int | None) -> None:
        self._sender = sender
        if sender is not None:
            _sending.get().add(self)
            return
        _sending.get().discard(self)
        for wake in self._flushes.copy():
            wake()

    def _hand_over(self) -> bool:
        """Leaves what is unsent to the outbox's thread. Returns false if the caller must send it."""
        with self._lock:
            if not self._may_send(threading.get_ident()):
                return True
            if not (self._in_flight or self._queue):
                self._set_sender(None)
                return True
            self._set_sender(_WORKER)
            has_thread = False
            try:
                has_thread = self._worker.submit(lambda: self._run(_WORKER, math.inf))
            finally:
                # Starting a thread blocks, so a signal handler or a greenlet's timeout may raise there.
                if not has_thread:
                    self._set_sender(None)
            return has_thread

    def _run(self, sender: int, deadline: float) -> None:
        while message := self._next(sender, deadline):
            pause = min(message.next_attempt, deadline) - time.monotonic()
            if pause > 0:
                self._closed.wait(pause)
                continue
            try:
                self._attempt(message, deadline)
            except ForkError:
                return
            except Exception as error:
                # In a caller's thread, it may be a signal handler's.
                if sender != _WORKER:
                    raise
                self._handle_failure(message, foreign_answer(error))

    def _next(self, sender: int, deadline: float) -> _Message | None:
        """Returns the message that this sender must send. Nobody else sends until it gets None, or hands over."""
        with self._lock:
            if not self._may_send(sender):
                return None
            if not self._in_flight and self._queue:
                # After a call of `popleft`, a signal handler could raise while the message is in neither place.
                message = self._in_flight = self._queue[0]
                del self._queue[0]
                for key in message.keys:
                    # The halves of a message are not listed, and their keys may be queued again.
                    if self._queued_keys.get(key) is message:
                        self._queued_keys.pop(key, None)
            goes_on = bool(self._in_flight) and time.monotonic() < deadline and not self._sidecar.is_closed
            self._set_sender(sender if goes_on else None)
            return self._in_flight if goes_on else None

    def _attempt(self, message: _Message, deadline: float) -> None:
        """The deadline ends only this attempt, and fails no call."""
        try:
            outcome = self._sidecar.send_once(self._request(message), deadline)
            if isinstance(outcome, float):
                message.next_attempt = time.monotonic() + outcome
                return
            self._sidecar.read_json(outcome)
        except ForkError:
            raise
        except OverlayError as error:
            self._handle_failure(message, error)
        except (ValueError, AttributeError) as error:
            # The body is no JSON object. Other exceptions may be a signal handler's, and belong to the caller.
            self._handle_failure(message, foreign_answer(error))
        else:
            self._handle_accepted(message)

    def _request(self, message: _Message) -> Request:
        request = publish_request(self._topic, message.body(), JSON, {}, math.inf)
        request.closed = self._closed
        request.on_retry = self._note_failure
        request.idempotency_key = message.idempotency_key
        return request

    def _note_failure(self, error: OverlayError) -> None:
        self._failure = error

    def _handle_accepted(self, message: _Message) -> None:
        with self._lock:
            if message is not self._in_flight:
                return
            self._in_flight = None
            self._failure = None
            calls = list(message.calls)
        for call in calls:
            call.wake()

    def _handle_failure(self, message: _Message, error: OverlayError) -> None:
        is_too_large = error.status == 413 and not message.is_clear
        is_final = error.status in (400, 403)
        with self._lock:
            # The outbox is closed, or a signal handler has taken over.
            if message is not self._in_flight:
                return
            if is_too_large:
                self._split(message)
            elif is_final:
                self._fail(message, error)
            else:
                # The other messages wait behind this one, so their callers would only get the same error later.
                for unsent in self._messages():
                    self._fail(unsent, OverlayError(error.detail, error.status, maybe_accepted=True))
                self._failure = error
                message.next_attempt = time.monotonic() + REFUSAL_PAUSE
                # The sidecar may remember its answer to the old key.
                message.idempotency_key = new_idempotency_key()
            if is_too_large or is_final:
                self._in_flight = None
                self._failure = None
        if is_final:
            self._sidecar.warn(f"invalidations on {self._topic} are refused: {error}")
        elif not is_too_large:
            self._sidecar.warn(f"trying again to invalidate on {self._topic}: {error}")

    def _split(self, message: _Message) -> None:
        """A mesh or a proxy may accept less than the sidecar's usual limit."""
        if len(message.keys) <= 1 or (self._queue and self._queue[0].is_clear):
            self._replace_queue().calls.update(message.calls)
            return
        middle = len(message.keys) // 2
        for keys in (message.keys[middle:], message.keys[:middle]):
            half = _Message(calls=message.calls.copy())
            for key in keys:
                half.add(key)
            self._queue.appendleft(half)

    def _fail(self, message: _Message, error: OverlayError) -> None:
        for call in message.calls:
            # Each caller gets an exception of its own, since raising one changes it.
            call.error = call.error or OverlayError(error.detail, error.status, error.maybe_accepted)
            call.wake()


def flush(outboxes: Sequence[Outbox], wake: Wake) -> Sleeps[None]:
    """Waits a while for the keys that are left."""
    deadline = time.monotonic() + _FLUSH_TIMEOUT
    for outbox in outboxes:
        yield from outbox.until_empty(wake, deadline)


def _flush_at_exit() -> None:
    outboxes = list(_sending.get().copy())
    block(lambda wake: flush(outboxes, wake))
    for outbox in outboxes:
        outbox.close()


def _first_send() -> set[Outbox]:
    # A forked child of `multiprocessing` ends without `atexit`, but runs that module's finalizers.
    util = sys.modules.get("multiprocessing.util")
    if util and sys.modules["multiprocessing"].parent_process():
        util.Finalize(None, _flush_at_exit, exitpriority=0)
    return set()


# The outboxes that have keys to send.
_sending = PerProcess(_first_send)
# Handlers run in reverse order, so this one follows those of the application, which may invalidate.
atexit.register(_flush_at_exit)
