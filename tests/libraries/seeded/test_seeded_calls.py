"""Draws overlapping calls, and faults of their requests. OVERLAY_SEEDS may name other seeds, such as 200..900.

Each of several callers writes and reads a key of its own, and publishes. A seed decides the calls and the sequence of
faults, but the scheduler decides which calls share a request. So a failure may need several runs of its seed.

- A call fails only if it is forbidden, or its caller gives up. No call hangs, unless its own answer is withheld.
- A read returns its caller's last write.
- An accepted message arrives once, with the id that its caller got. A message of an unknown outcome arrives at most
  once, and any other never.
- Only the first attempt of a write shares a request, and the others have the same idempotency key.
- A shared request has at least two calls, and keeps its limits.
"""

import os
import random
from collections import Counter, defaultdict
from concurrent.futures import Future, wait
from dataclasses import dataclass
from typing import Any

import pytest
from app import App
from call_relay import CallRelay, Cut, Fault, Refusal, Request, Trickle
from conftest import World
from mesh import DEADLINE, Mesh, Sidecar, Witness, until

CALLERS = 12
STEPS = 6
SIZES = [0] * 12 + [5_000, 20_000, 70_000]
SITUATIONS = ["shared", "read", "refused", "timed out", "hung", "too large", "Cut", "Refusal", "Trickle"]


@dataclass
class Call:
    caller: int
    command: dict[str, Any]
    # What the caller does besides waiting, or what it expects: "refused", "timed out", "cancelled" or "hung".
    fate: str | None = None


class Run:
    """The calls of one seed, and what their callers know."""

    def __init__(self, seed: int, app: App, relay: CallRelay, name: str, situations: Counter[str]) -> None:
        self.random = random.Random(seed)
        self.faults = random.Random(f"faults of {seed}")
        self.app = app
        self.relay = relay
        self.prefix = f"{name}/{seed}"
        self.situations = situations
        # The data and the version of each caller's last write.
        self.written: dict[int, tuple[str, str]] = {}
        # The id of each accepted message, by its topic.
        self.accepted: dict[str, str] = {}
        self.unknown: set[str] = set()
        self.hanging: list[tuple[Call, Future[Any]]] = []

    def choose_fault(self, request: Request) -> Fault | None:
        if not request.is_shared:
            return None
        cut = Cut(self.faults.randrange(len(request.attempts)), self.faults.choice([0, 1, 20]))
        trickle = Trickle(self.faults.randint(30, 300))
        return self.faults.choices([None, cut, trickle, Refusal(503), Refusal(404)], [10, 8, 6, 4, 1])[0]

    def draw_call(self, caller: int, step: int) -> Call:
        key = f"{self.prefix}/{caller}"
        topic = f"{key}/{step}"
        op = self.random.choice(["get", "set", "publish"])
        if op == "get":
            return Call(caller, {"op": op, "key": key, "timeout": DEADLINE})
        if op == "set":
            data = topic + "x" * self.random.choice(SIZES)
            return Call(caller, {"op": op, "key": key, "data": data, "timeout": DEADLINE})

        fate = self.random.choice([None, None, "refused", "timed out", "cancelled", "hung"])
        if fate == "cancelled" and self.app.language == "threads":
            fate = "timed out"
        if fate == "refused":
            topic = f"forbidden/{topic}"
        # The short ones may end while their call is in the queue.
        timeout = self.random.choice([0.001, 0.005, 0.1]) if fate == "timed out" else 10 * DEADLINE
        return Call(caller, {"op": op, "topic": topic, "data": topic, "timeout": timeout}, fate)

    def take_step(self, step: int) -> None:
        calls = [self.draw_call(caller, step) for caller in range(CALLERS)]
        for call in calls:
            if call.fate in ("timed out", "cancelled", "hung"):
                self.relay.withheld.add(call.command["topic"])
        started = list(zip(calls, self.app.start_together([call.command for call in calls]), strict=True))
        for call, future in started:
            if call.fate == "cancelled":
                self.app.call("cancel", call=future.id)
        for call, future in started:
            if call.fate == "hung":
                self.hanging.append((call, future))
            else:
                self.judge(call, future)

    def judge(self, call: Call, future: Future[Any]) -> None:
        assert wait([future], DEADLINE).done, f"{call} hangs"
        command = call.command
        failure = future.exception()
        self.situations[call.fate or "plain"] += 1
        if call.fate == "refused":
            assert failure.status == 403, call
        elif call.fate in ("timed out", "cancelled"):
            assert failure, call
            # A cancellation in asyncio does not say whether the write may have been accepted.
            if failure.maybe is not False:
                self.unknown.add(command["topic"])
        elif command["op"] == "publish":
            self.accepted[command["topic"]] = future.result()
        elif command["op"] == "set":
            self.written[call.caller] = (command["data"], future.result())
        else:
            value = future.result()["value"]
            is_last_write = (value and (value["data"], value["version"])) == self.written.get(call.caller)
            assert is_last_write, f"{call} has read {str(value)[:200]}"
            self.situations["read"] += bool(value)

    def finish(self) -> None:
        assert not any(future.done() for _, future in self.hanging)
        self.relay.withheld.clear()
        for call, future in self.hanging:
            self.judge(call, future)

    def check_messages(self, witness: Witness) -> None:
        ids = defaultdict(list)
        for message in witness.messages():
            if message["overlaytopic"].startswith(f"{self.prefix}/"):
                assert message["data"] == message["overlaytopic"]
                ids[message["overlaytopic"]].append(message["id"])
        for topic in self.unknown:
            assert len(ids.pop(topic, [])) <= 1, topic
        assert ids == {topic: [id] for topic, id in self.accepted.items()}


def check_requests(relay: CallRelay, situations: Counter[str]) -> None:
    keys_of_topics = defaultdict(set)
    used_keys = set()
    for request in relay.shared_requests():
        assert 2 <= len(request.attempts) <= 256
        assert request.size <= 65_536
        situations.update(["shared", type(request.fault).__name__])
    for attempt in relay.attempts():
        situations["too large"] += attempt.status == 421
        if attempt.method == "POST":
            keys_of_topics[attempt.name].add(attempt.key)
        if attempt.method != "GET":
            assert not (attempt.is_shared and attempt.key in used_keys), attempt
            used_keys.add(attempt.key)
    assert {len(keys) for keys in keys_of_topics.values()} == {1}


@pytest.mark.parametrize("seeds", [pytest.param("0..3"), pytest.param("3..30", marks=pytest.mark.slow)])
def test_each_call_has_its_own_outcome_whatever_happens_to_its_request(
    world: World, mesh: Mesh, language: str, sidecar: Sidecar, name: str, seeds: str
) -> None:
    first, end = map(int, os.environ.get("OVERLAY_SEEDS", "all").replace("all", seeds).split(".."))
    token = mesh.token("--publish", f"{name}/*", "--read", f"{name}/*", "--write", f"{name}/*")
    world.tokens.add(token)
    relay = world.call_relay(sidecar)
    app = world.app(language, relay)
    witness = sidecar.witness(f"{name}/*")
    situations = Counter()
    runs = [Run(seed, app, relay, name, situations) for seed in range(first, end)]

    for run in runs:
        print("calls on", run.prefix)
        # After a 404, only a new client shares requests again.
        app.call("connect", token=token)
        relay.choose_fault = run.choose_fault
        for step in range(STEPS):
            run.take_step(step)
        run.finish()
        app.call("close", what="client")

    sidecar.publish(f"{name}/last", "last")
    until(lambda: any(message["data"] == "last" for message in witness.messages()))
    for run in runs:
        run.check_messages(witness)
    check_requests(relay, situations)
    # A few seeds need not bring every situation about.
    expected = SITUATIONS if len(runs) >= 20 else ["shared", "read"]
    assert [situation for situation in expected if not situations[situation]] == [], situations
