"""Clients of a real daemon."""

from collections.abc import Iterator

import pytest

from callfs.client import Client
from callfs.client.connections import ConnectionPool
from tests.acceptance.conftest import alice, daemon, daemon_share, home, secure_share, start_daemon, worker_share
from tests.support.daemon import Daemon
from tests.support.tcpswitch import TcpSwitch

__all__ = ["alice", "daemon", "daemon_share", "home", "secure_share", "start_daemon", "worker_share"]


@pytest.fixture(params=["http", "tls"])
def transport(request: pytest.FixtureRequest) -> str:
    """What the shared daemon speaks."""
    return str(request.param)


@pytest.fixture
def files(daemon: Daemon) -> Iterator[Client]:
    """The client of an ordinary user."""
    with Client(daemon.origin, daemon.keys["alice"], tls=daemon.trust()) as client:
        yield client


@pytest.fixture
def line(daemon: Daemon) -> Iterator[TcpSwitch]:
    """A way to the daemon that can be interrupted."""
    switch = TcpSwitch(daemon.port)
    yield switch
    switch.down()


@pytest.fixture
def shaky(daemon: Daemon, line: TcpSwitch) -> Iterator[Client]:
    """The client of the same user, over that way."""
    url = daemon.origin.replace(str(daemon.port), str(line.port))
    with Client(url, daemon.keys["alice"], patience_seconds=10, tls=daemon.trust()) as client:
        yield client


@pytest.fixture
def sent(monkeypatch):
    """The requests that all clients of this process send."""
    requests, send = [], ConnectionPool.send
    monkeypatch.setattr(
        ConnectionPool, "send", lambda pool, request: requests.append(request) or send(pool, request)
    )
    return requests


@pytest.fixture
def ignored_header(monkeypatch):
    send = ConnectionPool.send

    def send_without_intent(pool, request):
        request.headers.pop("X-CallFS-Readers", None)
        return send(pool, request)

    monkeypatch.setattr(ConnectionPool, "send", send_without_intent)


@pytest.fixture
def no_login(tmp_path, monkeypatch):
    """An environment without a login. The result is the path at which logins are saved."""
    for name in ("URL", "KEY", "CA_FILE"):
        monkeypatch.delenv(f"CALLFS_CLIENT_{name}", raising=False)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    return tmp_path / "config/callfs/servers.json"
