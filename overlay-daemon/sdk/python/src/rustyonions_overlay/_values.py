"""Values, the requests for them, and the answers that have them."""

import base64
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields
from datetime import datetime
from functools import lru_cache
from typing import Any, NoReturn
from urllib.parse import urlencode

from ._connection import Event
from ._encoding import duration, encode, repeated, segment
from ._http import Response
from ._sidecar import OverlayError, Request

_UNTYPED = "application/octet-stream"


class _Metadata:
    """Keeps the content type and the end out of a value's fields. Programs rely on those, as with `asdict`."""

    __slots__ = ("_content_type", "_expires")


@dataclass(frozen=True, kw_only=True, slots=True, init=False)
class Value(_Metadata):
    """The content of a key. `data` is parsed JSON, `str` for `text/*`, or else `bytes`. Later versions sort higher."""

    data: Any
    version: str

    def __init__(
        self, *, data: Any, version: str, content_type: str | None = None, expires: datetime | None = None
    ) -> None:
        object.__setattr__(self, "data", data)
        object.__setattr__(self, "version", version)
        object.__setattr__(self, "_content_type", content_type)
        object.__setattr__(self, "_expires", expires)

    @property
    def content_type(self) -> str | None:
        """The type that was set, or else `application/octet-stream`. Comparisons ignore it.

        It is None only in a value that your own code has made without one.
        """
        return getattr(self, "_content_type", None)

    @property
    def expires(self) -> datetime | None:
        """When the value's lifetime ends, or None if it has no end. Comparisons ignore it."""
        return getattr(self, "_expires", None)

    def _state_names(self) -> list[str]:
        """What `copy` and `pickle` keep. A new member comes last, where older versions ignore it and leave it out."""
        return [*(field.name for field in fields(self)), "_content_type", "_expires"]

    def __getstate__(self) -> list[Any]:
        return [getattr(self, name, None) for name in self._state_names()]

    def __setstate__(self, state: list[Any]) -> None:
        for name, member in zip(self._state_names(), state, strict=False):
            object.__setattr__(self, name, member)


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


type OnChange = Callable[[str, Value | None], object]


def get_request(key: str, timeout: float) -> Request:
    # The sidecar refuses it too, but its advice is for HTTP.
    if isinstance(key, str) and key.endswith("*"):
        raise OverlayError("get reads one key: for a prefix, call list or watch", 400)
    return Request("GET", f"/values/{segment(key)}", timeout)


def set_request(key: str, data: object, ttl: float | None, timeout: float) -> Request:
    body, content_type = encode(data)
    query = "" if ttl is None else f"?ttl={duration(ttl)}"
    return Request("PUT", f"/values/{segment(key)}{query}", timeout, {"Content-Type": content_type}, body)


def delete_request(key: str, timeout: float) -> Request:
    return Request("DELETE", f"/values/{segment(key)}", timeout)


def list_request(keys: Sequence[str], timeout: float) -> Request:
    return Request("GET", "/values?" + urlencode(repeated("key", keys)), timeout)


def read_answer(response: Response) -> Answer:
    current = response.headers.get("Overlay-Current") == "true"
    if response.status_code == 404:
        return Answer(value=None, current=current)
    content_type = response.headers.get("Content-Type") or _UNTYPED
    data = _decode(response.content, content_type)
    expires = _parse_time(response.headers.get("Overlay-Expires"))
    value = Value(data=data, version=response.headers["Overlay-Version"], content_type=content_type, expires=expires)
    return Answer(value=value, current=current)


def read_listing(members: Event, large: dict[str, Answer]) -> Listing:
    values = {}
    for entry in members["values"]:
        if value := (large[entry["key"]].value if "object" in entry else inline_value(entry)):
            values[entry["key"]] = value
    current = members["current"] and all(answer.current for answer in large.values())
    return Listing(values=values, current=current, remembers_since=remembers_since_of(members))


@lru_cache(maxsize=64)
def _is_json(content_type: str) -> bool:
    return content_type.partition(";")[0].strip().lower().endswith(("/json", "+json"))


def _decode(content: bytes, content_type: str) -> Any:
    try:
        if _is_json(content_type):
            return json.loads(content)
        return content.decode() if content_type.lower().startswith("text/") else content
    except ValueError, RecursionError:
        return content


def inline_value(entry: Event) -> Value:
    """The value in a list or watch, in the same form as a read of its key has it."""
    content_type = entry.get("content_type") or _UNTYPED
    if "data_base64" in entry:
        data = _decode(base64.b64decode(entry["data_base64"]), content_type)
    else:
        data = entry["data"] if _is_json(content_type) else _decode(entry["data"].encode(), content_type)
    expires = _parse_time(entry.get("expires"))
    return Value(data=data, version=entry["version"], content_type=content_type, expires=expires)


def remembers_since_of(members: Event) -> datetime | None:
    return _parse_time(members.get("remembers_since"))


def _parse_time(text: str | None) -> datetime | None:
    return datetime.fromisoformat(text) if text else None
