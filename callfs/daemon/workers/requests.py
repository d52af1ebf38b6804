"""
Forwarding of requests from a worker to the main process, for routes that need the node's singleton components.

The worker sends everything that it knows about the request, and the main process calls the route. Bodies are pulled
chunk by chunk: the request body by the main process, and the response body by the worker. This provides
back-pressure, and a body that is not needed is never sent.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from itertools import count
from typing import Any

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from callfs.daemon.workers.body_writer import BodyWriter, Order, ordered
from callfs.daemon.workers.channel import Channel
from callfs.errors import BadRequest, CallFSError, RequestTimeout
from callfs.model import INTERNAL_USER, Principal
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.other_processes import Answers
from callfs.telemetry import tracing
from callfs.web.errors import internal_error
from callfs.web.http.exchange import error_as_response
from callfs.web.http.request_body import BodyStream
from callfs.web.http.response_body import PIECE_BYTES, release
from callfs.web.messages import BlobBody, Policy, Request, Response, ResponseBody
from callfs.web.routing import RouteEntry, entries_of

_AT_HAND_BYTES = 64 * 1024
_log = Logger()


class _Question(msgspec.Struct, frozen=True):
    """
    A request that is forwarded to a route of a resource.

    :param number: identifies the request in both processes.
    :param body: the whole body, if it is short and has already arrived.
    """

    number: int
    resource: str
    route: str
    method: str
    path: str
    directory_expected: bool
    captured: dict[str, str]
    principal: Principal
    request_id: str
    client_address: str
    secure: bool
    host: str
    headers: dict[str, str]
    parameters: dict[str, str]
    declared_length: int | None
    body: bytes | None


class _Answer(msgspec.Struct, frozen=True):
    """
    The response to a forwarded request.

    :param path: used for the log, as is ``link_of``.
    :param body: the whole body, or ``None`` if the worker must pull it and report the end of the transfer.
    """

    status: int
    headers: dict[str, str]
    policy: int
    content_length: int | None
    path: str | None
    link_of: str
    body: bytes | None


class _Piece(msgspec.Struct, frozen=True):
    """
    A chunk of a body.

    :param data: the content. Empty at the end of the body.
    :param written: the number of bytes that the worker wrote directly to the file instead of sending them.
    :param error: the code and message of the error that interrupted the body.
    """

    data: bytes = b""
    written: int = 0
    error: tuple[str, str] | None = None


_REQUEST_OVER = _Piece(error=(BadRequest.code, "the client disconnected"))
"""An error instead of the end of the body, so that a partial body is not mistaken for a complete one."""

_encode = msgspec.msgpack.encode


class RequestsToMain:
    """
    The worker's side of request forwarding.

    :param channel: the channel to the main process.
    """

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._numbers = count(1)
        self._bodies: dict[int, Any] = {}
        self.writer: BodyWriter

    def standing_for(self, resource: object) -> object:
        """Create a proxy with the same routes as ``resource``, which forwards each request to the main process."""
        own = type(resource)
        members = {name: self._route(own.__name__, entry) for name, entry in entries_of(resource).items()}
        stand_in: Any = object.__new__(type(own.__name__, (own,), members))
        vars(stand_in).update(vars(resource))
        return stand_in

    def _route(self, resource: str, entry: RouteEntry) -> Callable[[Any, Request], Awaitable[Response]]:
        async def ask(_self: object, request: Request) -> Response:
            return await self._ask(resource, entry.name, request)

        ask.route_entry = entry  # type: ignore[attr-defined]
        return ask

    async def _ask(self, resource: str, route: str, request: Request) -> Response:
        number = next(self._numbers)
        question = _Question(
            number=number,
            resource=resource,
            route=route,
            method=request.method,
            path=request.path,
            directory_expected=request.directory_expected,
            captured=dict(request.captured),
            principal=request.principal,
            request_id=request.request_id,
            client_address=request.client_address,
            secure=request.secure,
            host=request.host,
            headers=dict(request.headers),
            parameters=dict(request.parameters),
            declared_length=request.body.declared_length,
            body=request.body.at_hand(_AT_HAND_BYTES),
        )
        self._bodies[number] = request.body
        try:
            answer = msgspec.msgpack.decode(await self._channel.call("request", _encode(question)), type=_Answer)
        except CancelledError:
            self._channel.note("gone", _encode(number))
            raise
        finally:
            del self._bodies[number]
        response = Response(
            status=answer.status,
            headers=answer.headers,
            policy=Policy(answer.policy),
            content_length=answer.content_length,
            path=answer.path,
            link_of=answer.link_of,
            body=b"" if answer.body is None else answer.body,
        )
        if answer.body is not None:
            return response
        return replace(response, body=self._content(number), sent=lambda whole: self._over(number, whole))

    async def _content(self, number: int) -> AsyncIterator[bytes]:
        while True:
            piece = msgspec.msgpack.decode(await self._channel.call("content", _encode(number)), type=_Piece)
            if not piece.data:
                return
            yield piece.data

    def _over(self, number: int, whole: bool) -> None:
        self._channel.note("over", _encode((number, whole)))

    @returns_deferred
    async def body(self, number: bytes) -> bytes:
        """Channel handler: return the next chunk of a request body."""
        try:
            return _encode(_Piece(await anext(self._bodies[msgspec.msgpack.decode(number)])))
        except StopAsyncIteration:
            return _encode(_Piece())
        except KeyError:
            return _encode(_REQUEST_OVER)
        except CallFSError as error:
            return _encode(_Piece(error=(error.code, error.message)))

    @returns_deferred
    async def write(self, data: bytes) -> bytes:
        """Channel handler: write the next chunk of a request body to a file."""
        order = msgspec.msgpack.decode(data, type=Order)
        if order.number not in self._bodies:
            return _encode(_REQUEST_OVER)
        try:
            written = await self.writer.write(order, self._bodies[order.number])
        except CallFSError as error:
            return _encode(_Piece(error=(error.code, error.message)))
        return _encode(_Piece(written=written) if isinstance(written, int) else _Piece(written))

    def withdraw(self, number: bytes) -> None:
        """Channel handler: cancel a pending write."""
        self.writer.withdraw(msgspec.msgpack.decode(number))


class _Unhurried:
    """A no-op :class:`callfs.web.http.request_body.BodySource` for a body that is pulled from a worker."""

    def ask_for_body(self) -> None:
        """Do nothing: each chunk is requested explicitly."""

    def pause_body(self) -> None:
        """Do nothing: chunks only arrive on request."""

    def resume_body(self) -> None:
        """Do nothing: chunks only arrive on request."""

    def taken(self, count: int) -> None:
        """Do nothing: the worker counts the consumed bytes."""

    def wait_for_body(self, waiting: bool) -> None:
        """Do nothing: the worker waits for the client."""


class _Body(BodyStream):
    """A request body that is pulled from a worker."""

    def __init__(self, question: _Question, channel: Channel) -> None:
        super().__init__(question.declared_length, _Unhurried())
        self._number = question.number
        self._channel = channel
        self._cancelled: CancelledError | None = None
        if question.body is not None:
            self.received(question.body, last=True)

    async def write_next(self, path: str, offset: int, most_bytes: int) -> int | bytes:
        """See :data:`callfs.backends.write_next.WriteNext`."""
        if self._cancelled is not None:
            raise self._cancelled
        if not (self.complete or self._pieces or self._error):
            order = Order(self._number, path, offset, most_bytes)
            answer, self._cancelled = await ordered(self._channel, order)
            piece = msgspec.msgpack.decode(answer, type=_Piece)
            if piece.written:
                return piece.written
            if self._cancelled is not None:
                raise self._cancelled
            self._came(piece)
        return await anext(self, b"")

    async def _wait(self) -> None:
        self._came(msgspec.msgpack.decode(await self._channel.call("body", _encode(self._number)), type=_Piece))

    def _came(self, piece: _Piece) -> None:
        if piece.error is not None:
            code, message = piece.error
            self.fail(RequestTimeout(message) if code == RequestTimeout.code else BadRequest(message))
        else:
            self.received(piece.data, last=not piece.data)


class RequestsOfWorker:
    """
    The main process's side of request forwarding, for one worker.

    :param resources: the resources that requests can be forwarded to, by class name.
    """

    def __init__(self, resources: Mapping[str, object]) -> None:
        self._resources = resources
        self._running: dict[int, Deferred[Response]] = {}
        self._open: dict[int, tuple[Response, AsyncIterator[bytes]]] = {}
        self._gone: set[int] = set()
        self.channel: Channel
        self.answers: Answers = {
            "request": self._answer,
            "gone": self._cancel,
            "content": self._next,
            "over": self._over,
        }

    @returns_deferred
    async def _answer(self, data: bytes) -> bytes:
        question = msgspec.msgpack.decode(data, type=_Question)
        response = await self._respond(question)
        if question.number in self._gone:
            self._gone.remove(question.number)
            await release(response)
            response = Response()
        body = response.body
        if not isinstance(body, bytes) or response.sent is not None:
            self._open[question.number] = response, _pieces(body)
        whole = body if question.number not in self._open and isinstance(body, bytes) else None
        length = body.length if isinstance(body, BlobBody) else response.content_length
        if whole is None and isinstance(body, bytes) and length is None:
            length = len(body)
        answer = _Answer(
            status=response.status,
            headers=dict(response.headers),
            policy=response.policy.value,
            content_length=length,
            path=response.path,
            link_of=response.link_of,
            body=whole,
        )
        return _encode(answer)

    async def _respond(self, question: _Question) -> Response:
        origin = tracing.from_headers(question.headers) if question.principal.user == INTERNAL_USER else None
        own = tracing.Origin(question.request_id, question.principal.user, tracing.trace_of(question.headers))
        tracing.enter(origin or own)
        route = getattr(self._resources[question.resource], question.route)
        running = self._running[question.number] = Deferred.fromCoroutine(route(self._request(question)))
        try:
            return await running
        except CallFSError as error:
            return error_as_response(error)
        except CancelledError:
            return Response()
        except Exception:
            _log.failure("request {request_id} failed", request_id=question.request_id)
            return error_as_response(internal_error())
        finally:
            del self._running[question.number]

    def _request(self, question: _Question) -> Request:
        return Request(
            method=question.method,
            path=question.path,
            directory_expected=question.directory_expected,
            captured=question.captured,
            principal=question.principal,
            request_id=question.request_id,
            client_address=question.client_address,
            secure=question.secure,
            host=question.host,
            headers=question.headers,
            parameters=question.parameters,
            body=_Body(question, self.channel),
        )

    @returns_deferred
    async def _cancel(self, data: bytes) -> None:
        """Cancel a request whose client disconnected before the worker received the response."""
        number = msgspec.msgpack.decode(data)
        running = self._running.get(number)
        if running is not None:
            self._gone.add(number)
            running.cancel()
        elif number in self._open:
            await self._over(_encode((number, False)))

    @returns_deferred
    async def _next(self, number: bytes) -> bytes:
        _, pieces = self._open[msgspec.msgpack.decode(number)]
        return _encode(_Piece(await anext(pieces, b"")))

    @returns_deferred
    async def _over(self, data: bytes) -> None:
        number, whole = msgspec.msgpack.decode(data, type=tuple[int, bool])
        response, _ = self._open.pop(number)
        if response.sent is not None:
            response.sent(whole)
        await release(response)

    @returns_deferred
    async def lost(self) -> None:
        """Cancel all requests after the worker has exited, since its clients are disconnected."""
        for running in list(self._running.values()):
            running.cancel()
        while self._open:
            number = next(iter(self._open))
            await self._over(_encode((number, False)))


async def _pieces(body: ResponseBody) -> AsyncIterator[bytes]:
    if isinstance(body, bytes):
        yield body
    elif isinstance(body, BlobBody):
        for piece in body.pieces:
            if isinstance(piece, bytes):
                yield piece
                continue
            for start in range(piece.start, piece.end, PIECE_BYTES):
                yield await body.reader.read(start, min(PIECE_BYTES, piece.end - start))
    else:
        async for data in body:
            if data:
                yield data
