"""Turns data and names into parts of a request."""

import json
import math
from collections.abc import Sequence
from numbers import Real
from urllib.parse import quote

JSON = "application/json"
# The content type of a JSON array whose items are separate events.
PACK = "application/vnd.rustyonions.overlay.pack+json"

# The sidecar delivers JSON as Base64 if it has more than 63 levels, and a pack is one of them.
_MAX_DEPTH = 62
_ENCODER = json.JSONEncoder(allow_nan=False, ensure_ascii=False, separators=(",", ":"))
_BEYOND_DOUBLE = b"0" * 309
_DIGITS_TO_ZERO = bytes.maketrans(b"123456789", b"0" * 9)
_BRACES_TO_BRACKETS = bytes.maketrans(b"{}", b"[]")
# All bytes except quotes, brackets and braces.
_NO_MARKS = bytes(range(256)).translate(None, b'"[]{}')


def encode(data: object) -> tuple[bytes, str]:
    """Returns the body and its content type."""
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data), "application/octet-stream"
    if isinstance(data, str):
        return data.encode(), "text/plain; charset=utf-8"
    return encode_json(data), JSON


def encode_json(data: object) -> bytes:
    """Raises ValueError for JSON that not every subscriber could read."""
    try:
        body = _ENCODER.encode(data).encode()
    except RecursionError:
        raise ValueError(f"JSON may have at most {_MAX_DEPTH} levels") from None
    if len(body) <= 2 * _MAX_DEPTH:
        return body
    if _has_long_number(body):
        raise ValueError("a number in JSON may have at most 308 digits")
    if _is_too_deep(body):
        raise ValueError(f"JSON may have at most {_MAX_DEPTH} levels")
    return body


def _without_escaped_quotes(body: bytes) -> bytes:
    """In the result, each quote begins or ends a string."""
    return body.replace(b"\\\\", b"").replace(b'\\"', b"") if b"\\" in body else body


def _outside_strings(text: bytes) -> bytes:
    return b"".join(text.split(b'"')[::2])


def _has_long_number(body: bytes) -> bool:
    zeroed = body.translate(_DIGITS_TO_ZERO)
    return _BEYOND_DOUBLE in zeroed and _BEYOND_DOUBLE in _outside_strings(_without_escaped_quotes(zeroed))


def _is_too_deep(body: bytes) -> bool:
    """A loop over the brackets, or a regular expression, would take longer than the encoding itself."""
    marks = _without_escaped_quotes(body).translate(_BRACES_TO_BRACKETS, _NO_MARKS)
    # Most strings have no brackets, and are empty by now.
    brackets = _outside_strings(marks.replace(b'""', b""))
    for _ in range(_MAX_DEPTH):
        if not brackets:
            break
        # This removes one level.
        brackets = brackets.replace(b"[]", b"")
    return bool(brackets)


def plain(name: str) -> str:
    """The characters of a topic or key. For a member of a `(str, Enum)`, `str(name)` would give the member's name."""
    return str.__str__(name)


def segment(name: str) -> str:
    """A topic or key as one segment of a path. A proxy would resolve the segments `.` and `..`."""
    if type(name) is str and name.isascii():
        return name.translate(_ASCII_SEGMENTS)
    return _quote_segment(name)


def _quote_segment(name: str) -> str:
    return quote(name, safe="").replace(".", "%2E")


# Each character of ASCII as a segment. `quote` takes several times as long as this table.
_ASCII_SEGMENTS = [_quote_segment(chr(code)) for code in range(128)]


def repeated(parameter: str, names: Sequence[str]) -> list[tuple[str, str]]:
    """A query that repeats one parameter. `urlencode` would turn a list into a name that nobody uses."""
    if not all(isinstance(name, str) for name in names):
        raise TypeError(f"a {parameter} must be a string: pass several as separate arguments")
    return [(parameter, plain(name)) for name in names]


def check_seconds(seconds: object) -> None:
    if not isinstance(seconds, Real):
        raise TypeError(f"pass a number of seconds, such as 3600, in place of {seconds!r}")


def duration(seconds: float) -> str:
    check_seconds(seconds)
    return f"{math.ceil(seconds * 1000)}ms"


def message_headers(sender: str | None, traceparent: str | None) -> dict[str, str]:
    headers = {}
    for name, value in (("Overlay-Sender", sender), ("traceparent", traceparent)):
        if value and not value.isprintable():
            raise ValueError(f"{name} must not have control characters")
        if value:
            headers[name] = value.strip()
    return headers
