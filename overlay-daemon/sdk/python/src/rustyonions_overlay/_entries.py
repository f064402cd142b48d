"""The cache of one process: its hits, and the messages that drop its entries."""

import math
from time import monotonic

from . import _clock
from ._connection import Connection, Event
from ._flight import Entry
from ._nesting import enclosing_loaders
from ._outage import log_outages
from ._process import start_thread
from ._read import Read
from ._relay import HEARTBEAT_LIFETIME, is_heartbeat
from ._sidecar import TIMEOUT, OverlayError, Request, Sidecar
from ._store import Store
from ._stream import Follower, stream_request
from ._subscription import GAP, POSITION, handle_notice, is_pack


def _invalidated_keys(event: Event) -> list[str] | None:
    """Returns None unless the message is an array of strings, or a pack of such arrays and strings."""
    keys = event.get("data")
    if is_pack(event):
        keys = [key for item in event["data"] for key in (item if isinstance(item, list) else [item])]
    return keys if isinstance(keys, list) and all(isinstance(key, str) for key in keys) else None


class Entries[V](Follower):
    """Follows the topic of a store."""

    def __init__(self, sidecar: Sidecar, topic: str, max_entries: int, ttl: float, *, require_relay: bool) -> None:
        self.topic = topic
        self._position = ""
        # A test has no relay, and invalidates for itself.
        self._needs_heartbeats = require_relay and not sidecar.is_in_memory
        # Until when the last heartbeat counts.
        self._vouched_until = -math.inf if self._needs_heartbeats else math.inf
        self.store = Store[V](max_entries, ttl, lambda: self.current)
        # From here on, the other caches of its client can find it.
        super().__init__(sidecar, [topic])

    @property
    def current(self) -> bool:
        return super().current and _clock.now() < self._vouched_until

    @property
    def reason(self) -> str | None:
        return super().reason or (None if _clock.now() < self._vouched_until else "no_relay")

    def _why_not_current(self) -> str:
        if self.reason == "no_relay":
            return f"no relay has sent a heartbeat on {self.topic} in the last 5 s"
        return super()._why_not_current()

    def handle_started(self) -> None:
        # A client in memory has only the outages that a test asks for, so they are not logged.
        if not self.sidecar.is_in_memory:
            start_thread("overlay-outages", lambda: log_outages(self.topic, self), daemon=True)

    def request(self) -> Request:
        if not self._position:
            self.store.drop(None)
        return stream_request("/messages", [("topic", self.topic), ("after", self._position)], TIMEOUT, self.closed)

    def handle_failure(self, error: Exception) -> None:
        # After a rollback, the sidecar may not understand the position. An event that can't be handled would come
        # again and again.
        may_resume = error.status != 400 if isinstance(error, OverlayError) else isinstance(error, OSError)
        if not may_resume:
            self._position = ""

    def handle(self, event: Event, connection: Connection) -> None:
        if self._needs_heartbeats:
            self._check_relay(event, connection)
        # Repeats are not skipped, because a publisher may use an id again.
        if "overlaytopic" in event:
            self._handle_message(event)
        elif event["type"] == GAP:
            self.store.drop(None)
        else:
            handle_notice(event, connection)
            # Behind a cut, a message can be lost without a gap.
            if event["type"] == POSITION and event["data"].get("reason") == "isolated":
                self.store.drop(None)
        self._position = event["overlayposition"]

    def _check_relay(self, event: Event, connection: Connection) -> None:
        now = _clock.now()
        # The next heartbeat may be an old one, from a frozen sidecar or a healed cut, and must revive nothing.
        if now >= self._vouched_until:
            self.store.drop(None)
        if is_heartbeat(event) and now < connection.current_until:
            self._vouched_until = now + HEARTBEAT_LIFETIME

    def _handle_message(self, event: Event) -> None:
        keys = _invalidated_keys(event)
        self.store.drop(keys)
        if keys is None and event.get("data") != {"clear": True}:
            self.sidecar.warn(
                f"a message on {self.topic} has emptied the cache, because it is no array of strings: "
                'publish keys as in ["42"], with the content type application/json'
            )

    def hit(self, key: str) -> Entry[V] | None:
        # A call of `_clock.now` for each hit would cost too much.
        now = monotonic()
        clock = _clock.state
        now = now + clock.asleep if now < clock.compare_at else _clock.now()
        if now >= self.connection.current_until or now >= self._vouched_until:
            return None
        store = self.store
        if enclosing_loaders() and store.needs_fresh_load():
            return None
        entries = store.entries
        try:
            entry = entries[key]
            if now >= entry.expires:
                return None
            entries.move_to_end(key)
        except KeyError:
            # It is absent, or has just been dropped or evicted.
            return None
        next(store.hits.ticks)
        return entry

    def read(self, keys: list[str], *, takes_absences: bool) -> Read[V]:
        """Call it for the keys that had no hit."""
        self.start()
        return Read(self.store, keys, takes_absences=takes_absences)
