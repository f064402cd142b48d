"""One HTTP connection to the sidecar, with or without TLS."""

import contextlib
import ssl

from . import _clock
from ._http import Address, Response
from ._process import delaying_forks
from ._reader import ResponseReader
from ._tcp import LARGE_READ, SMALL_READ, Socket


class _Tls:
    """TLS on bytes in memory. A fork waits for each call, or the child could inherit a held lock of OpenSSL."""

    def __init__(self, context: ssl.SSLContext, host: str) -> None:
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        with delaying_forks():
            self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        # Whether the other side has ended the session.
        self.has_ended = False

    async def shake_hands(self, socket: Socket, deadline: float) -> None:
        while True:
            with delaying_forks(), contextlib.suppress(ssl.SSLWantReadError):
                self._session.do_handshake()
                # The last message goes out with the first request.
                return
            await socket.send(self._outgoing.read(), deadline)
            data = await socket.receive(SMALL_READ, deadline)
            if not data:
                raise ConnectionError("the sidecar has closed the connection during the TLS handshake")
            self._incoming.write(data)

    def encrypt(self, data: bytes) -> bytes:
        with delaying_forks():
            self._session.write(data)
        return self._outgoing.read()

    def decrypt(self, data: bytes) -> bytes:
        self._incoming.write(data)
        records = []
        with delaying_forks(), contextlib.suppress(ssl.SSLWantReadError):
            while record := self._session.read(SMALL_READ):
                records.append(record)
            self.has_ended = True
        return b"".join(records)


class Channel:
    """It has one request at a time. All failures are an OSError, after which the channel must be closed."""

    def __init__(self, socket: Socket) -> None:
        self.socket = socket
        self.reader = ResponseReader()
        self.last_used = _clock.now()
        self._tls: _Tls | None = None

    async def start_tls(self, context: ssl.SSLContext, address: Address, deadline: float) -> None:
        self._tls = _Tls(context, address.host)
        await self._tls.shake_hands(self.socket, deadline)

    async def exchange(self, request: bytes, deadline: float, *, is_stream: bool) -> Response:
        """Reads the body too, unless it is that of a stream which the sidecar has accepted."""
        reader = self.reader
        reader.expect_response()
        # A server may refuse a large request, and close the connection before it has read the rest.
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            await self.socket.send(self._tls.encrypt(request) if self._tls else request, deadline)
        while not reader.has_head:
            self.feed(await self.socket.receive(SMALL_READ, deadline))
        head = reader.response
        if is_stream and head.is_success:
            return head
        while not reader.is_complete:
            await self.receive(deadline)
        self.last_used = _clock.now()
        # The reader keeps its head while the channel is idle, so the body goes into a copy.
        return Response(head.status_code, head.headers, reader.take_body(), head.reason_phrase)

    async def receive(self, deadline: float) -> None:
        """Reads more of the body."""
        self.feed(await self.socket.receive(LARGE_READ, deadline))

    def finish_now(self) -> None:
        """Reads the end of a stream if it has arrived. Only then is the channel of further use."""
        if not self.reader.is_complete and (data := self.socket.receive_now(SMALL_READ)) is not None:
            self.feed(data)
        self.last_used = _clock.now()

    def feed(self, data: bytes) -> None:
        """Takes what a read of the socket has returned."""
        plain = self._tls.decrypt(data) if self._tls else data
        if plain:
            self.reader.feed(plain)
        if not data or (self._tls and self._tls.has_ended):
            self.reader.feed_end()
