"""
The daemons of the acceptance tests: one shared by all tests that need only a directory of their own, and
one per test where something is killed, filled up, or configured in its own way.
"""

import re
import secrets
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests import tiers
from tests.support.caller import Caller
from tests.support.daemon import Daemon
from tests.support.http import Client
from tests.support.postgres import shared_server as postgres_server
from tests.support.redis import RedisServer
from tests.support.releases import extract_release

StartDaemon = Callable[..., Daemon]

SMALL_BYTES = 1000
"""The size up to which files are small where that is wanted."""

ROOMY_LIMITS = {
    "link_generate_rate": 100_000,
    "link_generate_burst": 100_000,
    "download_rate": 100_000,
    "download_burst": 100_000,
    "auth_failures": 100_000,
}


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Show the logs of a failed test's daemons."""
    outcome = yield
    report = outcome.get_result()
    if report.failed:
        for number, daemon in enumerate(getattr(item, "daemons", [])):
            report.sections.append((f"log of daemon {number} ({daemon.folder})", daemon.tail()))


def shown_on_failure(request: pytest.FixtureRequest, daemon: Daemon) -> None:
    """Let the report of this test show the daemon's log."""
    request.node.daemons = [*getattr(request.node, "daemons", []), daemon]


WORKERS = 3
"""How many processes serve a shared daemon that has several."""

EXTRA_TRANSPORTS = {
    "conditional": ("http2",),
    "digests": ("http3",),
    "files": ("http", "tls", "http2", "http3"),
    "integrity": ("http2", "http3"),
    "links": ("http",),
    "protocol": ("http",),
    "ranges": ("tls",),
    "uploads": ("http", "http2", "http3"),
    "websocket": ("http",),
}
"""Test modules whose results can depend on the transport. The others use only ``workers``, the default setup."""

FULL_TIER_OVER_TLS = ("conditional", "copy", "digests", "files", "patch", "paths", "ranges", "uploads")
"""Test modules whose clients support every transport. The rest use raw sockets or external programs."""


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Parametrize the tests of the shared daemon by transport, according to the tier."""
    if "transport" not in metafunc.fixturenames:
        return
    name = metafunc.module.__name__.rpartition(".test_")[2]
    extra = EXTRA_TRANSPORTS.get(name, ())
    if tiers.selected == "full":
        extra = ("http", "tls", "http2", "http3") if name in FULL_TIER_OVER_TLS else ("http",)
    if metafunc.definition.get_closest_marker("http1") is not None:
        extra = [each for each in extra if each not in ("http2", "http3")]
    metafunc.parametrize("transport", tiers.slow_after(1, ["workers", *extra]), indirect=True)


class DaemonShare:
    """The daemon that tests share; a new one takes over when a test has ended it."""

    def __init__(
        self,
        make_folder: Callable[[], Path],
        settings: dict[str, Any] | None = None,
        *,
        secure: bool = False,
        workers: int = 1,
    ) -> None:
        self._secure = secure
        self._make_folder = make_folder
        self._settings = {"limits": ROOMY_LIMITS, "server": {"workers": workers}, **(settings or {})}
        self._daemon: Daemon | None = None

    def daemon(self) -> Daemon:
        """The running daemon."""
        if self._daemon is None or not self._daemon.running:
            self._daemon = Daemon(self._make_folder(), self._settings, secure=self._secure)
            self._daemon.start()
        return self._daemon

    def close(self) -> None:
        """End it."""
        if self._daemon is not None:
            self._daemon.close()


@pytest.fixture(scope="package")
def daemon_share(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DaemonShare]:
    """Keeps the shared daemon for the tests of one directory. Its background jobs would slow down later ones."""
    share = DaemonShare(lambda: tmp_path_factory.mktemp("shared-daemon"))
    yield share
    share.close()


@pytest.fixture(scope="package")
def worker_share(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DaemonShare]:
    """Keeps the shared daemon that has several workers and speaks plain HTTP."""
    share = DaemonShare(lambda: tmp_path_factory.mktemp("workers"), workers=WORKERS)
    yield share
    share.close()


@pytest.fixture(scope="package")
def secure_share(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DaemonShare]:
    """Keeps the shared daemon that speaks TLS."""
    share = DaemonShare(lambda: tmp_path_factory.mktemp("secure-daemon"), secure=True, workers=WORKERS)
    yield share
    share.close()


@pytest.fixture
def transport(request: pytest.FixtureRequest) -> str:
    """
    What the clients of the shared daemon speak: ``http``, ``tls``, ``http2`` or ``http3``; or ``workers``, which is
    plain HTTP to several processes.
    """
    return str(getattr(request, "param", "http"))


@pytest.fixture
def daemon(
    daemon_share: DaemonShare,
    worker_share: DaemonShare,
    secure_share: DaemonShare,
    transport: str,
    request: pytest.FixtureRequest,
) -> Iterator[Daemon]:
    """The shared daemon: a test may not stop it, nor leave its directory; it must survive every test."""
    shared = {"http": daemon_share, "workers": worker_share}.get(transport, secure_share).daemon()
    shared.http_version = {"http2": 2, "http3": 3}.get(transport, 1)
    shown_on_failure(request, shared)
    yield shared
    assert shared.running, f"the test ended the shared daemon:\n{shared.tail()}"


@pytest.fixture
def start_daemon(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[StartDaemon]:
    """Makes daemons of this test alone; keyword ``start=False`` leaves one unstarted."""
    made: list[Daemon] = []

    def make(settings: dict[str, Any] | None = None, *, start: bool = True, **options: Any) -> Daemon:
        folder = options.pop("folder", None) or tmp_path / f"daemon-{len(made)}"
        folder.mkdir(exist_ok=True)
        daemon = Daemon(folder, settings, **options)
        made.append(daemon)
        shown_on_failure(request, daemon)
        return daemon.start() if start else daemon

    yield make
    for daemon in made:
        daemon.close()


@pytest.fixture(scope="module")
def new_bucket():
    """Return a function that provides an empty prefix in an S3 server."""
    from tests.cli.test_fsck_bucket import Bucket
    from tests.support.s3 import end_shared_servers

    yield lambda: Bucket(f"{secrets.token_hex(4)}/")
    end_shared_servers()


@pytest.fixture
def redis(needs_redis: None) -> Iterator[RedisServer]:
    """A Redis server."""
    server = RedisServer().start()
    yield server
    server.stop()


@pytest.fixture(params=["sqlite", "postgres", "redis"])
def small_files(request: pytest.FixtureRequest) -> dict[str, Any]:
    """The configuration of a node that keeps small files in its metadata store, for each kind that can."""
    store: dict[str, Any] = {}
    if request.param == "postgres":
        store = {"type": "postgres", "dsn": postgres_server().new_schema()}
    elif request.param == "redis":
        store = {"type": "redis", "redis_addr": request.getfixturevalue("redis").address}
    return {"backend": {"inline_max_size": SMALL_BYTES}, "metadata_store": store}


def _client(daemon: Daemon, user: str | None) -> Iterator[Client]:
    client = Caller(daemon, user)
    yield client
    client.close()


@pytest.fixture
def alice(daemon: Daemon) -> Iterator[Client]:
    """An ordinary user."""
    yield from _client(daemon, "alice")


@pytest.fixture
def bob(daemon: Daemon) -> Iterator[Client]:
    """Another ordinary user."""
    yield from _client(daemon, "bob")


@pytest.fixture
def carol(daemon: Daemon) -> Iterator[Client]:
    """An administrator."""
    yield from _client(daemon, "carol")


@pytest.fixture
def nobody(daemon: Daemon) -> Iterator[Client]:
    """A client without a key."""
    yield from _client(daemon, None)


@pytest.fixture
def home(alice: Client, request: pytest.FixtureRequest) -> str:
    """A fresh directory of alice's."""
    name = re.sub(r"[^A-Za-z0-9]+", "-", request.node.name)[:40]
    return alice.made(f"/{name}-{secrets.token_hex(4)}")


@pytest.fixture(scope="module")
def released_code(tmp_path_factory, needs_tools):
    """A directory with the package of the previous release."""
    return extract_release(tmp_path_factory.mktemp("released"))
