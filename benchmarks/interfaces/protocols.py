"""
Clients of the HTTP interfaces, which send one request at a time.

Signatures and masks are computed before the timing starts, so that the server dominates the measurement.
"""

import json
import os
import re
import struct
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from autobahn.websocket.xormasker import create_xor_masker

from benchmarks.clients import UnexpectedResponse
from benchmarks.figures import MIB
from benchmarks.interfaces.base import Files, Interface
from benchmarks.servers import Server, server_of
from tests.support import tus
from tests.support.s3_api import RawS3, s3_address

_TEXT, _BINARY, _CLOSE, _FINAL, _MASKED = 0x1, 0x2, 0x8, 0x80, 0x80
_NORMAL_CLOSURE = struct.pack("!H", 1000)
_UPGRADE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
}


class Request(NamedTuple):
    """A request, without the headers that :class:`Connection` adds."""

    method: str
    target: str
    headers: Mapping[str, str] = frozendict()
    body: bytes = b""


class Connection:
    """An HTTP/1.1 connection. It reconnects after ``Connection: close``, with which a node moves it to a worker."""

    def __init__(self, server: Server, host: str = "x") -> None:
        self._server = server
        self._host = host
        self._connect()

    def _connect(self) -> None:
        self.socket = self._server.connect()
        self.reader = self.socket.makefile("rb")

    def close(self) -> None:
        """Close the socket."""
        self.reader.close()
        self.socket.close()

    def send(self, request: Request) -> tuple[dict[str, str], bytes]:
        """
        Send a request, and return the response's headers, with names in lower case, and its body.

        :raises UnexpectedResponse: the status is 300 or more.
        """
        lines = "".join(f"{name}: {value}\r\n" for name, value in request.headers.items())
        lines += f"Content-Length: {len(request.body)}\r\n"
        head = self._server.head(request.method, request.target, lines, self._host)
        for data in (head, request.body) if len(request.body) > MIB else (head + request.body,):
            self.socket.sendall(data)
        status, headers = self.reader.readline(), {}
        while line := self.reader.readline().strip():
            name, _, value = line.decode().partition(": ")
            headers[name.lower()] = value
        if "transfer-encoding" in headers:
            body = b"".join(iter(self._read_chunk, b""))
        else:
            body = self.reader.read(int(headers.get("content-length", 0)))
        if not status.startswith((b"HTTP/1.1 1", b"HTTP/1.1 2")):
            raise UnexpectedResponse(f"{request.method} {request.target}: {status!r} {body!r}")
        if headers.get("connection") == "close":
            self.close()
            self._connect()
        return headers, body

    def _read_chunk(self) -> bytes:
        chunk = self.reader.read(int(self.reader.readline(), 16))
        self.reader.readline()
        return chunk


class _Http(Interface):
    """An interface that needs one request for each file."""

    prefix: str

    def _connect(self) -> Connection:
        return Connection(server_of(self.node))

    def _send_all(self, requests: Iterable[Request]) -> list[bytes]:
        prepared, connection = list(requests), self._connect()
        try:
            with self.stopwatch.running():
                return [connection.send(request)[1] for request in prepared]
        finally:
            connection.close()

    def store(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._send_all(
            Request("PUT", f"{self.prefix}{directory}/{name}", body=content)
            for name, content in files.contents.items()
        )

    def read(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        files.check_contents(
            self._send_all(Request("GET", f"{self.prefix}{directory}/{name}") for name in files.contents)
        )

    def delete(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._send_all(Request("DELETE", f"{self.prefix}{directory}/{name}") for name in files.contents)


class Rest(_Http):
    """The REST API."""

    prefix = "/v1/files"

    def list(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        (page,) = self._send_all([Request("GET", f"/v1/directories{directory}?limit=1000")])
        files.check_names(item["name"] for item in json.loads(page)["items"])

    def copy(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._send_all(
            Request("PUT", f"{self.prefix}{directory}-copy/{name}?copy_from={directory}/{name}")
            for name in files.contents
        )


class WebDav(_Http):
    """WebDAV."""

    prefix = "/dav"

    def list(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        (page,) = self._send_all([Request("PROPFIND", f"/dav{directory}/", {"Depth": "1"})])
        files.check_names(re.findall(r"<D:href>([^<]*[^/<])</", page.decode()))

    def copy(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._send_all(
            Request("COPY", f"/dav{directory}/{name}", {"Destination": f"/dav{directory}-copy/{name}"})
            for name in files.contents
        )


class S3(_Http):
    """The S3 API, with unsigned payloads and no multipart uploads. A directory's first segment is the bucket."""

    prefix = ""

    def _connect(self) -> Connection:
        host, port = s3_address(self.node)
        return Connection(Server(port, host=host), f"{host}:{port}")

    def _send_all(self, requests: Iterable[Request]) -> list[bytes]:
        return super()._send_all(map(self._sign, requests))

    def _sign(self, request: Request) -> Request:
        headers = {**request.headers, "x-amz-content-sha256": "UNSIGNED-PAYLOAD"}
        return request._replace(headers=RawS3(self.node).sign(request.method, request.target, headers=headers))

    def list(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        _, bucket, name = directory.split("/")
        (page,) = self._send_all([Request("GET", f"/{bucket}?delimiter=%2F&list-type=2&prefix={name}%2F")])
        files.check_names(re.findall(r"<Key>([^<]*[^/<])</", page.decode()))

    def copy(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        self._send_all(
            Request("PUT", f"{directory}-copy/{name}", {"x-amz-copy-source": f"{directory}/{name}"})
            for name in files.contents
        )


class Tus(Interface):
    """tus with a POST and one PATCH for each file, which is the default of tus-js-client and Uppy."""

    def store(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        connection = Connection(server_of(self.node))
        self.callback(connection.close)
        with self.stopwatch.running():
            for name, content in files.contents.items():
                metadata = tus.said({"path": f"{directory}/{name}"})
                headers = {**tus.VERSION, "Upload-Length": str(len(content)), "Upload-Metadata": metadata}
                self._upload(connection, headers, content)

    def _upload(self, connection: Connection, headers: dict[str, str], content: bytes) -> None:
        created, _ = connection.send(Request("POST", tus.UPLOADS, headers))
        headers = {**tus.VERSION, **tus.BYTES, "Upload-Offset": "0"}
        connection.send(Request("PATCH", created["location"], headers, content))


class TusInOneRequest(Tus):
    """tus with the extension creation-with-upload."""

    def _upload(self, connection: Connection, headers: dict[str, str], content: bytes) -> None:
        connection.send(Request("POST", tus.UPLOADS, headers | tus.BYTES, content))


class WebSocket(Interface):
    """The WebSocket, which needs a connection for each file. Uploads have messages of 1 MiB, as in the manual."""

    def store(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        frames = {
            name: [_frame(_BINARY, content[at : at + MIB]) for at in range(0, len(content), MIB)]
            for name, content in files.contents.items()
        }
        with self.stopwatch.running():
            for name, content in files.contents.items():
                self._transfer(f"{directory}/{name}?mode=upload&size={len(content)}", frames[name])

    def read(self, files: Files, directory: str) -> None:
        """See :class:`Interface`."""
        buffers = {name: bytearray(content) for name, content in files.contents.items()}
        for buffer in buffers.values():
            buffer.reverse()  # its pages are mapped, but its content is wrong
        with self.stopwatch.running():
            for name, buffer in buffers.items():
                self._transfer(f"{directory}/{name}", (), buffer)
        files.check_contents(map(bytes, buffers.values()))

    def _transfer(self, target: str, frames: Sequence[bytes], buffer: bytearray | None = None) -> None:
        """Send frames, then receive binary messages into a buffer until the server closes the WebSocket."""
        connection, rest = Connection(server_of(self.node)), memoryview(buffer or bytearray())
        try:
            connection.send(Request("GET", f"/v1/files/ws{target}", _UPGRADE))
            for frame in frames:
                connection.socket.sendall(frame)
            while True:
                first, length = connection.reader.read(2)
                if length > 125:
                    length = int.from_bytes(connection.reader.read(2 if length == 126 else 8))
                if first == _FINAL | _BINARY:
                    rest = rest[connection.reader.readinto(rest[:length]) :]
                    continue
                payload = connection.reader.read(length)
                if first == _FINAL | _CLOSE and payload.startswith(_NORMAL_CLOSURE):
                    connection.socket.sendall(_frame(_CLOSE, _NORMAL_CLOSURE))
                    return
                if first != _FINAL | _TEXT:
                    raise UnexpectedResponse(f"the WebSocket for {target} sent {payload!r}")
        finally:
            connection.close()


def _frame(opcode: int, payload: bytes) -> bytes:
    """Return a client's message as one frame."""
    if len(payload) < 126:
        length = struct.pack("!B", _MASKED | len(payload))
    elif len(payload) < 1 << 16:
        length = struct.pack("!BH", _MASKED | 126, len(payload))
    else:
        length = struct.pack("!BQ", _MASKED | 127, len(payload))
    mask = os.urandom(4)
    masked: bytes = create_xor_masker(mask, len(payload)).process(payload)
    return bytes([_FINAL | opcode]) + length + mask + masked
