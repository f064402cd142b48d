"""A map in memory that follows keys and prefixes."""

import os
import threading
import time
from collections.abc import Sequence
from datetime import datetime
from typing import Self

from . import _clock
from ._connection import Connection, Event
from ._downloads import Results, answer_or_raise, download, fits, large_keys
from ._encoding import repeated
from ._frozen import frozen
from ._process import LibraryThread, PerProcess, may_leave_threads, warn
from ._sidecar import TIMEOUT, OverlayError, Request, Sidecar
from ._stream import Follower, doubt_of, stream_request
from ._values import Answer, Listing, OnChange, Value, inline_value, remembers_since_of
from ._waiting import Sleeps, Wake, block, is_loop_running, suspend

# After a fork, reads wait for the values until so long after the first read.
_FORK_TIMEOUT = 1.0
# How long the stream may take to mention a change that a download has found. A current one is at most 5 s behind.
_MENTION_TIMEOUT = 6.0


def matches(name: str, patterns: Sequence[str]) -> bool:
    """Whether a key or topic is among these names and prefixes."""
    return any(name.startswith(pattern[:-1]) if pattern.endswith("*") else name == pattern for pattern in patterns)


class _Map(Follower):
    """The watched values of one process. The mesh's capacity bounds them. Only the follower's thread changes them."""

    def __init__(self, sidecar: Sidecar, keys: Sequence[str], on_change: OnChange | None) -> None:
        super().__init__(sidecar, keys)
        self.values: dict[str, Value] = {}
        self.remembers_since: datetime | None = None
        self.has_state = False
        # The deadline of the call that opens the watch. If the first connection fails, so does that call.
        self.opening_deadline: float | None = None
        # Set while the reads after a fork wait.
        self.fork_deadline: float | None = None
        self._query = [*repeated("key", keys), ("watch", "true")]
        self._on_change = on_change
        # Keys that this connection has not mentioned. A lost value causes no `delete`, so `synced` removes them.
        self._unconfirmed: set[str] = set()
        # The batch of `set` events that wait to be downloaded together. It begins with a large value. Only the first
        # values of a connection can wait, since `synced` or `unsynced` is sure to follow them. It is None afterwards.
        self._deferred: list[Event] | None = None
        # The keys for which a download has found a later state than its event had, and when. The oldest comes first.
        self._ahead: dict[str, float] = {}

    @property
    def runs_callbacks(self) -> bool:
        return self._on_change is not None

    def request(self) -> Request:
        self._unconfirmed = set(self.values)
        self._ahead = {}
        # Without threads, a batch is no faster, and would outlast the deadline of a visit.
        self._deferred = [] if may_leave_threads() else None
        deadline = None if self.has_connected else self.opening_deadline
        timeout = TIMEOUT if deadline is None else deadline - time.monotonic()
        return stream_request("/values", self._query, timeout, self.closed)

    def handle_failure(self, error: Exception) -> None:
        if self.opening_deadline is not None and not self.has_connected:
            self.close()

    def handle(self, event: Event, connection: Connection) -> None:
        self._check_ahead(connection)
        deferred = self._deferred
        is_set = event["type"] == "set"
        if deferred and not (is_set and fits(deferred, event)):
            self._set_all(deferred)
            deferred.clear()
        if deferred is not None and is_set and (deferred or "object" in event):
            deferred.append(event)
            return
        if event["type"] in ("synced", "unsynced"):
            self._deferred = None

        match event["type"]:
            case "set" if "object" in event:
                self._set_all([event])
            case "set" | "delete" | "expire":
                self._apply(event, {})
            case "synced":
                for key in sorted(self._unconfirmed):
                    self._put(key, None)
                self.remembers_since = remembers_since_of(event)
                connection.set_doubt(None)
                self.has_state = True
            case "unsynced":
                connection.reason = event.get("reason", "unknown")
                connection.set_doubt(doubt_of(event))
                self.remembers_since = remembers_since_of(event)
                self.has_state = True
            case "error":
                raise ConnectionError(event["detail"])

    def _check_ahead(self, connection: Connection) -> None:
        """Behind a proxy, a download may have come from another sidecar, which did not have the key yet."""
        key = next(iter(self._ahead), None)
        if key is not None and connection.current and _clock.now() > self._ahead[key] + _MENTION_TIMEOUT:
            raise ConnectionError(f"the download of {key} disagrees with the watch")

    def _is_known(self, event: Event) -> bool:
        known = self.values.get(event["key"])
        return known is not None and known.version == event["version"]

    def _is_overtaken(self, event: Event) -> bool:
        """Whether a download has brought a later value. The event would turn the map back."""
        known = self.values.get(event["key"]) if event["key"] in self._ahead else None
        return known is not None and event["version"] < known.version

    def _set_all(self, batch: list[Event]) -> None:
        """Applies the events in order, up to the first whose download has failed."""
        new = (event for event in batch if not self._is_known(event) and not self._is_overtaken(event))
        large = download(self.sidecar, large_keys(new), TIMEOUT)
        for event in batch:
            self._apply(event, large)

    def _apply(self, event: Event, large: Results) -> None:
        key = event["key"]
        if self._is_overtaken(event):
            return
        # An absence has no version, so only another read tells whether this event is older.
        was_found_absent = self._ahead.pop(key, None) is not None and key not in self.values
        if event["type"] != "set":
            self._put(key, None)
        elif self._is_known(event):
            self._unconfirmed.discard(key)
        elif "object" in event or was_found_absent:
            results = large if key in large else download(self.sidecar, [key], TIMEOUT)
            self._put_download(event, answer_or_raise(results[key]))
        else:
            self._put(key, inline_value(event))

    def _put_download(self, event: Event, answer: Answer) -> None:
        key = event["key"]
        value = answer.value
        is_stale = value.version < event["version"] if value else not answer.current
        if is_stale:
            raise ConnectionError(f"the download of {key} disagrees with the watch")
        if not value or value.version != event["version"]:
            self._ahead[key] = _clock.now()
        self._put(key, value)

    def _put(self, key: str, value: Value | None) -> None:
        self._unconfirmed.discard(key)
        # One event can change many keys, and the watch may be closed between two of them.
        if self.is_closed or self.values.get(key) == value:
            return
        if value:
            # No caller has had this value yet.
            object.__setattr__(value, "data", frozen(value.data))
            self.values[key] = value
        else:
            del self.values[key]
        if self._on_change:
            try:
                self._on_change(key, value)
            # Even `sys.exit` in a callback would end only this thread, and with it the watch.
            except BaseException as error:
                warn(f"on_change has failed for {key}", error)


class Watch:
    """A map in memory that follows keys and prefixes. Threads and tasks may read it, so its JSON is frozen.

    Reads do no I/O and don't wait, with one exception: a forked process begins with an empty map, so its first reads
    wait for the values, for at most 1 s in all. They never do so in a callback or a running event loop.
    """

    _waits_after_fork = True

    def __init__(self, sidecar: Sidecar, keys: Sequence[str], on_change: OnChange | None) -> None:
        self._sidecar = sidecar
        self._keys = [key for _, key in repeated("key", keys)]
        self._prefixes = tuple(key[:-1] for key in self._keys if key.endswith("*"))
        self._on_change = on_change
        self._pid = os.getpid()
        self._is_closed = False
        self._map = PerProcess(self._new_map)

    def _new_map(self) -> _Map:
        map = _Map(self._sidecar, self._keys, self._on_change)
        if self._is_closed:
            map.close()
        elif self._waits_after_fork and os.getpid() != self._pid:
            map.fork_deadline = time.monotonic() + _FORK_TIMEOUT
        return map

    def _open(self, wake: Wake, timeout: float) -> Sleeps[None]:
        map = self._map.get()
        deadline = map.opening_deadline = time.monotonic() + timeout
        try:
            if (yield from map.until(lambda: map.has_state, wake, deadline)):
                return
            if map.has_connected and not map.is_closed:
                raise OverlayError("the sidecar has not sent the values in time")
            detail = "the client is closed" if map.is_closed else f"no answer from the sidecar at {self._sidecar.url}"
            raise map.failure or OverlayError(detail)
        except BaseException:
            map.close()
            raise

    def _started(self) -> _Map:
        map = self._map.get()
        map.start()
        deadline = map.fork_deadline
        if deadline is not None and not is_loop_running() and not isinstance(threading.current_thread(), LibraryThread):
            block(lambda wake: map.until(lambda: map.current, wake, deadline))
            map.fork_deadline = None
        return map

    @property
    def current(self) -> bool:
        """Whether the map has all keys, is current, and is less than 5 s behind the sidecar."""
        return self._started().current

    @property
    def reason(self) -> str | None:
        """Why the map is not current, such as "partition" or "unknown". None if it is current."""
        return self._started().reason

    @property
    def remembers_since(self) -> datetime | None:
        """The time since which the mesh has lost no write."""
        return self._started().remembers_since

    def get(self, key: str) -> Answer:
        """Looks a key up. The answer for a key that is not watched is never current."""
        map = self._started()
        # The map may change at any point, so it must be current both before and after the read.
        was_current = map.current
        value = map.values.get(key)
        # This is `matches` with prepared prefixes, since its loop would slow each read down.
        current = was_current and map.current and (key in self._keys or key.startswith(self._prefixes))
        return Answer(value=value, current=current)

    def list(self) -> Listing:
        """Returns a copy of the map."""
        map = self._started()
        was_current = map.current
        values = map.values.copy()
        return Listing(values=values, remembers_since=map.remembers_since, current=was_current and map.current)

    def wait_until_current(self, timeout: float = TIMEOUT) -> None:
        """Raises OverlayError, with the reason, if the watch is closed or is not current within `timeout` seconds."""
        block(lambda wake: self._map.get().until_current("watch", wake, timeout))

    def close(self) -> None:
        """Stops following. The map keeps its values, and is no longer current."""
        self._is_closed = True
        self._map.get().close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncWatch(Watch):
    """The watch of an `AsyncClient`. Its reads never wait."""

    _waits_after_fork = False

    async def wait_until_current(self, timeout: float = TIMEOUT) -> None:  # type: ignore[override]
        """Raises OverlayError, with the reason, if the watch is closed or is not current within `timeout` seconds."""
        await suspend(lambda wake: self._map.get().until_current("watch", wake, timeout))
