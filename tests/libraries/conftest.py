"""The fixtures. A test with `app` or `language` runs once for each library, and twice for Python's.

For Rust, only the tests of caches run: see `applies_to_rust`.
"""

import itertools
import shutil
import ssl
import subprocess
import tempfile
import uuid
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from app import COMMANDS, INSTALLED, App
from call_relay import CallRelay
from mesh import PROGRAMS, Mesh, Process, Sidecar
from relay import Relay

LIBRARY = {"PYTHONPATH": str(INSTALLED / "python"), "PYTHONFAULTHANDLER": "1"}
FILES_FOR_RUST = {
    f"test_{subject}.py"
    for subject in ["cache", "get_many", "heartbeats", "invalidate", "loads", "nesting", "outage", "sleep", "wait"]
}
OTHER_TESTS_FOR_RUST = {
    "test_a_missing_variable_does_not_choose_it",
    "test_no_other_client_can_be_given_an_outage",
    "test_busy_readers_of_a_cache_get_no_value_beyond_the_bound",
}
NOT_FOR_RUST = {
    # A string of Rust is always valid.
    "test_invalidate_refuses_a_key_that_no_message_can_name",
    # A watch of Rust lasts until it is dropped.
    "test_closing_ends_a_wait[rust-watch-client]",
    # A task of tokio inherits nothing from the task that spawns it.
    "test_a_task_of_a_running_loader_reads_the_database",
}


def applies_to_rust(item):
    # That library has a session through its sidecar, and sends no requests that the relay could read.
    if "relay" in item.fixturenames or {item.name, item.originalname} & NOT_FOR_RUST:
        return False
    return item.path.name in FILES_FOR_RUST or item.originalname in OTHER_TESTS_FOR_RUST


def pytest_configure(config):
    config.addinivalue_line("markers", "slow: only the whole suite runs it, and not the tier sdk")


def pytest_collection_modifyitems(items):
    def is_in_rust(item):
        return hasattr(item, "callspec") and item.callspec.params.get("language") == "rust"

    items[:] = [item for item in items if not is_in_rust(item) or applies_to_rust(item)]


@contextmanager
def running_mesh(spec):
    folder = Path(tempfile.mkdtemp(prefix="overlay-test-", dir="/dev/shm"))
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        mesh = Mesh(folder, spec)
        stack.callback(mesh.operator.end)
        yield mesh


class World:
    """Starts the programs of one test, and ends them with it."""

    def __init__(self, folder, stack):
        self.folder = folder
        self.stack = stack
        self.apps = []
        self.tokens = set()
        self._trust = {}
        self._numbers = itertools.count()

    def log(self, name):
        return self.folder / f"{name}-{next(self._numbers)}.log"

    def mesh(self, **spec):
        """A mesh for this test alone."""
        return self.stack.enter_context(running_mesh({"replicas": 1} | spec))

    def sidecar(self, mesh, daemon=0, programs=PROGRAMS):
        sidecar = Sidecar(mesh.sockets[daemon], self.log("sidecar"), programs)
        self.stack.callback(lambda: sidecar.process.end())
        self.tokens.add(sidecar.token_file.read_text().strip())
        return sidecar

    def relay(self, sidecar, tls=None):
        relay = self.stack.enter_context(Relay(sidecar.port, tls))
        self.stack.callback(relay.shutdown)
        relay.token_file = sidecar.token_file
        return relay

    def call_relay(self, sidecar: Sidecar) -> CallRelay:
        relay = self.stack.enter_context(CallRelay(sidecar))
        self.stack.callback(relay.shutdown)
        return relay

    def tls(self):
        """Makes a certificate for a server on 127.0.0.1, which all further programs trust."""
        key = self.folder / "key.pem"
        certificate = self.folder / "certificate.pem"
        command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=relay -addext subjectAltName=IP:127.0.0.1"
        subprocess.run([*command.split(), "-keyout", key, "-out", certificate], check=True, capture_output=True)
        self._trust = dict.fromkeys(["SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"], str(certificate))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        return context

    def environment(self, sidecar):
        """What a pod has. `sidecar` may be a relay."""
        return {"OVERLAY_URL": sidecar.url, "OVERLAY_TOKEN_FILE": str(sidecar.token_file)} | LIBRARY | self._trust

    def process(self, command, sidecar, **options):
        process = Process(command, self.log("program"), self.environment(sidecar), **options)
        self.stack.callback(process.end)
        return process

    def app(self, language, sidecar, **environment):
        app = App(language, self.log(language), self.environment(sidecar) | environment)
        self.stack.callback(app.process.end)
        self.apps.append(app)
        app.call("connect")
        return app

    def app_in_memory(self, language, **environment):
        """By default, the application has no address and no token."""
        app = App(language, self.log(language), {"OVERLAY_URL": "", "OVERLAY_TOKEN_FILE": ""} | LIBRARY | environment)
        self.stack.callback(app.process.end)
        app.call("connect_in_memory")
        return app


@pytest.fixture(scope="session")
def mesh():
    """Three daemons with the default limits, which the tests share."""
    with running_mesh({"readiness": {"minPeers": 1}}) as mesh:
        yield mesh


@pytest.fixture
def world(tmp_path):
    with ExitStack() as stack:
        world = World(tmp_path, stack)
        yield world
    for app in world.apps:
        everything = app.process.log() + "".join(app.output)
        shows_token = any(token in everything for token in world.tokens)
        assert not shows_token, f"{app.language} shows a token"


@pytest.fixture(params=[*COMMANDS, "rust"])
def language(request):
    return request.param


@pytest.fixture
def sidecar(world, mesh):
    return world.sidecar(mesh)


@pytest.fixture
def bystander(world, mesh):
    """A sidecar at another daemon, which no fault hits."""
    return world.sidecar(mesh, 1)


@pytest.fixture
def scheme():
    """That of the relay. A test may have it as a parameter."""
    return "http"


@pytest.fixture
def relay(world, sidecar, scheme):
    return world.relay(sidecar, world.tls() if scheme == "https" else None)


@pytest.fixture
def app(world, language, sidecar):
    return world.app(language, sidecar)


@pytest.fixture
def relayed(world, language, relay):
    """An application behind the relay."""
    return world.app(language, relay)


@pytest.fixture
def name():
    """A topic, or a prefix of keys, that no other test has."""
    return uuid.uuid4().hex
