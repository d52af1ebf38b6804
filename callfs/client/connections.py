"""
An HTTP/1.1 client with a pool of keep-alive connections.

It is built on the standard library, because a small client without dependencies starts quickly and can be installed
anywhere. This module handles the cases that ``http.client`` leaves to its callers: a response that arrives before
the whole request body is sent, connections that were closed while idle, and truncated response bodies.
"""

from __future__ import annotations

import http.client
import select
import socket
import ssl
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

from callfs.client.bodies import EMPTY, Body
from callfs.client.errors import ConnectionFailed

MAX_IDLE_SECONDS = 10.0
"""The maximum idle time of a connection that is reused. Servers and proxies close idle connections."""
MUTATION_TIMEOUT_SECONDS = 3600.0
"""The response timeout for requests that change data. A large server-side copy can take a long time."""

_KEEPALIVE = (("TCP_KEEPIDLE", 20), ("TCP_KEEPINTVL", 10), ("TCP_KEEPCNT", 4))


@dataclass(frozen=True, kw_only=True)
class Request:
    """
    An HTTP request.

    :param target: the path and query, percent-encoded.
    :param repeatable: whether the request may be retried if its outcome is unknown.
    :param wait_seconds: how long the server is asked to hold the request, which extends the response timeout.
    """

    method: str
    target: str
    headers: Mapping[str, str] = field(default_factory=dict)
    body: Body = EMPTY
    repeatable: bool = False
    wait_seconds: float = 0.0


class _Headers(dict[str, str]):
    """A header mapping with case-insensitive names."""

    def __init__(self, headers: Iterable[tuple[str, str]]) -> None:
        super().__init__((name.lower(), value) for name, value in headers)

    def __getitem__(self, name: str) -> str:
        return super().__getitem__(name.lower())

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and super().__contains__(name.lower())

    def get(self, name: str, default: Any = None) -> Any:
        """Return a header's value, or the default."""
        return super().get(name.lower(), default)


class Response:
    """An HTTP response whose body is read on demand. The caller must :meth:`close` it."""

    def __init__(
        self, pool: ConnectionPool, connection: http.client.HTTPConnection, response: http.client.HTTPResponse
    ) -> None:
        self._pool = pool
        self._connection: http.client.HTTPConnection | None = connection
        self._response = response
        self._remaining = response.length
        self.status = response.status
        self.reason = response.reason
        self.headers: Mapping[str, str] = _Headers(response.getheaders())

    def readinto(self, buffer: memoryview) -> int:
        """
        Read available bytes into a buffer and return their count, or 0 at the end of the body.

        :raises ConnectionFailed: the connection was lost before the end of the body.
        """
        try:
            count = self._response.readinto(buffer)
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise _connection_lost(error) from error
        if self._remaining is not None:
            self._remaining -= count
            if not count and self._remaining and len(buffer):
                self.close()
                raise ConnectionFailed("the connection was lost in the middle of the response", sent=True)
        return count

    def read(self) -> bytes:
        """
        Read the whole body, which must be small.

        :raises ConnectionFailed: the connection was lost before the end of the body.
        """
        try:
            body = self._response.read()
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise _connection_lost(error) from error
        self.close()
        return body

    def close(self) -> None:
        """Release the connection. It returns to the pool if the response was read completely."""
        connection, self._connection = self._connection, None
        if connection is None:
            return
        if self._response.length == 0:
            # http.client marks an empty response as complete only after a non-zero-length read.
            self._response.read()
        if self._response.isclosed() and not self._response.will_close:
            self._pool.release(connection)
        else:
            self._response.close()
            connection.close()


class ConnectionPool:
    """
    A thread-safe pool of connections to one server.

    :param url: the scheme (``http`` or ``https``), host, port, and any path prefix added by a proxy.
    :param headers: headers to send with every request.
    :param timeout_seconds: the socket timeout. It does not apply while waiting for the response to a change.
    :param tls: the trusted certificates, or ``None`` for the system's trust store.
    :param mutation_timeout_seconds: how long to wait for the response to a change.
    :raises ValueError: ``url`` is invalid.
    """

    def __init__(
        self,
        url: str,
        headers: Mapping[str, str],
        timeout_seconds: float,
        tls: ssl.SSLContext | None = None,
        mutation_timeout_seconds: float = MUTATION_TIMEOUT_SECONDS,
    ) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.query or parts.fragment:
            raise ValueError(f"{url} is not a valid server URL; use the form https://files.example:8443")
        if parts.username is not None:
            raise ValueError("the server URL must not contain a user name; pass the API key separately")
        self.url = url.rstrip("/")
        self._prefix = parts.path.rstrip("/")
        self._host, self._port = parts.hostname, parts.port
        self._tls = (tls or ssl.create_default_context()) if parts.scheme == "https" else None
        self._headers = dict(headers)
        self._timeout_seconds = timeout_seconds
        self._mutation_timeout_seconds = mutation_timeout_seconds
        self._idle: list[tuple[float, http.client.HTTPConnection]] = []
        self.has_responded = False
        """Whether the server has responded at least once."""

    def send(self, request: Request) -> Response:
        """
        Send a request and wait for the response headers.

        :raises ConnectionFailed: no response was received.
        """
        # A body that can be sent only once gets a new connection, because the server may have closed an idle one.
        connection = (self._take_idle() if request.body.repeatable else None) or self._connect()
        try:
            sent_all = self._write_request(connection, request)
            response = self._read_response_head(connection, request)
            if not sent_all:
                # A proxy may still be waiting for the rest of the body and would mistake the next request for it.
                response.will_close = True
        except BaseException:
            connection.close()
            raise
        self.has_responded = True
        return Response(self, connection, response)

    def release(self, connection: http.client.HTTPConnection) -> None:
        """Return a connection to the pool after its response has been read completely."""
        self._idle.append((time.monotonic(), connection))

    def close(self) -> None:
        """Close all idle connections."""
        while self._idle:
            self._idle.pop()[1].close()

    def _take_idle(self) -> http.client.HTTPConnection | None:
        while True:
            try:
                since, connection = self._idle.pop()
            except IndexError:
                return None
            # If an idle connection is readable, the server has closed it.
            if time.monotonic() - since < MAX_IDLE_SECONDS and not _readable(connection.sock):
                return connection
            connection.close()

    def _connect(self) -> http.client.HTTPConnection:
        if self._tls is None:
            connection = http.client.HTTPConnection(self._host, self._port, timeout=self._timeout_seconds)
        else:
            connection = http.client.HTTPSConnection(
                self._host, self._port, timeout=self._timeout_seconds, context=self._tls
            )
        try:
            connection.connect()
        except OSError as error:
            connection.close()
            raise ConnectionFailed(f"cannot connect to {self.url}: {_reason(error)}", sent=False) from error
        connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _KEEPALIVE:
            if hasattr(socket, name):
                connection.sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
        return connection

    def _write_request(self, connection: http.client.HTTPConnection, request: Request) -> bool:
        """Send the request. Return whether the whole body was sent, or false if the server stopped it early."""
        connection.putrequest(request.method, self._prefix + request.target, skip_accept_encoding=True)
        for name, value in {**self._headers, **request.headers}.items():
            connection.putheader(name, value)
        size = request.body.size
        if size is None:
            connection.putheader("Transfer-Encoding", "chunked")
        elif size or request.method not in ("GET", "HEAD"):
            connection.putheader("Content-Length", str(size))
        chunks = iter(request.body)
        first = next(chunks, b"")
        try:
            _set_cork(connection.sock, True)
            connection.endheaders(_frame(first, size))
            _set_cork(connection.sock, False)
        except OSError as error:
            raise _connection_lost(error) from error
        for chunk in chunks:
            if not self._send_chunk(connection, _frame(chunk, size)):
                return False
        return size is not None or self._send_chunk(connection, b"0\r\n\r\n")

    def _send_chunk(self, connection: http.client.HTTPConnection, chunk: bytes) -> bool:
        """Send one chunk. Return whether to continue, since the server may already have rejected the request."""
        # With TLS, a readable socket does not imply a response, so a rejection is detected when the connection
        # closes.
        if self._tls is None and _readable(connection.sock):
            return False
        try:
            connection.send(chunk)
        except OSError:
            return False
        return True

    def _read_response_head(
        self, connection: http.client.HTTPConnection, request: Request
    ) -> http.client.HTTPResponse:
        sock = connection.sock
        try:
            is_read = request.method in ("GET", "HEAD")
            sock.settimeout(
                self._timeout_seconds + request.wait_seconds if is_read else self._mutation_timeout_seconds
            )
            response = connection.getresponse()
            sock.settimeout(self._timeout_seconds)
        except (OSError, http.client.HTTPException) as error:
            raise _connection_lost(error) from error
        return response


def _set_cork(sock: socket.socket, enabled: bool) -> None:
    """Set ``TCP_CORK``, if available, so that the headers and the first chunk reach the server in one packet."""
    if hasattr(socket, "TCP_CORK"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, enabled)


def _frame(chunk: bytes, size: int | None) -> bytes:
    """Apply chunked transfer encoding to a chunk if the size of the body is unknown."""
    if size is not None or not chunk:
        return chunk
    return b"%x\r\n%b\r\n" % (len(chunk), chunk)


def _readable(sock: socket.socket) -> bool:
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return bool(poll.poll(0))


def _connection_lost(error: Exception) -> ConnectionFailed:
    reason = str(error) or type(error).__name__
    return ConnectionFailed(f"the connection was lost before the response was complete: {reason}", sent=True)


def _reason(error: OSError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not trusted: {error.verify_message}"
    if isinstance(error, ssl.SSLError) and error.reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"):
        return "it uses plain HTTP; start the URL with http://"
    return str(error)
