"""Passes the changes of PostgreSQL's tables on to the caches of a topic, and vouches for that with heartbeats.

The tables need the triggers of trigger.sql. DATABASE_URL, or libpq's variables such as PGHOST, name the database.
OVERLAY_URL and OVERLAY_TOKEN_FILE name the sidecar. The guide is overlay-daemon/docs/postgresql.md.
"""

import argparse
import functools
import http.client
import json
import logging
import math
import os
import secrets
import signal
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import NamedTuple, NoReturn
from urllib.parse import quote, urlsplit

import psycopg
from psycopg.conninfo import conninfo_to_dict
from psycopg.rows import TupleRow
from psycopg.sql import SQL, Identifier

# All times are in seconds.
# A probe that is older than this gets no heartbeat, or a relay that lags would go on vouching.
MAX_PROBE_AGE = 2
# If a probe has not returned after this time, the relay starts again. The caches have emptied themselves by then.
PROBE_TIMEOUT = 5
PROBE_INTERVAL = 1
# After a request, changes are collected for this time. A busy table then needs at most 50 requests a second.
COLLECT_TIME = 0.02
# Timeout for any call that hangs. The sidecar answers within 10 s.
WATCHDOG = 15
# Beyond this size, one `clear` replaces the keys that wait.
MAX_BACKLOG_BYTES = 256 << 10

log = logging.getLogger("relay")


class Message(NamedTuple):
    content_type: str
    body: str


CLEAR = Message("application/json", '{"clear":true}')
HEARTBEAT = Message("application/vnd.rustyonions.overlay.heartbeat+json", "[]")


class RelayError(Exception):
    """The relay can't vouch for anything until it has started again."""


class Relay:
    """Decides what to publish. It has no connections and no clock, and is discarded after any failure.

    A *probe* is a notification that the relay sends to itself. PostgreSQL delivers notifications in the order of their
    commits, so a probe's return proves that all earlier changes have arrived.
    """

    def __init__(self) -> None:
        # Whether the last probe has returned too late for a heartbeat.
        self.is_lagging = False
        # Each key as a string of JSON. None stands for all keys, since nobody knows what has changed before the start.
        self._backlog: set[str] | None = None
        self._backlog_bytes = 0
        # What overlay_check_triggers has last returned.
        self._triggers: str | None = None
        # The payload of the probe that is under way.
        self._probe: str | None = None
        self._probed_at = -math.inf
        self._is_heartbeat_due = False
        # A relay that hears nothing must not empty the caches each time that it starts again.
        self._has_heard = False

    def wakes_at(self) -> float:
        return self._probed_at + (PROBE_TIMEOUT if self._probe else PROBE_INTERVAL)

    def needs_probe(self, now: float) -> bool:
        if self._probe and now >= self.wakes_at():
            raise RelayError(
                f"a notification has not returned within {PROBE_TIMEOUT} s. If that lasts, connect the relay to the "
                "primary itself, and not through a pooler in transaction mode"
            )
        return now >= self.wakes_at()

    def handle_probe_sent(self, payload: str, triggers: str, began: float) -> None:
        # Triggers that were altered since the last probe may have been off meanwhile.
        if triggers != self._triggers:
            self._backlog = None
        self._triggers = triggers
        self._probe = payload
        self._probed_at = began

    def handle_notification(self, payload: str) -> None:
        self._has_heard = True
        if payload == self._probe:
            self._probe = None
            self._is_heartbeat_due = True
        elif payload.startswith("key:"):
            self._add(json.dumps(payload.removeprefix("key:")))
        elif not payload.startswith("probe:"):
            self._backlog = None

    def next_message(self, now: float) -> Message | None:
        """The caller must get each message accepted before it asks for the next."""
        if not self._has_heard:
            return None
        backlog = self._backlog
        self._backlog = set()
        self._backlog_bytes = 0
        if backlog is None:
            return CLEAR
        if backlog:
            return Message("application/json", f"[{','.join(backlog)}]")
        if not self._is_heartbeat_due:
            return None
        self._is_heartbeat_due = False
        self.is_lagging = now - self._probed_at > MAX_PROBE_AGE
        return None if self.is_lagging else HEARTBEAT

    def _add(self, key: str) -> None:
        if self._backlog is not None and key not in self._backlog:
            self._backlog.add(key)
            self._backlog_bytes += len(key) + 1
            if self._backlog_bytes > MAX_BACKLOG_BYTES:
                self._backlog = None


def connect_to_database() -> psycopg.Connection[TupleRow]:
    return psycopg.connect(
        os.environ.get("DATABASE_URL", ""),
        autocommit=True,
        prepare_threshold=None,
        client_encoding="utf8",
        connect_timeout=5,
        target_session_attrs="primary",
        fallback_application_name="overlay-relay",
    )


def send_probe(relay: Relay, topic: str, tables: list[str]) -> None:
    """Each probe has a new connection.

    After a failover, an open one could still lead to the old primary, where probes go on returning. And behind a
    pooler, a listener that sent the probes would hear those and nothing else.
    """
    began = time.monotonic()
    payload = f"probe:{secrets.token_hex()}"
    query = "SELECT overlay_check_triggers(%s, %s::text[]::regclass[]), pg_notify(%s, %s)"
    with closing(connect_to_database()) as connection:
        [(triggers, _)] = connection.execute(query, [topic, tables, channel_of(topic), payload])
    relay.handle_probe_sent(payload, triggers, began)


class Sidecar:
    """Publishes each message once, and all on one connection. So they reach one process, which keeps their order."""

    def __init__(self, topic: str) -> None:
        self._path = f"/topics/{quote(topic, safe='')}"
        self._connection = http.client.HTTPConnection(urlsplit(os.environ["OVERLAY_URL"]).netloc)
        self._connection.auto_open = False
        self._connection.connect()

    def publish(self, message: Message) -> None:
        token = Path(os.environ["OVERLAY_TOKEN_FILE"]).read_text().strip()
        headers = {"Authorization": f"Bearer {token}", "Content-Type": message.content_type}
        self._connection.request("POST", self._path, message.body.encode(), headers)
        response = self._connection.getresponse()
        answer = response.read().decode(errors="replace")
        if response.status != http.HTTPStatus.OK:
            raise RelayError(f"the sidecar has answered {response.status}: {answer}")

    def close(self) -> None:
        self._connection.close()


def channel_of(topic: str) -> str:
    return f"overlay.{topic}"


@functools.lru_cache(maxsize=1)
def log_state(level: int, text: str) -> None:
    """The decorator skips a call that repeats the previous one."""
    log.log(level, "%s", text)


def run(topic: str, tables: list[str]) -> NoReturn:
    """Relays until anything fails."""
    signal.alarm(WATCHDOG)
    with closing(Sidecar(topic)) as sidecar, closing(connect_to_database()) as listener:
        listener.execute(SQL("LISTEN {}").format(Identifier(channel_of(topic))))
        relay = Relay()
        has_published = False
        while True:
            signal.alarm(WATCHDOG)
            if relay.needs_probe(time.monotonic()):
                send_probe(relay, topic, tables)
            if has_published:
                notifications = listener.notifies(timeout=COLLECT_TIME)
            else:
                notifications = listener.notifies(timeout=max(relay.wakes_at() - time.monotonic(), 0), stop_after=1)
            for notification in notifications:
                relay.handle_notification(notification.payload)

            has_published = False
            while message := relay.next_message(time.monotonic()):
                sidecar.publish(message)
                has_published = True
                if message == HEARTBEAT:
                    log_state(logging.INFO, f"vouching for {', '.join(tables)} on the topic {topic}")
            if relay.is_lagging:
                log_state(logging.WARNING, f"not vouching: the relay is over {MAX_PROBE_AGE} s behind the database")


def handle_watchdog(*_: object) -> NoReturn:
    raise RelayError(f"the database or the sidecar has not answered for {WATCHDOG} s")


def is_valid(url: str) -> bool:
    """libpq's own errors for such a URL would show a part of its password."""
    try:
        return "@" not in str(conninfo_to_dict(url).get("host"))
    except psycopg.ProgrammingError:
        return False


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("topic", help="the topic of the caches")
    parser.add_argument("tables", nargs="+", metavar="table", help="each table that their loaders read")
    arguments = parser.parse_args()
    for name in ["OVERLAY_URL", "OVERLAY_TOKEN_FILE"]:
        if not os.environ.get(name):
            parser.error(f"set {name}: give the pod a sidecar, or paste the export line of 'overlay-operator local'")
    if not os.environ["OVERLAY_URL"].startswith("http://"):
        parser.error("OVERLAY_URL must begin with http://, as the address of the pod's own sidecar does")
    if not is_valid(os.environ.get("DATABASE_URL", "")):
        parser.error("DATABASE_URL must be postgresql://USER:PASSWORD@HOST/DATABASE, with %40 for @ and %25 for %")
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    signal.signal(signal.SIGALRM, handle_watchdog)
    # The first process of a container has no default action for these.
    for number in [signal.SIGTERM, signal.SIGINT]:
        signal.signal(number, lambda *_: sys.exit())
    while True:
        try:
            run(arguments.topic, arguments.tables)
        except (RelayError, psycopg.Error) as error:
            reason = str(error).partition("\n")[0]
        except (OSError, http.client.HTTPException) as error:
            reason = f"cannot publish at {os.environ['OVERLAY_URL']}: {type(error).__name__}: {error}"
        signal.alarm(0)
        log_state(logging.WARNING, f"not vouching: {reason}")
        time.sleep(PROBE_INTERVAL)


if __name__ == "__main__":
    main()
