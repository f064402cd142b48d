"""Reads the responses of HTTP/1.1 (RFC 9112), without I/O.

It is plain Python, because httptools swallows what a signal handler raises and loads in only one interpreter of a
process.
"""

import re
from collections.abc import Callable

from ._http import Response

# The longest head, line of a chunk's size, or trailer.
_MAX_TEXT = 256 << 10
_STATUS_LINE = re.compile(r"HTTP/1\.([01]) ([1-9][0-9][0-9])(?: (.*))?")
_LENGTH = re.compile(r"[0-9]{1,18}")
_CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,15})[ \t]*(?:;[^\r\n]*)?\r\n")

# Reads on from a position in the data. Returns the next position, which is the same if it needs more data.
type Step = Callable[[ResponseReader, bytes, int], int]


def _malformed(why: str) -> ConnectionError:
    return ConnectionError(f"the answer is not HTTP/1.1: {why}")


def _parse_headers(lines: list[str]) -> dict[str, str]:
    headers: dict[str, str] = {}
    for line in lines:
        name, colon, value = line.partition(":")
        if not colon or " " in name:
            raise _malformed("a header has no name")
        name = name.title()
        value = value.strip(" \t")
        headers[name] = f"{headers[name]}\n{value}" if name in headers else value
    return headers


class ResponseReader:
    """Parses the responses of one connection, one at a time. After any exception, it is of no further use."""

    def __init__(self) -> None:
        self._body: list[bytes] = []
        # The beginning of a head or line whose end has yet to arrive.
        self._unparsed = b""
        # The bytes that the body or its chunk still lacks.
        self._remaining = 0
        self.expect_response()

    def expect_response(self) -> None:
        self.response = Response(0)
        self.has_head = False
        self.is_complete = False
        # Whether the connection may have another request, once the response is complete.
        self.is_reusable = False
        # With a bound method, only the garbage collector could free the reader.
        self._step: Step = ResponseReader._read_head

    def feed(self, data: bytes) -> None:
        data = self._unparsed + data
        position = 0
        while position < len(data):
            if self.is_complete:
                raise _malformed("a response has no request")
            reached = self._step(self, data, position)
            if reached == position:
                break
            position = reached
        self._unparsed = data[position:]
        if len(self._unparsed) > _MAX_TEXT:
            raise _malformed("its head or a line is too long")

    def feed_end(self) -> None:
        """Call it when the other side has closed the connection. Only that ends a body that has no framing."""
        if not (self.is_complete or self._step is ResponseReader._read_unframed):
            raise ConnectionError("the sidecar has closed the connection")
        self.is_complete = True
        self.is_reusable = False

    def take_body(self) -> bytes:
        """Returns what has arrived of the body since the last call."""
        body = b"".join(self._body)
        self._body.clear()
        return body

    def _read_head(self, data: bytes, position: int) -> int:
        end = data.find(b"\r\n\r\n", position)
        if end < 0:
            # A server of another protocol may never send an empty line.
            if not b"HTTP/1.".startswith(data[position : position + len(b"HTTP/1.")]):
                raise _malformed("it has no status line")
            return position
        status_line, *lines = data[position:end].decode("utf-8", "replace").split("\r\n")
        parts = _STATUS_LINE.fullmatch(status_line)
        if not parts:
            raise _malformed("it has no status line")
        minor_version, status, phrase = parts.groups("")
        # An interim response, such as 100 Continue, precedes the real one.
        if not status.startswith("1"):
            headers = _parse_headers(lines)
            self.response = Response(int(status), headers, b"", phrase)
            self.is_reusable = minor_version == "1" and "close" not in headers.get("Connection", "").lower()
            self._begin_body()
            self.has_head = True
        return end + len(b"\r\n\r\n")

    def _begin_body(self) -> None:
        coding = self.response.headers.get("Transfer-Encoding")
        length = self.response.headers.get("Content-Length")
        if self.response.status_code in (204, 304):
            self.is_complete = True
        elif coding is not None:
            if coding.lower() != "chunked" or length is not None:
                raise _malformed("its Transfer-Encoding is not chunked, or comes with a Content-Length")
            self._step = ResponseReader._read_chunk_size
        elif length is not None:
            if not _LENGTH.fullmatch(length):
                raise _malformed("its Content-Length is not one number")
            self._remaining = int(length)
            self.is_complete = self._remaining == 0
            self._step = ResponseReader._read_sized
        else:
            self._step = ResponseReader._read_unframed

    def _read_unframed(self, data: bytes, position: int) -> int:
        self._body.append(data[position:])
        return len(data)

    def _read_sized(self, data: bytes, position: int) -> int:
        position = self._read_content(data, position)
        self.is_complete = self._remaining == 0
        return position

    def _read_content(self, data: bytes, position: int) -> int:
        content = data[position : position + self._remaining]
        self._body.append(content)
        self._remaining -= len(content)
        return position + len(content)

    def _read_chunk_size(self, data: bytes, position: int) -> int:
        line = _CHUNK_SIZE.match(data, position)
        if not line:
            if data.find(b"\n", position) >= 0:
                raise _malformed("a chunk has no size")
            return position
        size = int(line[1], 16)
        position = line.end()
        # Most chunks of a stream are small, and have arrived whole.
        if size and data.startswith(b"\r\n", position + size):
            self._body.append(data[position : position + size])
            return position + size + 2
        self._remaining = size
        self._step = ResponseReader._read_chunk if size else ResponseReader._read_trailer
        return position

    def _read_chunk(self, data: bytes, position: int) -> int:
        if self._remaining:
            position = self._read_content(data, position)
        if len(data) < position + len(b"\r\n"):
            return position
        if not data.startswith(b"\r\n", position):
            raise _malformed("a chunk is longer than its size")
        self._step = ResponseReader._read_chunk_size
        return position + len(b"\r\n")

    def _read_trailer(self, data: bytes, position: int) -> int:
        end = data.find(b"\r\n", position)
        if end < 0:
            return position
        self.is_complete = end == position
        return end + len(b"\r\n")
