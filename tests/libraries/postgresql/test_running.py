"""The relay's connections, its several topics, and what it tells about itself."""

import contextlib
import json
import socket
import sys

import psycopg
import pytest
from mesh import DEADLINE, free_port, until
from outbox import CLEAR, GRANT, ITEMS, Outbox, Topic, get, until_logged
from servers import EXAMPLE, Address, Postgres, start_pgbouncer, url_of

FEW_SLOTS = "max_connections=10"
TWO_TOPICS = f"{ITEMS}; CREATE TABLE plans (id int); CALL overlay_add_triggers('TOPIC.plans', 'plans', 'id')"
# As sitecustomize.py, this makes the name database.test resolve to the address in the file beside it.
RESOLVER = """
import pathlib, socket
resolve = socket.getaddrinfo
address = pathlib.Path(__file__).with_name("address")
socket.getaddrinfo = lambda host, *rest, **options: resolve(
    address.read_text() if host == "database.test" else host, *rest, **options)
"""


def fill(world, postgres):
    """Takes all slots that are not reserved for superusers, and returns their connections."""
    held = []

    def is_full():
        with contextlib.suppress(psycopg.OperationalError):
            held.append(psycopg.connect(url_of(postgres.port, "stranger")))
            world.stack.callback(held[-1].close)
        # A probe has its slot only for a moment.
        sessions = "FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename <> 'postgres'"
        return postgres.psql(f"SELECT count(*) {sessions} AND backend_start < now() - interval '2 s'") == "7"

    until(is_full)
    return held


def test_a_full_database_keeps_its_caches(world, sidecar, name):
    db = Outbox(world, sidecar, name, settings=[FEW_SLOTS])
    topic = db.serve()
    writer = db.connect()

    def write_while_full():
        fill(world, db.postgres)
        topic.await_heartbeats(7)
        writer.execute("INSERT INTO items VALUES (1)")

    assert topic.after(write_while_full) == {"1"}
    assert topic.after("NOTIFY \"overlay.TOPIC\", 'clear'", writer) == CLEAR
    # The relay keeps its slot while it can't publish.
    session = "SELECT pid FROM pg_stat_activity WHERE usename = 'relay' ORDER BY backend_start LIMIT 1"
    before = db.sql(session, writer)
    sidecar.process.end()
    db.until_refused("cannot publish")
    sidecar.start()
    until(lambda: db.get("/readyz")[0] == 200)
    assert db.sql(session, writer) == before


def test_a_failover_between_two_full_servers(world, sidecar, name):
    db = Outbox(world, sidecar, name, settings=[FEW_SLOTS])
    standby = Postgres(world, FEW_SLOTS, primary=db.postgres)
    assert standby.psql("SELECT pg_promote()") == "t"
    address = Address(world, db.postgres.port)
    topic = db.serve(url=url_of(address.port, "relay"))
    fill(world, db.postgres)
    held = fill(world, standby)
    topic.await_heartbeats(2)
    address.target = standby.port
    before = db.metric('messages_total{kind="heartbeat"}')
    db.until_refused("there may have been a failover")
    assert db.metric('messages_total{kind="heartbeat"}') <= before + 1

    db.postgres = standby
    assert topic.after(lambda: [connection.close() for connection in held]) == CLEAR
    assert topic.after("INSERT INTO items VALUES (1)") == {"1"}


def test_a_full_server_among_several_hosts_proves_nothing(world, sidecar, name):
    db = Outbox(world, sidecar, name, settings=[FEW_SLOTS])
    db.serve(url=f"host=127.0.0.1,127.0.0.1 port={db.postgres.port} user=relay dbname=postgres")
    fill(world, db.postgres)
    db.until_refused("there may have been a failover")


def test_a_full_pooler_proves_nothing(world, sidecar, name):
    """It passes a request to cancel on to the session's server, even if new sessions would go to another."""
    db = Outbox(world, sidecar, name)
    url = url_of(start_pgbouncer(world, db.postgres, "session", size=2, max_clients=2))
    db.serve(url=url)

    def take_last_slot():
        with contextlib.suppress(psycopg.OperationalError):
            return world.stack.enter_context(contextlib.closing(psycopg.connect(url)))

    until(take_last_slot)
    db.until_refused("there may have been a failover")


def test_a_name_that_moves_to_a_server_which_is_not_up_yet(world, sidecar, name, tmp_path):
    """A request to cancel still reaches the old server, since it goes to the old address."""
    db = Outbox(world, sidecar, name)
    (tmp_path / "sitecustomize.py").write_text(RESOLVER)
    (tmp_path / "address").write_text("127.0.0.1")
    db.serve(url=db.url().replace("127.0.0.1", "database.test"), environment=[f"PYTHONPATH={tmp_path}"])
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.2", db.postgres.port))
        (tmp_path / "next").write_text("127.0.0.2")
        (tmp_path / "next").replace(tmp_path / "address")
        db.until_refused("there may have been a failover")
        db.relay.end()


def test_timeouts_and_defaults_of_the_role_cost_no_entries(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    db.postgres.psql("""ALTER ROLE relay SET idle_session_timeout = '900ms'; ALTER ROLE relay SET search_path = '';
        ALTER ROLE relay SET default_transaction_isolation = serializable;
        ALTER ROLE relay SET default_transaction_read_only = on""")
    topic = db.serve()
    assert topic.after(lambda: topic.await_heartbeats(5)) == set()


def test_a_rotated_password_ends_the_relay(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    db.postgres.psql("ALTER ROLE relay PASSWORD 'old-secret'")
    db.postgres.require_password("relay")
    db.serve(url=db.url("relay:old-secret"))
    db.postgres.psql("ALTER ROLE relay PASSWORD 'new-secret'")
    for relay in [db.relay, db.start_relay(url=db.url("relay:old-secret")), db.start_relay()]:
        assert relay.wait(DEADLINE) == 1
        assert "refuses the relay's password" in relay.log()
        assert "secret" not in relay.log()


def test_a_silent_first_host(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        hosts = f"127.0.0.1:{silent.getsockname()[1]},127.0.0.1:{db.postgres.port}"
        topic = db.serve(url=f"postgresql://relay@{hosts}/postgres")
        assert topic.after("INSERT INTO items VALUES (1)") == {"1"}


@pytest.mark.parametrize(
    ("variable", "explanation"),
    [
        ("DATABASE_URL=postgresql://user:a%secret@127.0.0.1/shop", "DATABASE_URL must be"),
        ("DATABASE_URL=postgresql://user:a@secret@127.0.0.1/shop", "DATABASE_URL must be"),
        ("DATABASE_URL=postgresql://127.0.0.1:secret/a?secret=b@127.0.0.1/shop", "DATABASE_URL must be"),
        ("DATABASE_URL=postgresql+psycopg://user:secret@127.0.0.1/shop", "DATABASE_URL must be"),
        (
            "DATABASE_URL=postgresql://user:secret@127.0.0.1/shop?schema=a&sslmode=disable&pgbouncer=true",
            "remove schema, pgbouncer",
        ),
        # The token would travel in plain text.
        ("OVERLAY_URL=https://127.0.0.1:1", "OVERLAY_URL must begin with http://"),
    ],
)
def test_a_wrong_url_is_explained_without_its_password(world, sidecar, variable, explanation):
    relay = world.process(["env", variable, sys.executable, EXAMPLE / "relay.py", "prices", "products"], sidecar)
    assert relay.wait(DEADLINE) == 2
    assert explanation in relay.log()
    assert "secret" not in relay.log()


def test_each_missing_step_is_named(world, sidecar, name):
    db = Outbox(world, sidecar, name, "CREATE TABLE items (id int); CREATE TABLE plans ()")
    db.sql("DROP SCHEMA overlay_relay CASCADE", "installer")
    db.start_relay(name, "items", "plans")
    db.until_refused("load trigger.sql")
    db.sql((EXAMPLE / "trigger.sql").read_text(), "installer")
    db.until_refused("needs GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA overlay_relay")
    db.sql(GRANT, "installer")
    db.until_refused("no table has its triggers")
    db.sql("CALL overlay_add_triggers('TOPIC', 'items', 'id')")
    db.until_refused("the table plans lacks")
    assert db.topic.bodies() == []
    assert db.topic.after("CALL overlay_add_triggers('TOPIC', 'plans', clear => true)") == CLEAR


@pytest.mark.parametrize("table", ["pubilc.items", "itmes"])
def test_a_misspelt_table_is_named(world, sidecar, name, table):
    db = Outbox(world, sidecar, name)
    db.start_relay(name, "items", table)
    until_logged(db.relay, "not vouching")
    assert f"the table {table} does not exist" in db.relay.log()
    assert db.topic.bodies() == []


def test_a_named_topic_is_the_only_one(world, sidecar, name):
    db = Outbox(world, sidecar, name, TWO_TOPICS)
    plans = Topic(db, f"{name}.plans")
    topic = db.serve(name)
    assert topic.after("INSERT INTO items VALUES (1); INSERT INTO plans VALUES (2)") == {"1"}
    assert plans.bodies() == []


def test_one_failing_topic_stops_no_other(world, mesh, sidecar, name, tmp_path):
    db = Outbox(world, sidecar, name, TWO_TOPICS)
    plans = Topic(db, f"{name}.plans")
    token = tmp_path / "token"
    token.write_text(sidecar.token_file.read_text())
    topic = db.serve(environment=[f"OVERLAY_TOKEN_FILE={token}"])
    assert plans.after("INSERT INTO items VALUES (1); INSERT INTO plans VALUES (2)") == {"2"}

    def fail(action, reason):
        action()
        db.until_refused(reason)
        db.sql("INSERT INTO items VALUES (3); INSERT INTO plans VALUES (4)")
        assert [db.metric(each) for each in ["ready", "topics", "unvouched_topics"]] == [0, 2, 1]

    def use_token(text):
        (tmp_path / "next").write_text(text)
        (tmp_path / "next").replace(token)

    assert topic.after(lambda: fail(lambda: db.sql("ALTER TABLE plans DISABLE TRIGGER USER"), "plans lacks")) == {"3"}
    assert plans.after("CALL overlay_add_triggers('TOPIC.plans', 'plans', 'id')") == CLEAR
    narrow = mesh.token("--publish", name)
    assert topic.after(lambda: fail(lambda: use_token(narrow), "answered 403")) == {"3"}
    assert plans.after(lambda: use_token(sidecar.token_file.read_text())) == CLEAR
    assert db.relay.log().count(f"vouching for the topic {name}\n") == 1


def test_readiness_and_metrics(world, sidecar, name):
    db = Outbox(world, sidecar, name)
    db.start_relay()
    until_logged(db.relay, "INFO vouching")
    assert [db.get(path)[0] for path in ["/readyz", "/metrics", "/"]] == [200, 200, 404]
    assert [db.metric(each) for each in ["ready", "topics", "unvouched_topics"]] == [1, 1, 0]
    for number in range(1, 4):
        db.sql(f"INSERT INTO items VALUES ({number})")
        until(lambda number=number: db.metric('messages_total{kind="keys"}') == number)
    db.postgres.stop()
    db.until_refused("not vouching")
    assert [db.metric(each) for each in ["ready", "topics", "unvouched_topics"]] == [0, 1, 1]
    assert db.metric('messages_total{kind="heartbeat"}') == db.topic.heartbeats()
    assert db.metric('messages_total{kind="clear"}') == db.topic.bodies().count({"clear": True})
    assert name not in db.get("/metrics")[1]


def test_prometheus_of_the_guide_raises_the_alert(world, sidecar, name, tmp_path):
    """An alert counts once it is pending: tests/programs/alerts tests for how long."""
    db = Outbox(world, sidecar, name)
    db.serve()
    settings = (EXAMPLE / "prometheus.yaml").read_text().replace("127.0.0.1:9582", db.address)
    (tmp_path / "prometheus.yaml").write_text(settings.replace("[../", f"[{EXAMPLE}/../"))
    address = f"127.0.0.1:{free_port()}"
    options = [f"--config.file={tmp_path}/prometheus.yaml", f"--storage.tsdb.path={tmp_path}/data"]
    world.process(["prometheus", *options, f"--web.listen-address={address}"], sidecar)

    def has_result(query):
        status, text = get(address, f"/api/v1/query?query={query}")
        return status == 200 and bool(json.loads(text)["data"]["result"])

    alert = "ALERTS{alertname='OverlayRelayNotVouching',namespace='default'}"
    db.sql("ALTER TABLE items DISABLE TRIGGER USER")
    until(lambda: has_result("overlay_relay_ready==0") and has_result(alert))
    db.sql("CALL overlay_add_triggers('TOPIC', 'items', 'id')")
    until(lambda: has_result("overlay_relay_ready==1") and not has_result(alert))
    db.relay.end()
    until(lambda: has_result(alert))
