"""HTTP/3 with a client that shares nothing with the server: that of ngtcp2."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.acceptance.conftest import DaemonShare
from tests.support.daemon import Daemon
from tests.support.http import Client

CONTENT = bytes(range(256)) * 8000


@pytest.fixture
def secure(secure_share: DaemonShare) -> Iterator[Daemon]:
    """The shared daemon that speaks TLS, and HTTP/3."""
    shared = secure_share.daemon()
    shared.http_version = 1
    yield shared
    assert shared.running, f"the test ended the shared daemon:\n{shared.tail()}"


@pytest.fixture
def user(secure: Daemon) -> Iterator[Client]:
    """Speaks HTTP/1.1 over TLS."""
    client = secure.client()
    yield client
    client.close()


def ngtcp2(daemon: Daemon, url: str, *options: str) -> str:
    """Make one request; what the client says of it."""
    command = [
        "gtlsclient",
        "--no-quic-dump",
        "--exit-on-all-streams-close",
        *options,
        daemon.host,
        str(daemon.port),
    ]
    ended = subprocess.run([*command, url], capture_output=True, timeout=50)
    assert ended.returncode == 0, ended.stderr[-2000:]
    return ended.stderr.decode(errors="replace")


@pytest.mark.tools
@pytest.mark.parametrize(
    "options",
    [(), ("--tx-loss=0.02", "--rx-loss=0.02"), ("--change-local-addr=30ms",), ("--key-update=30ms",)],
    ids=["plain", "loss", "moving", "new-keys"],
)
def test_download(secure: Daemon, user: Client, tmp_path: Path, options: tuple[str, ...]) -> None:
    """A file comes whole, though packets get lost, the client moves to another address, or the keys change."""
    home = user.made(f"/{tmp_path.name}")
    link = user.link(user.stored(f"{home}/f", CONTENT)).json()["url"]
    ngtcp2(secure, link, "-q", f"--download={tmp_path}", *options)
    (came,) = tmp_path.iterdir()
    assert came.read_bytes() == CONTENT
    assert user.request("GET", "/download/" + link.rpartition("/")[2]).status == 410


@pytest.mark.tools
def test_refused_upload(secure: Daemon, tmp_path: Path) -> None:
    """An upload without a key is answered before its end."""
    body = tmp_path / "body"
    body.write_bytes(CONTENT)
    said = ngtcp2(secure, f"{secure.origin}/v1/files/f", "--http-method=PUT", f"--data={body}")
    assert ":status: 401" in said


def test_announced(secure: Daemon, user: Client) -> None:
    """Who comes over TCP is told of it."""
    assert user.get("/")["Alt-Svc"] == f'h3=":{secure.port}"; ma=3600'
    assert secure.client(version=2).get("/")["Alt-Svc"] == f'h3=":{secure.port}"; ma=3600'
