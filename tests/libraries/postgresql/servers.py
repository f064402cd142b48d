"""Real servers of PostgreSQL and PgBouncer, and an address in front of them that can move or lag."""

import contextlib
import os
import queue
import shutil
import signal
import socket
import socketserver
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import psycopg
from mesh import DEADLINE, Process, free_port, until

EXAMPLE = Path(__file__).parents[3] / "deploy/examples/postgresql"
BIN = Path(
    os.environ.get("OVERLAY_POSTGRESQL") or subprocess.check_output(["pg_config", "--bindir"], text=True).strip()
)
# Neither server runs as root.
IS_ROOT = os.geteuid() == 0
AS_USER = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "--pdeathsig=KILL"] if IS_ROOT else []


def url_of(port, role="postgres"):
    return f"postgresql://{role}@127.0.0.1:{port}/postgres?sslmode=disable"


def answers(url):
    with contextlib.suppress(psycopg.OperationalError), psycopg.connect(url):
        return True
    return False


def folder_of_user(world):
    folder = Path(world.stack.enter_context(tempfile.TemporaryDirectory(prefix="overlay-test-")))
    if IS_ROOT:
        shutil.chown(folder, "nobody")
    return folder


class Postgres:
    """A server with an empty database, or a standby of `primary`. It keeps its address when it starts again."""

    def __init__(self, world, *settings, primary=None):
        self._settings = [f"--{setting}" for setting in ["fsync=off", "max_prepared_transactions=10", *settings]]
        self.port = free_port()
        self.url = url_of(self.port)
        self._folder = folder_of_user(world)
        self._log = world.log("postgres")
        if primary:
            create = [BIN / "pg_basebackup", "--dbname", primary.url, "--write-recovery-conf", "--checkpoint=fast"]
        else:
            create = [BIN / "initdb", "--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-locale"]
        command = [*AS_USER, *create, "--no-sync", "--pgdata", self._folder]
        subprocess.run(command, cwd="/", check=True, stdout=subprocess.DEVNULL)
        self.start()
        world.stack.callback(self.stop)

    def start(self):
        options = ["-D", self._folder, "-p", str(self.port), "-h", "127.0.0.1", "-k", "", *self._settings]
        self._process = Process([*AS_USER, BIN / "postgres", *options], self._log, cwd="/")
        until(lambda: answers(self.url))

    def stop(self):
        """Ends the server as a crash does."""
        self._process.send_signal(signal.SIGQUIT)
        self._process.wait(DEADLINE)

    def require_password(self, role):
        rules = self._folder / "pg_hba.conf"
        rules.write_text(f"host all {role} 127.0.0.1/32 scram-sha-256\n{rules.read_text()}")
        self.stop()
        self.start()

    def psql(self, script):
        command = [BIN / "psql", "--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "-v", "ON_ERROR_STOP=1"]
        done = subprocess.run([*command, self.url], input=script, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()


def start_pgbouncer(world, postgres, mode="transaction", size=1, max_clients=100):
    """Returns the port of a pooler, whose clients share `size` connections to the server."""
    port = free_port()
    folder = folder_of_user(world)
    (folder / "pgbouncer.ini").write_text(
        f"[databases]\npostgres = host=127.0.0.1 port={postgres.port} user=postgres\n"
        f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
        f"auth_type = any\npool_mode = {mode}\ndefault_pool_size = {size}\nmax_client_conn = {max_clients}\n"
    )
    program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
    process = Process([*AS_USER, program, folder / "pgbouncer.ini"], world.log("pgbouncer"), cwd="/")
    world.stack.callback(process.end)
    until(lambda: answers(url_of(port)))
    return port


class Address(socketserver.ThreadingTCPServer):
    """Stands for a Service or a DNS name. New connections go to the port `target`, and open ones stay."""

    daemon_threads = True

    def __init__(self, world, target):
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.port = self.server_address[1]
        self.url = url_of(self.port)
        self.target = target
        # The seconds for which notifications are held up.
        self.lag = 0
        world.stack.enter_context(self)
        world.stack.callback(self.shutdown)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()


class Forwarder(socketserver.BaseRequestHandler):
    def handle(self):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.server.target)) as server:
            for each in [server, self.request]:
                each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            chunks = queue.SimpleQueue()
            threading.Thread(target=self.receive, args=[server, chunks], daemon=True).start()
            threading.Thread(target=self.deliver, args=[chunks], daemon=True).start()
            try:
                while chunk := self.request.recv(1 << 16):
                    server.sendall(chunk)
            finally:
                server.shutdown(socket.SHUT_RDWR)

    def receive(self, server, chunks):
        with contextlib.suppress(OSError):
            while chunk := server.recv(1 << 16):
                # In PostgreSQL's protocol, a notification begins with this byte.
                chunks.put((time.monotonic() + self.server.lag * chunk.startswith(b"A"), chunk))
        chunks.put(None)

    def deliver(self, chunks):
        with contextlib.suppress(OSError):
            for due, chunk in iter(chunks.get, None):
                time.sleep(max(due - time.monotonic(), 0))
                self.request.sendall(chunk)
            self.request.shutdown(socket.SHUT_RDWR)
