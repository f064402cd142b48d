"""A TCP socket for threads, and one for asyncio.

Both have the same asynchronous methods, so the code above them is written once. Those of a `BlockingSocket` never
suspend, and a thread runs them with `complete`. Neither has a buffer: bytes that we haven't read are in the kernel.
"""

import asyncio
import ipaddress
import os
import socket
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from types import BuiltinMethodType
from typing import Any

from ._process import delaying_forks, hide_from_children
from ._signals import raise_if_foreign

# The address family, and the address in that family's form.
type Endpoint = tuple[int, Any]

# The sizes of reads. A large buffer costs the C library several system calls, and most responses need none.
SMALL_READ = 16 << 10
LARGE_READ = 256 << 10
# No step waits longer, even in a request that has no deadline.
_LONGEST_STEP = 30.0
# After an event loop was blocked, its timers may run before it reads the sockets. It gets so many turns to do that.
GRACE_TURNS = 3
# The timers of gevent and eventlet may be so many seconds early.
_TIMER_ERROR = 0.005


def complete[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that uses only a `BlockingSocket`."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise RuntimeError("a blocking call has suspended")


def _seconds_until(deadline: float) -> float:
    return min(max(deadline - time.monotonic(), 0.001), _LONGEST_STEP)


def _family_of(host: str) -> int | None:
    """Returns None for a name, and for an address with a zone, such as fe80::1%eth0. Only a lookup resolves those."""
    if "%" in host:
        return None
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    return socket.AF_INET if address.version == 4 else socket.AF_INET6


def _look_up(host: str, port: int) -> list[Endpoint]:
    with delaying_forks():
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return [(family, address) for family, _, _, _, address in found]


class Socket(ABC):
    """It has one user at a time, but any thread may interrupt it. Each wait fails at its deadline."""

    def __init__(self, family: int) -> None:
        self._socket = socket.socket(family, socket.SOCK_STREAM)
        hide_from_children(self._socket)
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._pid = os.getpid()
        # Keeps `interrupt` from hitting another file that has got the descriptor of a closed socket.
        self._closing = threading.RLock()

    @classmethod
    async def resolve(cls, host: str, port: int, deadline: float) -> list[Endpoint]:
        """An IP address needs no lookup, and so no thread of an event loop's executor, which may be busy."""
        family = _family_of(host)
        if family is None:
            return await cls._look_up(host, port, deadline)
        return [(family, (host, port))]

    @property
    def is_usable_here(self) -> bool:
        """Whether the caller may reuse the socket after it was idle."""
        return True

    def receive_now(self, size: int) -> bytes | None:
        """Returns None if nothing has arrived, and no bytes at the end of the connection."""
        try:
            return self._socket.recv(size)
        except BlockingIOError:
            return None

    async def send(self, data: bytes, deadline: float) -> None:
        try:
            sent = self._socket.send(data)
        except BlockingIOError:
            sent = 0
        if sent < len(data):
            await self._send_all(memoryview(data)[sent:], deadline)

    def interrupt(self) -> None:
        """Ends the connection, and so wakes its user."""
        if self._pid == os.getpid():
            try:
                with self._closing:
                    self._socket.shutdown(socket.SHUT_RDWR)
            except OSError as error:
                raise_if_foreign(error)

    def close(self) -> None:
        if self._pid == os.getpid():
            with self._closing:
                self._socket.close()

    @abstractmethod
    async def connect(self, address: Any, deadline: float) -> None: ...

    @abstractmethod
    async def receive(self, size: int, deadline: float) -> bytes: ...

    @abstractmethod
    async def _send_all(self, data: memoryview, deadline: float) -> None: ...

    @staticmethod
    @abstractmethod
    async def _look_up(host: str, port: int, deadline: float) -> list[Endpoint]: ...


class BlockingSocket(Socket):
    async def connect(self, address: Any, deadline: float) -> None:
        self._call_until(deadline, self._socket.connect, address)

    async def receive(self, size: int, deadline: float) -> bytes:
        return self._call_until(deadline, self._socket.recv, size)

    async def _send_all(self, data: memoryview, deadline: float) -> None:
        self._call_until(deadline, self._socket.sendall, data)

    def _call_until[A, T](self, deadline: float, call: Callable[[A], T], argument: A) -> T:
        seconds = _seconds_until(deadline)
        began = time.monotonic()
        self._socket.settimeout(seconds)
        try:
            return call(argument)
        except TimeoutError as error:
            if isinstance(call, BuiltinMethodType):
                # A plain socket is written in C, so a deeper frame is a signal handler's.
                is_foreign = bool(error.__traceback__ and error.__traceback__.tb_next)
            else:
                # A green socket has frames of its own, so only the time tells the two apart.
                is_foreign = time.monotonic() - began < seconds - _TIMER_ERROR
            if is_foreign:
                raise
            raise ConnectionError("timed out") from None
        finally:
            self._socket.setblocking(False)

    @staticmethod
    async def _look_up(host: str, port: int, deadline: float) -> list[Endpoint]:
        return _look_up(host, port)


class AsyncSocket(Socket):
    """A cancelled `receive` may lose bytes, so its caller must close the socket."""

    def __init__(self, family: int) -> None:
        super().__init__(family)
        self._loop = asyncio.get_running_loop()
        self._has_timed_out = False

    @property
    def is_usable_here(self) -> bool:
        """Windows ties a socket to the loop that has first used it."""
        return self._loop is asyncio.get_running_loop()

    async def connect(self, address: Any, deadline: float) -> None:
        await _cancel_at(deadline, self._loop.sock_connect(self._socket, address))

    async def receive(self, size: int, deadline: float) -> bytes:
        return await self._interrupt_at(deadline, self._loop.sock_recv(self._socket, size))

    async def _send_all(self, data: memoryview, deadline: float) -> None:
        await self._interrupt_at(deadline, self._loop.sock_sendall(self._socket, data))

    @staticmethod
    async def _look_up(host: str, port: int, deadline: float) -> list[Endpoint]:
        return await _cancel_at(deadline, asyncio.to_thread(_look_up, host, port))

    async def _interrupt_at[T](self, deadline: float, step: Awaitable[T]) -> T:
        """Ends a step at the deadline by shutting the socket down.

        Unlike `_cancel_at`, it spares a step whose bytes have arrived while the loop was blocked. It works only on a
        socket that is connected.
        """
        self._alarm: asyncio.Handle = self._loop.call_later(_seconds_until(deadline), self._time_out, GRACE_TURNS)
        try:
            result = await step
            if not self._has_timed_out:
                return result
        except OSError as error:
            raise_if_foreign(error)
            if not self._has_timed_out:
                raise
        finally:
            self._alarm.cancel()
        raise ConnectionError("timed out")

    def _time_out(self, turns: int) -> None:
        if turns:
            self._alarm = self._loop.call_soon(self._time_out, turns - 1)
        else:
            self._has_timed_out = True
            self.interrupt()


async def _cancel_at[T](deadline: float, step: Awaitable[T]) -> T:
    limit = asyncio.timeout(_seconds_until(deadline))
    try:
        async with limit:
            return await step
    except TimeoutError:
        if not limit.expired():
            raise
        raise ConnectionError("timed out") from None
