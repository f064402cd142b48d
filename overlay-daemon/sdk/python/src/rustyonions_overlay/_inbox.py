"""Reads a stream's socket ahead of the application, and finds out how old its lines can be."""

import itertools
import time
from collections import deque

from . import _clock
from ._channel import Channel
from ._signals import raise_if_foreign
from ._tcp import LARGE_READ, SMALL_READ

# A reader is current for so long after the stamp of its last line, and reconnects after so long without a byte. The
# sidecar sends at least one line each second.
SILENCE = 5.0

# Reading pauses while lines of this length wait for the application.
_MAX_UNREAD = 1 << 20
# An event has at most 6 MiB.
_MAX_LINE_BYTES = 8 << 20
# The shortest pause between two reads ahead.
_READ_AHEAD_PAUSE = 0.05
# One round of reads delays its first line for about so long at most.
_ROUND_TIME = 0.1
# The sidecar's socket holds at most 128 KiB that are unsent, and a TCP window has 64 KiB or more. So what the sidecar
# wrote before we emptied our socket has arrived when we have emptied it twice more.
_DRAINS = 3


class Inbox:
    """The lines of a response that wait for their reader.

    Each line gets a *stamp*: a time before the line was read, such that all that the sidecar wrote before it precedes
    the line. Usually, it is when the socket was last found empty. While the inbox is full, the socket is not read, and
    so the stamps stay behind.
    """

    def __init__(self, channel: Channel, requested: float) -> None:
        """`requested` is a time before the sidecar got the request."""
        self._lines: deque[tuple[str, float]] = deque()
        # Why no more lines will arrive. The reader gets it after the others.
        self.end: OSError | ValueError | None = None
        self._channel = channel
        self._unread = 0
        self._partial = bytearray()
        self._stamp = requested
        # When the last rounds have emptied the socket, if all of them have.
        self._drains: deque[float] = deque(maxlen=_DRAINS)
        self._read_ahead_at = 0.0
        self._slept = _clock.slept()
        # Lines may have come together with the response's head.
        self._take_body()

    def has_line(self) -> bool:
        """It doesn't wait for the sidecar."""
        if not self._lines:
            self._read_round()
        return bool(self._lines)

    async def wait_for_line(self) -> None:
        while not self.has_line():
            if self.end:
                raise self.end
            self._add(await self._channel.socket.receive(SMALL_READ, time.monotonic() + SILENCE))

    def take(self) -> tuple[str, float]:
        """Returns a line that is waiting, and its stamp. It doesn't wait for the sidecar."""
        if time.monotonic() >= self._read_ahead_at:
            self._read_round()
        line = self._lines.popleft()
        self._unread -= len(line[0])
        return line

    def _read_round(self) -> None:
        """Reads until the socket is empty, the inbox is full, or the round's time is over."""
        began = time.monotonic()
        while not self.end:
            if self._unread >= _MAX_UNREAD:
                self._drains.clear()
                break
            # This thread may lose the processor at any point, so the time must be from before the read.
            now = _clock.now()
            try:
                data = self._channel.socket.receive_now(LARGE_READ)
            except OSError as error:
                raise_if_foreign(error)
                self.end = error
                break
            if data is None:
                self._stamp = now
                self._drains.clear()
                break
            self._add(data)
            if time.monotonic() >= began + _ROUND_TIME:
                self._note_slow_round(len(data), now)
                break
        # Leaves most of the time to the application, even if system calls are slow.
        now = time.monotonic()
        self._read_ahead_at = now + max(_READ_AHEAD_PAUSE, 2 * (now - began))

    def _note_slow_round(self, last_size: int, last_began: float) -> None:
        """Among busy threads, each system call takes so long that a read of a lively topic always returns something."""
        if last_size == LARGE_READ:
            self._drains.clear()
            return
        self._drains.append(last_began)
        if len(self._drains) == _DRAINS:
            self._stamp = self._drains[0]

    def _add(self, data: bytes) -> None:
        """Takes what a read has returned."""
        self._feed(data)
        # The lines that came before an error still count.
        self._take_body()

    def _feed(self, data: bytes) -> None:
        # The socket's timeout counts no sleep. The next line would renew the deadline before its doubt is handled.
        if _clock.slept() - self._slept >= SILENCE:
            self.end = ConnectionError("the machine has slept")
            return
        try:
            self._channel.feed(data)
        except OSError as error:
            raise_if_foreign(error)
            self.end = error

    def _take_body(self) -> None:
        reader = self._channel.reader
        try:
            self._split(reader.take_body())
        except ValueError as error:
            self.end = error
        if reader.is_complete and not self.end:
            self.end = ConnectionError("the sidecar has ended the response")

    def _split(self, body: bytes) -> None:
        last_break = body.rfind(b"\n")
        if last_break >= 0:
            self._partial += body[:last_break]
            lines = self._partial.decode().split("\n")
            self._partial.clear()
            self._lines.extend(zip(lines, itertools.repeat(self._stamp)))
            self._unread += sum(map(len, lines))
        self._partial += body[last_break + 1 :]
        if len(self._partial) > _MAX_LINE_BYTES:
            raise ValueError("an event is too long")
