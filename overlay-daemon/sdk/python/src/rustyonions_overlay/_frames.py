"""The body of a shared request and of its response, without I/O.

Each call and each answer is a frame: a line of JSON, and then as many bytes as its `length` says.
"""

import json
from collections.abc import Mapping
from json.encoder import encode_basestring

from ._http import Response

CALLS = "application/vnd.rustyonions.overlay.calls"

# The sidecar's frames are far smaller, since it leaves a large value to a request of its own.
_MAX_ANSWER_BYTES = 2 << 20
_decode_json = json.JSONDecoder().raw_decode


def encode_call(method: str, path: str, headers: Mapping[str, str], body: bytes) -> bytes:
    """`path` must be percent-encoded, so JSON has nothing to escape in it."""
    if not headers and not body:
        return f'{{"method":"{method}","path":"{path}"}}\n'.encode()
    members = ",".join([f"{encode_basestring(name)}:{encode_basestring(value)}" for name, value in headers.items()])
    line = f'{{"method":"{method}","path":"{path}","headers":{{{members}}},"length":{len(body)}}}\n'
    return line.encode() + body


def is_set(frame: bytes) -> bool:
    """Whether `encode_call` has made the frame for a `set`."""
    return frame.startswith(b'{"method":"PUT"')


class AnswerReader:
    """Parses the answers of one response. After any exception, it is of no further use."""

    def __init__(self, call_count: int) -> None:
        self._call_count = call_count
        # The beginning of a frame whose end has yet to arrive.
        self._unparsed = b""

    def feed(self, data: bytes) -> list[tuple[int, Response]]:
        """Returns the answers that are now complete, each with the index of its call."""
        data = self._unparsed + data
        answers: list[tuple[int, Response]] = []
        try:
            position = self._read_frames(data, answers)
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as error:
            raise ConnectionError(f"the answer to a shared request is malformed: {error!r}") from None
        self._unparsed = data[position:]
        if len(self._unparsed) > _MAX_ANSWER_BYTES:
            raise ConnectionError("the answer to a shared request is too long")
        return answers

    def _read_frames(self, data: bytes, answers: list[tuple[int, Response]]) -> int:
        """Returns the position after the last complete frame."""
        position = 0
        while (line_end := data.find(b"\n", position)) >= 0:
            members, _ = _decode_json(data[position:line_end].decode())
            index = members["call"]
            status = members["status"]
            length = members["length"]
            if not (type(index) is type(status) is int and 0 <= index < self._call_count and length >= 0):
                raise ValueError("its call, status or length is not valid")
            frame_end = line_end + 1 + length
            if frame_end > len(data):
                break
            headers = {name.title(): value for name, value in members.get("headers", {}).items()}
            if "warnings" in members:
                headers["Overlay-Warning"] = "\n".join(members["warnings"])
            answers.append((index, Response(status, headers, data[line_end + 1 : frame_end])))
            position = frame_end
        return position
