"""Slow transfers through each front end of a node. Every transfer has its own connection, which costs the most."""

import contextlib
import itertools
import json
import socket
import ssl
import threading
from collections.abc import Iterator
from typing import Any

import paramiko
from h2.settings import SettingCodes
from paramiko.sftp import CMD_READ, int64

from callfs.sftp.packets import MAX_DATA_BYTES
from tests.support.daemon import Daemon, merged
from tests.support.http2 import HTTP2Wire
from tests.support.s3_api import RawS3, s3_address, s3_settings
from tests.support.sftp import Sftp, sftp_address, sftp_settings
from tests.support.slow_transfers import TIMEOUT_SECONDS, SlowTransfers
from tests.support.websocket import WebSocket, websocket_target

DIRECTORY = "/slow"
"""The directory of the files. It must exist."""

_BROWSER_WINDOW_BYTES = 6 << 20
_SFTP_USERS = [f"sftp-{number}" for number in range(4)]
"""One user can have only 64 connections."""


class FrontEnd(SlowTransfers):
    """The slow transfers of one front end of a node that has TLS and the front end's :meth:`settings`."""

    def __init__(self, node: Daemon) -> None:
        super().__init__(node.port, {"Authorization": f"Bearer {node.keys['alice']}"}, node.cert_path)
        self._node = node

    @classmethod
    def settings(cls) -> dict[str, Any]:
        """Return the settings that the node needs. With the default timeouts, it would drop stalled clients."""
        return {"server": {"read_timeout": TIMEOUT_SECONDS, "write_timeout": TIMEOUT_SECONDS}}

    def upload_target(self, name: str) -> str:
        """Return the target for an upload to a file in :data:`DIRECTORY`."""
        return f"/v1/files{DIRECTORY}/{name}"

    def download_target(self, name: str) -> str:
        """Return the target for a download of such a file."""
        return self.upload_target(name)


class SlowHTTP1(FrontEnd):
    """Transfers through the REST API over HTTP/1.1."""


class SlowHTTP2(FrontEnd):
    """Transfers through the REST API over HTTP/2, with the receive window of a browser."""

    def _wire(self) -> HTTP2Wire:
        tls = ssl.create_default_context(cafile=self._node.cert_path)
        return HTTP2Wire(self._node.address, tls, timeout_seconds=TIMEOUT_SECONDS)

    def _upload(self, target: str, content: bytes, pause_seconds: float) -> None:
        headers = self._headers | {"Content-Length": str(len(content))}
        with self._wire() as wire:
            pieces = map(bytes, self._pieces(target, content, pause_seconds))
            assert wire.request("PUT", target, headers, pieces).status == 201

    def _download(self, target: str, content: bytes) -> None:
        with self._wire() as wire:
            wire.connection.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: _BROWSER_WINDOW_BYTES})
            stream_id = wire.begin("GET", target, self._headers)
            self._stall(target)
            assert wire.read(stream_id).body == content


class SlowWebSockets(FrontEnd):
    """Transfers over WebSockets."""

    def upload_target(self, name: str) -> str:
        return f"{DIRECTORY}/{name}"

    def _open(self, path: str, query: str) -> WebSocket:
        return WebSocket(self._node.client(timeout_seconds=TIMEOUT_SECONDS), websocket_target(path, query))

    def _upload(self, target: str, content: bytes, pause_seconds: float) -> None:
        with self._open(target, f"mode=upload&size={len(content)}") as connection:
            for piece in self._pieces(target, content, pause_seconds):
                connection.send(bytes(piece))
            assert connection.receive_all()[1] == 1000

    def _download(self, target: str, content: bytes) -> None:
        with self._open(target, "mode=download") as connection:
            self._stall(target)
            frames, code = connection.receive_all()
            assert code == 1000
            assert b"".join(each.payload for each in frames) == content


class SlowS3(FrontEnd):
    """Transfers through the S3 API."""

    def __init__(self, node: Daemon) -> None:
        super().__init__(node)
        self._port = s3_address(node)[1]

    @classmethod
    def settings(cls) -> dict[str, Any]:
        return s3_settings(super().settings())

    def upload_target(self, name: str) -> str:
        return f"{DIRECTORY}/{name}"

    def _headers_for(self, method: str, target: str) -> dict[str, str]:
        return RawS3(self._node).sign(method, target, headers={"x-amz-content-sha256": "UNSIGNED-PAYLOAD"})


class SlowLinks(FrontEnd):
    """Transfers of visitors, through an upload link and through one link for each download."""

    def __init__(self, node: Daemon) -> None:
        super().__init__(node)
        self._headers = {}
        self._inbox = self._link(DIRECTORY, kind="upload")

    @classmethod
    def settings(cls) -> dict[str, Any]:
        limits = {"download_burst": 1000, "link_generate_burst": 1000}  # all visitors have one address
        return merged(super().settings(), {"limits": limits})

    def _link(self, path: str, **terms: str) -> str:
        order = json.dumps({"path": path, "expiry_seconds": 3600, **terms}).encode()
        with contextlib.closing(self._node.client(timeout_seconds=TIMEOUT_SECONDS)) as client:
            return f"/download/{client.request('POST', '/v1/links/generate', order).json()['token']}"

    def upload_target(self, name: str) -> str:
        return f"{self._inbox}/{name}"

    def download_target(self, name: str) -> str:
        return self._link(f"{DIRECTORY}/{name}")


class _GatedSocket(socket.socket):
    """A socket that is read only while ``gate`` is set. Paramiko's thread would otherwise empty it."""

    gate: threading.Event

    def recv(self, count: int, flags: int = 0, /) -> bytes:
        self.gate.wait()
        return super().recv(count, flags)


class SlowSftp(FrontEnd):
    """Transfers over SFTP. Like OpenSSH, the client sends its requests without waiting for the replies."""

    def __init__(self, node: Daemon) -> None:
        super().__init__(node)
        self._users = itertools.cycle(_SFTP_USERS)
        self._signing_in = threading.Semaphore(16)

    @classmethod
    def settings(cls) -> dict[str, Any]:
        keys = {user: f"the-api-key-of-{user}-in-a-test" for user in _SFTP_USERS}
        return merged(
            super().settings() | sftp_settings(),
            {"auth": {"api_key_users": keys, "admins": ["carol", *_SFTP_USERS]}},
        )

    def upload_target(self, name: str) -> str:
        return f"{DIRECTORY}/{name}"

    @contextlib.contextmanager
    def _session(self) -> Iterator[tuple[Sftp, threading.Event]]:
        """Yield a session, and the gate of its socket."""
        user, connection = next(self._users), _GatedSocket()
        connection.gate = threading.Event()
        connection.gate.set()
        with connection, contextlib.ExitStack() as stack:
            with self._signing_in:
                connection.connect(sftp_address(self._node))
                transport = stack.enter_context(paramiko.Transport(connection))
                transport.connect(username=user, password=self._node.settings["auth"]["api_key_users"][user])
                session = Sftp.from_transport(transport)
            session.get_channel().settimeout(TIMEOUT_SECONDS)
            yield session, connection.gate

    def _upload(self, target: str, content: bytes, pause_seconds: float) -> None:
        with self._session() as (session, _), session.opened(target, "wb") as file:
            file.set_pipelined()
            for piece in self._pieces(target, content, pause_seconds):
                file.write(bytes(piece))

    def _download(self, target: str, content: bytes) -> None:
        with self._session() as (session, gate), session.opened(target, "rb") as file:
            gate.clear()
            requests = {
                offset: session._async_request(type(None), CMD_READ, file.handle, int64(offset), MAX_DATA_BYTES)
                for offset in range(0, len(content), MAX_DATA_BYTES)
            }
            self._stall(target)
            gate.set()
            for offset, number in requests.items():
                assert session._read_response(number)[1].get_string() == content[offset : offset + MAX_DATA_BYTES]


FRONT_ENDS: dict[str, type[FrontEnd]] = {
    "HTTP/1.1": SlowHTTP1,
    "HTTP/2": SlowHTTP2,
    "WebSocket": SlowWebSockets,
    "SFTP": SlowSftp,
    "S3 API": SlowS3,
    "links": SlowLinks,
}
