"""Today's libraries read the packs and invalidations of released ones, and write them in the same form.

0.12.0/subscriber.py is that release's example for plain HTTP, which unpacks packs by itself.
"""

import json

import pytest
from app import HERE, PYTHON, App
from conftest import World
from mesh import WHOLE_PACKS, Sidecar, until

RECORDINGS = sorted(HERE.parent.glob("fixtures/releases/*/packs.json"))
assert RECORDINGS


@pytest.fixture(params=RECORDINGS, ids=lambda file: file.parent.name)
def recorded(request):
    return json.loads(request.param.read_text())


def replay(sidecar, topic, message):
    headers = {"ce-specversion": "1.0", "ce-source": "/released", "ce-type": "recorded", "ce-id": message["id"]}
    sidecar.publish(topic, message["data"], headers | {"Content-Type": message["datacontenttype"]})


def test_packs_become_the_same_events_with_the_same_ids(app, sidecar, name, recorded):
    app.call("subscribe", topics=[name])
    for pack in recorded["packs"]:
        replay(sidecar, name, pack)
    for expected in recorded["events"]:
        [event] = app.call("next", count=1)
        assert expected.items() <= event.items()


def test_a_publisher_writes_the_same_packs(app, sidecar, name, recorded):
    witness = sidecar.witness(name, headers=WHOLE_PACKS)
    events = [event["data"] for event in recorded["events"]]
    app.call("open_publisher", topic=name)
    app.call("enqueue", events=events)
    app.call("close", what="publisher")
    sidecar.publish(name, "last")
    until(lambda: any(message.get("data") == "last" for message in witness.messages()))
    packs = witness.messages()[:-1]
    assert {pack["datacontenttype"] for pack in packs} == {pack["datacontenttype"] for pack in recorded["packs"]}
    assert [event for pack in packs for event in pack["data"]] == events


def test_a_subscriber_that_unpacks_by_itself_prints_each_event_once(
    world: World, app: App, bystander: Sidecar, name: str
) -> None:
    command = ["env", f"TOPIC={name}", PYTHON, HERE / "released/0.12.0/subscriber.py"]
    subscriber = world.process(command, bystander)
    until(lambda: "subscribed" in subscriber.log())

    def until_printed(last: str) -> list[str]:
        until(lambda: f"{name} {last}\n" in subscriber.log())
        return [line.removeprefix(f"{name} ") for line in subscriber.log().splitlines() if line.startswith(name)]

    # It must not take an event that is an array for a pack.
    before = [{"order": 7}, [1, 2], [[3]], "before"]
    meanwhile = [[4, 5], "meanwhile"]
    app.call("open_publisher", topic=name)
    app.call("enqueue", events=before)
    until_printed("before")
    bystander.process.end()
    app.call("enqueue", events=meanwhile)
    app.call("close", what="publisher")
    bystander.start()
    assert until_printed("meanwhile") == [str(event) for event in before + meanwhile]


def test_a_cache_reads_and_writes_the_same_invalidation(app, sidecar, name, recorded):
    invalidation = recorded["invalidation"]
    [key] = invalidation["data"]
    app.call("open_cache", topic=name)
    app.database.update({key: "old", "other": "old"})
    for each in app.database:
        app.until_cached(each, "old")
    app.database.update({key: "new", "other": "new"})
    replay(sidecar, name, invalidation)
    app.until_cached(key, "new")
    app.until_cached("other", "old")

    witness = sidecar.witness(name)
    app.call("invalidate", keys=[key])
    [message] = until(witness.messages)
    assert (message["datacontenttype"], message["data"]) == (invalidation["datacontenttype"], invalidation["data"])
