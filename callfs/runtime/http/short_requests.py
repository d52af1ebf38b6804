"""
Sends idempotent HTTP/1.1 requests whose bodies fit in memory, over persistent connections.

Twisted's agent spends more CPU time on a small request than the receiving node needs to store it. Here a request is
one write, and a response is parsed in one step.

A proxy may end a body by closing the connection, which looks the same as a truncation. Callers must therefore use
a format that reveals a missing end, such as a JSON object or MessagePack.
"""

import re
from collections.abc import Mapping
from functools import lru_cache
from http import HTTPStatus
from typing import Any, NamedTuple

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.client import URI

from callfs.runtime.http.connections import Connections, encode_url
from callfs.runtime.http.errors import ClientClosed, RequestFailed, explain, was_cancelled

MAX_RESPONSE_BYTES = 512 * 1024
_MAX_IDLE_CONNECTIONS = 128
"""The maximum per server. Each concurrent request needs a connection, and a new one may cost a TLS handshake."""

_STATUS_LINE = re.compile(r"HTTP/1\.[01] ([1-5][0-9][0-9])(?: .*)?")
_LENGTH = re.compile(r"[0-9]{1,18}")
_CHUNK_HEAD = re.compile(rb"([0-9A-Fa-f]{1,8})(?:;[^\r]*)?\r\n")


class ShortResponse(NamedTuple):
    """A complete response. ``headers`` is keyed by lowercase name, and has the last value of a repeated header."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class _Connection(Protocol):
    """
    A connection that carries one request at a time.

    :param idle: the server's idle connections. This one adds itself when it can be reused.
    :ivar received: the part of the current response that has arrived.
    :ivar _needed_bytes: the length that it must reach before it is parsed again.
    """

    transport: Any

    def __init__(self, clock: IReactorTime, idle: list[_Connection], idle_seconds: float) -> None:
        self.received = bytearray()
        self._needed_bytes = 0
        self._clock = clock
        self._idle = idle
        self._idle_seconds = idle_seconds
        self._response: Deferred[ShortResponse] | None = None
        self._timer: IDelayedCall | None = None

    def send(self, request: bytes, timeout_seconds: float) -> Deferred[ShortResponse]:
        """Send a request. Cancelling the Deferred aborts the connection."""
        response = self._response = Deferred(lambda _: self._abort(CancelledError()))
        self._set_timer(timeout_seconds)
        self.transport.write(request)
        return response

    def dataReceived(self, data: bytes) -> None:
        if self._response is None or len(self.received) + len(data) > MAX_RESPONSE_BYTES:
            self._abort(RequestFailed("connection", "the response is too long"))
            return
        self.received += data
        if len(self.received) < self._needed_bytes:
            return
        try:
            response = _parse(self.received)
        except RequestFailed as error:
            self._abort(error)
            return
        if isinstance(response, int):
            self._needed_bytes = response
            return
        self.received, self._needed_bytes = bytearray(), 0
        waiter, self._response = self._response, None
        # An error may have been sent before the whole request was read.
        is_reusable = response.status < 300 and "close" not in response.headers.get("connection", "").lower()
        if is_reusable and len(self._idle) < _MAX_IDLE_CONNECTIONS:
            self._idle.append(self)
            self._set_timer(self._idle_seconds)
        else:
            self._abort(None)
        waiter.callback(response)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._response is not None:
            response = _parse(self.received, has_ended=True)
            if not isinstance(response, int):
                waiter, self._response = self._response, None
                waiter.callback(response)
        self._end(explain(reason.value or ConnectionError()))

    def _set_timer(self, seconds: float) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        self._timer = self._clock.callLater(seconds, self._expire)

    def _expire(self) -> None:
        self._abort(RequestFailed("timeout", "the request timed out"))

    def _abort(self, error: Exception | None) -> None:
        self.transport.loseConnection()
        self._end(error)

    def _end(self, error: Exception | None) -> None:
        """Retire the connection, and fail the pending request, if there is one."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        if self in self._idle:
            self._idle.remove(self)
        waiter, self._response = self._response, None
        if waiter is not None:
            waiter.errback(error)


def _parse(data: bytearray, has_ended: bool = False) -> ShortResponse | int:
    """
    Return the response in ``data`` or, if it is incomplete, a lower bound of its length.

    :param has_ended: whether the connection has closed.
    :raises RequestFailed: the data is not exactly one response.
    """
    status, start = 100, 0
    while status < 200:  # skips interim responses
        if (end := data.find(b"\r\n\r\n", start)) < 0:
            return len(data) + 1
        head, start = data[start:end], end + 4
        first, *lines = head.decode("latin-1").split("\r\n")
        if (match := _STATUS_LINE.fullmatch(first)) is None:
            raise _invalid()
        status = int(match[1])
    headers = {"connection": "close"} if first.startswith("HTTP/1.0") else {}
    for line in lines:
        name, _, value = line.partition(":")
        headers[name.lower()] = value.strip()
    if "transfer-encoding" in headers:
        body = _join_chunks(bytes(data[start:]))
        return len(data) + 1 if body is None else ShortResponse(status, headers, body)
    length = headers.get("content-length")
    if length is None:
        # The body ends with the connection. Of an error page, only the status matters.
        if status < 300 and status != HTTPStatus.NO_CONTENT and not has_ended:
            return len(data) + 1
        return ShortResponse(status, {**headers, "connection": "close"}, bytes(data[start:]))
    if _LENGTH.fullmatch(length) is None or len(data) > start + int(length):
        raise _invalid()
    if len(data) < start + int(length):
        return start + int(length)
    return ShortResponse(status, headers, bytes(memoryview(data)[start:]))


def _join_chunks(data: bytes) -> bytes | None:
    """Return the content of a chunked body, or ``None`` if it is incomplete."""
    body, position = b"", 0
    while data.find(b"\r\n", position) >= 0:
        if (head := _CHUNK_HEAD.match(data, position)) is None:
            raise _invalid()
        size = int(head[1], 16)
        if size == 0:
            return body if data.endswith(b"\r\n\r\n") else None
        body += data[head.end() : head.end() + size]
        position = head.end() + size + 2
    return None


def _invalid() -> RequestFailed:
    return RequestFailed("connection", "the response is not valid HTTP")


class ShortRequests:
    """
    A pool of connections for short requests. Closing ``connections`` closes the pool.

    :param idle_seconds: how long an idle connection stays in the pool.
    """

    def __init__(self, clock: IReactorTime, connections: Connections, idle_seconds: float) -> None:
        self._clock = clock
        self._connections = connections
        self._idle_seconds = idle_seconds
        self._idle: dict[str, list[_Connection]] = {}

    async def request(
        self, method: str, base_url: str, path: str, headers: Mapping[str, str], body: bytes, timeout_seconds: float
    ) -> ShortResponse:
        """
        Send a request. If a pooled connection turns out to be closed, send it again on a new one.

        :param path: the percent-encoded path below ``base_url``.
        :param timeout_seconds: how long to wait for the whole response, once connected.
        :raises RequestFailed: no complete response arrived.
        """
        uri, prefix, host = _parse_base(base_url)
        lines = [f"{method} {prefix}{path} HTTP/1.1", f"Host: {host}", f"Content-Length: {len(body)}"]
        lines += [f"{name}: {value}" for name, value in headers.items()]
        head = "\r\n".join([line.replace("\r", " ").replace("\n", " ") for line in lines])
        request = b"".join((head.encode(), b"\r\n\r\n", body))
        idle = self._idle.setdefault(base_url, [])
        if idle:
            connection = idle.pop()
            try:
                return await connection.send(request, timeout_seconds)
            except RequestFailed as error:
                if error.reason != "cut" or connection.received or self._connections.is_closed:
                    raise
        return await (await self._connect(uri, idle)).send(request, timeout_seconds)

    async def _connect(self, uri: URI, idle: list[_Connection]) -> _Connection:
        connection = _Connection(self._clock, idle, self._idle_seconds)
        factory = Factory.forProtocol(lambda: connection)
        factory.noisy = False
        try:
            await self._connections.endpointForURI(uri).connect(factory)
        except Exception as error:
            if self._connections.is_closed:
                raise ClientClosed from error
            raise (CancelledError() if was_cancelled(error) else explain(error)) from error
        return connection


@lru_cache(maxsize=256)
def _parse_base(base_url: str) -> tuple[URI, str, str]:
    """Return a base URL's parsed form, its path and the value of its ``Host`` header."""
    try:
        uri = URI.fromBytes(encode_url(base_url))
    except ValueError as error:
        raise RequestFailed("connection", "its endpoint isn't a URL") from error
    return uri, uri.path.decode("ascii"), uri.netloc.decode("ascii")
