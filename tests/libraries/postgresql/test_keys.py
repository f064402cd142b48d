"""Which keys a change invalidates, and which tables and keys overlay_add_triggers accepts."""

import re

import psycopg
import pytest
from outbox import CLEAR, GRANT, ITEMS, Outbox, Topic
from servers import EXAMPLE

PARTITIONS = """CREATE TABLE items (id int, day int) PARTITION BY LIST (day);
    CREATE TABLE monday PARTITION OF items FOR VALUES IN (1); CALL overlay_add_triggers('TOPIC', 'items', 'id')"""
TRANSFERS = """CREATE TABLE transfers (payer text, payee text, cents int);
    CALL overlay_add_triggers('TOPIC', 'transfers', 'payer');
    CALL overlay_add_triggers('TOPIC', 'transfers', 'payee')"""
FOREIGN_SERVER = """CREATE FOREIGN DATA WRAPPER nothing; CREATE SERVER far FOREIGN DATA WRAPPER nothing;
    GRANT USAGE ON FOREIGN SERVER far TO owner"""


def test_calls_add_up(world, sidecar, name):
    db = Outbox(world, sidecar, name, TRANSFERS)
    topic = db.serve()
    assert topic.after("INSERT INTO transfers VALUES ('ann', 'bob'), ('cy', NULL)", "writer") == {"ann", "bob", "cy"}
    assert topic.after("UPDATE transfers SET payee = 'di' WHERE payer = 'ann'", "writer") == {"ann", "bob", "di"}
    # Neither a repeated call nor loading the file again forgets a key.
    db.sql((EXAMPLE / "trigger.sql").read_text(), "installer")
    topic.after("CALL overlay_add_triggers('TOPIC', 'transfers', 'payee')")
    assert topic.after("DELETE FROM transfers", "writer") == {"ann", "cy", "di"}


def test_expressions(world, sidecar, name):
    tables = """CREATE TABLE "Odd %s" (found text, "a %I'b" int, tg_op int, unused int);
        CALL overlay_add_triggers('TOPIC', '"Odd %s"',
            keys => ARRAY[$$concat(found, ':', "a %I'b")$$, '6 / tg_op % 5'])"""
    db = Outbox(world, sidecar, name, tables)
    topic = db.serve()
    assert topic.after("""INSERT INTO "Odd %s" VALUES ('é', 1, 2)""", "writer") == {"é:1", "3"}
    assert topic.after('ALTER TABLE "Odd %s" DROP unused') == CLEAR
    assert topic.after('DELETE FROM "Odd %s"', "writer") == {"é:1", "3"}
    assert topic.after("""INSERT INTO "Odd %s" VALUES ('divides by zero', 1, 0)""", "writer") == CLEAR


def test_the_join_of_the_guide(world, sidecar, name):
    guide = (EXAMPLE.parents[2] / "overlay-daemon/docs/postgresql.md").read_text()
    _, _, join, _, notify = re.findall(
        r"^```sql\n(.*?)^```", guide.replace("'users'", "'TOPIC'"), re.DOTALL | re.MULTILINE
    )
    tables = "CREATE TABLE accounts (id int); CREATE TABLE addresses (account_id int); CREATE TABLE plans (price int);"
    db = Outbox(world, sidecar, name, tables + join)
    topic = db.serve()
    assert topic.after("INSERT INTO accounts VALUES (1); INSERT INTO addresses VALUES (2)", "writer") == {"1", "2"}
    assert topic.after("INSERT INTO plans VALUES (9)", "writer") == CLEAR
    assert topic.after("UPDATE plans SET price = 0 WHERE false", "writer") == set()
    assert topic.after(notify.replace("overlay.users", "overlay.TOPIC")) == CLEAR


def test_migrations(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    topic = db.serve()
    writer = db.connect()
    assert topic.after("INSERT INTO items VALUES (1, 1)", writer) == {"1"}
    for change in ["ALTER n TYPE int USING n + 1", "ADD m int DEFAULT 1", "DROP m", "ALTER id TYPE bigint"]:
        assert topic.after(f"ALTER TABLE items {change}") == CLEAR, change
    # This session has planned the trigger for the old type.
    assert topic.after("INSERT INTO items VALUES (2, 1)", writer) == {"2"}
    assert topic.after("TRUNCATE items") == CLEAR
    assert topic.after("CREATE INDEX ON items (n); ANALYZE items; GRANT SELECT ON items TO stranger") == set()
    assert topic.after("VACUUM FREEZE items") == set()
    assert topic.after("TRUNCATE overlay_relay.outbox", "installer") == CLEAR


def test_a_partition_that_is_being_detached(world, sidecar, name):
    db = Outbox(world, sidecar, name, f"{PARTITIONS}; INSERT INTO items VALUES (1, 1)")
    topic = db.serve()
    db.sql("BEGIN; SELECT FROM items", db.connect())
    migration = db.connect("owner")
    migration.execute("SET lock_timeout = '1s'")

    def begin_to_detach():
        with pytest.raises(psycopg.errors.LockNotAvailable):
            migration.execute("ALTER TABLE items DETACH PARTITION monday CONCURRENTLY")

    assert topic.after(begin_to_detach) == CLEAR
    assert db.sql("SELECT count(*) FROM items") == 0


def test_a_new_partition_needs_no_call(world, sidecar, name):
    db = Outbox(world, sidecar, name, f"{PARTITIONS}; CREATE TABLE sunday (LIKE items)")
    topic = db.serve()
    topic.after("CREATE TABLE tuesday PARTITION OF items FOR VALUES IN (2)")
    assert topic.after("ALTER TABLE items ATTACH PARTITION sunday FOR VALUES IN (7)") == CLEAR
    inserts = "INSERT INTO tuesday VALUES (2, 2); INSERT INTO sunday VALUES (7, 7)"
    assert topic.after(f"SET session_replication_role = replica; {inserts}", "postgres") == {"2", "7"}
    assert "WARNING" not in db.relay.log()


def test_renamed_key_columns(world, sidecar, name):
    db = Outbox(world, sidecar, name, TRANSFERS)
    topic = db.serve()
    writer = db.connect()
    insert = "INSERT INTO transfers VALUES ('ann', 'bob')"
    assert topic.after(insert, writer) == {"ann", "bob"}
    topic.after("ALTER TABLE transfers RENAME payer TO sender; ALTER TABLE transfers RENAME payee TO recipient")
    assert topic.after(insert, writer) == CLEAR
    hints = []
    writer.add_notice_handler(lambda notice: hints.append(notice.message_hint))
    # Nothing tells whether a new key stands for a renamed one, so it replaces none.
    topic.after("ALTER TABLE transfers ADD broker text; CALL overlay_add_triggers('TOPIC', 'transfers', 'broker')")
    topic.after("CALL overlay_add_triggers('TOPIC', 'transfers', 'recipient')")
    assert topic.after(insert, writer) == CLEAR
    assert "overlay_remove_triggers" in hints[0]
    topic.after("""BEGIN; CALL overlay_remove_triggers('TOPIC', 'transfers');
        CALL overlay_add_triggers('TOPIC', 'transfers', keys => '{sender, recipient, broker}'); COMMIT""")
    assert topic.after(insert, writer) == {"ann", "bob"}
    assert "WARNING" not in db.relay.log()


def test_what_cannot_be_covered_is_refused(world, sidecar, name):
    db = Outbox(world, sidecar, name, PARTITIONS)
    db.postgres.psql(FOREIGN_SERVER)
    owner = db.connect("owner")
    owner.execute("""CREATE FOREIGN TABLE remote (id int) SERVER far; CREATE TEMPORARY TABLE scratch (id int);
        CREATE VIEW shown AS TABLE items; CREATE MATERIALIZED VIEW kept AS TABLE items;
        CREATE TABLE sharded (id int) PARTITION BY LIST (id);
        CREATE FOREIGN TABLE shard PARTITION OF sharded DEFAULT SERVER far""")
    refusals = {
        **{
            f"'TOPIC', '{each}', 'id'": "no ordinary table"
            for each in ["remote", "scratch", "shown", "kept", "sharded"]
        },
        "'TOPIC', 'monday', 'day'": "use only the parent",
        "'TOPIC', 'items'": "pass key_column",
        "'TOPIC', 'items', 'typo'": 'column "typo" does not exist',
        "'TOPIC', 'items', 'ctid'": "is no key",
        "'TOPIC', 'items', keys => '{1}'": "must read ordinary columns",
        "'TOPIC', 'items', keys => '{tableoid}'": "must read ordinary columns",
        "'TOPIC', 'items', keys => '{(SELECT max(id) FROM public.kept)}'": "subquery",
        "'TOPIC', 'items', keys => ARRAY['generate_series(1, id)']": "set-returning",
        "'prices.*', 'items', 'id'": "the topic must have",
        "repeat('x', 47), 'items', 'id'": "the topic must have",
    }
    for arguments, reason in refusals.items():
        with pytest.raises(psycopg.Error, match=reason):
            db.sql(f"CALL overlay_add_triggers({arguments})", owner)
    assert db.sql("SELECT json_agg(keys) FROM overlay_relay.sources") == [{"id": ["id"]}]


def test_no_relay_vouches_for_a_table_that_is_no_longer_covered(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    db.postgres.psql(FOREIGN_SERVER)
    topic = db.serve()
    add = "CALL overlay_add_triggers('TOPIC', 'items', 'id')"
    for change, reason, remedy in [
        (
            "CREATE FOREIGN TABLE remote () INHERITS (items) SERVER far",
            "no ordinary table",
            "DROP FOREIGN TABLE remote",
        ),
        ("CREATE TABLE child () INHERITS (items)", "public.child lacks", add),
        ("ALTER TABLE items RENAME TO old; CREATE TABLE items (id int)", "public.items lacks", add),
    ]:
        db.sql(change)
        db.until_refused(reason)
        assert topic.after(remedy) == CLEAR
    assert topic.after("INSERT INTO items VALUES (1)") == {"1"}


def test_no_relay_vouches_for_a_key_that_has_become_virtual(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    if int(db.sql("SHOW server_version_num")) < 180000:
        pytest.skip("only PostgreSQL 18 and newer have virtual columns")
    topic = db.serve()
    replace = "ALTER TABLE items DROP id, ADD id int GENERATED ALWAYS AS (n)"
    db.sql(f"{replace} VIRTUAL")
    db.until_refused("a key of the table public.items reads a virtual column")
    assert topic.after(f"{replace} STORED") == CLEAR
    assert topic.after("INSERT INTO items (n) VALUES (1)") == {"1"}


def test_removing_triggers(world, sidecar, name):
    db = Outbox(world, sidecar, name, f"{PARTITIONS}; {TRANSFERS}; CREATE TABLE plans ()")
    db.sql("CALL overlay_add_triggers('TOPIC', 'plans', clear => true)")
    topic = db.serve()
    topic.after("CALL overlay_remove_triggers('TOPIC', 'public.items')")
    db.sql("DROP TABLE plans")
    db.until_refused("the table public.plans is gone")
    topic.after("CALL overlay_remove_triggers(topic => 'TOPIC', target => 'plans')")
    assert topic.after("INSERT INTO items VALUES (1, 1); INSERT INTO transfers VALUES ('ann')") == {"ann"}
    db.sql("CALL overlay_remove_triggers('TOPIC', 'transfers')")
    db.until_refused("no table of this database has triggers")
    assert db.sql("SELECT count(*) FROM pg_trigger") == 0
    assert db.sql("SELECT count(*) FROM pg_proc WHERE prosrc LIKE '%TOPIC%'") == 0
    with pytest.raises(psycopg.Error, match="has no table transfers"):
        db.sql("CALL overlay_remove_triggers('TOPIC', 'transfers')")


def test_a_role_without_rights_learns_no_key(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    topic = db.serve()
    stranger = db.connect("stranger")
    db.sql('LISTEN "overlay.TOPIC"; LISTEN overlay_relay', stranger)
    assert topic.after("INSERT INTO items VALUES (123456789)", "writer") == {"123456789"}
    heard = [notification.payload for notification in stranger.notifies(timeout=0)]
    assert heard
    assert "123456789" not in str(heard)
    db.sql("SELECT overlay_relay.drop_unused(function_name) FROM overlay_relay.sources", stranger)
    db.sql("SELECT overlay_relay.drop_unused('renew')", stranger)
    assert topic.after("INSERT INTO items VALUES (1)", "writer") == {"1"}
    for statement in [
        "TABLE overlay_relay.outbox",
        "DELETE FROM overlay_relay.outbox",
        "DELETE FROM overlay_relay.sources",
        "SELECT overlay_relay.read('1:1:', '{TOPIC}')",
        "SELECT overlay_relay.renew()",
        "SELECT setval('overlay_relay.lease', 1)",
        "CALL overlay_add_triggers('TOPIC', 'items', 'n')",
        "CALL overlay_remove_triggers('TOPIC', 'items')",
        "SELECT overlay_relay.store(sources, true) FROM overlay_relay.sources",
        "SELECT overlay_relay.store(('TOPIC', 'public', 'items', 'owner', '{}', true, ''), false)",
    ]:
        for role in ["stranger", "writer"]:
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                db.sql(statement, role)


@pytest.mark.parametrize("grantee", ["stranger", "PUBLIC"])
def test_default_privileges_give_no_rights(world, sidecar, name, grantee):
    db = Outbox(world, sidecar, name, "CREATE TABLE items (id int)")
    script = (EXAMPLE / "trigger.sql").read_text()
    for kind in ["SCHEMAS", "TABLES", "SEQUENCES", "FUNCTIONS"]:
        db.sql(f"ALTER DEFAULT PRIVILEGES GRANT ALL ON {kind} TO {grantee}", "installer")
    db.sql(f"DROP SCHEMA overlay_relay CASCADE; {script}", "installer")
    for statement in [
        "TABLE overlay_relay.outbox",
        "DELETE FROM overlay_relay.outbox",
        "DELETE FROM overlay_relay.sources",
        "DELETE FROM overlay_relay.pruning",
        "SELECT overlay_relay.read('1:1:', '{TOPIC}')",
        "SELECT setval('overlay_relay.lease', 1)",
        "CREATE TABLE overlay_relay.theirs ()",
    ]:
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            db.sql(statement, "stranger")
    # Loading the file again keeps what was granted on purpose.
    db.sql(f"{GRANT}; GRANT SELECT ON overlay_relay.outbox TO stranger; {script}", "installer")
    db.sql("CALL overlay_add_triggers('TOPIC', 'items', 'id')")
    assert db.serve().after("INSERT INTO items VALUES (1)", "writer") == {"1"}
    assert db.sql("SELECT count(*) FROM overlay_relay.outbox", "stranger") > 0


def test_a_temporary_table_stops_no_topic(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    topic = db.serve()
    stranger = db.connect("stranger")
    stranger.execute("CREATE TEMPORARY TABLE scratch ()")
    source = "('TOPIC', pg_my_temp_schema()::regnamespace::name, 'scratch', 'stranger', '{}', true, '')"
    with pytest.raises(psycopg.Error, match="temporary"):
        db.sql(f"SELECT overlay_relay.store({source}, false)", stranger)
    like_0_12 = """CREATE FUNCTION pg_temp.overlay_notify() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END';
        CREATE TRIGGER "overlay.TOPIC.rows" AFTER INSERT ON scratch EXECUTE FUNCTION pg_temp.overlay_notify()"""
    db.sql(like_0_12, stranger)
    assert db.sql("SELECT count(fault) FROM overlay_relay.topics()", "relay") == 0
    assert topic.after("INSERT INTO items VALUES (1)") == {"1"}


def test_a_writer_that_sees_only_a_view(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    db.postgres.psql("CREATE SCHEMA hidden AUTHORIZATION owner")
    db.sql("""CREATE TABLE hidden.goods (id int); CALL overlay_add_triggers('TOPIC', 'hidden.goods', 'id');
        CREATE VIEW shown AS TABLE hidden.goods""")
    topic = db.serve()
    writer = db.connect()
    assert db.sql("SELECT has_schema_privilege('hidden', 'USAGE')", writer) is False
    assert topic.after("INSERT INTO shown VALUES (1)", writer) == {"1"}
    topic.after("DROP VIEW shown; ALTER TABLE hidden.goods ALTER id TYPE text; CREATE VIEW shown AS TABLE hidden.goods")
    assert topic.after("INSERT INTO shown VALUES ('two')", writer) == {"two"}


def test_a_job_repeats_a_call_through_a_procedure_of_the_owner(world, sidecar, name):
    wrapper = """CREATE PROCEDURE add_child(key name) LANGUAGE plpgsql SECURITY DEFINER AS $$ BEGIN
        CREATE TABLE IF NOT EXISTS child () INHERITS (items);
        CALL overlay_add_triggers('TOPIC', 'items', key); END $$"""
    db = Outbox(world, sidecar, name, f"{ITEMS}; {wrapper}")
    topic = db.serve()
    db.sql("CALL add_child('id')", "stranger")
    topic.settle()
    assert topic.after("INSERT INTO child VALUES (1)", "writer") == {"1"}
    with pytest.raises(psycopg.errors.InsufficientPrivilege, match="logged in"):
        db.sql("CALL add_child('n')", "stranger")


def test_any_owner_adds_triggers_whose_keys_have_the_rights_of_the_writer(world, sidecar, name):
    """This owner may create nothing in any schema."""
    db = Outbox(world, sidecar, name)
    db.postgres.psql(
        "CREATE TABLE theirs (id int); ALTER TABLE theirs OWNER TO stranger; GRANT ALL ON theirs TO writer"
    )
    db.sql("CALL overlay_add_triggers('TOPIC.theirs', 'theirs', keys => ARRAY['current_user || id'])", "stranger")
    theirs = Topic(db, f"{name}.theirs")
    db.serve()
    assert theirs.after("INSERT INTO theirs VALUES (1)", "writer") == {"writer1"}


def test_the_trigger_reads_no_large_value(world, sidecar, name):
    tables = """CREATE TABLE pages (id int, views int, body text); ALTER TABLE pages ALTER body SET STORAGE EXTERNAL;
        INSERT INTO pages VALUES (1, 0, repeat('x', 1 << 20));
        CALL overlay_add_triggers('TOPIC', 'pages', 'id', keys => '{id + 1}')"""
    db = Outbox(world, sidecar, name, tables)
    topic = db.serve()
    writer = db.connect()
    writer.execute("BEGIN; UPDATE pages SET views = 1")
    blocks = "SELECT pg_stat_get_xact_blocks_fetched(reltoastrelid) FROM pg_class WHERE relname = 'pages'"
    assert db.sql(blocks, writer) == 0
    db.sql("SELECT md5(body) FROM pages", writer)
    assert db.sql(blocks, writer) > 100
    assert topic.after("COMMIT", writer) == {"1", "2"}
