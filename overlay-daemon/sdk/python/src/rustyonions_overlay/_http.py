"""The address, requests and responses of HTTP/1.1, without I/O."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote, urljoin, urlsplit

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

    @property
    def leaves_effect_unknown(self) -> bool:
        """Whether a write may have had an effect, although this is an error."""
        return self.status_code >= 500 and self.status_code != 503

    def json(self) -> Any:
        return json.loads(self.content.decode())
