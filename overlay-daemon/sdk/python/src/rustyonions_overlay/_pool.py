"""The connections that one client has in one process."""

import ssl
import time
from collections import deque

from . import _clock
from ._channel import Channel
from ._http import Address
from ._signals import raise_if_foreign
from ._tcp import Endpoint, Socket

# A router may have forgotten a connection that was idle for more seconds, and would drop its packets in silence.
_MAX_IDLE_TIME = 5.0


class Pool:
    """Keeps the idle channels of one kind, for any thread: as many as were recently in use at the same time.

    Callers bound the number of busy channels, and so that of idle ones. With a limit here, slow requests would block
    all others.
    """

    def __init__(self, kind: type[Socket], address: Address, tls: ssl.SSLContext | None) -> None:
        self._kind = kind
        self._address = address
        self._tls = tls
        self._idle: deque[Channel] = deque()
        self._busy: set[Socket] = set()
        self._is_closed = False

    @property
    def is_closed(self) -> bool:
        return self._is_closed

    async def take(self, deadline: float) -> Channel:
        """The caller passes the channel to `put_back`, `discard` or `detach`."""
        while channel := self._pop_idle():
            if _is_fresh(channel):
                self._lend(channel.socket)
                return channel
            channel.socket.close()
        *first, last = await self._kind.resolve(self._address.host, self._address.port, deadline)
        # An address that never answers must leave time for the next.
        for endpoint in first:
            now = time.monotonic()
            try:
                return await self._open(endpoint, now + (deadline - now) / 2, deadline)
            except OSError as error:
                raise_if_foreign(error)
        return await self._open(last, deadline, deadline)

    def put_back(self, channel: Channel) -> None:
        if not channel.reader.is_reusable:
            self.discard(channel)
            return
        self.detach(channel)
        self._idle.append(channel)
        self._close_surplus(channel.last_used)
        if self._is_closed:
            self.close()

    def discard(self, channel: Channel) -> None:
        self.detach(channel)
        channel.socket.close()

    def detach(self, channel: Channel) -> None:
        """From now on, the caller owns the channel."""
        self._busy.discard(channel.socket)

    def close(self) -> None:
        """Ends the requests that are under way, too."""
        self._is_closed = True
        while channel := self._pop_idle():
            channel.socket.close()
        for socket in self._busy.copy():
            socket.interrupt()

    def _pop_idle(self) -> Channel | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def _close_surplus(self, now: float) -> None:
        """`take` prefers the newest channel, so those that the load doesn't need grow old."""
        try:
            while now > self._idle[0].last_used + _MAX_IDLE_TIME:
                self._idle.popleft().socket.close()
        except IndexError:
            # Other threads have taken the rest.
            pass

    def _lend(self, socket: Socket) -> None:
        self._busy.add(socket)
        if self._is_closed:
            socket.interrupt()

    async def _open(self, endpoint: Endpoint, connect_deadline: float, deadline: float) -> Channel:
        family, address = endpoint
        channel = Channel(self._kind(family))
        try:
            self._lend(channel.socket)
            await channel.socket.connect(address, connect_deadline)
            if self._is_closed:
                raise ConnectionError("the client is closed")
            if self._tls:
                await channel.start_tls(self._tls, self._address, deadline)
        except BaseException:
            self.discard(channel)
            raise
        return channel


def _is_fresh(channel: Channel) -> bool:
    if _clock.now() > channel.last_used + _MAX_IDLE_TIME or not channel.socket.is_usable_here:
        return False
    # All that can arrive on an idle connection is its end.
    try:
        return channel.socket.receive_now(1) is None
    except OSError as error:
        raise_if_foreign(error)
        return False
