"""Raises at each call within a request, as a signal handler can, and in each wait. The argument is a topic and key."""

import itertools
import logging
import signal
import socket
import sys

from rustyonions_overlay import Client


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


def interrupt_wait(action, kind):
    def give_up(*_):
        raise kind("timed out")

    signal.signal(signal.SIGALRM, give_up)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.1)
        action()
    except kind:
        return
    sys.exit(f"{kind} is lost")


name = sys.argv[1]
large = f"{name}/large"
logging.getLogger("rustyonions_overlay").addHandler(logging.NullHandler())
client = Client()
client.set(name, "small")
client.set(large, bytes(70_000))
subscription = client.subscribe(name)


def receive():
    for event in subscription:
        if event.data == "last":
            return


for kind in [KeyboardInterrupt, SystemExit, TimeLimit, TimeoutError]:
    for action in [lambda: client.get(name, timeout=30), lambda: client.list(large, timeout=30)]:
        for step in itertools.count():
            action()
            if not interrupt(action, step, kind("timed out")):
                break
        assert step > 50
    for step in itertools.count():
        client.publish(name, "last")
        if not interrupt(receive, step, kind("timed out")):
            break
        subscription.close()
        subscription = client.subscribe(name)
    assert step > 20

    interrupt_wait(receive, kind)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        unanswered = Client(f"http://127.0.0.1:{silent.getsockname()[1]}")
        interrupt_wait(lambda unanswered=unanswered: unanswered.get(name, timeout=30), kind)
