"""What a watch has after a caller has tried to change its data, and after a download that came too late."""

import itertools
import json
import threading

import pytest
from mesh import DEADLINE, until
from relay import OddLine

LARGE = "x" * 70_000


def watched(app, key):
    answer = app.call("watched_key", key=key)
    return answer["value"] and answer["value"]["data"]


@pytest.mark.parametrize(
    "sample",
    [{"rules": [{"on": True}, 2]}, [[1], {"a": 2}], {"$bytes": "61" * (64 << 10)}],
    ids=["object", "array", "64 KiB of bytes"],
)
def test_no_caller_changes_the_data_of_another(world, language, name, sample):
    app = world.app_in_memory(language)
    app.call("set", key=name, data=sample, ttl=3600)
    assert app.call("spoil_watch", key=name) == ["callback", "get", "list"]
    answer = app.call("watched_key", key=name)
    assert (answer["value"]["data"], answer["current"]) == (sample, True)
    assert len(set(app.call("ends", key=name))) == 1


@pytest.mark.parametrize("language", ["node", "go"])
@pytest.mark.parametrize(("size", "is_shared"), [(64 << 10, False), ((64 << 10) + 1, True)])
def test_large_bytes_are_not_copied(world, language, name, size, is_shared):
    app = world.app_in_memory(language)
    app.call("set", key=name, data={"$bytes": "61" * size})
    app.call("open_watch", keys=[name])
    assert app.call("shares_memory", key=name) == is_shared


@pytest.mark.parametrize(
    "later",
    [["newest"], [None, "newest"], ["older", LARGE + "newest"], ["older", None], [LARGE + "older", None]],
    ids=["set", "delete and set", "two sets", "set and delete", "large set and delete"],
)
def test_a_late_download_neither_turns_a_watch_back_nor_ends_its_connection(relayed, relay, sidecar, name, later):
    key = f"{name}/key"
    sidecar.write("PUT", f"/values/{key}", "first")
    relayed.call("open_watch", keys=[f"{name}/*"])
    relayed.until_current("watch")
    witness = sidecar.open("GET", f"/values?key={key}&watch", None, {"Accept": "application/x-ndjson"})
    events = (json.loads(line)["type"] for line in witness)
    assert list(itertools.islice(events, 2)) == ["set", "synced"]
    download = relay.delay_next_request()
    for data in [LARGE, *later]:
        sidecar.write("DELETE" if data is None else "PUT", f"/values/{key}", data)
        # The sidecar would skip a version that is replaced before it is sent.
        assert next(events) == ("delete" if data is None else "set")
        assert download.has_arrived.wait(DEADLINE)
    witness.close()
    download.may_pass.set()

    sidecar.write("PUT", f"/values/{name}/last", 1)
    until(lambda: watched(relayed, f"{name}/last"))
    assert watched(relayed, key) == later[-1]
    assert [exists for changed, exists in relayed.changes if changed == key] == [True, later[-1] is not None]
    assert len(relay.requests("GET /values?")) == 1


@pytest.mark.parametrize("stored", [None, "older"])
def test_a_watch_begins_again_if_its_stream_never_confirms_a_download(relayed, relay, sidecar, name, stored):
    """Behind a proxy, the download may come from a sidecar that is behind."""
    if stored:
        sidecar.write("PUT", f"/values/{name}", stored)
    large = {"type": "set", "key": name, "version": "f" * 32, "object": "any", "size": 70_000}
    lines = [large, {"type": "synced", "current": True}]
    relay.faults.append(OddLine("\n".join(map(json.dumps, lines)), heartbeat='{"type": "heartbeat"}'))
    relayed.start("open_watch", keys=[name])
    until(lambda: len(relay.requests("GET /values?")) == 2)
    assert f"the download of {name} disagrees" in relayed.process.log()


@pytest.mark.slow
def test_a_watch_of_20000_keys_opens_and_keeps_up_while_a_large_value_changes(world, language, name):
    sidecar = world.sidecar(world.mesh())
    for first in range(0, 20_000, 4_000):
        sidecar.write("POST", "/values", {f"{name}/{number}": 1 for number in range(first, first + 4_000)})
    key = f"{name}/scores"
    has_ended = threading.Event()

    def write():
        for number in itertools.count():
            sidecar.write("PUT", f"/values/{key}", [number, LARGE])
            if has_ended.wait(0.05):
                return

    writer = threading.Thread(target=write)
    writer.start()
    world.stack.callback(writer.join)
    world.stack.callback(has_ended.set)
    app = world.app(language, sidecar)
    app.call("open_watch", keys=[f"{name}/*"])
    app.until_current("watch")
    first, _ = until(lambda: watched(app, key))
    until(lambda: watched(app, key)[0] > first + 20)
    app.until_current("watch")
    assert "connecting again" not in app.process.log()
