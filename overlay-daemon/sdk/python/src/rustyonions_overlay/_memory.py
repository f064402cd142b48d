"""An exchange in memory, which takes the sidecar's place in the application's tests.

It has no permissions, limits or history. Caches, watches and subscriptions are the real ones, and get the same events.
"""

import asyncio
import base64
import json
import math
import threading
import time
import uuid
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from urllib.parse import parse_qs, unquote

from ._connection import AsyncConnection, Event, SyncConnection
from ._http import Response
from ._process import PerProcess
from ._sidecar import OverlayError, Request, Sidecar
from ._subscription import GAP, POSITION
from ._waiting import Sleeps, Wake, block, suspend
from ._watch import matches

# A reader that leaves more unread loses its connection. A subscription then gets a gap, and a watch starts anew.
_MAX_UNREAD_BYTES = 16 << 20

_OUTAGE = {"reason": "partition", "detail": "the test has called set_current(False)"}

type Query = dict[str, list[str]]


class _Stream(SyncConnection, AsyncConnection):
    """The events for one reader. `expire_values` removes expired values, and returns when the next one expires."""

    def __init__(
        self, names: list[str], headers: dict[str, str], request: Request, expire_values: Callable[[], float] | None
    ) -> None:
        super().__init__(headers, math.inf)
        self.names = names
        self.is_watch = expire_values is not None
        self._is_read_promptly = request.is_read_promptly
        self._expire_values = expire_values
        self._changed = threading.Condition()
        # Each reader parses its own copy, since the application may change the data.
        self._lines: deque[str] = deque()
        self._bytes = 0
        self._is_handling = False
        self._wake_reader: Wake = lambda: None

    def add(self, line: str, *, is_initial: bool = False) -> None:
        with self._changed:
            if self._bytes > _MAX_UNREAD_BYTES and not is_initial and not self._is_read_promptly:
                self.interrupt()
            if not self.has_ended:
                self._lines.append(line)
                self._bytes += len(line)
                self._wake_reader()

    def wait_until_handled(self) -> None:
        """Waits only for a reader that runs no code of the application."""
        if self._is_read_promptly:
            with self._changed:
                self._changed.wait_for(lambda: self.has_ended or not (self._lines or self._is_handling))

    def _next(self, wake: Wake) -> Sleeps[Event]:
        self._wake_reader = wake
        while True:
            next_expiry = self._expire_values() if self._expire_values else math.inf
            with self._changed:
                self._is_handling = bool(self._lines)
                if self._lines:
                    self._bytes -= len(self._lines[0])
                    event: Event = json.loads(self._lines.popleft())
                    return event
                if self.has_ended:
                    raise ConnectionError("the reader has fallen too far behind")
                self._changed.notify_all()
            yield next_expiry - time.monotonic()

    def read(self) -> Event:
        return block(self._next)

    async def read_async(self) -> Event:
        return await suspend(self._next)

    def interrupt(self) -> None:
        self.expire()
        if not self.is_inherited:
            with self._changed:
                self._changed.notify_all()
                self._wake_reader()

    def close(self) -> None:
        self.interrupt()


@dataclass(frozen=True, slots=True)
class _Value:
    content: bytes
    content_type: str
    version: str
    expires: float
    # The same time, as the sidecar writes it. It is empty for a value without an end.
    expires_text: str

    def members(self, key: str) -> Event:
        return {
            "key": key,
            "version": self.version,
            "expires": self.expires_text,
            "content_type": self.content_type,
            "data_base64": base64.b64encode(self.content).decode(),
        }


def _time_in(seconds: float) -> str:
    try:
        return (datetime.now(UTC) + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    except OverflowError:
        return ""


class _Exchange:
    """The values and the open streams of one client in one process."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._streams: list[_Stream] = []
        self._values: dict[str, _Value] = {}
        self._next_expiry = math.inf
        self._versions = 0
        self._id = uuid.uuid4().hex
        self._messages = 0
        self._began = _time_in(0)
        self._is_current = True

    @property
    def _state(self) -> Event:
        state = {"current": self._is_current, "complete": True, "remembers_since": self._began}
        return state if self._is_current else state | _OUTAGE

    @property
    def _headers(self) -> dict[str, str]:
        return {"Overlay-Current": json.dumps(self._is_current)}

    def _state_line(self, stream: _Stream) -> str:
        if stream.is_watch:
            return json.dumps({"type": "synced" if self._is_current else "unsynced"} | self._state)
        return json.dumps({"type": POSITION, "data": self._state, "overlayposition": self._position()})

    def set_current(self, is_current: bool) -> None:
        with self._lock:
            self._is_current = is_current
            streams = list(self._streams)
            for stream in streams:
                stream.add(self._state_line(stream))
        for stream in streams:
            stream.wait_until_handled()

    def answer(self, request: Request) -> Response:
        path, query = _parse(request)
        _, resource, *rest = path.split("/")
        name = unquote(rest[0]) if rest else None
        with self._lock:
            self._expire_values()
            if name is None:
                response = self._list(query.get("key", []))
            elif resource == "topics":
                response = self._publish(name, request)
            elif request.method == "GET":
                response = self._get(name)
            elif request.method == "PUT":
                response = self._set(name, request, query)
            else:
                self._remove(name, "delete")
                response = Response(204)
            streams = list(self._streams)
        for stream in streams:
            stream.wait_until_handled()
        return response

    def connect(self, request: Request) -> _Stream:
        path, query = _parse(request)
        with self._lock:
            stream = self._watch(request, query) if path == "/values" else self._subscribe(request, query)
            self._streams = [other for other in self._streams if not other.has_ended]
            self._streams.append(stream)
        return stream

    def _position(self) -> str:
        return f"{self._id}-{self._messages}"

    def _subscribe(self, request: Request, query: Query) -> _Stream:
        position = self._position()
        after = query.get("after", [position])[0]
        stream = _Stream(query.get("topic", []), self._headers | {"Overlay-Position": after}, request, None)
        stream.reason = self._state.get("reason")
        if after != position:
            stream.add(json.dumps({"type": GAP, "data": {"missed": 0}, "overlayposition": position}))
        stream.add(self._state_line(stream))
        return stream

    def _publish(self, topic: str, request: Request) -> Response:
        self._messages += 1
        content_type = request.headers["Content-Type"]
        event: Event = {
            "id": self._position(),
            "source": "memory",
            "datacontenttype": content_type,
            "overlaytopic": topic,
            "overlayposition": self._position(),
            "overlaysender": request.headers.get("Overlay-Sender"),
            "traceparent": request.headers.get("traceparent"),
        }
        if content_type.endswith("json"):
            event["data"] = json.loads(request.body)
        elif content_type.startswith("text/"):
            event["data"] = request.body.decode()
        else:
            event["data_base64"] = base64.b64encode(request.body).decode()
        self._deliver(topic, event, to_watches=False)
        return Response.of_json({"id": event["id"]})

    def _deliver(self, name: str, event: Event, *, to_watches: bool) -> None:
        line = json.dumps(event)
        for stream in self._streams:
            if stream.is_watch == to_watches and matches(name, stream.names):
                stream.add(line)

    def _matching(self, names: list[str]) -> list[Event]:
        return [self._values[key].members(key) for key in sorted(self._values) if matches(key, names)]

    def _watch(self, request: Request, query: Query) -> _Stream:
        self._expire_values()
        stream = _Stream(query.get("key", []), {}, request, self._expire_values)
        for members in self._matching(stream.names):
            stream.add(json.dumps({"type": "set"} | members), is_initial=True)
        stream.add(self._state_line(stream), is_initial=True)
        return stream

    def _list(self, names: list[str]) -> Response:
        return Response.of_json(self._state | {"values": self._matching(names)})

    def _get(self, key: str) -> Response:
        value = self._values.get(key)
        if value is None:
            return Response(404, headers=self._headers)
        headers = self._headers | {"Overlay-Version": value.version, "Content-Type": value.content_type}
        headers["Overlay-Expires"] = value.expires_text
        return Response(200, headers=headers, content=value.content)

    def _set(self, key: str, request: Request, query: Query) -> Response:
        self._versions += 1
        ttl = int(query["ttl"][0].removesuffix("ms")) / 1000 if "ttl" in query else math.inf
        version = f"{self._versions:032x}"
        value = _Value(request.body, request.headers["Content-Type"], version, time.monotonic() + ttl, _time_in(ttl))
        self._values[key] = value
        self._next_expiry = min(self._next_expiry, value.expires)
        self._deliver(key, {"type": "set"} | value.members(key), to_watches=True)
        return Response.of_json({"version": value.version})

    def _remove(self, key: str, cause: str) -> None:
        if self._values.pop(key, None):
            self._deliver(key, {"type": cause, "key": key}, to_watches=True)

    def _expire_values(self) -> float:
        """Each request and each watch's thread calls it, so the exchange needs no timer of its own."""
        with self._lock:
            now = time.monotonic()
            if now >= self._next_expiry:
                for key in [key for key, value in self._values.items() if value.expires <= now]:
                    self._remove(key, "expire")
                self._next_expiry = min((value.expires for value in self._values.values()), default=math.inf)
            return self._next_expiry


def _parse(request: Request) -> tuple[str, Query]:
    path, _, query = request.path.partition("?")
    return path, parse_qs(query)


class InMemorySidecar(Sidecar):
    """Answers each request at once. A forked process gets an empty exchange of its own."""

    is_in_memory = True

    def __init__(self) -> None:
        # Nothing is ever sent to this address.
        super().__init__("http://in-memory.invalid", "none", None)
        self._exchange = PerProcess(_Exchange)

    def _open_exchange(self) -> _Exchange:
        if self.is_closed:
            raise OverlayError("the client is closed")
        return self._exchange.get()

    def set_current(self, is_current: bool) -> None:
        self._exchange.get().set_current(bool(is_current))

    def send(self, request: Request) -> Response:
        return self._open_exchange().answer(request)

    def send_once(self, request: Request, deadline: float) -> Response:
        return self.send(request)

    async def send_async(self, request: Request) -> Response:
        # Other tasks get their turn, as during a real request.
        await asyncio.sleep(0)
        return self.send(request)

    def call(self, request: Request) -> Response:
        return self.send(request)

    async def call_async(self, request: Request) -> Response:
        return await self.send_async(request)

    def connect(self, request: Request) -> _Stream:
        return self._open_exchange().connect(request)

    async def connect_async(self, request: Request) -> _Stream:
        return self.connect(request)
