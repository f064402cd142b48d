"""HTTP/1.1 as the sidecar speaks it, without I/O."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote, urljoin, urlsplit

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

_DEFAULT_PORTS = {"http": 80, "https": 443}


class Address:
    """The parts of the sidecar's URL. Raises ValueError for one that is not valid."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        if not parts.hostname:
            raise ValueError("it has no host")
        self.is_tls = parts.scheme == "https"
        self.host = parts.hostname.encode("idna").decode()
        self.port = _DEFAULT_PORTS[parts.scheme] if parts.port is None else parts.port
        self._authority = f"[{self.host}]" if ":" in self.host else self.host
        if self.port != _DEFAULT_PORTS[parts.scheme]:
            self._authority += f":{self.port}"
        # A proxy may serve the sidecar below a path.
        self._prefix = quote(urljoin("/", parts.path).rstrip("/"), safe="/%!$&'()*+,;=:@")

    def encode_request(self, method: str, path: str, headers: Mapping[str, str], body: bytes) -> bytes:
        """`path` must be percent-encoded."""
        lines = [f"{method} {self._prefix}{path} HTTP/1.1", f"Host: {self._authority}"]
        if method != "GET":
            lines.append(f"Content-Length: {len(body)}")
        for name, value in headers.items():
            if not value.isprintable():
                raise ValueError(f"{name} must not have control characters")
            lines.append(f"{name}: {value}")
        lines.append("\r\n")
        return "\r\n".join(lines).encode() + body


@dataclass(slots=True)
class Response:
    status_code: int
    # The names are in title case, such as Content-Type. A header that is repeated has a line for each value.
    headers: dict[str, str] = field(default_factory=dict)
    content: bytes = b""
    reason_phrase: str = ""

    @classmethod
    def of_json(cls, members: object) -> Response:
        return cls(200, content=json.dumps(members).encode())

    @property
    def is_success(self) -> bool:
        return 200 <= self.status_code < 300

    def json(self) -> Any:
        return json.loads(self.content.decode())


class ResponseReader:
    """Parses the responses of one connection, one at a time. httptools calls the methods that begin with `on_`."""

    def __init__(self) -> None:
        self._parser = HttpResponseParser(self)
        self._body: list[bytes] = []
        self.expect_response()

    def expect_response(self) -> None:
        self.response = Response(0)
        self.has_head = False
        self.is_complete = False
        # Whether the connection may have another request, once the response is complete.
        self.is_reusable = False

    def feed(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except (HttpParserError, HttpParserUpgrade) as error:
            raise ConnectionError(f"the answer is not HTTP/1.1: {error}") from None

    def feed_end(self) -> None:
        """Call it when the other side has closed the connection. Only that ends a body that has no framing."""
        headers = self.response.headers
        is_unframed = self.has_head and "Content-Length" not in headers and "Transfer-Encoding" not in headers
        if not (self.is_complete or is_unframed):
            raise ConnectionError("the sidecar has closed the connection")
        self.is_complete = True
        self.is_reusable = False

    def take_body(self) -> bytes:
        """Returns what has arrived of the body since the last call."""
        body = b"".join(self._body)
        self._body.clear()
        return body

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise ConnectionError("a response has no request")

    def on_status(self, phrase: bytes) -> None:
        self.response.reason_phrase += phrase.decode("utf-8", "replace")

    def on_header(self, name: bytes, value: bytes) -> None:
        headers = self.response.headers
        title = name.title().decode()
        text = value.decode("utf-8", "replace").rstrip()
        headers[title] = f"{headers[title]}\n{text}" if title in headers else text

    def on_headers_complete(self) -> None:
        self.response.status_code = self._parser.get_status_code()
        self.is_reusable = self._parser.should_keep_alive()
        # An interim response, such as 100 Continue, precedes the real one.
        self.has_head = self.response.status_code >= 200

    def on_body(self, data: bytes) -> None:
        self._body.append(data)

    def on_message_complete(self) -> None:
        if self.has_head:
            self.is_complete = True
        else:
            self.expect_response()
