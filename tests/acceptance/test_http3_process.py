"""HTTP/3 in a process of its own: it is one of the node's, for its clients as for its operator."""

import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from aioquic.h3.exceptions import InvalidConnectionStateError

from tests.acceptance.conftest import DaemonShare, shown_on_failure
from tests.acceptance.test_workers import workers
from tests.support.daemon import Daemon
from tests.support.http import Client
from tests.support.http3 import HTTP3Wire
from tests.support.procfs import open_files
from tests.support.waiting import eventually

MOST = 10
ENDED = (EOFError, InvalidConnectionStateError)
"""What a client says whose connection has ended, and one that notices when it sends."""

LARGEST_SHARE = 9
"""What one client may have of them."""


@pytest.fixture(scope="module")
def share(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DaemonShare]:
    """Keeps the daemon of this module."""
    settings = {"limits": {"max_connections": MOST}}
    share = DaemonShare(lambda: tmp_path_factory.mktemp("http3"), settings, secure=True, workers=2)
    yield share
    share.close()


@pytest.fixture
def daemon(share: DaemonShare, request: pytest.FixtureRequest) -> Daemon:
    """A daemon with two workers, and the process for HTTP/3."""
    daemon = share.daemon()
    shown_on_failure(request, daemon)
    return daemon


def process_of_port(daemon: Daemon) -> int:
    """The process besides the main one that has the UDP port; 0 without one."""
    lines = [line.split() for line in Path("/proc/net/udp").read_text().splitlines()[1:]]
    sockets = {f"socket:[{line[9]}]" for line in lines if line[1].endswith(f":{daemon.port:04X}")}
    return next((worker for worker in workers(daemon) if sockets & open_files(worker).keys()), 0)


NOT_FOUND = 'callfs_http_requests_total{method="GET",path="/v1/files/{path}",status_code="404"}'


def metric(admin: Client, series: str) -> float:
    """The value of a series."""
    lines = admin.request("GET", "/metrics").body.decode().splitlines()
    return sum(float(line.rpartition(" ")[2]) for line in lines if line.startswith(f"{series} "))


def wait_for_room(daemon: Daemon) -> None:
    """Wait until the connections of other tests have ended."""
    admin = daemon.client("carol")
    eventually(lambda: metric(admin, "callfs_http_connections") == 1, what="the end of all others")
    admin.close()


def test_it_dies(daemon: Daemon) -> None:
    """Another takes its place at the same port; what was counted stays."""
    admin, later = daemon.client("carol"), daemon.client(version=3)
    wire = HTTP3Wire(daemon.address, daemon.trust())  # type: ignore[arg-type]
    assert wire.request("GET", "/v1/files/nothing", later.authorization(), None).status == 404
    before = eventually(lambda: metric(admin, NOT_FOUND), what="the request in the metrics")
    killed = process_of_port(daemon)
    os.kill(killed, signal.SIGKILL)
    assert later.put("/f", b"content").status == 201
    assert process_of_port(daemon) not in (0, killed)
    assert metric(admin, NOT_FOUND) == before
    assert admin.content("/f") == b"content"
    for each in (admin, later, wire):
        each.close()


def admitted(daemon: Daemon, version: int) -> Client:
    """A client with a connection, as soon as there is room for it."""

    def attempt() -> Client | None:
        client = daemon.client(version=version)
        with suppress(*ENDED):
            if client.request("GET", "/health").status == 200:
                return client
        client.close()
        return None

    client = eventually(attempt, what="room for a connection")
    assert client is not None
    return client


def test_connections_are_counted(daemon: Daemon) -> None:
    """Those over HTTP/3 and those over TCP are under one limit, and gone when their process is."""
    wait_for_room(daemon)
    clients = [admitted(daemon, version) for version in (3, 1, 3, 1, 3, 1, 3, 1, 3)]
    assert len(clients) == LARGEST_SHARE
    eventually(lambda: daemon.client().request("GET", "/health").status == 503, what="the limit")

    def is_refused() -> bool:
        """The main process is asked beside the first requests."""
        try:
            daemon.client(version=3).request("GET", "/health")
        except ENDED:
            return True
        return False

    eventually(is_refused, what="the refusal")
    os.kill(process_of_port(daemon), signal.SIGKILL)
    clients += [admitted(daemon, 1) for _ in range(5)]
    for client in clients:
        client.close()


def test_reload_and_stop(daemon: Daemon) -> None:
    """It has new keys after SIGHUP, and at the end it finishes what is under way."""
    wait_for_room(daemon)
    daemon.keys["alice"] = "another-key-" + "x" * 20
    daemon.write_config({"auth": {"api_key_users": dict(daemon.keys)}})
    daemon.signal(signal.SIGHUP)
    client = daemon.client(version=3)
    eventually(lambda: client.get("/").status == 200, what="the new key")
    wire = HTTP3Wire(daemon.address, daemon.trust())  # type: ignore[arg-type]
    stream = wire.begin("PUT", "/v1/files/late", client.authorization(), ends=False)
    assert wire.send(stream, b"x" * (1 << 20))
    eventually(lambda: any((daemon.root / "staging").iterdir()), what="the upload")
    daemon.signal(signal.SIGTERM)
    while not wire.goodbyes:
        wire.receive()
    assert wire.send(stream, b" last", ends=True)
    assert wire.read(stream).status == 201
    wire.close()
    client.close()
    assert daemon.wait_ended() == 0
