"""Low-overhead HTTP clients. They use raw sockets so that the server dominates the measurement."""

import contextlib
import mmap
import re
import select
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from benchmarks.servers import Server

CONNECTIONS = 32
_BUFFER_BYTES = 1 << 20
_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)\r\n", re.IGNORECASE)
_HEAD_END = b"\r\n\r\n"


class UnexpectedResponse(Exception):
    """A server rejected a benchmark request or sent an incomplete response."""


def send_request(server: Server, method: str, target: str, body: bytes = b"", headers: str = "") -> bytes:
    """
    Send one request on a new connection and return the response body.

    :param headers: additional header lines, each terminated by CRLF.
    :raises UnexpectedResponse: the status is not 2xx.
    """
    with server.connect() as connection:
        extra_headers = f"Content-Length: {len(body)}\r\nConnection: close\r\n{headers}"
        connection.sendall(server.head(method, target, extra_headers) + body)
        chunks = []
        while chunk := connection.recv(_BUFFER_BYTES):
            chunks.append(chunk)
    head, _, content = b"".join(chunks).partition(_HEAD_END)
    if not head.startswith(b"HTTP/1.1 2"):
        raise UnexpectedResponse(f"{method} {target}: {head!r}")
    return content


def send_requests(server: Server, requests: Iterator[bytes]) -> None:
    """
    Send complete requests one after another on one connection.

    :raises UnexpectedResponse: a status is not 2xx.
    """
    with contextlib.closing(_Connection(server)) as connection:
        for request in requests:
            connection.send(request)
            while not connection.receive():
                pass


def download(server: Server, target: str, size: int) -> float:
    """Download a file and return the throughput in bytes per second."""
    buffer = mmap.mmap(-1, _BUFFER_BYTES)  # the kernel copies into unaligned memory much more slowly on some CPUs
    with server.connect() as connection:
        started = time.perf_counter()
        connection.sendall(server.head("GET", target, "Connection: close\r\n"))
        received = 0
        while count := connection.recv_into(buffer):
            received += count
        elapsed = time.perf_counter() - started
    if received < size:
        raise UnexpectedResponse(f"received only {received} bytes from {target}")
    return size / elapsed


def upload(server: Server, target: str, source: Path, headers: str = "") -> float:
    """
    Upload a file and return the throughput in bytes per second.

    The file is sent from the page cache with ``sendfile``. The timing ends when the response arrives.
    """
    size = source.stat().st_size
    with server.connect() as connection, source.open("rb") as file:
        started = time.perf_counter()
        connection.sendall(server.head("PUT", target, f"Content-Length: {size}\r\nConnection: close\r\n{headers}"))
        connection.sendfile(file)
        response = connection.recv(65536)
        elapsed = time.perf_counter() - started
    if not response.startswith(b"HTTP/1.1 20"):
        raise UnexpectedResponse(f"upload to {target}: {response!r}")
    return size / elapsed


def request_rate(server: Server, requests: Iterator[bytes], seconds: float) -> float:
    """
    Return the requests per second over 32 keep-alive connections, each with one request in flight.

    :param requests: complete requests, including their bodies. The iterator must not run out.
    :raises UnexpectedResponse: a status is not 2xx.
    """
    with contextlib.ExitStack() as stack:
        poll = stack.enter_context(select.epoll())
        connections: dict[int, _Connection] = {}

        def watch(connection: _Connection) -> None:
            connections[connection.socket.fileno()] = connection
            poll.register(connection.socket, select.EPOLLIN)

        for _ in range(CONNECTIONS):
            stack.enter_context(contextlib.closing(_Connection(server, watch))).send(next(requests))
        started = time.perf_counter()
        responses = 0
        while time.perf_counter() - started < seconds:
            for descriptor, _ in poll.poll():
                connection = connections[descriptor]
                if connection.receive():
                    responses += 1
                    connection.send(next(requests))
        return responses / (time.perf_counter() - started)


class _Connection:
    """
    A keep-alive connection. It reconnects after ``Connection: close``, with which a node moves it to a worker.

    :param on_connect: called with this object whenever it has a new socket.
    """

    def __init__(self, server: Server, on_connect: Callable[[_Connection], None] = lambda _: None) -> None:
        self._server = server
        self._on_connect = on_connect
        self._data = b""
        self._connect()

    def _connect(self) -> None:
        self.socket = self._server.connect()
        self._must_close = False
        self._on_connect(self)

    def close(self) -> None:
        """Close the current socket."""
        self.socket.close()

    def send(self, request: bytes) -> None:
        """Send a complete request."""
        if self._must_close:
            self.close()
            self._connect()
        self.socket.sendall(request)

    def receive(self) -> bool:
        """Read the available data and return whether the response is complete."""
        chunk = self.socket.recv(65536)
        if not chunk:
            raise UnexpectedResponse("the server closed the connection")
        self._data += chunk
        head_size = self._data.find(_HEAD_END) + len(_HEAD_END)
        if head_size < len(_HEAD_END):
            return False
        length = _LENGTH.search(self._data, 0, head_size)
        if len(self._data) < head_size + (int(length[1]) if length else 0):
            return False
        if not self._data.startswith(b"HTTP/1.1 2"):
            raise UnexpectedResponse(repr(self._data))
        self._must_close = self._data.find(b"\r\nConnection: close\r\n", 0, head_size) >= 0
        self._data = b""
        return True
