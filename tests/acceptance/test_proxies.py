"""nginx and Caddy in front of a node, with the manual's configuration as it is there."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from callfs.cli.tls import self_signed_pair
from tests.acceptance.conftest import StartDaemon
from tests.support.daemon import Daemon
from tests.support.forking import die_with_parent
from tests.support.http import Client, Trust
from tests.support.ports import free_port
from tests.support.waiting import eventually
from tests.support.websocket import WebSocket, websocket_target

DOCS = Path(__file__).parents[2] / "docs"
CONTENT = b"0123456789abcdef" * 200_000
"""More than nginx takes by default."""

NGINX = """
daemon off; master_process off; pid {folder}/pid; error_log {folder}/log;
events {{ }}
http {{
  access_log off;
  client_body_temp_path {folder}/body; proxy_temp_path {folder}/proxy; fastcgi_temp_path {folder}/fastcgi;
  uwsgi_temp_path {folder}/uwsgi; scgi_temp_path {folder}/scgi;
  include {folder}/callfs.conf;
}}
"""


def block(containing: str, page: str = "tls.rst") -> str:
    """The block of a page that has this text."""
    blocks = re.findall(r"::\n\n((?: {4}.*\n|\n)+)", (DOCS / page).read_text())
    (found,) = (each for each in blocks if containing in each)
    return textwrap.dedent(found)


def nginx_with(placed: str, folder: Path, port: int) -> list[str]:
    """The command of nginx with a file of the manual, where only port and certificate are the test's."""
    certificate, key = self_signed_pair(["127.0.0.1"], 30)
    (folder / "proxy.crt").write_text(certificate)
    (folder / "proxy.key").write_text(key)
    placed = placed.replace("/etc/ssl/files.example.org", str(folder / "proxy"))
    (folder / "callfs.conf").write_text(placed.replace("listen 443", f"listen 127.0.0.1:{port}"))
    (folder / "nginx.conf").write_text(NGINX.format(folder=folder))
    return ["nginx", "-e", str(folder / "log"), "-c", str(folder / "nginx.conf")]


def nginx(folder: Path, daemon: Daemon, port: int) -> list[str]:
    """The command of nginx in front of a node."""
    return nginx_with(block("proxy_pass").replace(":8443", f":{daemon.port}"), folder, port)


def caddy(folder: Path, daemon: Daemon, port: int) -> list[str]:
    """The command of Caddy with the page's file; without TLS, as it would ask an authority for a certificate."""
    placed = block("reverse_proxy").replace("files.example.org", f"http://127.0.0.1:{port}")
    options = "{\n    admin off\n    auto_https off\n}\n"
    (folder / "Caddyfile").write_text(options + placed.replace(":8443", f":{daemon.port}"))
    return ["caddy", "run", "--adapter", "caddyfile", "--config", str(folder / "Caddyfile")]


@contextmanager
def running(command: list[str], folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    """A proxy for the time of a block."""
    program = shutil.which(command[0], path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    assert program, f"{command[0]} is missing: apt-get install nginx-light caddy"
    homes = {name: str(folder) for name in ("HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME")}
    with (folder / "output").open("wb") as output:
        process = subprocess.Popen(
            [program, *command[1:]], env=homes, stdout=output, stderr=output, preexec_fn=die_with_parent
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait(10)


@pytest.mark.parametrize("proxy", [nginx, caddy])
def test_in_front(
    start_daemon: StartDaemon, tmp_path: Path, proxy: Callable[[Path, Daemon, int], list[str]]
) -> None:
    """Large files and WebSockets pass, and the node knows the client's own address."""
    settings = yaml.safe_load(block("trusted_proxies"))
    del settings["server"]["listen_addr"]
    daemon = start_daemon(settings)
    folder, port = tmp_path / "proxy", free_port()
    folder.mkdir()
    with running(proxy(folder, daemon, port), folder) as process:
        certificate = folder / "proxy.crt"
        scheme = "https" if certificate.exists() else "http"
        curl = ["curl", "-sS", "--interface", "127.0.0.2", "-H", f"Authorization: Bearer {daemon.keys['alice']}"]
        curl += ["--cacert", str(certificate)] if certificate.exists() else []

        def call(*arguments: str) -> subprocess.CompletedProcess[bytes]:
            return subprocess.run([*curl, *arguments], capture_output=True, timeout=60, check=False)

        def answers() -> bool:
            assert process.poll() is None, (folder / "output").read_text()
            return call(f"{scheme}://127.0.0.1:{port}/health").returncode == 0

        eventually(answers, what="an answer of the proxy")
        (folder / "file").write_bytes(CONTENT)
        url = f"{scheme}://127.0.0.1:{port}/v1/files/d/file"
        sent = call("-T", str(folder / "file"), "-w", "%{http_code}", url)
        assert sent.stdout == b"201", sent.stderr
        assert call(url).stdout == CONTENT

        def addresses() -> list[str]:
            return [event["client_address"] for event in daemon.access_events() if event.get("user") == "alice"]

        # An event is written when its request has ended, which may be after the client has the answer.
        assert eventually(lambda: len(addresses()) == 2 and addresses(), what="both events") == ["127.0.0.2"] * 2
        trust = Trust(str(certificate)) if certificate.exists() else None
        client = Client(("127.0.0.1", port), daemon.keys["alice"], tls=trust)
        with WebSocket(client, websocket_target("/d/file", "mode=download")) as connection:
            frames, code = connection.receive_all()
        assert (b"".join(frame.payload for frame in frames), code) == (CONTENT, 1000)


@pytest.mark.parametrize(
    ("page", "containing", "around"),
    [("nodes.rst", "upstream", "{}"), ("tls.rst", "@later", "{}")],
)
def test_other_files_for_nginx(tmp_path: Path, page: str, containing: str, around: str) -> None:
    """nginx takes what other pages have for it."""
    command = nginx_with(around.format(block(containing, page)), tmp_path, free_port())
    with running([*command, "-t"], tmp_path) as process:
        assert process.wait(30) == 0, (tmp_path / "output").read_text()
