"""A database with its roles and a relay, whose messages a plain subscription records.

Unlike a cache, that shows exactly which keys were invalidated, and whether the caches were emptied without need.
"""

import contextlib
import http.client
import sys
import uuid
from pathlib import Path

import psycopg
from mesh import DEADLINE, free_port, until
from servers import EXAMPLE, Postgres, url_of

CLEAR = "clear"
PREVIOUS = Path(__file__).parent / "0.12.0"
ROLES = """CREATE ROLE installer LOGIN; CREATE ROLE owner LOGIN; CREATE ROLE writer LOGIN; CREATE ROLE relay LOGIN;
    CREATE ROLE stranger LOGIN; GRANT CREATE ON DATABASE postgres TO installer;
    REVOKE CREATE ON SCHEMA public FROM PUBLIC; GRANT CREATE ON SCHEMA public TO installer, owner;
    ALTER DEFAULT PRIVILEGES FOR ROLE owner GRANT ALL ON TABLES TO writer"""
GRANT = "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA overlay_relay TO relay"
ITEMS = "CREATE TABLE items (id int, n int); CALL overlay_add_triggers('TOPIC', 'items', 'id')"


def until_logged(relay, text, count=1):
    until(lambda: relay.log().count(text) >= count)


def get(address, path):
    """Returns the status and the text of the answer. The status is None while nothing listens."""
    with (
        contextlib.suppress(ConnectionError),
        contextlib.closing(http.client.HTTPConnection(address, timeout=DEADLINE)) as server,
    ):
        server.request("GET", path)
        response = server.getresponse()
        return response.status, response.read().decode()
    return None, ""


class Topic:
    def __init__(self, outbox, name):
        self.name = name
        self._outbox = outbox
        self._witness = outbox.sidecar.witness(name)

    def bodies(self):
        return [message["data"] for message in self._witness.messages()]

    def heartbeats(self):
        return self.bodies().count([])

    def await_heartbeats(self, count):
        target = self.heartbeats() + count
        until(lambda: self.heartbeats() >= target)

    def settle(self):
        """Waits until the relay has vouched for all earlier commits."""
        while True:
            # A marker shows that the subscription has caught up. A clear may take its place.
            start = len(self.bodies())
            marker = f"marker:{uuid.uuid4()}"
            self._outbox.postgres.psql(
                f"INSERT INTO overlay_relay.outbox (topic, keys) VALUES ('{self.name}', '{{{marker}}}')"
            )
            until(lambda start=start: any(self.bodies()[start:]))
            # The check for the first of these may have preceded the marker.
            self.await_heartbeats(2)
            if any(marker in body for body in self.bodies()[start:]):
                return

    def after(self, action, session=None):
        """Returns the keys that a statement or a function invalidates, or CLEAR."""
        start = len(self.bodies())
        if callable(action):
            action()
        else:
            self._outbox.sql(action, session)
        self.settle()
        bodies = self.bodies()[start:]
        if {"clear": True} in bodies:
            return CLEAR
        return {key for body in bodies for key in body if not key.startswith("marker:")}


class Outbox:
    """No role but `postgres` is a superuser. In statements, TOPIC stands for the name of the test's topic."""

    def __init__(self, world, sidecar, name, tables=ITEMS, settings=(), example=EXAMPLE):
        self.world = world
        self.sidecar = sidecar
        self.postgres = Postgres(world, *settings)
        self.postgres.psql(ROLES)
        self.topic = Topic(self, name)
        self.sql((example / "trigger.sql").read_text(), "installer")
        if example == EXAMPLE:
            self.sql(GRANT, "installer")
        self.sql(tables)

    def url(self, role="relay"):
        return url_of(self.postgres.port, role)

    def connect(self, role="writer"):
        connection = psycopg.connect(self.url(role), autocommit=True, prepare_threshold=None)
        return self.world.stack.enter_context(contextlib.closing(connection))

    def sql(self, text, session=None):
        """Runs statements in an open session, or in a new one of a role. Returns the first value, if there is one."""
        if isinstance(session, psycopg.Connection):
            cursor = session.execute(text.replace("TOPIC", self.topic.name))
            return cursor.fetchone()[0] if cursor.description else None
        with psycopg.connect(self.url(session or "owner"), autocommit=True) as connection:
            return self.sql(text, connection)

    def rows(self):
        return self.sql("SELECT count(*) FROM overlay_relay.outbox", "installer")

    def start_relay(self, *arguments, url=None, example=EXAMPLE, sidecar=None, environment=()):
        command = ["env", f"DATABASE_URL={url or self.url()}", *environment, sys.executable, example / "relay.py"]
        if example == EXAMPLE:
            self.address = f"127.0.0.1:{free_port()}"
            command += ["--listen", self.address]
        self.relay = self.world.process([*command, *arguments], sidecar or self.sidecar)
        return self.relay

    def serve(self, *arguments, **options):
        """Starts a relay, and returns the test's topic once its first clear has passed."""
        self.start_relay(*arguments, **options)
        self.topic.await_heartbeats(1)
        self.topic.settle()
        return self.topic

    def get(self, path):
        """Asks the relay that was started last."""
        return get(self.address, path)

    def metric(self, name):
        [line] = [line for line in self.get("/metrics")[1].splitlines() if line.startswith(f"overlay_relay_{name} ")]
        return float(line.split()[-1])

    def until_refused(self, reason):
        """Waits until the relay names this reason, and its last heartbeat has run out."""
        until_logged(self.relay, reason)
        until(lambda: self.get("/readyz")[0] == 503)
