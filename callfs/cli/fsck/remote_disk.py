"""
``callfs fsck --serve-disk`` and its client, through which a rebuild of the metadata reaches other nodes' disks.

A daemon cannot run without metadata. This server takes its place, with the same address, certificate and internal
secret. Each method of :class:`callfs.offline.salvage.survey.NodeDisk` is one JSON request.
"""

import hmac
import socket
import ssl
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Annotated, Any

import click
import msgspec

from callfs.auth.printed_guard import is_local
from callfs.cli.connect import connect
from callfs.client.daemon import DaemonFailure
from callfs.config.addresses import tcp_address
from callfs.config.printed_secrets import INTERNAL_SECRET, PRINTED_SECRETS, refusal_text
from callfs.config.schema import Config
from callfs.encryption.keys import Fingerprints
from callfs.errors import KeyUnavailable, StartupError
from callfs.jobs.health.acme import ISSUED_FILE
from callfs.model import Instance
from callfs.offline.reporting import CommandFailed
from callfs.offline.salvage.survey import MAX_READ_BYTES, FoundBlob, LocalDisk
from callfs.runtime.file_status import exists

_ROUTE = "/v1/internal/rebuild"
_MAX_REQUEST_BYTES = 4096
_IDLE_SECONDS = 60.0
_SURVEY_SECONDS = 3600.0
"""The client's timeout. A page of a survey ends only after a whole blob has been read."""


class _Request(msgspec.Struct, frozen=True):
    method: str
    blob_id: Annotated[str, msgspec.Meta(pattern=r"^([0-9a-z]{26})?\Z")] = ""
    store_id: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{32}\Z")] | None = None
    offset: Annotated[int, msgspec.Meta(ge=0, le=2**62)] = 0
    length: Annotated[int, msgspec.Meta(ge=0, le=MAX_READ_BYTES)] = 0


class RemoteDisk:
    """
    The :class:`callfs.offline.salvage.survey.NodeDisk` of the node at a URL.

    :raises CommandFailed: the node is not serving its disk.
    """

    def __init__(self, config: Config, url: str) -> None:
        self._config = config
        self._url = url
        self.instance = self._call(Instance, method="instance")

    def survey(self, after: str, is_wanted: Callable[[str], bool] = bool) -> list[FoundBlob]:
        while page := self._call(list[FoundBlob], method="survey", blob_id=after):
            if wanted := [each for each in page if is_wanted(each.id)]:
                return wanted
            after = page[-1].id
        return []

    def read(self, blob_id: str, offset: int, length: int) -> bytes:
        return self._call(bytes, method="read", blob_id=blob_id, offset=offset, length=length)

    def fingerprints(self) -> Fingerprints:
        return dict(self._call(list[tuple[int, str]], method="fingerprints"))

    def adopt(self, store_id: str) -> None:
        self._call(type(None), method="adopt", store_id=store_id)

    def finish(self) -> None:
        self._call(type(None), method="finish")

    def _call[T](self, result: type[T], **request: Any) -> T:
        try:
            return msgspec.convert(connect(self._config, self._url, _SURVEY_SECONDS).post(_ROUTE, request), result)
        except (DaemonFailure, msgspec.ValidationError) as error:
            raise CommandFailed(
                f"cannot use the disk of the node at {self._url}, which must run 'callfs fsck --serve-disk' "
                f"instead of its daemon: {error}"
            ) from error


def serve_disk(config: Config, disk: LocalDisk) -> None:
    """
    Serve a disk until a rebuild has finished. This call blocks.

    :raises CommandFailed: the configured address or certificate is unusable.
    """
    accepted = [f"Bearer {secret.reveal()}".encode() for secret in config.auth.internal_proxy_secret]
    printed = [f"Bearer {secret}".encode() for secret in PRINTED_SECRETS]
    finished = threading.Event()

    class Handler(BaseHTTPRequestHandler):
        timeout = _IDLE_SECONDS

        def do_POST(self) -> None:
            given = self.headers.get("Authorization", "").encode(errors="replace")
            length = self.headers.get("Content-Length", "")
            body = self.rfile.read(min(int(length), _MAX_REQUEST_BYTES)) if length.isdecimal() else b""
            if not any(hmac.compare_digest(given, each) for each in accepted):
                self._send(401, {"code": "AUTHENTICATION_FAILED", "message": "the internal secret is required"})
            elif given in printed and not is_local(self.client_address[0], map(str.lower, self.headers)):
                self._send(401, {"code": "AUTHENTICATION_FAILED", "message": refusal_text(INTERNAL_SECRET)})
            elif self.path != _ROUTE:
                self._send(503, {"code": "SERVICE_UNAVAILABLE", "message": "this node's metadata is being rebuilt"})
            else:
                self._send(*_execute(disk, body))
            if disk.is_finished:
                finished.set()

        def _send(self, status: int, result: object) -> None:
            body = msgspec.json.encode(result)
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_arguments: Any, **_options: Any) -> None:
            """Stay silent, because clients and health checks keep trying the daemon's address."""

    with _Server(_listen(config), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True).start()
        click.echo(f"Waiting for 'callfs fsck --rebuild-metadata --node {config.advertise_url}' on another node.")
        finished.wait()
        server.shutdown()


def _execute(disk: LocalDisk, body: bytes) -> tuple[int, object]:
    try:
        request = msgspec.json.decode(body, type=_Request)
        methods: dict[str, Callable[[], object]] = {
            "instance": lambda: disk.instance,
            "survey": lambda: disk.survey(request.blob_id),
            "read": lambda: disk.read(request.blob_id, request.offset, request.length),
            "fingerprints": lambda: list(disk.fingerprints().items()),
            "finish": disk.finish,
        }
        if (store_id := request.store_id) is not None:
            methods["adopt"] = lambda: disk.adopt(store_id)
        if request.method not in methods:
            raise msgspec.DecodeError("unknown method or missing argument")
        return 200, methods[request.method]()
    except msgspec.DecodeError as error:
        return 400, {"code": "BAD_REQUEST", "message": f"{error}; use the same version of CallFS on all nodes"}
    except (OSError, StartupError, KeyUnavailable) as error:
        return 500, {"code": "INTERNAL_ERROR", "message": str(error)}


class _Server(ThreadingHTTPServer):
    """An HTTP server on a socket that is already listening."""

    def __init__(self, listener: socket.socket, handler: type[BaseHTTPRequestHandler]) -> None:
        super().__init__(("", 0), handler, bind_and_activate=False)
        self.socket.close()
        self.socket = listener

    def handle_error(self, *_arguments: Any, **_options: Any) -> None:
        """Ignore broken connections. The client reports them."""


def _listen(config: Config) -> socket.socket:
    server = config.server
    address = tcp_address(server.listen_addr)
    if address is None:
        raise CommandFailed("server.listen_addr is not a TCP address; set it to HOST:PORT for this command")
    is_dual = not address.host and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if is_dual or ":" in address.host else socket.AF_INET
    try:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        if config.acme_path is not None:
            issued = config.acme_path / ISSUED_FILE
            context.load_cert_chain(issued if exists(issued) else str(config.local_cert_file))
        elif config.tls:
            context.load_cert_chain(str(server.cert_file), server.key_file)
        listener = socket.create_server((address.host, address.port), family=family, dualstack_ipv6=is_dual)
    except OSError as error:
        raise CommandFailed(f"cannot serve on {server.listen_addr} as the daemon does: {error}") from error
    # The handshake happens in the connection's thread, so a stalled client blocks no other.
    return (
        context.wrap_socket(listener, server_side=True, do_handshake_on_connect=False) if config.tls else listener
    )
