"""Reads a stream's socket ahead of the application, and finds out how old its bytes can be."""

import asyncio
import math
import socket
import time
from collections import deque
from dataclasses import dataclass
from typing import Any

import httpcore

# A reader is current for so long after the stamp of its last line, and reconnects after so long without a byte. The
# sidecar sends at least one line each second.
SILENCE = 5.0

_MAX_BYTES = 1 << 20
# This is what asyncio takes from a socket at once, so that nothing stays in a buffer in between.
_READ_BYTES = 256 << 10
# The shortest pause between two reads ahead.
_READ_AHEAD_PAUSE = 0.05
# One read of TLS records delays the first of them for at most so long.
_RECORDS_TIMEOUT = 0.25
_SOCKET_ERRORS = (httpcore.NetworkError, httpcore.TimeoutException, OSError)


@dataclass(slots=True)
class _Chunk:
    data: bytes
    stamp: float


class _BaseInbox:
    """Takes the place of the `read` method of httpx's network stream: above it, buffers hide when bytes have arrived.

    Each chunk gets a *stamp*: the last time, before the chunk was read, at which the socket was found empty. So the
    sidecar was alive after the stamp, and whatever it wrote before the stamp precedes the chunk. While the inbox is
    full, the socket is not read, and so the stamps stay behind.
    """

    def __init__(self, network_stream: Any, requested: float) -> None:
        # The stamp of the last chunk that httpx has got.
        self.stamp = requested
        self._network_stream = network_stream
        self._read_socket = network_stream.read
        self._socket = network_stream.get_extra_info("socket")
        self._is_tls = network_stream.get_extra_info("ssl_object") is not None
        self._found_empty = requested
        self._was_read_small = False
        self._chunks: deque[_Chunk] = deque()
        self._bytes = 0
        self._read_ahead_at = 0.0
        # The end of the connection, which httpx learns of after the chunks.
        self._end: Exception | bytes | None = None

    @property
    def has_ended(self) -> bool:
        return self._end is not None

    def _is_read_ahead_due(self) -> bool:
        return time.monotonic() >= self._read_ahead_at and self._bytes < _MAX_BYTES and self._end is None

    def _is_readable(self, now: float) -> bool:
        """`now` must be from before the call, since this thread may lose the processor at any point."""
        if self._network_stream.get_extra_info("is_readable"):
            return True
        self._found_empty = now
        return False

    def _add(self, data: bytes, stamp: float) -> int:
        if data:
            self._chunks.append(_Chunk(data, stamp))
            self._bytes += len(data)
        else:
            self._end = data
        return len(data)

    def _has_more_records(self) -> bool:
        """With TLS, a call returns only one record, however much is waiting. So a read consists of several calls."""
        return self._is_tls and not self.has_ended and bool(self._network_stream.get_extra_info("is_readable"))

    def _judge_read(self, size: float, began: float) -> None:
        """Two small reads in a row count as finding the socket empty.

        Among busy threads, each system call takes so long that the socket of a lively topic is never empty. One small
        read proves nothing, since a closed TCP window may have blocked the sidecar. But then the sidecar fills the
        window again, and the next read is large.
        """
        if self.has_ended:
            return
        receive_buffer = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)
        is_small = size < min(receive_buffer // 4, _READ_BYTES // 2)
        if is_small and self._was_read_small:
            self._found_empty = began
        self._was_read_small = is_small

    def _pause_reading_ahead(self, began: float) -> None:
        """Leaves most of the time to the application, even if system calls are slow."""
        now = time.monotonic()
        self._read_ahead_at = now + max(_READ_AHEAD_PAUSE, 2 * (now - began))

    def _take(self) -> bytes:
        if not self._chunks:
            if isinstance(self._end, Exception):
                raise self._end
            return b""
        chunk = self._chunks.popleft()
        self._bytes -= len(chunk.data)
        self.stamp = chunk.stamp
        return chunk.data


class Inbox(_BaseInbox):
    """The inbox of a stream that a thread reads."""

    def __init__(self, network_stream: Any, requested: float) -> None:
        super().__init__(network_stream, requested)
        network_stream.read = self._read

    def read_ahead(self) -> None:
        """Call it before each line. It doesn't wait for the sidecar."""
        if self._is_read_ahead_due():
            self._fill(may_wait=False)

    def _read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        if not self._chunks and not self.has_ended:
            self._fill(may_wait=True)
        return self._take()

    def _fill(self, *, may_wait: bool) -> None:
        began = time.monotonic()
        try:
            if self._is_readable(began) or may_wait:
                self._judge_read(self._read_waiting_bytes(), began)
        except _SOCKET_ERRORS as error:
            self._end = error
        self._pause_reading_ahead(time.monotonic() if may_wait else began)

    def _read_waiting_bytes(self) -> float:
        """Returns their number, or infinity if it has left some."""
        size = self._read_once()
        deadline = time.monotonic() + _RECORDS_TIMEOUT
        while self._has_more_records():
            if size >= _READ_BYTES or time.monotonic() >= deadline:
                return math.inf
            size += self._read_once()
        return size

    def _read_once(self) -> int:
        return self._add(self._read_socket(_READ_BYTES, SILENCE), self._found_empty)


class AsyncInbox(_BaseInbox):
    """The inbox of a stream that a task reads."""

    def __init__(self, network_stream: Any, requested: float) -> None:
        super().__init__(network_stream, requested)
        network_stream.read = self._read
        self._newest_stamp = requested

    async def read_ahead(self) -> None:
        """Call it before each line. It doesn't wait for the sidecar."""
        if self._is_read_ahead_due():
            await self._fill(may_wait=False)

    async def _read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        if not self._chunks and not self.has_ended:
            await self._fill(may_wait=True)
        return self._take()

    async def _fill(self, *, may_wait: bool) -> None:
        began = time.monotonic()
        try:
            if self._is_readable(began) or may_wait:
                self._judge_read(await self._read_waiting_bytes(), began)
        except _SOCKET_ERRORS as error:
            self._end = error
        self._pause_reading_ahead(time.monotonic() if may_wait else began)

    async def _read_waiting_bytes(self) -> float:
        """Returns their number, or infinity if it has left some."""
        size = await self._read_once()
        deadline = time.monotonic() + _RECORDS_TIMEOUT
        while self._has_more_records():
            if size >= _READ_BYTES or time.monotonic() >= deadline:
                return math.inf
            size += await self._read_once()
        return size

    async def _read_once(self) -> int:
        """Bytes that come without a turn of the loop were in the buffer of TLS, and are as old as the previous ones."""
        has_turned = asyncio.Event()
        asyncio.get_running_loop().call_soon(has_turned.set)
        data: bytes = await self._read_socket(_READ_BYTES, SILENCE)
        if has_turned.is_set():
            self._newest_stamp = self._found_empty
        return self._add(data, self._newest_stamp)
