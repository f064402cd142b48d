"""The relay with real caches. Each case fills them, causes trouble, and commits during it."""

import itertools
import re
import signal
import sys

import psycopg
import pytest
from mesh import DEADLINE, free_port, until
from outbox import until_logged
from servers import EXAMPLE, Postgres, start_pgbouncer, url_of
from shop import ABSENT, Shop

CLEAR = {"clear": True}


@pytest.fixture
def shop(world, mesh, name):
    return Shop(world, mesh, name)


def test_each_kind_of_statement_in_psql(shop):
    shop.change()
    shop.until_cached()
    shop.change("SET session_replication_role = replica; {}")
    shop.until_cached()
    shop.commit("DELETE FROM products WHERE name = 'milk'", milk=ABSENT)
    shop.until_cached()
    shop.commit("UPDATE products SET name = 'milk' WHERE name = 'tea'", tea=ABSENT, milk="2")
    shop.until_cached()
    shop.commit("COPY products FROM STDIN;\ntea\tcopied\n\\.\n", tea="copied")
    shop.until_cached()
    shop.commit("TRUNCATE products", tea=ABSENT, milk=ABSENT)
    shop.until_cached()


def test_a_key_arrives_as_it_is_unless_no_message_can_hold_it(shop):
    witness = shop.sidecar.witness(shop.topic)
    keys = ["", "42", "clear", "probe:1", 'é "\\\n🧅', "x" * 7_000]
    rows = ", ".join(f"($${key}$$)" for key in keys)

    def have_arrived():
        # A relay that starts again sends `clear` instead.
        shop.postgres.psql(f"BEGIN; INSERT INTO products VALUES {rows}; DELETE FROM products WHERE price IS NULL; END")
        return set(witness.invalidated()) == set(keys)

    until(have_arrived)
    witness = shop.sidecar.witness(shop.topic)
    shop.postgres.psql("INSERT INTO products VALUES (repeat('x', 200000)), (repeat('y', 200000))")
    until(lambda: CLEAR in [message["data"] for message in witness.messages()])


def test_a_large_transaction(shop):
    shop.change("BEGIN; INSERT INTO products SELECT n, n FROM generate_series(1, 200000) AS n; {}; COMMIT")
    shop.until_cached()


def test_a_rollback(shop):
    witness = shop.sidecar.witness(shop.topic)
    shop.commit("BEGIN; UPDATE products SET price = 'never' WHERE name = 'milk'; ROLLBACK")
    shop.change()
    shop.until_cached()
    until(lambda: shop.change() or "tea" in witness.invalidated())
    assert "milk" not in witness.invalidated()


def test_a_killed_relay(shop):
    shop.relay.end()
    shop.change()
    shop.until_served()
    shop.until_no_relay()
    shop.start_relay()
    shop.until_cached()


def test_a_relay_that_is_replaced_before_the_caches_miss_it(shop):
    """The new relay has not heard of the change."""
    shop.relay.end()
    shop.change()
    shop.start_relay()
    shop.until_cached()


@pytest.mark.parametrize("part", ["relay", "its sidecar"])
def test_a_frozen(shop, part):
    process = shop.relay if part == "relay" else shop.relay_sidecar.process
    process.freeze()
    shop.change()
    shop.until_served()
    shop.until_no_relay()
    shop.change()
    process.thaw()
    shop.until_cached()


def test_a_relay_whose_sidecar_restarts(shop):
    shop.relay_sidecar.process.end()
    shop.change()
    shop.relay_sidecar.start()
    shop.until_cached()


def test_two_relays_during_a_rolling_update(world, mesh, shop):
    new = shop.start_relay(sidecar=world.sidecar(mesh, 1))
    shop.change()
    until_logged(new, "INFO vouching")
    shop.change()
    shop.until_cached()
    # The old one hangs with a change that the new one passes on.
    shop.relay.freeze()
    shop.change()
    shop.until_cached()
    shop.relay.terminate()
    shop.relay.thaw()
    shop.change()
    assert shop.relay.wait(DEADLINE) == 0
    shop.until_cached()


@pytest.mark.parametrize("seconds", [3, 45])
def test_a_relay_that_lags(shop, seconds):
    shop.address.lag = seconds
    shop.change()
    shop.until_served()
    shop.until_no_relay()
    until_logged(shop.relay, "over 2 s behind the database" if seconds == 3 else "has not returned within 5 s")
    shop.address.lag = 0
    shop.until_cached()


@pytest.mark.parametrize("size", [1, 5])
def test_pgbouncer_in_transaction_mode(world, shop, size):
    url = url_of(start_pgbouncer(world, shop.postgres, size=size))
    pooled = shop.start_relay(url)
    until_logged(pooled, "not through a pooler in transaction mode")
    shop.until_cached()
    shop.relay.end()
    shop.change()
    shop.until_served()
    shop.until_no_relay()
    assert "INFO vouching" not in pooled.log()
    with psycopg.connect(url) as application:
        assert application.execute("SHOW synchronous_commit").fetchone() == ("on",)


def test_pgbouncer_in_session_mode(world, shop):
    shop.relay.end()
    pooled = shop.start_relay(url_of(start_pgbouncer(world, shop.postgres, "session", size=2)))
    until_logged(pooled, "INFO vouching")
    shop.until_cached()
    shop.change()
    shop.until_cached()


def test_a_restart_of_postgresql(shop):
    # The relay misses the change, because it has no connection then.
    shop.relay.freeze()
    shop.postgres.stop()
    shop.postgres.start()
    shop.change()
    shop.relay.thaw()
    shop.until_cached()
    until_logged(shop.relay, "INFO vouching", 2)


@pytest.mark.parametrize("old_primary", ["ends", "runs on"])
def test_a_failover(world, shop, old_primary):
    standby = Postgres(world, primary=shop.postgres)
    assert standby.psql("SELECT pg_promote()") == "t"
    if old_primary == "ends":
        shop.postgres.stop()
    shop.address.target = standby.port
    shop.postgres = standby
    shop.change()
    shop.until_cached()
    shop.change()
    shop.until_cached()


def test_after_a_failover_the_old_primary_gets_only_the_probe_that_is_under_way(world, shop):
    """Each further probe there would return, and add a heartbeat to the bound."""
    standby = Postgres(world, primary=shop.postgres)
    assert standby.psql("SELECT pg_promote()") == "t"
    with psycopg.connect(shop.postgres.url, autocommit=True) as old_primary:
        old_primary.execute("LISTEN overlay_relay")
        # The worst moment is just after the relay has connected.
        senders = set()
        until(lambda: senders.update(probe.pid for probe in old_primary.notifies(timeout=0)) or len(senders) > 1)
        shop.address.target = standby.port
        old_primary.execute("NOTIFY overlay_relay, 'probe:moved'")
        shop.postgres = standby
        shop.change()
        shop.until_cached()
        old_primary.execute("NOTIFY overlay_relay, 'probe:end'")
        payloads = [probe.payload for probe in old_primary.notifies(timeout=0)]
    assert len(payloads[payloads.index("probe:moved") + 1 : payloads.index("probe:end")]) <= 1


def test_a_restart_of_the_mesh(world, name):
    mesh = world.mesh()
    shop = Shop(world, mesh, name)
    mesh.signal_daemons(signal.SIGSTOP)
    shop.change()
    mesh.signal_daemons(signal.SIGKILL)
    shop.change()
    shop.until_cached()


def test_a_disabled_trigger(shop):
    disable = "ALTER TABLE products DISABLE TRIGGER USER"
    shop.change(f"BEGIN; {disable}; {{}}; CALL overlay_add_triggers('{shop.topic}', 'products', 'name'); COMMIT")
    shop.until_cached()
    shop.change(f"{disable}; {{}}")
    shop.until_served()
    shop.until_no_relay()
    until_logged(shop.relay, "the table public.products lacks an enabled trigger")
    shop.add_triggers()
    shop.until_cached()
    # The relay has tried again each second.
    lines = [line.split(maxsplit=2)[2] for line in shop.relay.log().splitlines()]
    assert all(line != following for line, following in itertools.pairwise(lines))


def test_a_key_that_triggers_cannot_read_is_refused(world):
    postgres = Postgres(world)
    if int(postgres.psql("SHOW server_version_num")) < 180000:
        pytest.skip("only PostgreSQL 18 and newer have virtual columns")
    postgres.psql(f"""{(EXAMPLE / "trigger.sql").read_text()};
        CREATE TABLE items (id int, virtual int GENERATED ALWAYS AS (id), stored int GENERATED ALWAYS AS (id) STORED);
        CALL overlay_add_triggers('items', 'items', 'stored')""")
    with psycopg.connect(postgres.url) as connection, pytest.raises(psycopg.Error, match="STORED"):
        connection.execute("CALL overlay_add_triggers('items', 'items', 'virtual')")


def test_partitions(world, mesh, name):
    table = """CREATE TABLE products (name text, price text) PARTITION BY LIST (name);
        CREATE TABLE teas PARTITION OF products FOR VALUES IN ('tea');
        CREATE TABLE milks PARTITION OF products FOR VALUES IN ('milk')"""
    shop = Shop(world, mesh, name, table)
    shop.commit("TRUNCATE milks", milk=ABSENT)
    shop.until_cached()
    shop.commit("DROP TABLE teas", tea=ABSENT)
    shop.until_cached()
    shop.commit("CREATE TABLE others PARTITION OF products DEFAULT; INSERT INTO products VALUES ('tea', 1)", tea="1")
    shop.until_cached()
    shop.commit("UPDATE others SET price = 2", tea="2")
    shop.until_cached()
    assert "lacks an enabled trigger" not in shop.relay.log()


def test_the_guide(world, sidecar):
    guide = (EXAMPLE.parents[2] / "overlay-daemon/docs/postgresql.md").read_text()
    setup, update, *_ = re.findall(r"^```sql\n(.*?)^```", guide, re.DOTALL | re.MULTILINE)
    postgres = Postgres(world)
    postgres.psql((EXAMPLE / "trigger.sql").read_text() + setup)

    def start(program):
        arguments = re.search(rf"^\$ python3 deploy/examples/postgresql/{program}(.*)", guide, re.MULTILINE)[1]
        command = ["env", f"DATABASE_URL={postgres.url}", sys.executable, EXAMPLE / program]
        return world.process([*command, *arguments.replace("9582", str(free_port())).split()], sidecar)

    def until_printed(line):
        assert line in guide
        until_logged(replica, line)

    replica = start("replica.py")
    until_printed("tea=3 (not current: no_relay)")
    relay = start("relay.py")
    until_printed("tea=3 (current)")
    postgres.psql(update)
    until_printed("tea=4 (current)")
    relay.end()
    until_printed("tea=4 (not current: no_relay)")

    start("relay.py")
    until(lambda: replica.log().endswith("tea=4 (current)\n"))
    postgres.psql("ALTER TABLE products ALTER price TYPE bigint USING price * 100")
    until_logged(replica, "tea=400 (current)")
