"""Converts between the suite's JSON and the types of the Python library."""

import copy
import itertools
import json
import logging
import pickle
import threading
import traceback
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from contextvars import ContextVar
from enum import Enum

from rustyonions_overlay import Gap, OverlayError

# No level may show a token.
logging.basicConfig(level=logging.DEBUG)
output = threading.Lock()
# The id of the command that is running.
caller = ContextVar("caller", default=None)


class Panic(BaseException):
    """No `except Exception` catches it, like a timeout of gevent or a KeyboardInterrupt."""


def send(**members):
    with output:
        print(json.dumps(members, default=lambda data: {"$bytes": data.hex()}), flush=True)


def parse(line):
    """Returns the commands of a line."""

    def convert(members):
        return Enum("Name", {"MEMBER": members["$enum"]}, type=str).MEMBER if "$enum" in members else members

    parsed = json.loads(line, object_hook=convert)
    return parsed if isinstance(parsed, list) else [parsed]


def options(command):
    return {name: value for name, value in command.items() if name not in ("id", "op")}


def decode(data):
    match data:
        case {"$bytes": digits}:
            return bytes.fromhex(digits)
        case {"$invalid": kind}:
            return [{"nan": float("nan"), "surrogate": "\ud800", "huge": 10**400}[kind]]
    return data


def failure(error):
    text = "".join(traceback.format_exception(error)) + repr(error)
    if isinstance(error, OverlayError):
        return {"error": {"status": error.status, "detail": error.detail, "maybe": error.maybe_accepted, "text": text}}
    return {"error": {"invalid": isinstance(error, ValueError), "text": text}}


def event(event, subscription):
    state = {"current": subscription.current, "position": subscription.position}
    if isinstance(event, Gap):
        return {"gap": True, **state}
    return {name: getattr(event, name) for name in ("topic", "data", "id", "sender", "traceparent")} | state


def value(value):
    return value and {"data": value.data, "version": value.version, "content_type": value.content_type}


def answer(answer):
    return {"value": value(answer.value), "current": answer.current}


def end(value):
    return value.expires and value.expires.timestamp()


def listing(listing):
    since = listing.remembers_since and round(listing.remembers_since.timestamp() * 1000)
    values = {key: value(each) for key, each in listing.values.items()}
    return {"values": values, "current": listing.current, "remembers_since": since}


def spoil(data):
    """Tries each way to change parsed JSON. It must still pass for plain JSON, and a copy must take changes."""
    assert isinstance(data, dict | list | bytes | str | int)
    if not isinstance(data, dict | list):
        return
    for item in list(data.values() if isinstance(data, dict) else data):
        spoil(item)
    assert json.loads(json.dumps(data)) == pickle.loads(pickle.dumps(data)) == data
    copy.deepcopy(data).clear()
    if isinstance(data, dict):
        key = next(iter(data))
        changes = ["data[key] = 0", "del data[key]", "data |= {1: 1}", "data.pop(key)", "data.popitem()"]
        changes += ["data.setdefault(1)", "data.update(b=1)"]
    else:
        key = 0
        changes = ["data[:] = []", "del data[0]", "data += [1]", "data *= 2", "data.pop()", "data.remove(data[0])"]
        changes += ["data.append(1)", "data.extend([1])", "data.insert(0, 1)", "data.reverse()", "data.sort(key=str)"]
    for change in [*changes, "data.clear()"]:
        with suppress(TypeError, LookupError):
            exec(change, {"data": data, "key": key})


def spoil_all(watch, key, of_callback):
    """Returns where the values have come from."""
    values = {"callback": of_callback, "get": watch.get(key).value, "list": watch.list().values[key]}
    for each in values.values():
        spoil(each.data)
    return list(values)


class Database:
    """Asks the suite for each value."""

    def __init__(self):
        self.loads = {}
        self.numbers = itertools.count()

    def load(self, **what):
        """`what` is a `key`, or several `keys`."""
        number = next(self.numbers)
        future = self.loads[number] = Future()
        send(load=number, caller=caller.get(), **what)
        return future

    def finish(self, number, value, how):
        # The load may have been cancelled.
        with suppress(InvalidStateError):
            self.loads.pop(number).set_result((value, how))


def outcome_of_load(value, how):
    if how == "fail":
        raise LookupError("no such row")
    if how == "panic":
        raise Panic
    return value


database = Database()
