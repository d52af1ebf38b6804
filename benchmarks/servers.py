"""Starts the daemon, nginx and other servers, each as a separate process on loopback."""

import contextlib
import os
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from tests.support.cluster import running_cluster
from tests.support.daemon import Daemon
from tests.support.forking import die_with_parent
from tests.support.ports import free_port

USER = "alice"
_START_TIMEOUT_SECONDS = 10
_STOP_TIMEOUT_SECONDS = 2

_NGINX = """\
{module}
daemon off; worker_processes auto; pid {folder}/nginx.pid; error_log {folder}/nginx.log;
{user}
events {{ worker_connections 512; }}
http {{
  access_log off; sendfile on; tcp_nopush on; client_max_body_size 0; keepalive_requests 100000000;
  ssl_protocols TLSv1.2 TLSv1.3;
  client_body_temp_path {folder}/nginx-body; proxy_temp_path {folder}/nginx-proxy;
  fastcgi_temp_path {folder}/nginx-fastcgi; uwsgi_temp_path {folder}/nginx-uwsgi;
  scgi_temp_path {folder}/nginx-scgi;
  server {{ listen 127.0.0.1:{port}{tls}; root {folder}/nginx-files; dav_methods PUT DELETE; {more} }}
}}
"""


class Server:
    """
    The address of a server, with the headers to send to it.

    :param headers: header lines included in every request.
    :param host: an address of this machine.
    """

    def __init__(self, port: int, headers: str = "", host: str = "127.0.0.1") -> None:
        self.port = port
        self.host = host
        self._headers = headers

    def connect(self) -> socket.socket:
        """Open a connection to the server."""
        connection = socket.create_connection((self.host, self.port))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return connection

    def head(self, method: str, target: str, extra_headers: str = "", host: str = "x") -> bytes:
        """
        Return the request line and headers of a request.

        :param extra_headers: additional header lines, each terminated by CRLF.
        """
        return f"{method} {target} HTTP/1.1\r\nHost: {host}\r\n{self._headers}{extra_headers}\r\n".encode()


@contextlib.contextmanager
def daemon(
    directory: Path, settings: dict[str, Any] | None = None, environment: dict[str, str] | None = None
) -> Iterator[tuple[Daemon, Server]]:
    """Run a daemon in a new directory and yield it with its :class:`Server`. The daemon can be restarted."""
    directory.mkdir()
    node = Daemon(directory, settings, fresh=True, environment=environment)
    node.start()
    try:
        yield node, server_of(node)
    finally:
        node.close()


@contextlib.contextmanager
def two_nodes(directory: Path) -> Iterator[list[tuple[Daemon, Server]]]:
    """Run two daemons that have separate data directories and share their metadata in a Redis server."""
    directory.mkdir()
    with running_cluster(directory, "redis", nodes=2) as cluster:
        cluster.nodes[0].keep_single_copies()
        for node in cluster.nodes:
            # Measure a node started as an operator would start it, not one forked with all modules imported.
            node.fresh = True
            node.restart()
        yield [(node, server_of(node)) for node in cluster.nodes]


def server_of(node: Daemon) -> Server:
    """Return a :class:`Server` that authenticates to the daemon as a regular user."""
    return Server(node.port, f"Authorization: Bearer {node.keys[USER]}\r\n", node.host)


@contextlib.contextmanager
def nginx(
    directory: Path, certificate: tuple[Path, Path] | None = None, *, propfind: bool = False
) -> Iterator[Server]:
    """
    Run nginx with one worker per core. It serves its own directory with WebDAV enabled.

    :param certificate: the certificate and its key. Without them nginx serves plain HTTP.
    :param propfind: whether to also handle PROPFIND, using the dav-ext module.
    """
    (directory / "nginx-files").mkdir(parents=True)
    port = free_port()
    user = "user root;" if os.geteuid() == 0 else ""
    configuration = directory / "nginx.conf"
    tls = (
        "" if certificate is None else " ssl http2; ssl_certificate {}; ssl_certificate_key {}".format(*certificate)
    )
    module = "load_module modules/ngx_http_dav_ext_module.so;" if propfind else ""
    more = "dav_ext_methods PROPFIND OPTIONS;" if propfind else ""
    configuration.write_text(
        _NGINX.format(folder=directory, port=port, user=user, tls=tls, module=module, more=more)
    )
    with process("nginx", "-e", str(directory / "nginx.log"), "-c", str(configuration), port=port) as (_, server):
        yield server


@contextlib.contextmanager
def process(*command: str, port: int, environment: Mapping[str, str] | None = None) -> Iterator[tuple[int, Server]]:
    """Run a server process for the duration of the ``with`` block, and yield its ID and address."""
    quiet = subprocess.DEVNULL
    child = subprocess.Popen(command, preexec_fn=die_with_parent, stdout=quiet, stderr=quiet, env=environment)
    server = Server(port)
    try:
        deadline = time.monotonic() + _START_TIMEOUT_SECONDS
        while not _is_listening(server):
            if time.monotonic() > deadline or child.poll() is not None:
                raise SystemExit(f"{command[0]} failed to start")
            time.sleep(0.05)
        yield child.pid, server
    finally:
        child.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            child.wait(_STOP_TIMEOUT_SECONDS)
        child.kill()
        child.wait()


def _is_listening(server: Server) -> bool:
    try:
        server.connect().close()
    except OSError:
        return False
    return True
