"""Uses all that version 0.10.0 exports for threads. Its argument is a name for its topics and keys."""

import dataclasses
import os
import pickle
import sys
import time
from collections.abc import Callable
from concurrent.futures import Future
from datetime import datetime
from pathlib import Path

from rustyonions_overlay import (
    Answer,
    Cache,
    Client,
    Gap,
    Listing,
    Message,
    OverlayError,
    Publisher,
    Subscription,
    Value,
    Watch,
)

NAME = sys.argv[1]
URL = os.environ["OVERLAY_URL"]
TOKEN_FILE = Path(os.environ["OVERLAY_TOKEN_FILE"])
TRACEPARENT = f"00-{'1' * 32}-{'2' * 16}-01"


def until(condition: Callable[[], object]) -> None:
    while not condition():
        time.sleep(0.02)


def next_message(subscription: Subscription) -> Message:
    event: Message | Gap = next(subscription)
    assert isinstance(event, Message), event
    return event


def records() -> None:
    """People build these in their own tests."""
    gap = Gap(topic=None, missed=3)
    topic: str | None = gap.topic
    missed: int = gap.missed
    assert (topic, missed) == (None, 3)
    assert gap in {Gap(topic=None, missed=3)}
    message = Message(topic="a", data=1, id="b", sender=None, traceparent=None)
    assert dataclasses.replace(message, data=2).data == 2
    value = Value(data=1, version="1")
    assert dataclasses.asdict(value) == {"data": 1, "version": "1"}
    assert Answer(value=value, current=True).value == value
    assert Listing(values={"a": value}, current=False, remembers_since=None).values == {"a": value}
    for error in [OverlayError("late", 504, True), OverlayError(detail="late", status=504, maybe_accepted=True)]:
        copy = pickle.loads(pickle.dumps(error))
        assert (copy.detail, copy.status, copy.maybe_accepted) == ("late", 504, True)
    assert OverlayError("late").status is None


def clients() -> None:
    for client in [
        Client(URL, token=TOKEN_FILE.read_text()),
        Client(url=URL, token_file=TOKEN_FILE),
        Client(None, token=None, token_file=str(TOKEN_FILE)),
    ]:
        client.publish(NAME, None)
        client.close()
    try:
        Client(token="wrong").publish(NAME, 1)
    except OverlayError as error:
        status: int | None = error.status
        detail: str = error.detail
        maybe_accepted: bool = error.maybe_accepted
        assert (status, maybe_accepted) == (401, False)
        assert detail and detail in str(error)
    else:
        raise AssertionError("a wrong token is accepted")


def messages(client: Client) -> None:
    topic = f"{NAME}.orders"
    with client.subscribe(f"{NAME}.*", f"{NAME}-other", timeout=60) as subscription:
        first: str = client.publish(topic=topic, data={"order": 7}, sender="shop", traceparent=TRACEPARENT, timeout=60)
        message = next_message(subscription)
        sender: str | None = message.sender
        traceparent: str | None = message.traceparent
        assert (message.topic, message.id, message.data) == (topic, first, {"order": 7})
        assert (sender, traceparent) == ("shop", TRACEPARENT)
        position: str = subscription.position
        for data in ["text", b"\xff", bytearray(b"a"), memoryview(b"b")]:
            client.publish(topic, data)
            assert next_message(subscription).data == data
        current: bool = subscription.current
        while not current:
            client.publish(topic, "again")
            next_message(subscription)
            current = subscription.current
    assert list(subscription) == []
    assert not subscription.current

    resumed = client.subscribe(f"{NAME}.*", f"{NAME}-other", after=position, since=None)
    assert next_message(resumed).data == "text"
    resumed.close()
    with client.subscribe(topic, since=600, after=None) as replay:
        assert next(event for event in replay if isinstance(event, Message)).id == first


def publishers(client: Client) -> None:
    topic = f"{NAME}-events"
    events = [{"row": 1}, "text", b"\xff"]
    with client.subscribe(topic) as subscription:
        with client.publisher(topic=topic, sender="shop", timeout=60) as publisher:
            futures: list[Future[str]] = [publisher.publish(data=event) for event in events]
        assert all(isinstance(future, Future) and future.done() for future in futures)
        for event, future in zip(events, futures, strict=True):
            message = next_message(subscription)
            assert (message.data, message.id, message.sender) == (event, future.result(), "shop")
        another: Publisher = client.publisher(topic)
        assert isinstance(another, Publisher) and isinstance(subscription, Subscription)
        another.publish(4)
        another.close()
        assert next_message(subscription).data == 4


def values(client: Client) -> None:
    key = f"{NAME}/sale"
    version: str = client.set(key=key, data={"percent": 20}, ttl=3600, timeout=60)
    value = Value(data={"percent": 20}, version=version)
    until(lambda: client.get(key=key, timeout=60) == Answer(value=value, current=True))
    until(lambda: client.list(f"{NAME}/*", f"{NAME}-other", timeout=60).current)
    listing: Listing = client.list(f"{NAME}/*")
    since: datetime | None = listing.remembers_since
    assert listing.values == {key: value}
    assert since and since.tzinfo

    changes: list[tuple[str, Value | None]] = []
    with client.watch(f"{NAME}/*", f"{NAME}-other", on_change=lambda *c: changes.append(c), timeout=60) as watch:
        assert changes == [(key, value)]
        until(lambda: watch.current and watch.get(key=key).current and watch.list().current)
        assert watch.get(key).value == value
        assert watch.list().values == {key: value}
        since = watch.remembers_since
        assert isinstance(since, datetime)
        client.delete(key=key, timeout=60)
        until(lambda: changes[-1] == (key, None))
        client.set(f"{NAME}/brief", "text", ttl=2)
        until(lambda: changes[-1] == (f"{NAME}/brief", None))
    assert not watch.current
    until(lambda: client.get(key).value is None)
    another: Watch = client.watch(key, on_change=None)
    assert isinstance(another, Watch)
    another.close()


def caches(client: Client) -> None:
    database = {"tea": 3, "milk": 1, "sugar": 2}
    loads: list[str] = []

    def load(key: str) -> int:
        loads.append(key)
        return database[key]

    def is_cached(cache: Cache[int], *keys: str) -> bool:
        loads.clear()
        prices: list[int] = [cache.get(key=key) for key in keys]
        return not loads and prices == [database[key] for key in keys]

    topic = f"{NAME}-prices"
    here: Cache[int] = client.cache(topic=topic, load=load, max_entries=2, ttl=3600)
    there = client.cache(topic, load, ttl=None)
    assert isinstance(here, Cache)
    until(lambda: here.current and is_cached(here, "tea", "milk") and is_cached(there, "tea", "milk"))
    database.update(tea=4, milk=5)
    here.invalidate("tea", "milk", timeout=60)
    assert here.get("tea") == 4
    until(lambda: is_cached(there, "tea", "milk"))
    here.invalidate()
    assert not any([is_cached(here, *database), is_cached(here, *database)])
    try:
        there.get("coffee")
    except KeyError:
        there.close()
    assert not there.current
    assert not is_cached(there, "tea")


records()
clients()
with Client() as shared:
    messages(shared)
    publishers(shared)
    values(shared)
    caches(shared)
print("done")
