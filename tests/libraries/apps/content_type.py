"""A value's content type and end change nothing that a program for version 0.10 does with a value."""

import copy
import dataclasses
import pickle
import sys
import types
from typing import Any
from unittest import mock

from rustyonions_overlay import Client, Value

with Client.in_memory() as client:
    version = client.set("flag", False, ttl=60)
    value = client.get("flag").value

untyped = Value(data=False, version=version)
assert (value.content_type, untyped.content_type) == ("application/json", None)
assert value == untyped and hash(value) == hash(untyped)
assert dataclasses.astuple(value) == (False, version)
assert Value(**dataclasses.asdict(value)) == value
assert dataclasses.replace(value, data=True) == Value(data=True, version=version)
for duplicate in [copy.copy(value), copy.deepcopy(value), pickle.loads(pickle.dumps(value))]:
    assert (duplicate, duplicate.content_type) == (value, "application/json")
    assert value.expires and duplicate.expires == value.expires


@dataclasses.dataclass(frozen=True, kw_only=True, slots=True)
class Released:
    """`Value` as version 0.10 has it."""

    data: Any
    version: str


# During a rolling update, replicas of both versions may share pickles.
Released.__module__ = Value.__module__
Released.__qualname__ = Value.__qualname__
released_module = types.ModuleType(Value.__module__)
vars(released_module)["Value"] = Released
released = Released(data=False, version=version)
for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
    of_this_version = pickle.dumps(value, protocol)
    assert pickle.loads(of_this_version).content_type == "application/json"
    with mock.patch.dict(sys.modules, {Value.__module__: released_module}):
        assert pickle.loads(of_this_version) == released
        of_released = pickle.dumps(released, protocol)
    loaded = pickle.loads(of_released)
    assert (loaded, loaded.content_type) == (value, None)


@dataclasses.dataclass(frozen=True, kw_only=True)
class Named(Value):
    name: str


named = copy.copy(Named(data=1, version="1", name="a"))
assert (named.name, named.content_type) == ("a", None)
