"""What a process does beside the library's threads. The arguments are a function of this file, and a topic or key."""

import asyncio
import atexit
import contextlib
import itertools
import logging
import math
import multiprocessing
import os
import signal
import socket
import sys
import threading
import time
import tracemalloc
from concurrent import interpreters
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any
from unittest import mock

from rustyonions_overlay import AsyncClient, Client, OverlayError, Publisher


def exit_code(child):
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def forks_after_closing(name):
    client = Client()
    parts = [client.cache(name, str), client.watch(name)]
    for part in parts:
        part.close()
    if child := os.fork():
        assert exit_code(child) == 0
        return
    for part in parts:
        try:
            part.wait_until_current()
        except OverlayError as error:
            assert "is closed" in str(error)
        else:
            os._exit(1)
    os._exit(0)


def fork_while_locked(take_lock_in):
    """Forks while a thread of the library holds a lock, which stands for one that no fork resets."""
    lock = threading.Lock()
    is_locked = threading.Event()
    is_forking = threading.Event()
    has_forked = threading.Event()

    def hold_lock(*_):
        with lock:
            is_locked.set()
            is_forking.wait()
            # Lets the fork happen here, unless it waits.
            has_forked.wait(0.1)

    os.register_at_fork(before=is_forking.set, after_in_parent=has_forked.set)
    take_lock_in(hold_lock)
    is_locked.wait()
    if child := os.fork():
        assert exit_code(child) == 0
    else:
        os._exit(1 if lock.locked() else 0)


def forks_during_a_warning(name):
    def warn(hold_lock):
        handler = logging.Handler()
        handler.emit = hold_lock
        logging.getLogger("rustyonions_overlay").addHandler(handler)
        Client(token_file="absent").cache(name, str).get("a")

    fork_while_locked(warn)


def forks_during_a_name_lookup(name):
    def look_up(hold_lock):
        sys.addaudithook(lambda event, _: event == "socket.getaddrinfo" and hold_lock())
        Client(os.environ["OVERLAY_URL"].replace("127.0.0.1", "localhost")).cache(name, str).get("a")

    fork_while_locked(look_up)


def invalidates_at_exit(name):
    """Some versions of Python start no thread in `atexit`."""

    def refuse(_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    cache = Client().cache(name, str)
    atexit.register(cache.invalidate, "a")
    atexit.register(setattr, threading.Thread, "start", refuse)


def invalidates_without_a_thread(name):
    Client().cache(name, str).invalidate("a")
    assert threading.active_count() == 1


def is_interrupted_by_a_handler_that_raises(name):
    def give_up(*_):
        raise LookupError

    signal.signal(signal.SIGUSR1, give_up)
    cache = Client().cache(name, str)
    with contextlib.suppress(LookupError):
        cache.invalidate("a", timeout=math.inf)
        sys.exit("the handler's exception is lost")
    # The key must not wait for the end of the program.
    while cache.stats.unsent_keys:
        time.sleep(0.01)


def is_interrupted_by_a_handler_that_invalidates(name):
    def end(*_):
        cache.invalidate("b")
        os._exit(0)

    cache = Client().cache(name, str)
    signal.signal(signal.SIGUSR1, end)
    cache.invalidate("a", timeout=math.inf)


def is_interrupted_by_a_handler_that_closes(name):
    def end(*_):
        client.close()
        os._exit(0)

    client = Client()
    signal.signal(signal.SIGUSR1, end)
    client.cache(name, str).invalidate("a", timeout=math.inf)


def invalidate_with_handler(cache, step, handler):
    """Runs the handler at one of the outbox's calls, where Python checks for signals. Returns false after the last."""
    steps = itertools.count()

    def profile(frame, event, function):
        # Python handles no signal between taking a lock and entering its `with` block.
        if event == "c_return" and function.__name__ == "__enter__":
            return
        if event in ("call", "c_return") and frame.f_code.co_filename.endswith("_outbox.py") and next(steps) == step:
            handler()

    with contextlib.suppress(KeyboardInterrupt):
        sys.setprofile(profile)
        cache.invalidate("a")
    sys.setprofile(None)
    return next(steps) > step


def loses_no_later_key_to_a_handler(name):
    def give_up():
        raise KeyboardInterrupt

    def invalidate():
        # The interrupted call may hold the outbox's lock, and then no other thread can send.
        with contextlib.suppress(OverlayError):
            cache.invalidate("b", timeout=0.05)

    for handler in [give_up, invalidate]:
        for step in itertools.count():
            with Client.in_memory() as client:
                cache = client.cache(name, str)
                if not invalidate_with_handler(cache, step, handler):
                    break
                cache.invalidate()
                with client.subscribe(name) as subscription:
                    cache.invalidate("a")
                    client.publish(name, "last")
                    assert next(iter(subscription)).data == ["a"], (handler, step)
        assert step > 20


def is_interrupted_while_its_thread_starts(name):
    cache = Client().cache(name, str)
    with mock.patch("threading.Thread.start", side_effect=KeyboardInterrupt), contextlib.suppress(KeyboardInterrupt):
        cache.invalidate("a", timeout=0)
    cache.invalidate("b")


def is_interrupted_in_a_retry_without_threads(name: str) -> None:
    def give_up(*_: object) -> None:
        raise LookupError

    signal.signal(signal.SIGUSR1, give_up)
    cache = Client().cache(name, str)
    with mock.patch("threading.Thread.start", side_effect=RuntimeError), contextlib.suppress(LookupError):
        cache.invalidate("a", timeout=math.inf)
        sys.exit("the handler's exception is lost")
    # The interrupted thread no longer counts as the sender.
    with ThreadPoolExecutor() as executor:
        executor.submit(cache.invalidate, "b").result()


def publish_with_handler(publisher: Publisher, step: int) -> bool:
    """Raises at one of the publisher's calls. Returns false after the last."""
    steps = itertools.count()

    def profile(frame: FrameType, event: str, function: Any) -> None:
        if event == "c_return" and function.__name__ == "__enter__":
            return
        is_ours = frame.f_code.co_filename.endswith(("_publisher.py", "_process.py"))
        if is_ours and event in ("call", "c_return") and next(steps) == step:
            raise ArithmeticError

    try:
        sys.setprofile(profile)
        publisher.publish("interrupted")
    except ArithmeticError:
        return True
    finally:
        sys.setprofile(None)
    assert next(steps) <= step, f"the exception at step {step} is lost"
    return False


def interrupt_each_step_of_publish(name: str) -> None:
    for step in itertools.count():
        with Client.in_memory() as client, client.publisher(name) as publisher:
            if not publish_with_handler(publisher, step):
                break
    assert step > 10


def publishes_with_a_thread(name: str) -> None:
    interrupt_each_step_of_publish(name)


def publishes_without_a_thread(name: str) -> None:
    with mock.patch("threading.Thread.start", side_effect=RuntimeError):
        interrupt_each_step_of_publish(name)


def fails_to_invalidate_in_a_child(name):
    def work():
        with contextlib.suppress(OverlayError):
            cache.invalidate("a", timeout=0.1)

    cache = Client().cache(name, str)
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join()


def closes_while_connecting(name):
    """The request fails because of the closing, which is no reason for a warning."""
    warnings = []
    logging.getLogger("rustyonions_overlay").addFilter(warnings.append)
    with socket.create_server(("127.0.0.1", 0)) as server:
        with Client(f"http://127.0.0.1:{server.getsockname()[1]}", token="any") as client:
            client.cache(name, str).get("a")
            connection, _ = server.accept()
            connection.recv(1)
        connection.close()
    for thread in threading.enumerate():
        if thread is not threading.current_thread():
            thread.join()
    assert not warnings, warnings


def awaits_a_plain_loader(name):
    try:
        asyncio.run(AsyncClient.in_memory().cache(name, str).get("a"))
    except TypeError as error:
        assert "async def" in str(error)
    else:
        sys.exit("the loader is accepted")


def needs_no_executor(name):
    """The loop's executor may be busy for long, and an address needs no lookup."""

    async def publish(host):
        executor = ThreadPoolExecutor()
        executor.shutdown()
        asyncio.get_running_loop().set_default_executor(executor)
        async with AsyncClient(os.environ["OVERLAY_URL"].replace("127.0.0.1", host)) as client:
            await client.publish(name, host)

    for host in ["127.0.0.1", "[::ffff:127.0.0.1]"]:
        asyncio.run(publish(host))


def keeps_no_answer(name):
    size = 900_000
    with Client() as client:
        client.set(name, bytes(size))
        tracemalloc.start()
        assert len(client.get(name, timeout=30).value.data) == size
        in_use, _ = tracemalloc.get_traced_memory()
        assert in_use < size, in_use


def is_imported_in_a_second_interpreter(name):
    """mod_wsgi and uWSGI give each application one."""
    with Client() as client, contextlib.closing(interpreters.create()) as second:
        second.exec(f"from rustyonions_overlay import Client; Client().set({name!r}, 'second')")
        assert client.get(name, timeout=30).value.data == "second"


globals()[sys.argv[1]](sys.argv[2])
