"""Raises at each call within a request, as a signal handler can, and in each wait.

The arguments are a topic and key, the name of the exception, and `threads` or `asyncio`.
"""

import asyncio
import itertools
import logging
import signal
import socket
import sys
import time

from rustyonions_overlay import AsyncClient, Client


class TimeLimit(Exception):
    """Celery and RQ end a job with such an exception."""


def interrupt(action, step, error):
    """Returns false if the action has fewer steps."""
    steps = itertools.count()

    def profile(frame, event, _):
        is_ours = "rustyonions_overlay" in frame.f_code.co_filename
        if is_ours and event in ("call", "c_return") and next(steps) == step:
            raise error

    try:
        sys.setprofile(profile)
        action()
    except BaseException as caught:
        assert caught is error, f"{error!r} at step {step} has become {caught!r}"
        return True
    finally:
        sys.setprofile(None)
    assert next(steps) <= step, f"{error!r} at step {step} is lost"
    return False


def interrupt_wait(action, kind, delay=0):
    def give_up(*_):
        time.sleep(delay)
        raise kind("timed out")

    signal.signal(signal.SIGALRM, give_up)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.1)
        action()
    except kind:
        return
    sys.exit(f"{kind} is lost")


name, kind_name, flavour = sys.argv[1:]
kinds = {kind.__name__: kind for kind in [KeyboardInterrupt, SystemExit, TimeLimit, TimeoutError]}
large = f"{name}/large"
logging.getLogger("rustyonions_overlay").addHandler(logging.NullHandler())
client = Client()
client.set(name, "small")
client.set(large, bytes(70_000))


class Subscriber:
    """Keeps one subscription through all interruptions, and notes the numbers that it gets."""

    def __init__(self, topic: str, runner: asyncio.Runner | None) -> None:
        self._topic = topic
        self._runner = runner
        self._subscription = runner.run(AsyncClient().subscribe(topic)) if runner else client.subscribe(topic)
        self._sent = 0
        self._received: list[int] = []

    def send(self) -> None:
        for _ in range(2):
            client.publish(self._topic, self._sent)
            self._sent += 1

    def receive(self) -> None:
        if self._runner:
            self._runner.run(self._receive_async())
            return
        for event in self._subscription:
            if self._is_last(event.data):
                return

    async def _receive_async(self) -> None:
        async for event in self._subscription:
            if self._is_last(event.data):
                return

    def _is_last(self, number: int) -> bool:
        assert number == len(self._received), f"message {len(self._received)} is lost, or {number} is repeated"
        self._received.append(number)
        return len(self._received) == self._sent

    def interrupt_each_step(self, kind: type[BaseException]) -> None:
        for step in itertools.count():
            self.send()
            if not interrupt(self.receive, step, kind("timed out")):
                break
            # The next interruption finds a connection that works.
            self.send()
            self.receive()
        assert step > 20


def interrupt_thread(kind: type[BaseException]) -> None:
    subscriber = Subscriber(name, None)
    for action in [lambda: client.get(name, timeout=30), lambda: client.list(large, timeout=30)]:
        for step in itertools.count():
            action()
            if not interrupt(action, step, kind("timed out")):
                break
        assert step > 50
    subscriber.interrupt_each_step(kind)

    interrupt_wait(subscriber.receive, kind)
    subscriber.send()
    subscriber.receive()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        unanswered = Client(f"http://127.0.0.1:{silent.getsockname()[1]}")
        interrupt_wait(lambda: unanswered.get(name, timeout=30), kind)
        # The handler raises when the socket's own timeout is due, too.
        interrupt_wait(lambda: unanswered.get(name, timeout=1), kind, delay=1)


if flavour == "threads":
    interrupt_thread(kinds[kind_name])
else:
    with asyncio.Runner() as runner:
        Subscriber(name, runner).interrupt_each_step(kinds[kind_name])
