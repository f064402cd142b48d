"""The steps of charts/overlay-operator/docs/upgrade.md, from the relay of 0.12 and back."""

import pytest
from mesh import until
from outbox import CLEAR, GRANT, PREVIOUS, Outbox, until_logged
from servers import EXAMPLE

TABLES = """CREATE TABLE items ("é id" int, n int) PARTITION BY LIST (n); CREATE TABLE rest PARTITION OF items DEFAULT;
    CREATE TABLE plans (id int)"""
ADD_ITEMS = "CALL overlay_add_triggers('TOPIC', 'items', 'é id')"
ADD_PLANS = "CALL overlay_add_triggers('TOPIC', 'plans', 'id')"
REMOVE = "DROP SCHEMA overlay_relay CASCADE; DROP PROCEDURE overlay_add_triggers, overlay_remove_triggers"


@pytest.mark.parametrize("last_step", [4, 5])
def test_an_upgrade_and_the_way_back(world, sidecar, name, last_step):
    db = Outbox(world, sidecar, name, f"{TABLES}; {ADD_ITEMS}; {ADD_PLANS}", example=PREVIOUS)
    old = db.start_relay(name, "items", "plans", example=PREVIOUS)
    until_logged(old, "INFO vouching")

    # The new file changes nothing for the old relay, and the new relay waits.
    db.sql(f"{(EXAMPLE / 'trigger.sql').read_text()}; {GRANT}", "installer")
    new = db.start_relay()
    db.until_refused("has triggers of version 0.12")
    db.sql("INSERT INTO items VALUES (1)")
    until(lambda: ["1"] in db.topic.bodies())
    assert "WARNING" not in old.log()

    # While the topic has triggers of both versions, neither hears everything.
    db.sql(ADD_PLANS)
    until_logged(old, "the table plans lacks an enabled trigger")
    db.until_refused("the table public.rest has triggers of version 0.12")
    assert "INFO vouching" not in new.log()

    # A call with another key keeps that of the old triggers.
    assert db.topic.after("CALL overlay_add_triggers('TOPIC', 'items', 'n')") == CLEAR
    assert db.topic.after("INSERT INTO items VALUES (2, 3); INSERT INTO plans VALUES (4)") == {"2", "3", "4"}
    assert db.sql("SELECT count(*) FROM overlay_relay.notifying_triggers") == 0
    assert old.log().count("INFO vouching") == 1

    if last_step == 5:
        old.end()
        db.sql("DROP FUNCTION overlay_notify, overlay_tables, overlay_check_triggers", "installer")
        assert db.topic.after("INSERT INTO plans VALUES (6)") == {"6"}
        # The way back begins here.
        old = db.start_relay(name, "items", "plans", example=PREVIOUS)
        until_logged(old, "overlay_check_triggers")
        db.relay = new

    vouched = old.log().count("INFO vouching")
    db.sql(f"{REMOVE}; {(PREVIOUS / 'trigger.sql').read_text()}", "installer")
    db.until_refused("load trigger.sql")
    assert db.sql("SELECT count(*) FROM pg_trigger") == 0
    db.sql(f"{ADD_ITEMS}; {ADD_PLANS}")
    until_logged(old, "INFO vouching", vouched + 1)
    db.sql("INSERT INTO items VALUES (5)")
    until(lambda: ["5"] in db.topic.bodies())
    assert new.log().count("INFO vouching") == 1
