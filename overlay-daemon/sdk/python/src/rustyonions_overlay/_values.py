"""Values, the answers that have them, and the watched map."""

import base64
import json
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Any, NoReturn
from urllib.parse import urlencode

import httpx

from ._encoding import duration, encode, repeated, segment
from ._process import PerProcess
from ._sidecar import TIMEOUT, OverlayError, Request, Sidecar, log
from ._stream import Connection, Event, Follower, stream_request


@dataclass(frozen=True, kw_only=True, slots=True)
class Value:
    """The content of a key. `data` is parsed JSON, `str` for `text/*`, or else `bytes`. Later versions sort higher."""

    data: Any
    version: str


@dataclass(frozen=True, kw_only=True, slots=True)
class Answer:
    """The answer for one key. `value` is None if the key is absent. Unless `current` is true, both may be stale."""

    value: Value | None
    current: bool

    def __bool__(self) -> NoReturn:
        raise TypeError("an Answer is neither true nor false: look at its value, and at current")


@dataclass(frozen=True, kw_only=True, slots=True)
class Listing:
    """The values of several keys. Writes from before `remembers_since` may be missing even if it is current."""

    values: dict[str, Value]
    current: bool
    remembers_since: datetime | None


OnChange = Callable[[str, Value | None], object]


def get_request(key: str, timeout: float) -> Request:
    return Request("GET", f"/values/{segment(key)}", timeout)


def set_request(key: str, data: object, ttl: float | None, timeout: float) -> Request:
    body, content_type = encode(data)
    query = "" if ttl is None else f"?ttl={duration(ttl)}"
    return Request("PUT", f"/values/{segment(key)}{query}", timeout, {"Content-Type": content_type}, body)


def delete_request(key: str, timeout: float) -> Request:
    return Request("DELETE", f"/values/{segment(key)}", timeout)


def list_request(keys: Sequence[str], timeout: float) -> Request:
    return Request("GET", "/values?" + urlencode(repeated("key", keys)), timeout)


def read_answer(response: httpx.Response) -> Answer:
    current = response.headers.get("Overlay-Current") == "true"
    if response.status_code == 404:
        return Answer(value=None, current=current)
    data = _decode(response.content, response.headers.get("Content-Type", ""))
    return Answer(value=Value(data=data, version=response.headers["Overlay-Version"]), current=current)


def large_keys(members: Event) -> list[str]:
    """The keys of a list whose content must be read separately."""
    return [entry["key"] for entry in members["values"] if "object" in entry]


def read_listing(members: Event, large: dict[str, Answer]) -> Listing:
    values = {}
    for entry in members["values"]:
        if value := (large[entry["key"]].value if "object" in entry else _inline_value(entry)):
            values[entry["key"]] = value
    current = members["current"] and all(answer.current for answer in large.values())
    return Listing(values=values, current=current, remembers_since=_remembers_since(members))


def _is_json(content_type: str) -> bool:
    return content_type.partition(";")[0].strip().lower().endswith(("/json", "+json"))


def _decode(content: bytes, content_type: str) -> Any:
    try:
        if _is_json(content_type):
            return json.loads(content)
        return content.decode() if content_type.lower().startswith("text/") else content
    except (ValueError, RecursionError):
        return content


def _inline_value(entry: Event) -> Value:
    """The value in a list or watch, in the same form as a read of its key has it."""
    content_type = entry.get("content_type", "")
    if "data_base64" in entry:
        data = _decode(base64.b64decode(entry["data_base64"]), content_type)
    else:
        data = entry["data"] if _is_json(content_type) else _decode(entry["data"].encode(), content_type)
    return Value(data=data, version=entry["version"])


def _remembers_since(members: Event) -> datetime | None:
    if not (text := members.get("remembers_since")):
        return None
    # Python 3.10 parses neither the Z nor a fraction of any length.
    fraction = timedelta(seconds=float("0" + text[19:-1]))
    return datetime.fromisoformat(text[:19]).replace(tzinfo=timezone.utc) + fraction


class _Map(Follower):
    """The watched values of one process. The mesh's capacity bounds them."""

    def __init__(self, sidecar: Sidecar, keys: Sequence[str], on_change: OnChange | None) -> None:
        super().__init__(sidecar, keys)
        self.values: dict[str, Value] = {}
        self.remembers_since: datetime | None = None
        self.has_state = threading.Event()
        self._query = [*repeated("key", keys), ("watch", "true")]
        self._on_change = on_change
        # Keys that this connection has not mentioned. A lost value causes no `delete`, so `synced` removes them.
        self._unconfirmed: set[str] = set()

    def connect(self, timeout: float) -> Connection:
        self._unconfirmed = set(self.values)
        return Connection(self.sidecar.send(stream_request("/values", self._query, timeout, self.closed)))

    def handle(self, event: Event, connection: Connection) -> None:
        match event["type"]:
            case "set":
                self._put(event["key"], self._value(event))
            case "delete" | "expire":
                self._put(event["key"], None)
            case "synced" | "unsynced":
                is_synced = event["type"] == "synced"
                if is_synced:
                    for key in sorted(self._unconfirmed):
                        self._put(key, None)
                with self.lock:
                    self.remembers_since = _remembers_since(event)
                    connection.says_current = is_synced
                self.has_state.set()
            case "error":
                raise ConnectionError(event["detail"])

    def _value(self, event: Event) -> Value:
        known = self.values.get(event["key"])
        if known and known.version == event["version"]:
            return known
        if "object" not in event:
            return _inline_value(event)
        answer = read_answer(self.sidecar.send(get_request(event["key"], TIMEOUT)))
        # The events that are waiting may be older than this answer, and would turn the map back.
        if not answer.value or answer.value.version != event["version"]:
            raise ConnectionError(f"{event['key']} has changed before its download")
        return answer.value

    def _put(self, key: str, value: Value | None) -> None:
        self._unconfirmed.discard(key)
        if self.values.get(key) == value:
            return
        with self.lock:
            if value:
                self.values[key] = value
            else:
                del self.values[key]
        if self._on_change:
            try:
                self._on_change(key, value)
            except Exception:
                log.exception("on_change has failed for %s", key)


class Watch:
    """A map in memory that follows keys and prefixes. Its methods do no I/O, so threads and tasks may call them."""

    def __init__(self, sidecar: Sidecar, keys: Sequence[str], on_change: OnChange | None) -> None:
        self._keys = keys
        self._map = PerProcess(lambda: _Map(sidecar, keys, on_change))

    def _open(self, timeout: float) -> None:
        map = self._map.get()
        map.start(map.connect(timeout))
        if not map.has_state.wait(min(timeout, threading.TIMEOUT_MAX)):
            map.close()
            raise OverlayError("the sidecar has not sent the values in time")

    def _started(self) -> _Map:
        map = self._map.get()
        map.start()
        return map

    @property
    def current(self) -> bool:
        """Whether the map has all keys, and is current."""
        return self._started().current

    @property
    def remembers_since(self) -> datetime | None:
        """The time since which the mesh has lost no write."""
        return self._started().remembers_since

    def get(self, key: str) -> Answer:
        """Looks a key up. The answer for a key that is not watched is never current."""
        is_watched = any(key.startswith(name[:-1]) if name.endswith("*") else key == name for name in self._keys)
        map = self._started()
        with map.lock:
            return Answer(value=map.values.get(key), current=is_watched and map.current)

    def list(self) -> Listing:
        """Returns a copy of the map."""
        map = self._started()
        with map.lock:
            return Listing(values=dict(map.values), current=map.current, remembers_since=map.remembers_since)

    def close(self) -> None:
        """Stops following. The map keeps its values, and is no longer current."""
        self._map.get().close()

    def __enter__(self) -> "Watch":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
