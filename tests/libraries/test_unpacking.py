"""The libraries, `overlay-daemon sub` and plain HTTP get the same events from a library's publisher."""

import json
from collections.abc import Iterator
from http.client import HTTPResponse
from itertools import islice
from typing import Any

import pytest
from app import COMMANDS, App
from conftest import World
from mesh import DEADLINE, PACK, PROGRAMS, WHOLE_PACKS, Mesh, Sidecar, until

EVENTS = [{"order": 7}, [1, [2]], [], "text \u2028 é 🧅\n", "", None, 2**63, 2.5, {'"],': "\\"}]


def read_events(response: HTTPResponse) -> Iterator[dict[str, Any]]:
    """Yields the messages in server-sent events or NDJSON. Each has the position after it in `overlayposition`."""
    assert response.status == 200, response.read()
    position = None
    for line in response:
        if line.startswith(b"id:"):
            position = line.removeprefix(b"id:").decode().strip()
        elif line.startswith((b"data:", b"{")):
            event = json.loads(line.removeprefix(b"data:"))
            if "overlaytopic" in event:
                yield {"overlayposition": position} | event


def subscribe(sidecar: Sidecar, topic: str, accept: str, after: str = "") -> HTTPResponse:
    return sidecar.open("GET", f"/messages?topic={topic}", None, {"Accept": accept, "Last-Event-ID": after})


def ids_and_data(events: list[dict[str, Any]]) -> list[tuple[str, Any]]:
    return [(event["id"], event["data"]) for event in events]


def test_every_kind_of_subscriber_gets_the_same_events_and_ids(
    world: World, mesh: Mesh, sidecar: Sidecar, bystander: Sidecar, name: str
) -> None:
    apps = [world.app(language, sidecar) for language in COMMANDS]
    for app in apps:
        app.call("subscribe", topics=[name])
    count = len(apps) * len(EVENTS)
    options = ["--socket", mesh.sockets[2], "--output", "json", "--state", "--count", str(count)]
    sub = world.process([PROGRAMS / "overlay-daemon", "sub", name, *options], sidecar)
    until(lambda: '"current"' in sub.log())
    responses = [
        world.stack.enter_context(subscribe(bystander, name, accept))
        for accept in ["text/event-stream", "application/x-ndjson"]
    ]
    whole = bystander.witness(name, headers=WHOLE_PACKS)

    sent = []
    for app in apps:
        app.call("open_publisher", topic=name, timeout=DEADLINE)
        # The events queue up, so that a pack has several.
        sidecar.process.freeze()
        app.call("enqueue", events=EVENTS)
        sidecar.process.thaw()
        sent += zip(app.results(), EVENTS, strict=True)

    for app in apps:
        assert ids_and_data(app.call("next", count=count)) == sent, app.language
    for response in responses:
        events = list(islice(read_events(response), count))
        assert ids_and_data(events) == sent
        assert {event["datacontenttype"] for event in events} == {"application/json"}
    assert sub.wait(DEADLINE) == 0, sub.log()
    lines = [json.loads(line) for line in sub.log().split("\n") if line.startswith("{")]
    assert [(line["id"], json.loads(line["payload"])) for line in lines if "payload" in line] == sent

    until(lambda: sum(len(pack["data"]) for pack in whole.messages()) == count)
    packs = whole.messages()
    assert [(f"{pack['id']}.{index}", data) for pack in packs for index, data in enumerate(pack["data"])] == sent
    assert len(packs) <= 2 * len(apps)


@pytest.mark.parametrize("accept", ["text/event-stream", "application/x-ndjson"])
def test_plain_http_resumes_within_a_pack_without_a_loss(
    sidecar: Sidecar, bystander: Sidecar, name: str, accept: str
) -> None:
    with subscribe(sidecar, name, accept) as response:
        for pack in [[1, 2, 3], [4, 5]]:
            sidecar.publish(name, pack, PACK)
        sidecar.publish(name, "last")
        events = list(islice(read_events(response), 6))
    assert [event["data"] for event in events] == [1, 2, 3, 4, 5, "last"]

    # The position passes a pack only with its last event. The others come again, with the same ids.
    for had, skipped in [(1, 0), (2, 0), (3, 3), (4, 3), (5, 5)]:
        with subscribe(bystander, name, accept, after=events[had - 1]["overlayposition"]) as response:
            resumed = list(islice(read_events(response), len(events) - skipped))
        assert ids_and_data(resumed) == ids_and_data(events[skipped:])


def test_a_library_and_plain_http_resume_within_a_pack_at_each_others_positions(
    app: App, sidecar: Sidecar, name: str
) -> None:
    accept = "application/x-ndjson"
    app.call("subscribe", topics=[name])
    with subscribe(sidecar, name, accept) as response:
        sidecar.publish(name, [1, 2, 3], PACK)
        sidecar.publish(name, "last")
        plain = list(islice(read_events(response), 4))
    of_library = app.call("next", count=4)

    for had, skipped in [(2, 0), (3, 3)]:
        expected = ids_and_data(plain[skipped:])
        app.call("close", what="subscription")
        app.call("subscribe", topics=[name], after=plain[had - 1]["overlayposition"])
        assert ids_and_data(app.call("next", count=len(expected))) == expected
        with subscribe(sidecar, name, accept, after=of_library[had - 1]["position"]) as response:
            assert ids_and_data(list(islice(read_events(response), len(expected)))) == expected


def test_a_library_asks_for_whole_packs(world: World, language: str, sidecar: Sidecar, name: str) -> None:
    """It would work without, but much more slowly."""
    relay = world.relay(sidecar)
    app = world.app(language, relay)
    app.call("subscribe", topics=[name])
    app.call("open_cache", topic=name)
    app.until_current("cache")
    assert [exchange.packs for exchange in relay.requests("GET /messages")][:2] == ["whole"] * 2
