"""The connections of one event loop."""

import asyncio
import contextlib
import ssl

import httpx

_MAX_IDLE = 16


class AsyncPool:
    """Gives each request a transport of its own, which has one connection.

    If a request is cancelled between connecting and sending, httpx's pool keeps its connection for ever, and never uses
    it. A transport that nobody shares can be closed as a whole.
    """

    def __init__(self, tls: ssl.SSLContext) -> None:
        self.loop = asyncio.get_running_loop()
        self._tls = tls
        self._idle: list[httpx.AsyncHTTPTransport] = []
        self._busy: set[httpx.AsyncHTTPTransport] = set()
        self._is_closed = False

    async def exchange(self, request: httpx.Request, *, is_stream: bool) -> httpx.Response:
        """Reads the body too, unless it is a stream's. Closing that response closes its connection."""
        transport = self._idle.pop() if self._idle else httpx.AsyncHTTPTransport(verify=self._tls)
        self._busy.add(transport)
        try:
            response = await transport.handle_async_request(request)
            if is_stream and response.is_success:
                return response
            await response.aread()
        except BaseException:
            await _close(transport)
            raise
        finally:
            self._busy.discard(transport)
        if len(self._idle) < _MAX_IDLE and not self._is_closed:
            self._idle.append(transport)
        else:
            await _close(transport)
        return response

    async def close(self) -> None:
        self._is_closed = True
        transports = [*self._idle, *self._busy]
        self._idle.clear()
        for transport in transports:
            await _close(transport)


async def _close(transport: httpx.AsyncHTTPTransport) -> None:
    # httpx 0.23 closes its connections, and then raises if a request has yet to release one.
    with contextlib.suppress(RuntimeError):
        await transport.aclose()
