"""Starts servers with workers, and asks them."""

import contextlib
import http.client
import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

from first_read import LATE
from mesh import DEADLINE, free_port, until

FOLDER = Path(__file__).parent


def start(world, sidecar, command, **variables):
    """Runs a command in the test's folder, with the modules of this one. Its workers end with the test too."""
    variables["PYTHONPATH"] = f"{world.environment(sidecar)['PYTHONPATH']}:{FOLDER}"
    command = ["env", *(f"{name}={value}" for name, value in variables.items()), *command]
    server = world.process(command, sidecar, cwd=world.folder, start_new_session=True)
    world.stack.callback(kill, server)
    return server


def kill(server):
    if server.poll() is None:
        os.killpg(server.pid, signal.SIGKILL)
        server.wait()


def run(world, sidecar, command, **variables):
    program = start(world, sidecar, command, **variables)
    with contextlib.suppress(subprocess.TimeoutExpired):
        program.wait(2 * DEADLINE)
    assert program.returncode == 0, program.log()
    return program.log()


def gunicorn(world, sidecar, application, workers, **variables):
    """Returns the server and its URL. It replaces no worker that hangs."""
    address = f"127.0.0.1:{free_port()}"
    options = ["--preload", f"--workers={workers}", f"--bind={address}", "--timeout=0", "--no-control-socket"]
    server = start(world, sidecar, [sys.executable, "-m", "gunicorn", *options, application], **variables)
    return server, f"http://{address}"


def ask(method, url):
    """Waits until the server listens, and returns its answer."""
    parts = urlsplit(url)

    def attempt():
        connection = http.client.HTTPConnection(parts.netloc, timeout=DEADLINE)
        with contextlib.closing(connection), contextlib.suppress(ConnectionRefusedError):
            connection.request(method, parts.path or "/")
            response = connection.getresponse()
            assert response.status == 200, response.read()
            return response.read()

    return json.loads(until(attempt))


def until_all_workers(url, count, **expected):
    """Waits until so many workers have given this answer, and returns all answers meanwhile."""
    answers = []

    def have_all():
        answers.append(ask("GET", url))
        return len({answer["worker"] for answer in answers if expected.items() <= answer.items()}) == count

    until(have_all)
    return answers


def assert_all_have_seen(first_reads, value):
    assert value in first_reads, first_reads
    assert set(first_reads) <= {value, LATE}, first_reads
