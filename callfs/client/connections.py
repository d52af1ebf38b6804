"""
An HTTP/1.1 client with a pool of keep-alive connections.

It is built on the standard library, because a small client without dependencies starts quickly and can be installed
anywhere. It handles a response that arrives before the whole request body is sent, and connections that were closed
while idle.

An overloaded server queues large transfers. It neither reads nor answers them until it admits or refuses them, and
does not refuse them while another transfer of the same client moves. The timeout is extended in the same way.
"""

__lazy_modules__ = ["callfs.runtime.tls_client", "ssl"]

import math
import os
import select
import socket
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from io import BufferedIOBase, BufferedReader
from urllib.parse import urlsplit

from callfs.client import calls
from callfs.client.bodies import EMPTY, Body
from callfs.client.errors import ApiError, CallFSError, ConnectionFailed, ConnectionTimedOut, parse_error_response
from callfs.client.wire import InvalidResponse, ResponseReader, decompress, request_head
from callfs.runtime.tls_client import Trust, certificate_advice, client_context, trust_of

MAX_IDLE_SECONDS = 10.0
"""The maximum idle time of a connection that is reused. Servers and proxies close idle connections."""
MUTATION_TIMEOUT_SECONDS = 3600.0
"""The response timeout for requests that change data. A large server-side copy can take a long time."""
MAX_UNQUEUED_BYTES = 256 * 1024
"""The maximum size of a transfer that a server never queues."""
MAX_QUEUED_TIMEOUTS = 60
"""The number of timeouts for which a transfer waits while others move. By default, that is an hour."""

_TRUST_ATTRIBUTE = "_trust"
"""Where a :class:`ConnectionFailed` has the :class:`Trust` of its connection. This is not a public attribute."""
_PROBE_SECONDS = 5.0
_READ_BYTES = 16 * 1024
_TLS_RECORD_BYTES = 16 * 1024
_KEEPALIVE = (("TCP_KEEPIDLE", 20), ("TCP_KEEPINTVL", 10), ("TCP_KEEPCNT", 4))


@dataclass(frozen=True, kw_only=True)
class Request:
    """
    An HTTP request.

    :param target: the path and query, percent-encoded.
    :param repeatable: whether the request may be retried if its outcome is unknown.
    :param wait_seconds: how long the server is asked to hold the request, which extends the response timeout.
    :param is_listing: whether to ask for a compressed response, which :meth:`Response.read` then decodes.
    :param is_download: whether the response is the content of a file, for which the request may be queued.
    :param restarts: whether it is sent again from the start if the connection is cut.
    """

    method: str
    target: str
    headers: Mapping[str, str] = field(default_factory=dict)
    body: Body = EMPTY
    repeatable: bool = False
    wait_seconds: float = 0.0
    is_listing: bool = False
    is_download: bool = False
    restarts: bool = True


class Response:
    """
    An HTTP response whose body is read on demand. The caller must :meth:`close` it.

    :ivar is_large_transfer: whether the request or the response has a body for which a server may queue it.
    """

    def __init__(
        self,
        pool: ConnectionPool,
        connection: socket.socket,
        file: BufferedIOBase,
        reader: ResponseReader,
        request: Request,
    ) -> None:
        self._pool = pool
        self._connection = connection
        self._file = file
        self._reader = reader
        # A file has this header too if it was stored with it.
        self._is_compressed = request.is_listing and reader.headers.get("content-encoding", "").lower() == "gzip"
        self.status = reader.status
        self.reason = reader.reason
        self.headers: Mapping[str, str] = reader.headers
        length = reader.headers.get("content-length", "")
        is_small = length.isdecimal() and int(length) <= MAX_UNQUEUED_BYTES
        self.is_large_transfer = _is_large(request.body) or (request.is_download and not is_small)

    def readinto(self, buffer: memoryview) -> int:
        """
        Read available bytes into a buffer and return their count, or 0 at the end of the body or once it is closed.

        :raises ConnectionFailed: the connection was lost before the end of the body.
        """
        if self._file.closed:
            return 0
        try:
            with _interruptible(self._connection):
                count = self._reader.readinto(buffer)
        except calls.Canceled:
            self._reader.keeps_alive = False
            self.close()
            raise
        except OSError as error:
            self.close()
            raise _connection_lost(error) from error
        if self.is_large_transfer and self.status < HTTPStatus.MULTIPLE_CHOICES:
            self._pool.moved_seconds = time.monotonic()
        return count

    def read(self) -> bytes:
        """
        Read the whole body, which must be small.

        :raises ConnectionFailed: the connection was lost before the end of the body.
        """
        body, buffer = bytearray(), memoryview(bytearray(_READ_BYTES))
        while count := self.readinto(buffer):
            body += buffer[:count]
        self.close()
        try:
            return decompress(bytes(body)) if self._is_compressed else bytes(body)
        except InvalidResponse as error:
            raise CallFSError(f"cannot read the listing from {self._pool.url}: {error}; check the proxy") from error

    def close(self) -> None:
        """Release the connection. It returns to the pool if the response was read completely."""
        if self._file.closed:
            return
        self._file.close()
        if self._reader.is_complete and self._reader.keeps_alive:
            self._pool.release(self._connection)
        else:
            self._connection.close()


class _Stalled(Exception):
    """A transfer that the server may have queued has timed out. ``sent`` is as for ``ConnectionFailed``."""

    def __init__(self, *, sent: bool) -> None:
        self.sent = sent


class ConnectionPool:
    """
    A thread-safe pool of connections to one server.

    :param url: the scheme (``http`` or ``https``), host, port, and any path prefix added by a proxy.
    :param headers: headers to send with every request.
    :param timeout_seconds: the socket timeout. It does not apply while waiting for the response to a change.
    :param tls: the trusted certificates, or ``None`` for the system's trust store.
    :param mutation_timeout_seconds: how long to wait for the response to a change.
    :param address: the host and port to connect to instead of the URL's. The certificate must still match the URL.
    :raises ValueError: ``url`` is invalid.
    """

    def __init__(
        self,
        url: str,
        headers: Mapping[str, str],
        timeout_seconds: float,
        tls: ssl.SSLContext | None = None,
        mutation_timeout_seconds: float = MUTATION_TIMEOUT_SECONDS,
        address: tuple[str, int] | None = None,
    ) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.query or parts.fragment:
            raise ValueError(f"{url} is not a valid server URL; use the form https://files.example:8443")
        if parts.username is not None:
            raise ValueError("the server URL must not contain a user name; pass the API key separately")
        self.url = url.rstrip("/")
        self._prefix = parts.path.rstrip("/")
        self._host = parts.hostname
        self._address = address or (self._host, parts.port or (443 if parts.scheme == "https" else 80))
        self._tls = (tls or client_context()) if parts.scheme == "https" else None
        self._headers = {"Host": _host_header(self._host, parts.port, parts.scheme), **headers}
        self._timeout_seconds = timeout_seconds
        self._mutation_timeout_seconds = mutation_timeout_seconds
        self._idle: list[tuple[float, int, socket.socket]] = []
        """Each idle connection, with the time of its release and the ID of the process that used it."""
        self.has_responded = False
        """Whether the server has responded at least once."""
        self.moved_seconds = -math.inf
        """The last time at which a large transfer has sent or received data."""

    def send(self, request: Request) -> Response:
        """
        Send a request and wait for the response headers.

        :raises ConnectionFailed: no response was received.
        """
        connection = self._take_idle() or self._connect()
        file = connection.makefile("rb")
        try:
            with _interruptible(connection):
                sent_all = self._write_request(connection, file, request)
                waits = 1
                while request.is_download and not _starts_in_time(file):
                    if not self._keeps_waiting(waits):
                        raise _Stalled(sent=True)
                    file.close()  # it cannot be read after a timeout
                    file, waits = connection.makefile("rb"), waits + 1
                reader = self._read_response_head(connection, file, request, sent_all)
        except BaseException as error:
            file.close()
            connection.close()
            if isinstance(error, _Stalled):
                raise self._stall_error(sent=error.sent) from None
            raise
        # A proxy may still be waiting for the rest of the body and would mistake the next request for it.
        reader.keeps_alive &= sent_all
        self.has_responded = True
        return Response(self, connection, file, reader, request)

    @property
    def timeout_seconds(self) -> float:
        """The socket timeout."""
        return self._timeout_seconds

    def with_timeout(self, seconds: float) -> ConnectionPool:
        """Return an empty pool for the same server, with one timeout for all requests."""
        return ConnectionPool(self.url, self._headers, seconds, self._tls, seconds, self._address)

    def probe(self) -> ApiError | None:
        """
        Send a request that is never queued, on a new connection. Return its error response, if any.

        :raises ConnectionFailed: the server has not responded within a few seconds.
        """
        response, body = self.health()
        if response.status < HTTPStatus.MULTIPLE_CHOICES:
            return None
        return parse_error_response(response.status, response.reason, response.headers, body)

    def health(self) -> tuple[Response, bytes]:
        """Like :meth:`probe`, but return the response and its body."""
        timeout_seconds = min(self._timeout_seconds, _PROBE_SECONDS)
        pool = ConnectionPool(self.url, {}, timeout_seconds, self._tls, address=self._address)
        with closing(pool):
            response = pool.send(Request(method="GET", target="/health"))
            body = response.read()
        self.has_responded = True
        return response, body

    def _keeps_waiting(self, waits: int) -> bool:
        """Return whether a transfer that has stalled for a number of timeouts may be queued behind another."""
        return waits < MAX_QUEUED_TIMEOUTS and time.monotonic() - self.moved_seconds < self._timeout_seconds

    def _stall_error(self, *, sent: bool) -> ConnectionTimedOut:
        """Return the error for a stalled transfer. If the server responds to other requests, it is busy."""
        with suppress(ConnectionFailed):
            if (refusal := self.probe()) is None or refusal.is_busy:
                error = ConnectionTimedOut("the server is busy: the transfer timed out while it waited", sent=sent)
                error.is_busy = True
                return error
        return ConnectionTimedOut("the connection was lost before the response was complete: timed out", sent=sent)

    def release(self, connection: socket.socket) -> None:
        """Return a connection to the pool after its response has been read completely."""
        self._idle.append((time.monotonic(), os.getpid(), connection))

    def close(self) -> None:
        """Close all idle connections."""
        with suppress(IndexError):  # another thread can take the last one at any time
            while True:
                self._idle.pop()[-1].close()

    def _take_idle(self) -> socket.socket | None:
        while True:
            try:
                since, pid, connection = self._idle.pop()
            except IndexError:
                return None
            # If an idle connection is readable, the server has closed it. After a fork, the parent still uses it.
            if pid == os.getpid() and time.monotonic() - since < MAX_IDLE_SECONDS and not _readable(connection):
                return connection
            connection.close()

    def _connect(self) -> socket.socket:
        try:
            connection = socket.create_connection(self._address, self._timeout_seconds)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for name, value in _KEEPALIVE:
                if hasattr(socket, name):
                    with suppress(OSError):  # a system may define an option that it lacks
                        connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
            return connection if self._tls is None else _start_tls(connection, self._tls, self._host)
        except OSError as error:
            failure = _failure_class(error)(f"cannot connect to {self.url}: {_reason(error)}", sent=False)
            setattr(failure, _TRUST_ATTRIBUTE, trust_of(self._tls))
            raise failure from error

    def _write_request(self, connection: socket.socket, file: BufferedReader, request: Request) -> bool:
        """Send the request. Return whether the whole body was sent, or false if the server stopped it early."""
        headers, size = {**self._headers, **request.headers}, request.body.size
        if request.is_listing:
            headers["Accept-Encoding"] = "gzip"
        assert size is not None, "a stream is sent in parts of known sizes"
        if size or request.method not in ("GET", "HEAD"):
            headers["Content-Length"] = str(size)
        head = request_head(request.method, self._prefix + request.target, headers)
        chunks = iter(request.body)
        start = head + next(chunks, b"")
        if len(start) == len(head) + size <= _TLS_RECORD_BYTES:
            try:
                connection.sendall(start)
            except OSError as error:
                raise _connection_lost(error) from error
            return True
        connection.setblocking(False)  # to notice a response while the server does not read
        with _corked(connection):
            if not self._send_chunk(connection, file, start):
                return False
        for chunk in chunks:
            if not self._send_chunk(connection, file, chunk):
                return False
            self.moved_seconds = time.monotonic()
        return True

    def _send_chunk(self, connection: socket.socket, file: BufferedReader, chunk: bytes) -> bool:
        """Send one chunk. Return false if the server has rejected the request before the chunk's end."""
        rest, waits, has_waited = memoryview(chunk), 0, True
        try:
            while rest:
                if has_waited and _readable(connection) and _has_response(connection, file):
                    return False
                try:
                    rest, waits, has_waited = rest[connection.send(rest) :], 0, False
                except BlockingIOError, ssl.SSLWantWriteError, ssl.SSLWantReadError:
                    has_waited = True
                    while not _wait_to_send(connection, self._timeout_seconds):
                        if not self._keeps_waiting(waits := waits + 1):
                            raise _Stalled(sent=False) from None
        except OSError:  # the response can still be readable
            return False
        return True

    def _read_response_head(
        self, connection: socket.socket, file: BufferedIOBase, request: Request, sent_all: bool
    ) -> ResponseReader:
        is_read = request.method in ("GET", "HEAD")
        try:
            _set_timeout(
                connection,
                (self._timeout_seconds if is_read else self._mutation_timeout_seconds) + request.wait_seconds,
            )
            reader = ResponseReader(file, request.method)
            _set_timeout(connection, self._timeout_seconds)
        except OSError as error:
            raise _connection_lost(error, sent=sent_all) from error  # an incomplete request is never executed
        return reader


def _is_large(body: Body) -> bool:
    return body.size is None or body.size > MAX_UNQUEUED_BYTES


def _starts_in_time(file: BufferedReader) -> bool:
    """Wait for the first byte of a response, and return false after a timeout."""
    try:
        file.peek(1)
    except OSError as error:
        if isinstance(error, TimeoutError) and error.errno is None:  # otherwise, TCP has given up
            return False
        raise _connection_lost(error) from error
    return True


def _has_response(connection: socket.socket, file: BufferedReader) -> bool:
    """Return whether a readable, non-blocking connection has ended or has a response. Interim ones are skipped."""
    try:
        start = file.peek(1)
        while start.startswith(b"HTTP/1.1 1") and (end := start.find(b"\r\n\r\n")) >= 0:
            file.read(end + 4)
            if not (start := file.peek(1)):
                return _readable(connection)
    except ssl.SSLWantReadError:  # TLS has messages of its own, such as session tickets
        return False
    return True


def _interruptible(connection: socket.socket) -> AbstractContextManager[None]:
    def shut_down() -> None:
        with suppress(OSError):
            # A TLS socket's own method first drops the encryption, while another thread may still be sending.
            socket.socket.shutdown(connection, socket.SHUT_RDWR)

    return calls.interruptible(shut_down)


def _start_tls(connection: socket.socket, tls: ssl.SSLContext, host: str) -> socket.socket:
    secured = tls.wrap_socket(connection, server_hostname=host, do_handshake_on_connect=False)
    try:
        with _interruptible(secured):
            secured.do_handshake()
    except BaseException:
        secured.close()
        raise
    return secured


def _host_header(host: str, port: int | None, scheme: str) -> str:
    """Return the ``Host`` header, which has no IPv6 zone and no default port."""
    name = f"[{host.partition('%')[0]}]" if ":" in host else host.encode("idna").decode()
    return name if port in (None, 443 if scheme == "https" else 80) else f"{name}:{port}"


def _set_timeout(sock: socket.socket, seconds: float) -> None:
    if sock.gettimeout() != seconds:  # each system call hands the interpreter lock to another thread
        sock.settimeout(seconds)


@contextmanager
def _corked(sock: socket.socket) -> Iterator[None]:
    """Let the headers and the first chunk reach the server together, even in several TLS records."""

    def set_cork(is_on: bool) -> None:
        if hasattr(socket, "TCP_CORK"):
            with suppress(OSError):  # sending reports a broken connection
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, is_on)

    set_cork(True)
    yield
    set_cork(False)


def _readable(sock: socket.socket) -> bool:
    if not hasattr(select, "poll"):  # on Windows, whose select() has no limit on the descriptor's number
        return bool(select.select([sock], [], [], 0)[0])
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return bool(poll.poll(0))


def _wait_to_send(sock: socket.socket, seconds: float) -> bool:
    """Wait until a socket is writable or readable, and return false after a timeout."""
    if not hasattr(select, "poll"):
        return any(select.select([sock], [sock], [], seconds))
    poll = select.poll()
    poll.register(sock, select.POLLIN | select.POLLOUT)
    return bool(poll.poll(min(seconds * 1000, 2**31 - 1)))


def _connection_lost(error: Exception, *, sent: bool = True) -> ConnectionFailed:
    reason = str(error) or type(error).__name__
    return _failure_class(error)(f"the connection was lost before the response was complete: {reason}", sent=sent)


def _failure_class(error: Exception) -> type[ConnectionFailed]:
    return ConnectionTimedOut if isinstance(error, TimeoutError) else ConnectionFailed


def advice_on_certificate(error: BaseException, how_to_trust: str) -> str | None:
    """Return the :func:`certificate_advice` for a failed connection, or ``None`` if it had another cause."""
    if not isinstance(error.__cause__, ssl.SSLCertVerificationError):
        return None
    return certificate_advice(error.__cause__, getattr(error, _TRUST_ATTRIBUTE, Trust()), how_to_trust)


def _reason(error: OSError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not trusted: {error.verify_message.rstrip('.')}"
    if isinstance(error, ssl.SSLError) and error.reason in ("WRONG_VERSION_NUMBER", "HTTP_REQUEST"):
        return "it uses plain HTTP; start the URL with http://"
    return str(error)
