"""The relay's session with PostgreSQL. It reads the outbox, and checks that nothing bypasses it."""

import os
import re
import secrets
import signal
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any, NoReturn

import psycopg
from psycopg.conninfo import conninfo_to_dict
from psycopg.rows import TupleRow
from psycopg.sql import SQL, Identifier

# All times are in seconds.
PROBE_TIMEOUT = 5
CANCEL_TIMEOUT = 2
# After a longer pause, by the database's clock, the outbox may have been pruned or the lease may have ended.
MAX_PAUSE = 10
# Timeout for any call that hangs.
WATCHDOG = 15

PROBE_CHANNEL = "overlay_relay"
# These override the server's and the role's. The last two end the session of a relay that is frozen or cut off.
SESSION_SETTINGS = """
    SET default_transaction_isolation = 'read committed'; SET default_transaction_read_only = off;
    SET synchronous_commit = off; SET statement_timeout = '10s';
    SET idle_session_timeout = '60s'; SET tcp_user_timeout = '60s'"""

# The changed keys of each topic. None among them stands for all keys.
type Changes = dict[str, list[str | None]]


class SessionError(Exception):
    """The relay needs a new session with the database."""


@contextmanager
def watchdog() -> Iterator[None]:
    def handle_alarm(*_: object) -> NoReturn:
        raise SessionError(f"the database has not answered for {WATCHDOG} s")

    signal.signal(signal.SIGALRM, handle_alarm)
    signal.alarm(WATCHDOG)
    try:
        yield
    finally:
        signal.alarm(0)


def connect() -> psycopg.Connection[TupleRow]:
    """Ends the program if the password is refused, since only a restart can give it another."""
    try:
        with watchdog():
            return psycopg.connect(
                os.environ.get("DATABASE_URL", ""),
                autocommit=True,
                client_encoding="utf8",
                # It applies to each host. A silent one must not delay a heartbeat beyond its lifetime.
                connect_timeout=2,
                target_session_attrs="primary",
                fallback_application_name="overlay-relay",
            )
    except psycopg.OperationalError as error:
        # libpq gives no SQLSTATE for a failed connection.
        if re.search("authentication failed|no password supplied", str(error)):
            sys.exit(f"the database refuses the relay's password: correct DATABASE_URL ({one_line(error)})")
        raise


class Database:
    """The relay's session. It outlasts failures of the sidecar, because a full database would grant no other."""

    has_more_to_prune: bool
    # The snapshot of the last read. The next read returns what this one did not see.
    _snapshot: str
    # The start of the last renewal, and of the last one that preceded a read, by the database's clock.
    _renewed_at: float
    _complete_at: float
    # The running transactions whose changes may be missing from the outbox.
    _unrecorded: set[str]

    def __init__(self, connection: psycopg.Connection[TupleRow]) -> None:
        self._connection = connection
        self._channels: set[str] = set()
        # The channels that have had a notification since the last read.
        self._notified: set[str] = set()
        self._listen(PROBE_CHANNEL)
        self._has_pooler = self._query("SELECT pg_backend_pid()") != [(connection.info.backend_pid,)]
        if self._has_pooler:
            # A pooler in transaction mode would pass the settings below on to its other clients. With such a pooler,
            # the probe fails first.
            self._probe(connect())
        self._query(SESSION_SETTINGS)
        self._begin()

    def check_address(self) -> float | None:
        """Returns a recent moment at which the address led to this session's server, which a failover would change."""
        try:
            other = connect()
        except psycopg.OperationalError:
            began = time.monotonic()
            return began if self._has_one_address() and self._is_reached_by_cancel() else None
        return self._probe(other)

    def check_topics(self, only: str | None, tables: list[str]) -> tuple[dict[str, bytes], dict[str, str]]:
        """Returns the version of each topic that is covered, and the fault of each other one."""
        query = """SELECT topic, fault, version,
                (SELECT min(t) FROM unnest(%s::text[]) t WHERE to_regclass(t) IS NULL),
                (SELECT min(t) FROM unnest(%s::text[]) t WHERE to_regclass(t) <> ALL (tables))
            FROM overlay_relay.topics() WHERE topic = coalesce(%s, topic)"""
        versions = {}
        faults = {only: "no table has its triggers: call overlay_add_triggers"} if only else {}
        for topic, fault, version, unknown, lacking in self._query(query, [tables, tables, only]):
            if fault:
                faults[topic] = fault
            elif unknown:
                faults[topic] = f"the table {unknown} does not exist: correct the relay's arguments"
            elif lacking:
                faults[topic] = f"the table {lacking} lacks an enabled trigger: call overlay_add_triggers"
            else:
                faults.pop(topic, None)
                versions[topic] = version
                self._listen(f"overlay.{topic}")
        return versions, faults

    def renew(self) -> None:
        query = "SELECT overlay_relay.renew(), date_part('epoch', statement_timestamp())"
        [(self.has_more_to_prune, self._renewed_at)] = self._query(query)

    def read(self, topics: list[str]) -> Changes:
        """Returns what was committed since the last call."""
        query = """SELECT json_object_agg(topic, keys), pg_current_snapshot()::text,
                date_part('epoch', clock_timestamp())
            FROM (SELECT topic, array_agg(key) AS keys FROM overlay_relay.read(%s, %s) GROUP BY topic) AS changes"""
        [(changes, self._snapshot, now)] = self._query(query, [self._snapshot, topics])
        everything: Changes = {topic: [None] for topic in topics}
        if abs(now - self._complete_at) > MAX_PAUSE:
            self._begin()
            return everything
        self._complete_at = self._renewed_at
        if not self._unrecorded <= self._running():
            self._unrecorded &= self._running()
            return everything
        self.wait(0)
        cleared = {topic: everything[topic] for topic in topics if f"overlay.{topic}" in self._notified}
        self._notified.clear()
        return dict(changes or {}) | cleared

    def wait(self, seconds: float, stop_after: int | None = None) -> list[str]:
        """Collects notifications, and returns the payloads of the probes among them."""
        probes = []
        for notification in self._connection.notifies(timeout=seconds, stop_after=stop_after):
            self._notified.add(notification.channel)
            if notification.channel == PROBE_CHANNEL:
                probes.append(notification.payload)
        return probes

    def _begin(self) -> None:
        """The caller must clear all topics afterwards."""
        self.renew()
        self._complete_at = self._renewed_at
        # Each writer that has found no lease has a lower id than this transaction, so the snapshot accounts for it.
        self._query("SELECT pg_current_xact_id()")
        [(self._snapshot,)] = self._query("SELECT pg_current_snapshot()::text")
        self._unrecorded = self._running()

    def _running(self) -> set[str]:
        _xmin, _xmax, running = self._snapshot.split(":")
        return set(running.split(",")) - {""}

    def _probe(self, other: psycopg.Connection[TupleRow]) -> float:
        """Sends a notification on a new connection, and returns when that was. Earlier ones arrive before it.

        The session sends nothing meanwhile, so a pooler in transaction mode can't deliver it.
        """
        began = time.monotonic()
        payload = secrets.token_hex()
        with closing(other), watchdog():
            other.execute("SELECT pg_notify(%s, %s)", [PROBE_CHANNEL, payload])
        deadline = time.monotonic() + PROBE_TIMEOUT
        while payload not in self.wait(max(deadline - time.monotonic(), 0), stop_after=1):
            if time.monotonic() > deadline:
                raise SessionError(
                    f"a notification has not returned within {PROBE_TIMEOUT} s, as after a failover. If that lasts, "
                    "connect the relay to the primary itself, and not through a pooler in transaction mode"
                )
        return began

    def _has_one_address(self) -> bool:
        """Whether a new connection could only take the way of the open one."""
        info = self._connection.info
        given = conninfo_to_dict(os.environ.get("DATABASE_URL", ""))
        hosts = [
            given.get("host") or os.environ.get("PGHOST"),
            given.get("hostaddr"),
            info.get_parameters().get("host"),
        ]
        if self._has_pooler or any("," in str(each) for each in hosts):
            return False
        if not info.hostaddr:
            return True
        family = socket.AF_INET6 if ":" in info.hostaddr else socket.AF_INET
        with suppress(OSError), watchdog():
            return {address[0] for *_, address in socket.getaddrinfo(info.host, None, family)} == {info.hostaddr}
        return False

    def _is_reached_by_cancel(self) -> bool:
        """A request to cancel travels on a new connection too, but the server needs no free slot for it."""

        def cancel(_: psycopg.errors.Diagnostic) -> None:
            with suppress(psycopg.Error):
                self._connection.cancel_safe(timeout=CANCEL_TIMEOUT)

        self._connection.add_notice_handler(cancel)
        try:
            self._query(f"DO $$ BEGIN RAISE INFO 'cancel this'; PERFORM pg_sleep({CANCEL_TIMEOUT}); END $$")
        except psycopg.errors.QueryCanceled:
            return True
        finally:
            self._connection.remove_notice_handler(cancel)
        return False

    def _listen(self, channel: str) -> None:
        if channel not in self._channels:
            self._query(SQL("LISTEN {}").format(Identifier(channel)).as_string())
            self._channels.add(channel)

    def _query(self, query: str, parameters: list[Any] | None = None) -> list[TupleRow]:
        with watchdog():
            cursor = self._connection.execute(query, parameters)
        return cursor.fetchall() if cursor.description else []


def one_line(error: Exception) -> str:
    """The first line of a server's error, or the causes at all hosts of a failed connection."""
    is_from_server = isinstance(error, psycopg.Error) and error.sqlstate
    return str(error).partition("\n")[0] if is_from_server else " ".join(str(error).split())


def is_valid(url: str) -> bool:
    try:
        parts = conninfo_to_dict(url)
    except psycopg.ProgrammingError:
        return False
    return "@" not in str(parts.get("host")) and bool(re.fullmatch("[0-9,]*", str(parts.get("port", ""))))


def fault_of(url: str) -> str | None:
    """Returns what is wrong with a URL, or None. Unlike libpq's errors, the text never quotes the password."""
    if is_valid(url):
        return None
    address, _, query = url.rpartition("?")
    if address and "@" not in query and is_valid(address):
        names = [each.partition("=")[0] for each in query.split("&") if not is_valid(f"{address}?{each}")]
        return f"DATABASE_URL has parameters that libpq does not accept: remove {', '.join(names)}"
    return "DATABASE_URL must be postgresql://USER:PASSWORD@HOST/DATABASE, with %40 for @, %2F for / and %25 for %"
