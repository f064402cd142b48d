"""Real daemons and sidecars, and a plain HTTP client that uses no library."""

import contextlib
import http.client
import json
import os
import signal
import socket
import struct
import subprocess
import threading
import time
from pathlib import Path
from typing import Any

PROGRAMS = Path(os.environ["OVERLAY_PROGRAMS"])
# It only ends a test that hangs.
DEADLINE = 60
PACK = {"Content-Type": "application/vnd.rustyonions.overlay.pack+json"}
WHOLE_PACKS = {"Overlay-Packs": "whole"}


def until(condition):
    """Returns the first result that is true."""
    deadline = time.monotonic() + DEADLINE
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition has not come true"
        time.sleep(0.05)
    return result


def free_port():
    """Finds a port below the range of outgoing connections, so that it stays free while its server restarts."""
    while True:
        port = 10_000 + int.from_bytes(os.urandom(2), "big") % 10_000
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port


class Process(subprocess.Popen):
    """A program that ends with the tests at the latest."""

    def __init__(self, command, log, environment=None, **options):
        self.log_file = log
        with open(log, "ab") as file:
            options = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file} | options
            command = ["setpriv", "--pdeathsig", "KILL", "--", *command]
            super().__init__(command, env=os.environ | (environment or {}), **options)

    def log(self):
        return self.log_file.read_text(errors="replace")

    def end(self):
        self.kill()
        self.wait()

    def freeze(self):
        self.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.pid, os.WSTOPPED)

    def thaw(self):
        self.send_signal(signal.SIGCONT)

    def sockets(self):
        """The number of its open sockets."""
        count = 0
        for file in Path(f"/proc/{self.pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                count += os.readlink(file).startswith("socket:")
        return count


class Mesh:
    """A run of `overlay-operator local`."""

    def __init__(self, folder, spec):
        self.manifest = folder / "mesh.yaml"
        node = {"apiVersion": "overlay.rustyonions.io/v1alpha1", "kind": "OverlayNode", "metadata": {"name": "mesh"}}
        self.manifest.write_text(json.dumps(node | {"spec": spec}))
        self.environment = {"XDG_RUNTIME_DIR": str(folder)}
        command = [PROGRAMS / "overlay-operator", "local", self.manifest, "--output", "json"]
        self.operator = Process(command, folder / "log", self.environment, stdout=subprocess.PIPE)
        ready = self.operator.stdout.readline()
        assert ready, self.operator.log()
        self.sockets = [Path(daemon["socket"]) for daemon in json.loads(ready)["daemons"]]

    def daemons(self):
        """The ids of the operator's child processes."""
        tasks = Path(f"/proc/{self.operator.pid}/task").glob("*/children")
        return [int(pid) for task in tasks for pid in task.read_text().split()]

    def signal_daemons(self, number):
        daemons = self.daemons()
        assert len(daemons) == len(self.sockets)
        for pid in daemons:
            os.kill(pid, number)

    def signal_peers(self, daemon, number):
        """Signals all daemons but one, and returns their process ids."""
        with socket.socket(socket.AF_UNIX) as probe:
            probe.connect(str(self.sockets[daemon]))
            spared, _, _ = struct.unpack("3i", probe.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
        peers = set(self.daemons()) - {spared}
        assert len(peers) == len(self.sockets) - 1
        for pid in peers:
            os.kill(pid, number)
        return peers

    def token(self, *arguments):
        command = [PROGRAMS / "overlay-operator", "token", "create", "--file", self.manifest, *arguments]
        return subprocess.check_output(command, env=os.environ | self.environment, text=True).strip()


class Sidecar:
    """A sidecar of one daemon. It keeps its address when it starts again."""

    def __init__(self, daemon_socket, log, programs=PROGRAMS):
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.token_file = daemon_socket.with_name("token")
        listen = f"127.0.0.1:{self.port}"
        self._command = [programs / "overlay-daemon", "sidecar", "--listen", listen, "--socket", daemon_socket]
        self._log = log
        self.start()

    def start(self):
        self.process = Process(self._command, self._log)
        until(self._is_listening)

    def _is_listening(self):
        assert self.process.poll() is None, self.process.log()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def open(self, method, path, body=None, headers=None, token=None):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=DEADLINE)
        authorization = {"Authorization": f"Bearer {token or self.token_file.read_text().strip()}"}
        connection.request(method, path, body, authorization | {"Connection": "close"} | (headers or {}))
        return connection.getresponse()

    def write(self, method, path, data=None, headers=None):
        """Sends JSON until the mesh has accepted it."""
        body = None if data is None else json.dumps(data)

        def is_accepted():
            with self.open(method, path, body, {"Content-Type": "application/json"} | (headers or {})) as response:
                assert response.status < 300 or response.status in (429, 503), response.read()
                return response.status < 300

        until(is_accepted)

    def publish(self, topic, data, headers=None):
        self.write("POST", f"/topics/{topic}", data, headers)

    def witness(self, topic, token=None, headers=None):
        headers = {"Accept": "application/x-ndjson"} | (headers or {})
        return Witness(self.open("GET", f"/messages?topic={topic}&heartbeat=1s", None, headers, token))


class Witness:
    """A subscription over plain HTTP."""

    def __init__(self, response):
        assert response.status == 200, response.read()
        self.events = []
        threading.Thread(target=self._read, args=[response], daemon=True).start()

    def _read(self, response):
        with response, contextlib.suppress(OSError, ValueError, http.client.HTTPException):
            for line in response:
                self.events.append(json.loads(line))

    def messages(self):
        return [event for event in self.events if "overlaytopic" in event]

    def until_messages(self, count: int) -> list[dict[str, Any]]:
        until(lambda: len(self.messages()) >= count)
        return self.messages()

    def invalidated(self):
        """The keys of all invalidations."""
        return [key for message in self.messages() if isinstance(message["data"], list) for key in message["data"]]

    def notices(self, type):
        """The data of all events of a type such as `gap`."""
        return [event["data"] for event in self.events if event["type"] == f"io.rustyonions.overlay.{type}"]

    def heartbeats(self):
        """On a quiet topic, this is a clock that stops while the sidecar does."""
        return len(self.notices("position"))

    def outlast_deadline(self):
        """Waits for more heartbeats than fit into the 5 s of a library's deadline."""
        count = self.heartbeats() + 8
        until(lambda: self.heartbeats() >= count)
