"""The outbox has each commit, whenever its transaction began and however it ends, and stays bounded."""

import random
import subprocess
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from mesh import until
from outbox import CLEAR, ITEMS, PREVIOUS, Outbox
from servers import BIN, EXAMPLE

WRITERS = 6
TRANSACTIONS = 100


def write(connection, number):
    """Each key is written once, so no later commit can make up for a missed one."""
    chance = random.Random(number)
    keys = iter(range(number, 10**6, WRITERS))
    for _ in range(TRANSACTIONS):
        connection.execute(f"BEGIN ISOLATION LEVEL {chance.choice(['READ COMMITTED', 'REPEATABLE READ'])}")
        for _ in range(chance.randint(1, 3)):
            around = chance.choice(["{}", "SAVEPOINT s; {}; RELEASE s", "SAVEPOINT s; {}; ROLLBACK TO s"])
            connection.execute(around.format(f"INSERT INTO items VALUES ({next(keys)})"))
        # Some transactions span several reads of the relay, so they commit in another order than they began.
        connection.execute(f"SELECT pg_sleep({chance.choice([0, 0, 0.01, 0.2])})")
        prepared = [[f"PREPARE TRANSACTION '{number}'", f"{end} PREPARED '{number}'"] for end in ["COMMIT", "ROLLBACK"]]
        for statement in chance.choice([["COMMIT"], ["COMMIT"], ["ROLLBACK"], *prepared]):
            connection.execute(statement)


def test_exactly_the_committed_keys_of_concurrent_writers_arrive(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    topic = db.serve()

    def write_all():
        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(write, [db.connect() for _ in range(WRITERS)], range(WRITERS)))

    invalidated = topic.after(write_all)
    committed = set(db.sql("SELECT array_agg(id::text) FROM items"))
    assert len(committed) > 400
    assert invalidated == committed


def test_writers_take_no_lock_that_makes_them_commit_in_turn(world, sidecar, name):
    """A commit that waits for a standby keeps its locks, as one that waits for the disk does."""
    db = Outbox(world, sidecar, name, settings=["synchronous_standby_names=absent", "synchronous_commit=local"])
    topic = db.serve()
    admin = db.connect("postgres")
    waiting = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'"

    def commit_together():
        writers = [db.connect() for _ in range(32)]
        for number, writer in enumerate(writers):
            writer.pgconn.send_query(f"SET synchronous_commit = on; INSERT INTO items VALUES ({number})".encode())
        until(lambda: db.sql(f"SELECT count(*) {waiting}", admin) == 32)
        topic.await_heartbeats(2)
        db.sql(f"SELECT pg_cancel_backend(pid) {waiting}", admin)
        until(lambda: db.sql("SELECT count(*) FROM items") == 32)

    assert topic.after(commit_together) == {str(number) for number in range(32)}


@pytest.mark.parametrize("change", ["another key", "an upgrade", "a removal"])
def test_a_change_of_triggers_lets_a_transaction_that_has_read_write(world, sidecar, name, change):
    tables = """CREATE TABLE items (id int, n int) PARTITION BY LIST (n);
        CREATE TABLE one PARTITION OF items FOR VALUES IN (1); CREATE TABLE two PARTITION OF items FOR VALUES IN (2);
        CREATE TABLE three PARTITION OF items FOR VALUES IN (3); CALL overlay_add_triggers('TOPIC', 'items', 'id')"""
    db = Outbox(world, sidecar, name, tables, example=PREVIOUS if change == "an upgrade" else EXAMPLE)
    db.sql((EXAMPLE / "trigger.sql").read_text(), "installer")
    call = "overlay_add_triggers('TOPIC', 'items', 'n')"
    if change == "a removal":
        call = "overlay_remove_triggers('TOPIC', 'items')"
    with ThreadPoolExecutor(1) as pool, psycopg.connect(db.url("writer")) as application:
        application.execute("SELECT FROM items WHERE n = 2")
        migration = pool.submit(db.sql, f"CALL {call}")
        until(lambda: migration.done() or db.sql("SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)"))
        assert migration.done() == (change == "another key"), "only a call that drops a trigger waits for readers"
        application.execute("INSERT INTO items VALUES (1, 1), (3, 3)")
    migration.result()
    functions = db.sql("SELECT count(*) FROM pg_proc WHERE prosrc LIKE '%TOPIC%'")
    assert functions == (0 if change == "a removal" else 1)


def test_beyond_5000_rows_a_transaction_records_one_clear(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    topic = db.serve()
    writer = db.connect()
    insert = "INSERT INTO items SELECT generate_series(1, {})"
    assert topic.after(insert.format(5000), writer) == {str(number) for number in range(1, 5001)}
    assert topic.after(
        f"BEGIN; SAVEPOINT s; {insert.format(6000)}; ROLLBACK TO s; {insert.format(1)}; END", writer
    ) == {"1"}
    admin = db.connect("postgres")
    admin.execute(f"BEGIN; {insert.format(30000)}")
    assert db.sql("SELECT count(*) FROM overlay_relay.outbox WHERE xid = pg_current_xact_id()", admin) == 5001
    assert topic.after("COMMIT", admin) == CLEAR
    assert topic.after(insert.format(1), admin) == {"1"}


def test_writers_that_began_before_the_relay(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    early, prepared, old_snapshot = db.connect(), db.connect(), db.connect()
    prepared.execute("BEGIN; INSERT INTO items VALUES (1); PREPARE TRANSACTION 'early'")
    old_snapshot.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE items")
    early.execute("BEGIN; INSERT INTO items VALUES (2)")
    topic = db.serve()
    assert topic.after("COMMIT", early) == CLEAR
    assert topic.after("COMMIT PREPARED 'early'", prepared) == CLEAR
    assert topic.after("INSERT INTO items VALUES (3); COMMIT", old_snapshot) == {"3"}


def test_a_prepared_transaction_whose_keys_a_crash_has_removed(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    topic = db.serve()
    db.sql("BEGIN; INSERT INTO items VALUES (1); PREPARE TRANSACTION 'crash'")
    db.postgres.stop()
    db.postgres.start()
    topic.settle()
    assert topic.after("COMMIT PREPARED 'crash'") == CLEAR


def test_the_outbox_stops_growing_while_no_relay_runs_or_one_is_frozen(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    insert = "INSERT INTO items VALUES (1)"
    db.sql(insert)
    assert db.rows() == 0
    topic = db.serve()
    db.relay.freeze()
    # The lease is as long as the deadline of one wait.
    for margin in [30, 0]:
        has_run_down = f"SELECT last_value - {margin} < date_part('epoch', now()) FROM overlay_relay.lease"
        session = db.connect()
        until(lambda query=has_run_down, session=session: db.sql(query, session))
    rows = db.rows()
    db.sql(insert)
    assert db.rows() == rows
    # Its session ends too, so PostgreSQL keeps no notifications for it.
    until(lambda: db.sql("SELECT count(*) FROM pg_stat_activity WHERE usename = 'relay'") == 0)
    assert topic.after(db.relay.thaw) == CLEAR


def test_a_relay_clears_if_another_has_pruned_what_it_has_not_read(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    topic = db.serve()
    db.relay.freeze()
    db.sql("INSERT INTO items VALUES (1)")
    other = db.connect("relay")
    until(lambda: db.sql("SELECT overlay_relay.renew()", other) or db.rows() == 0)
    assert topic.after(db.relay.thaw) == CLEAR


def test_a_relay_that_cannot_publish_prunes_even_a_restored_outbox(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    backlog = "INSERT INTO overlay_relay.outbox (topic, keys) SELECT 'TOPIC', '{}' FROM generate_series(1, 120000)"
    from_another_server = "INSERT INTO overlay_relay.pruning VALUES (true, '9999999', '9999999', '9999999', now())"
    db.sql(f"{backlog}; {from_another_server}", "installer")
    sidecar.process.end()
    db.start_relay()
    db.until_refused("cannot publish")
    session = db.connect("installer")
    until(lambda: db.sql("SELECT NOT EXISTS (TABLE overlay_relay.outbox)", session))


def test_a_restored_dump(world, sidecar, name, tmp_path):
    db = Outbox(world, sidecar, name, f"{ITEMS}; INSERT INTO items VALUES (1)")
    topic = db.serve()
    subprocess.run([BIN / "pg_dump", "--format=custom", "--file", tmp_path / "dump", db.postgres.url], check=True)
    restore = [BIN / "pg_restore", "--clean", "--dbname", db.postgres.url, tmp_path / "dump"]
    assert topic.after(lambda: subprocess.run(restore, check=True)) == CLEAR
    writer = db.connect()
    assert topic.after("INSERT INTO items VALUES (2)", writer) == {"2"}
    # The restored table has another oid than the one in its trigger's code.
    topic.after("ALTER TABLE items ALTER id TYPE bigint")
    assert topic.after("INSERT INTO items VALUES (3)", writer) == {"3"}


def test_rows_that_logical_replication_applies(world, sidecar, name):
    db = Outbox(world, sidecar, name, settings=["wal_level=logical"])
    db.postgres.psql("CREATE DATABASE origin")
    with psycopg.connect(db.postgres.url, dbname="origin", autocommit=True) as origin:
        origin.execute("CREATE TABLE items (id int); CREATE PUBLICATION everything FOR ALL TABLES")
        origin.execute("SELECT pg_create_logical_replication_slot('copy', 'pgoutput')")
        db.postgres.psql(f"""CREATE SUBSCRIPTION copy CONNECTION '{db.postgres.url}&dbname=origin'
            PUBLICATION everything WITH (create_slot = false, copy_data = false)""")
        topic = db.serve()
        origin.execute("INSERT INTO items VALUES (1)")
    until(lambda: ["1"] in topic.bodies())
