"""
Forwarding of requests from a worker to the main process, for routes that need the node's singleton components.

The worker sends everything that it knows about the request, and the main process calls the route. Bodies are pulled
chunk by chunk: the request body by the main process, and the response body by the worker. This provides
back-pressure, and a body that is not needed is never sent.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import nullcontext
from functools import partial
from itertools import count
from typing import Any

import msgspec
from msgspec.structs import asdict, replace
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from callfs.daemon.workers.body_writer import BodyWriter, WriteInstruction, write_in_worker
from callfs.daemon.workers.channel import Channel
from callfs.daemon.workers.presence import LEFT, WAITED, RemoteCaller, reporting_close
from callfs.errors import (
    AuthenticationFailed,
    BadRequest,
    CallFSError,
    MetadataUnavailable,
    RateLimited,
    RequestTimeout,
    ServiceUnavailable,
)
from callfs.fs.accounts.writer import CALLER
from callfs.model import INTERNAL_USER, Principal
from callfs.runtime import requesters
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.ipc import IpcHandlers
from callfs.runtime.requesters import Client, Requester
from callfs.telemetry import tracing, waits
from callfs.telemetry.audit import AuditDetails
from callfs.telemetry.waits import Cause, Waits, waiting_for
from callfs.web.errors import error_response, internal_error
from callfs.web.messages import BlobBody, Policy, Request, Response, ResponseBody
from callfs.web.routing import RouteEntry, entries_of
from callfs.web.server.http.paced_output import CHUNK_BYTES
from callfs.web.server.http.request_body import BodyStream
from callfs.web.server.http.response_body import prepare_body, release

_MAX_BUFFERED_BODY_BYTES = 64 * 1024
_log = Logger()


class _ForwardedRequest(msgspec.Struct, frozen=True):
    """
    A request that is forwarded to a route of a resource.

    :param number: identifies the request in both processes.
    :param arrived_at: see :class:`callfs.runtime.requesters.Requester`.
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
    client: Client
    arrived_at: int | None
    request_id: str
    client_address: str
    secure: bool
    host: str
    headers: dict[str, str]
    parameters: dict[str, str]
    declared_length: int | None
    body: bytes | None
    audit: AuditDetails


class _ForwardedResponse(msgspec.Struct, frozen=True):
    """
    The response to a forwarded request.

    :param body: the whole body, or ``None`` if the worker must pull it and report the end of the transfer.
    """

    status: int
    headers: dict[str, str]
    policy: int
    content_length: int | None
    audit: AuditDetails
    waits: Mapping[Cause, float]
    body: bytes | None


class _Chunk(msgspec.Struct, frozen=True):
    """
    A chunk of a body.

    :param data: the content. Empty at the end of the body.
    :param written: the number of bytes that the worker wrote directly to the file instead of sending them.
    :param error: the code and message of the error that interrupted the body.
    :param has_sender_changed: at the end of a request body, :attr:`BodyStream.has_sender_changed`.
    """

    data: bytes = b""
    written: int = 0
    error: tuple[str, str] | None = None
    has_sender_changed: bool = False


_CLIENT_GONE = _Chunk(error=(BadRequest.code, "the client disconnected"))
"""An error instead of the end of the body, so that a partial body is not mistaken for a complete one."""

_BODY_ERRORS: dict[str, type[CallFSError]] = {
    RateLimited.code: AuthenticationFailed,
    **{each.code: each for each in (RequestTimeout, AuthenticationFailed, MetadataUnavailable, ServiceUnavailable)},
}
"""The errors that can interrupt a request body, by code. Any other becomes :class:`BadRequest`."""

_encode = msgspec.msgpack.encode


class RequestForwarder:
    """
    The worker's side of request forwarding.

    :param channel: the channel to the main process.
    """

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._numbers = count(1)
        self._bodies: dict[int, Any] = {}
        self.writer: BodyWriter

    def make_proxy(self, resource: object) -> object:
        """Create a proxy with the same routes as ``resource``, which forwards each request to the main process."""
        resource_class = type(resource)
        members = {
            name: self._route(resource_class.__name__, entry) for name, entry in entries_of(resource).items()
        }
        return object.__new__(type(resource_class.__name__, (resource_class,), members))

    def _route(self, resource: str, entry: RouteEntry) -> Callable[[Any, Request], Awaitable[Response]]:
        async def forward(_self: object, request: Request) -> Response:
            return await self._forward(resource, entry.name, request)

        forward.route_entry = entry  # type: ignore[attr-defined]
        return forward

    async def _forward(self, resource: str, route: str, request: Request) -> Response:
        number, origin = next(self._numbers), requesters.origin()
        forwarded = _ForwardedRequest(
            number=number,
            resource=resource,
            route=route,
            method=request.method,
            path=request.path,
            directory_expected=request.directory_expected,
            captured=dict(request.captured),
            principal=request.principal,
            client=requesters.current_client(request.principal),
            arrived_at=None if origin is None else origin.arrived_at,
            request_id=request.request_id,
            client_address=request.client_address,
            secure=request.secure,
            host=request.host,
            headers=dict(request.headers),
            parameters=dict(request.parameters),
            declared_length=request.body.declared_length,
            body=request.body.read_if_buffered(_MAX_BUFFERED_BODY_BYTES),
            audit=request.audit,
        )
        self._bodies[number] = request.body
        try:
            with reporting_close(requesters.current(), partial(self._channel.notify, LEFT, _encode(number))):
                answer = await self._channel.call("request", _encode(forwarded))
            reply = msgspec.msgpack.decode(answer, type=_ForwardedResponse)
        except CancelledError:
            self._channel.notify("gone", _encode(number))
            raise
        finally:
            del self._bodies[number]
        for name, value in asdict(reply.audit).items():
            setattr(request.audit, name, value)
        if (own_waits := waits.current()) is not None:
            own_waits.add(reply.waits)
        response = Response(
            status=reply.status,
            headers=reply.headers,
            policy=Policy(reply.policy),
            content_length=reply.content_length,
            body=b"" if reply.body is None else reply.body,
        )
        if reply.body is not None:
            return response
        return replace(
            response, body=self._content(number), on_finish=lambda whole: self._report_finished(number, whole)
        )

    async def _content(self, number: int) -> AsyncIterator[bytes]:
        while True:
            chunk = msgspec.msgpack.decode(await self._channel.call("content", _encode(number)), type=_Chunk)
            if not chunk.data:
                return
            yield chunk.data

    def _report_finished(self, number: int, whole: bool) -> None:
        self._channel.notify("over", _encode((number, whole)))

    @returns_deferred
    async def body(self, number: bytes) -> bytes:
        """Channel handler: return the next chunk of a request body."""
        try:
            body = self._bodies[msgspec.msgpack.decode(number)]
            return _encode(_Chunk(await anext(body)))
        except StopAsyncIteration:
            return _encode(_Chunk(has_sender_changed=body.has_sender_changed))
        except KeyError:
            return _encode(_CLIENT_GONE)
        except CallFSError as error:
            return _encode(_Chunk(error=(error.code, error.message)))

    @returns_deferred
    async def write(self, data: bytes) -> bytes:
        """Channel handler: write the next chunk of a request body to a file."""
        instruction = msgspec.msgpack.decode(data, type=WriteInstruction)
        if instruction.number not in self._bodies:
            return _encode(_CLIENT_GONE)
        body = self._bodies[instruction.number]
        try:
            with nullcontext() if body.waits is None else body.waits.of(Cause.STORAGE):
                written = await self.writer.write(instruction, body)
        except CallFSError as error:
            return _encode(_Chunk(error=(error.code, error.message)))
        return _encode(_Chunk(written=written) if isinstance(written, int) else _Chunk(written))

    def note_long_wait(self, number: bytes) -> None:
        """Channel handler: record that a request has waited for long in the main process."""
        body = self._bodies.get(msgspec.msgpack.decode(number))
        if body is not None and body.requester is not None:
            body.requester.note_long_wait()

    def cancel_write(self, number: bytes) -> None:
        """Channel handler: cancel a pending write."""
        self.writer.cancel(msgspec.msgpack.decode(number))


class _NullBodySource:
    """A no-op :class:`callfs.web.server.http.request_body.BodySource` for a body that is pulled from a worker."""

    def body_requested(self) -> None:
        """Do nothing: each chunk is requested explicitly."""

    def pause_body(self) -> None:
        """Do nothing: chunks only arrive on request."""

    def resume_body(self) -> None:
        """Do nothing: chunks only arrive on request."""

    def consumed(self, count: int) -> None:
        """Do nothing: the worker counts the consumed bytes."""

    def set_waiting_for_body(self, waiting: bool) -> None:
        """Do nothing: the worker waits for the client."""


class _RemoteBody(BodyStream):
    """
    A request body that is pulled from a worker.

    :ivar bytes_written: the bytes that the worker wrote to a file instead of sending them.
    """

    bytes_written = 0

    def __init__(self, forwarded: _ForwardedRequest, channel: Channel) -> None:
        super().__init__(forwarded.declared_length, _NullBodySource())
        self._number = forwarded.number
        self._channel = channel
        self._cancelled: CancelledError | None = None
        self.waits = waits.current()
        if forwarded.body is not None:
            self.received(forwarded.body, last=True)

    async def write_next(self, path: str, offset: int, max_bytes: int) -> int | bytes:
        """See :data:`callfs.backends.interfaces.WriteNext`."""
        if self._cancelled is not None:
            raise self._cancelled
        if not (self.complete or self._chunks or self._error):
            instruction = WriteInstruction(self._number, path, offset, max_bytes)
            with waiting_for(Cause.CLIENT):  # only the worker can tell the client from the disk
                reply, self._cancelled = await write_in_worker(self._channel, instruction)
            chunk = msgspec.msgpack.decode(reply, type=_Chunk)
            if chunk.written:
                self.bytes_written += chunk.written
                return chunk.written
            if self._cancelled is not None:
                raise self._cancelled
            self._receive_chunk(chunk)
        return await anext(self, b"")

    async def _wait(self) -> None:
        self._receive_chunk(
            msgspec.msgpack.decode(await self._channel.call("body", _encode(self._number)), type=_Chunk)
        )

    def _receive_chunk(self, chunk: _Chunk) -> None:
        if chunk.error is not None:
            code, message = chunk.error
            self.fail(_BODY_ERRORS.get(code, BadRequest)(message))
        else:
            self.has_sender_changed = chunk.has_sender_changed
            self.received(chunk.data, last=not chunk.data)


class ForwardedRequestHandler:
    """
    The main process's side of request forwarding, for one worker.

    :param resources: the resources that requests can be forwarded to, by class name.
    """

    def __init__(self, resources: Mapping[str, object], clock: IReactorTime) -> None:
        self._clock = clock
        self._callers: dict[int, RemoteCaller] = {}
        self._resources = resources
        self._running: dict[int, Deferred[Response]] = {}
        self._open: dict[int, tuple[Response, AsyncIterator[bytes]]] = {}
        self._cancelled_numbers: set[int] = set()
        self.channel: Channel
        self.handlers: IpcHandlers = {
            "request": self._handle,
            "gone": self._cancel,
            LEFT: self._note_left,
            "content": self._next_chunk,
            "over": self._finish,
        }

    @returns_deferred
    async def _handle(self, data: bytes) -> bytes:
        forwarded = msgspec.msgpack.decode(data, type=_ForwardedRequest)
        own_waits = Waits(self._clock.seconds)
        own_waits.enter()
        response = await self._respond(forwarded)
        if forwarded.number in self._cancelled_numbers:
            self._cancelled_numbers.remove(forwarded.number)
            await release(response)
            response = Response()
        body = response.body
        if not isinstance(body, bytes) or response.on_finish is not None:
            self._open[forwarded.number] = response, _iter_chunks(body)
        whole = body if forwarded.number not in self._open and isinstance(body, bytes) else None
        length = body.length if isinstance(body, BlobBody) else response.content_length
        if whole is None and isinstance(body, bytes) and length is None:
            length = len(body)
        reply = _ForwardedResponse(
            status=response.status,
            headers=dict(response.headers),
            policy=response.policy.value,
            content_length=length,
            audit=forwarded.audit,
            waits=own_waits.totals(),
            body=whole,
        )
        return _encode(reply)

    async def _respond(self, forwarded: _ForwardedRequest) -> Response:
        origin = tracing.from_headers(forwarded.headers) if forwarded.principal.user == INTERNAL_USER else None
        local_origin = tracing.Origin(
            forwarded.request_id, forwarded.principal.user, tracing.parse_trace(forwarded.headers)
        )
        tracing.enter(origin or local_origin)
        CALLER.set(forwarded.principal)
        route = getattr(self._resources[forwarded.resource], forwarded.route)
        body = _RemoteBody(forwarded, self.channel)
        caller = self._callers[forwarded.number] = RemoteCaller(
            forwarded.client,
            lambda: body.bytes_received + body.bytes_written,
            lambda: requester.has_waited_long,
            partial(self.channel.notify, WAITED, _encode(forwarded.number)),
        )
        requester: Requester = Requester(self._clock, caller)
        requester.arrived_at = forwarded.arrived_at
        requester.enter()
        running = self._running[forwarded.number] = Deferred.fromCoroutine(route(_request(forwarded, body)))
        try:
            return await running
        except CallFSError as error:
            return error_response(error)
        except CancelledError:
            return Response()
        except Exception:
            _log.failure("request {request_id} failed", request_id=forwarded.request_id)
            return error_response(internal_error())
        finally:
            requester.is_answered = forwarded.number not in self._cancelled_numbers
            requester.end()
            del self._running[forwarded.number], self._callers[forwarded.number]

    def _note_left(self, number: bytes) -> None:
        if (caller := self._callers.get(msgspec.msgpack.decode(number))) is not None:
            caller.is_gone = True

    @returns_deferred
    async def _cancel(self, data: bytes) -> None:
        """Cancel a request whose client disconnected before the worker received the response."""
        number = msgspec.msgpack.decode(data)
        self._note_left(data)
        running = self._running.get(number)
        if running is not None:
            self._cancelled_numbers.add(number)
            running.cancel()
        elif number in self._open:
            await self._finish(_encode((number, False)))

    @returns_deferred
    async def _next_chunk(self, number: bytes) -> bytes:
        _, chunks = self._open[msgspec.msgpack.decode(number)]
        return _encode(_Chunk(await anext(chunks, b"")))

    @returns_deferred
    async def _finish(self, data: bytes) -> None:
        number, whole = msgspec.msgpack.decode(data, type=tuple[int, bool])
        response, _ = self._open.pop(number)
        if response.on_finish is not None:
            response.on_finish(whole)
        await release(response)

    @returns_deferred
    async def lost(self) -> None:
        """Cancel all requests after the worker has exited, since its clients are disconnected."""
        for running in list(self._running.values()):
            running.cancel()
        while self._open:
            number = next(iter(self._open))
            await self._finish(_encode((number, False)))


def _request(forwarded: _ForwardedRequest, body: _RemoteBody) -> Request:
    return Request(
        method=forwarded.method,
        path=forwarded.path,
        audit=forwarded.audit,
        directory_expected=forwarded.directory_expected,
        captured=forwarded.captured,
        principal=forwarded.principal,
        request_id=forwarded.request_id,
        client_address=forwarded.client_address,
        secure=forwarded.secure,
        host=forwarded.host,
        headers=forwarded.headers,
        parameters=forwarded.parameters,
        body=body,
        reserve_memory=_reserve_nothing,
    )


async def _reserve_nothing(_cost: int) -> None:
    """Return at once. The routes that send files run in the workers."""


async def _iter_chunks(body: ResponseBody) -> AsyncIterator[bytes]:
    if isinstance(body, bytes):
        yield body
    elif isinstance(body, BlobBody):
        await prepare_body(body)
        for chunk in body.parts:
            if isinstance(chunk, bytes):
                yield chunk
                continue
            for start in range(chunk.start, chunk.end, CHUNK_BYTES):
                yield await body.reader.read(start, min(CHUNK_BYTES, chunk.end - start))
    else:
        async for data in body:
            if data:
                yield data
