"""A table with a relay, and caches of it in all languages that are read without a pause.

The judge knows only when each commit returned, and what each read got. It asks no cache whether it is current.
"""

import contextlib
import itertools
import sys
import threading
import time
from dataclasses import dataclass

import psycopg
from app import Failure
from mesh import until
from servers import EXAMPLE, Address, Postgres

LANGUAGES = ["threads", "node", "go", "rust"]
KEYS = ["tea", "milk"]
ABSENT = "absent"
# The seconds after a commit from which no cache may serve what it has replaced.
BOUND = 30
TABLE = "CREATE TABLE products (name text PRIMARY KEY, price text)"


@dataclass
class Commit:
    value: str
    returned_at: float


class Rows:
    """What the loaders read. None makes a load fail."""

    def __init__(self, url):
        self._url = url

    def get(self, key):
        with contextlib.suppress(psycopg.OperationalError), psycopg.connect(self._url) as connection:
            row = connection.execute("SELECT price FROM products WHERE name = %s", [key]).fetchone()
            return row[0] if row else ABSENT
        return None


class Shop:
    def __init__(self, world, mesh, topic, table=TABLE):
        """Returns once all caches serve the first prices from their entries."""
        self.world = world
        self.topic = topic
        self.postgres = Postgres(world)
        self.address = Address(world, self.postgres.port)
        self.postgres.psql(f"{(EXAMPLE / 'trigger.sql').read_text()}; {table}")
        self.add_triggers()
        self._commits = {key: [] for key in KEYS}
        self._prices = itertools.count(1)
        self.commit("INSERT INTO products VALUES ('tea', '0'), ('milk', '0')", tea="0", milk="0")

        self.relay_sidecar = world.sidecar(mesh)
        self.relay = self.start_relay()
        self.sidecar = world.sidecar(mesh, -1)
        self.readers = [world.app(language, self.sidecar) for language in LANGUAGES]
        self._faults = []
        # For each reader and key, the index of the newest commit that it has served.
        self._served = {(app.language, key): -1 for app in self.readers for key in KEYS}
        self._has_ended = threading.Event()
        self._threads = []
        world.stack.callback(self._stop_reading)
        for app in self.readers:
            app.database = Rows(self.address.url)
            app.call("open_cache", topic=topic, require_relay=True)
            self._threads.append(threading.Thread(target=self._read, args=[app]))
            self._threads[-1].start()
        self.until_cached()

    def add_triggers(self):
        self.postgres.psql(f"CALL overlay_add_triggers('{self.topic}', 'products', 'name')")

    def start_relay(self, url=None, sidecar=None):
        command = ["env", f"DATABASE_URL={url or self.address.url}", sys.executable, EXAMPLE / "relay.py"]
        return self.world.process([*command, self.topic, "products"], sidecar or self.relay_sidecar)

    def commit(self, script, **values):
        """Runs a script in psql, after which the keys have these values."""
        commits = {key: Commit(value, float("inf")) for key, value in values.items()}
        for key, commit in commits.items():
            self._commits[key].append(commit)
        self.postgres.psql(script)
        for commit in commits.values():
            commit.returned_at = time.monotonic()

    def change(self, around="{}"):
        """Gives tea a new price."""
        price = str(next(self._prices))
        self.commit(around.format(f"UPDATE products SET price = '{price}' WHERE name = 'tea'"), tea=price)

    def until_served(self):
        """Waits until each reader has got the last commit of each key."""

        def has_all():
            assert not self._faults, self._faults[0]
            return all(index == len(self._commits[key]) - 1 for (_, key), index in self._served.items())

        until(has_all)

    def until_cached(self):
        """Like `until_served`, and each reader has both keys as entries."""
        self.until_served()
        for app in self.readers:
            until(lambda app=app: all(self._is_hit(app, key) for key in KEYS))
        self.until_served()

    def until_no_relay(self):
        for app in self.readers:
            until(lambda app=app: app.call("reason", what="cache") == "no_relay")

    def _is_hit(self, app, key):
        with contextlib.suppress(Failure):
            return app.lookup(key) == (self._commits[key][-1].value, "cache")
        return False

    def _read(self, app):
        while not self._has_ended.wait(0.2):
            for key in KEYS:
                began = time.monotonic()
                # A load fails while the database is down.
                with contextlib.suppress(Failure):
                    self._judge(app.language, key, began, app.call("cached", key=key))

    def _judge(self, language, key, began, value):
        commits = self._commits[key]
        what = f"{language} has served {key}={value}"
        index = max((index for index, commit in enumerate(commits) if commit.value == value), default=None)
        if index is None:
            self._faults.append(f"{what}, which was never committed")
        elif index < self._served[language, key]:
            self._faults.append(f"{what} after a newer value")
        elif index + 1 < len(commits) and (age := began - commits[index + 1].returned_at) > BOUND:
            self._faults.append(f"{what}, {age:.1f} s after a commit has replaced it")
        else:
            self._served[language, key] = index

    def _stop_reading(self):
        self._has_ended.set()
        for thread in self._threads:
            thread.join()
        assert not self._faults, self._faults[0]
