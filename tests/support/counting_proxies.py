"""
Proxies on loopback that record the requests to PostgreSQL or a bucket, and can delay them. Neither supports TLS.

Each proxy has its own thread, so it works with blocking code and with a reactor. For example::

    with closing(SqlProxy(server.port)) as proxy:
        ...  # connect to proxy.dsn(server.new_schema())
        with proxy.recording() as round_trips:
            client.stored("/file")
        assert len(round_trips) == 4, round_trips
"""

import asyncio
import re
import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Protocol

from psycopg.conninfo import make_conninfo

from tests.support.waiting import eventually

_HOST = "127.0.0.1"
_BLOCK_BYTES = 256 * 1024
_READY_OUTSIDE_TRANSACTION = b"Z\0\0\0\x05I"
_CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)


class _Parser(Protocol):
    """An observer of one connection. Data arrives in pieces of any size."""

    def from_client(self, data: bytes) -> None: ...

    def from_server(self, data: bytes) -> None: ...


class _Proxy[T](ABC):
    """
    A TCP proxy that keeps a record of each request.

    :ivar delay_seconds: the latency that is added to each round trip. Pipelined requests wait concurrently.
    """

    def __init__(self, server_port: int) -> None:
        self.delay_seconds = 0.0
        self._server_port = server_port
        self._records: list[T] = []
        self._active_at = 0.0
        self._closing = asyncio.Event()
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._loop = self._runner.get_loop()
        self._listener = self._loop.run_until_complete(asyncio.start_server(self._serve, _HOST, 0))
        self.port: int = self._listener.sockets[0].getsockname()[1]
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    @contextmanager
    def recording(self) -> Iterator[list[T]]:
        """Yield a list that, after the block, has the requests that began during it, also of background jobs."""
        first, records = len(self._records), []
        yield records
        records.extend(self._records[first:])

    def wait_until_quiet(self, seconds: float = 0.3) -> None:
        """Wait for a pause in the traffic, so that a count includes the work that follows a response."""
        eventually(lambda: time.monotonic() - self._active_at > seconds, within_seconds=60, what="a quiet proxy")

    def close(self) -> None:
        """Stop listening, and close all connections."""
        self._loop.call_soon_threadsafe(self._closing.set)
        self._thread.join()

    @abstractmethod
    def _new_parser(self) -> _Parser:
        """Return the parser for a new connection."""

    def _run(self) -> None:
        with self._runner, closing(self._listener):
            self._runner.run(self._closing.wait())

    async def _serve(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        parser = self._new_parser()
        with closing(to_client), suppress(OSError, asyncio.CancelledError):
            from_server, to_server = await asyncio.open_connection(_HOST, self._server_port)
            await asyncio.gather(
                self._forward(from_client, to_server, parser.from_client, is_delayed=True),
                self._forward(from_server, to_client, parser.from_server, is_delayed=False),
            )

    async def _forward(
        self,
        source: asyncio.StreamReader,
        sink: asyncio.StreamWriter,
        observe: Callable[[bytes], None],
        is_delayed: bool,
    ) -> None:
        pending: deque[bytes] = deque()  # keeps the order if the delay changes

        def send_oldest() -> None:
            if not sink.is_closing():
                sink.write(pending.popleft())

        with closing(sink), suppress(OSError):
            while data := await source.read(_BLOCK_BYTES):
                self._active_at = time.monotonic()
                observe(data)
                pending.append(data)
                if is_delayed and self.delay_seconds:
                    self._loop.call_later(self.delay_seconds, send_oldest)
                else:
                    send_oldest()
                await sink.drain()
            sink.write(b"".join(pending))


@dataclass
class RoundTrip:
    """
    The messages that a client sent to PostgreSQL before it got a response. A pipeline is one round trip.

    :param transaction: the statements of all round trips of the same transaction.
    :param statements: the SQL that it executed. It is empty for signing in, and for preparing a statement.
    :param parameters: the encoded parameters of all statements of the same transaction.
    """

    transaction: list[str] = field(repr=False)
    statements: list[str] = field(default_factory=list)
    parameters: bytearray = field(default_factory=bytearray, repr=False)

    def is_in_transaction_with(self, text: str) -> bool:
        """Return whether a statement of its transaction contains ``text``."""
        return any(text in statement for statement in self.transaction)


class SqlProxy(_Proxy[RoundTrip]):
    """A proxy that records the round trips to a PostgreSQL server."""

    def dsn(self, direct: str) -> str:
        """Return a connection string like ``direct`` that leads through the proxy."""
        return make_conninfo(direct, host=_HOST, port=self.port, sslmode="disable", gssencmode="disable")

    def _new_parser(self) -> _Parser:
        return _SqlParser(self._records.append)


class _SqlParser:
    """A parser of PostgreSQL's messages, which consist of a type byte, a length that counts itself, and a body."""

    def __init__(self, record: Callable[[RoundTrip], None]) -> None:
        self._record = record
        self._buffer = bytearray(b"\0")  # the startup message lacks the type byte
        self._response_end = b""
        self._prepared: dict[bytes, bytes] = {}
        self._transaction: list[str] = []
        self._parameters = bytearray()
        self._unanswered: RoundTrip | None = None

    def from_client(self, data: bytes) -> None:
        buffer = self._buffer
        buffer += data
        while len(buffer) >= 5 and len(buffer) >= (end := 1 + int.from_bytes(buffer[1:5])):
            self._on_message(chr(buffer[0]), bytes(buffer[5:end]).split(b"\0", 2))
            del buffer[:end]

    def from_server(self, data: bytes) -> None:
        self._unanswered = None
        self._response_end = (self._response_end + data)[-len(_READY_OUTSIDE_TRANSACTION) :]
        if self._response_end == _READY_OUTSIDE_TRANSACTION:
            self._transaction, self._parameters = [], bytearray()

    def _on_message(self, kind: str, strings: list[bytes]) -> None:
        if kind in "HX":  # Flush and Terminate have no response of their own
            return
        if self._unanswered is None:
            self._unanswered = RoundTrip(self._transaction, parameters=self._parameters)
            self._record(self._unanswered)
        if kind == "P":  # Parse has a name and the SQL
            self._prepared[strings[0]] = strings[1]
        elif kind in "QB":  # Query has the SQL, and Bind has a portal and a name
            statement = (strings[0] if kind == "Q" else self._prepared[strings[1]]).decode()
            self._unanswered.statements.append(statement)
            self._transaction.append(statement)
            self._parameters += b"".join(strings[2:])


@dataclass
class BucketRequest:
    """A request to a bucket. The sizes of the request and of its response include their headers."""

    method: str
    target: str
    sent_bytes: int
    received_bytes: int = 0

    @property
    def kind(self) -> str:
        """The method, or ``LIST`` for a listing of objects."""
        return "LIST" if "list-type=" in self.target else self.method

    @property
    def is_for_content(self) -> bool:
        """Whether it addresses a blob or a sidecar."""
        path = self.target.partition("?")[0]
        return "/blobs/" in path or "/sums/" in path


class BucketProxy(_Proxy[BucketRequest]):
    """A proxy that records a node's requests to an S3 server."""

    @property
    def endpoint(self) -> str:
        """The value for ``backend.s3_endpoint``."""
        return f"http://{_HOST}:{self.port}"

    def _new_parser(self) -> _Parser:
        return _HttpParser(self._records.append)


class _HttpParser:
    """A parser of requests that are neither pipelined nor chunked, like those of the S3 backend."""

    def __init__(self, record: Callable[[BucketRequest], None]) -> None:
        self._record = record
        self._buffer = b""
        self._missing_body_bytes = 0
        self._request: BucketRequest | None = None

    def from_client(self, data: bytes) -> None:
        if self._request is not None and self._missing_body_bytes:
            self._missing_body_bytes -= len(data)
            self._request.sent_bytes += len(data)
            return
        self._buffer += data
        head, separator, body = self._buffer.partition(b"\r\n\r\n")
        if not separator:
            return
        assert b"\r\ntransfer-encoding:" not in head.lower(), "the proxy cannot count a chunked request"
        method, target, _ = head.decode("latin-1").split(" ", 2)
        self._request = BucketRequest(method, target, len(self._buffer))
        self._record(self._request)
        self._buffer = b""
        if length := _CONTENT_LENGTH.search(head):
            self._missing_body_bytes = int(length[1]) - len(body)

    def from_server(self, data: bytes) -> None:
        if self._request is not None:
            self._request.received_bytes += len(data)
