"""Passes the changes of PostgreSQL's tables on to the caches of their topics, and vouches for that with heartbeats.

The tables need the triggers of trigger.sql, which also says why no change is missed. DATABASE_URL, or libpq's variables
such as PGHOST, name the database. OVERLAY_URL and OVERLAY_TOKEN_FILE name the sidecar. The guide is
overlay-daemon/docs/postgresql.md.
"""

import argparse
import http.client
import json
import logging
import math
import os
import signal
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import NamedTuple, NoReturn
from urllib.parse import quote, urlsplit

import psycopg
from database import Changes, Database, SessionError, connect, fault_of, one_line
from health import Health, published

# All times are in seconds.
READ_INTERVAL = 0.02
# Each check of the address and the catalogue leads to one heartbeat for each topic.
CHECK_INTERVAL = 1
# A check that is older than this gets no heartbeat, or a relay that lags would go on vouching.
MAX_CHECK_AGE = 2
# The sidecar answers within 10 s.
SIDECAR_TIMEOUT = 15


class Message(NamedTuple):
    kind: str
    body: str
    content_type: str = "application/json"


CLEAR = Message("clear", '{"clear":true}')
HEARTBEAT = Message("heartbeat", "[]", "application/vnd.rustyonions.overlay.heartbeat+json")


class SidecarError(Exception):
    """A request has failed in a way that concerns all topics."""


class Topics:
    """Decides what to publish. It has no connections and no clock."""

    def __init__(self) -> None:
        # The topics whose caches get every change, and the versions of their tables.
        self.versions: dict[str, bytes] = {}
        self._need_clear: set[str] = set()

    def handle_check(self, versions: dict[str, bytes]) -> None:
        self._need_clear = {topic for topic in versions if versions[topic] != self.versions.get(topic)}
        self.versions = versions

    def handle_failure(self, topic: str) -> None:
        """The topic gets nothing until the next check, and then a clear."""
        del self.versions[topic]

    def invalidations(self, changes: Changes) -> dict[str, Message]:
        messages = {}
        for topic in self.versions:
            keys = changes.get(topic, [])
            if topic in self._need_clear or None in keys:
                messages[topic] = CLEAR
            elif keys:
                messages[topic] = Message("keys", json.dumps(keys, ensure_ascii=False, separators=(",", ":")))
        self._need_clear.clear()
        return messages


class Sidecar:
    """Publishes each message once, and all on one connection. So they reach one process, which keeps their order."""

    def __init__(self) -> None:
        self._connection = http.client.HTTPConnection(
            urlsplit(os.environ["OVERLAY_URL"]).netloc, timeout=SIDECAR_TIMEOUT
        )
        self._connection.auto_open = False
        self._is_open = False

    def publish(self, topic: str, message: Message) -> str | None:
        """Returns the reason if the sidecar refuses this message. After an error, the next call connects again."""
        try:
            if not self._is_open:
                self._connection.connect()
                self._is_open = True
            token = Path(os.environ["OVERLAY_TOKEN_FILE"]).read_text().strip()
            headers = {"Authorization": f"Bearer {token}", "Content-Type": message.content_type}
            self._connection.request("POST", f"/topics/{quote(topic, safe='')}", message.body.encode(), headers)
            response = self._connection.getresponse()
            answer = f"the sidecar has answered {response.status}: {response.read().decode(errors='replace')}"
        except (OSError, http.client.HTTPException) as error:
            self.close()
            cause = f"{type(error).__name__}: {error}"
            raise SidecarError(f"cannot publish at {os.environ['OVERLAY_URL']}: {cause}") from error
        if response.status >= http.HTTPStatus.INTERNAL_SERVER_ERROR:
            raise SidecarError(answer)
        if response.status != http.HTTPStatus.OK:
            return answer
        published.labels(message.kind).inc()
        return None

    def close(self) -> None:
        self._connection.close()
        self._is_open = False


class Relay:
    """Runs for as long as one session with the database."""

    def __init__(self, database: Database, sidecar: Sidecar, health: Health) -> None:
        self._database = database
        self._sidecar = sidecar
        self._health = health
        self._topics = Topics()

    def run(self, only: str | None, tables: list[str]) -> NoReturn:
        next_check = -math.inf
        while True:
            checked_at = None
            if time.monotonic() >= next_check:
                next_check = time.monotonic() + CHECK_INTERVAL
                checked_at = self._check(only, tables)
            elif self._database.has_more_to_prune:
                self._database.renew()
            changes = self._database.read(list(self._topics.versions))
            try:
                for topic, message in self._topics.invalidations(changes).items():
                    self._publish(topic, message)
                if checked_at is not None:
                    self._vouch(checked_at)
            except SidecarError as error:
                self._topics = Topics()
                self._health.handle_fault(None, str(error))
            self._database.wait(READ_INTERVAL)

    def _check(self, only: str | None, tables: list[str]) -> float | None:
        """Returns the time of the check, unless it allows no heartbeat."""
        checked_at = self._database.check_address()
        self._database.renew()
        versions, faults = self._database.check_topics(only, tables)
        self._topics.handle_check(versions)
        self._health.handle_topics([*versions, *faults])
        for topic, fault in faults.items():
            self._health.handle_fault(topic, fault)
        if not versions and not faults:
            self._health.handle_fault(None, "no table of this database has triggers: call overlay_add_triggers")
        elif checked_at is None:
            self._health.handle_fault(None, "no new connection reaches the database, so there may have been a failover")
        return checked_at

    def _vouch(self, checked_at: float) -> None:
        for topic in list(self._topics.versions):
            if time.monotonic() - checked_at > MAX_CHECK_AGE:
                self._health.handle_fault(topic, f"the relay is over {MAX_CHECK_AGE} s behind the database")
            elif self._publish(topic, HEARTBEAT):
                self._health.handle_heartbeat(topic)

    def _publish(self, topic: str, message: Message) -> bool:
        refusal = self._sidecar.publish(topic, message)
        if refusal:
            self._topics.handle_failure(topic)
            self._health.handle_fault(topic, refusal)
        return not refusal


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("topic", nargs="?", help="serve only this topic (default: all that have triggers)")
    parser.add_argument("tables", nargs="*", metavar="table", help="vouch only while the topic includes these tables")
    parser.add_argument("--listen", metavar="HOST:PORT", help="serve /readyz and /metrics there (default: nowhere)")
    arguments = parser.parse_args()
    for name in ["OVERLAY_URL", "OVERLAY_TOKEN_FILE"]:
        if not os.environ.get(name):
            parser.error(f"set {name}: give the pod a sidecar, or paste the export line of 'overlay-operator local'")
    if not os.environ["OVERLAY_URL"].startswith("http://"):
        parser.error("OVERLAY_URL must begin with http://, as the address of the pod's own sidecar does")
    if fault := fault_of(os.environ.get("DATABASE_URL", "")):
        parser.error(fault)
    health = Health()
    if arguments.listen:
        host, _, port = arguments.listen.rpartition(":")
        try:
            health.serve(host.strip("[]") or "0.0.0.0", int(port))
        except (OSError, OverflowError, ValueError) as error:
            parser.error(f"--listen needs a free address, such as 127.0.0.1:9582: {error}")

    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    # The first process of a container has no default action for these.
    for number in [signal.SIGTERM, signal.SIGINT]:
        signal.signal(number, lambda *_: sys.exit())
    while True:
        try:
            with closing(connect()) as connection, closing(Sidecar()) as sidecar:
                Relay(Database(connection), sidecar, health).run(arguments.topic, arguments.tables)
        except psycopg.errors.InvalidSchemaName:
            health.handle_fault(None, "the database lacks the schema overlay_relay: load trigger.sql")
        except psycopg.errors.InsufficientPrivilege as error:
            grant = "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA overlay_relay, and USAGE of its tables' schemas"
            health.handle_fault(None, f"{one_line(error)}: the relay's role needs {grant}")
        except (SessionError, psycopg.Error) as error:
            health.handle_fault(None, one_line(error))
        time.sleep(CHECK_INTERVAL)


if __name__ == "__main__":
    main()
