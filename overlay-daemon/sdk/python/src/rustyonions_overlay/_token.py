"""The token of a client. Its file is read for each request, so that a renewal counts at once."""

import os
import re

from ._signals import raise_if_foreign

# The sidecar takes no longer header.
_MAX_BYTES = 64 << 10


class TokenError(ConnectionError):
    """There is no usable token. The request is repeated, because the file may yet be written."""


class Token:
    def __init__(self, fixed: str | None, file: str | os.PathLike[str]) -> None:
        self._fixed = fixed
        self._file = file
        # The last content that was valid, and its token. They change together, since threads share them.
        self._known: tuple[bytes | None, str] = (None, "")

    def read(self) -> str:
        content = self._fixed.encode(errors="surrogatepass") if self._fixed else self._read_file()
        known_content, token = self._known
        if content != known_content:
            token = _parse(content)
            self._known = (content, token)
        return token

    def _read_file(self) -> bytes:
        """`open` would make twice as many system calls."""
        try:
            descriptor = os.open(self._file, os.O_RDONLY)
            try:
                return os.read(descriptor, _MAX_BYTES)
            finally:
                os.close(descriptor)
        except OSError as error:
            raise_if_foreign(error)
            # The error of a read doesn't name the file.
            error.filename = os.fspath(self._file)
            raise TokenError(f"cannot read the token file: {error}") from None


def _parse(content: bytes) -> str:
    # Some editors begin a file with a byte order mark.
    token = content.decode(errors="replace").removeprefix("\ufeff").strip()
    if "\0" in token:
        raise TokenError("the token seems to be UTF-16: save its file as UTF-8")
    if not re.fullmatch(r"[!-~]+", token):
        raise TokenError("the token is empty, or has characters that no token has")
    return token
