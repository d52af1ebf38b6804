"""The lifecycle of one request, from its head to its access event, independent of the HTTP version."""

from collections.abc import Awaitable, Mapping
from functools import partial
from typing import Protocol

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from callfs.auth.authenticator import ANONYMOUS
from callfs.auth.rate_limit import client_key
from callfs.auth.token_format import check_expiry
from callfs.errors import BadRequest, CallFSError, ServerBusy
from callfs.fs.read import CheckCredentials
from callfs.model import INTERNAL_USER, Principal
from callfs.runtime.deferreds import Task
from callfs.runtime.fair_queue import Turn
from callfs.runtime.requesters import Client, ClientLeft, Requester, client_of
from callfs.runtime.transfer_memory import SMALL_BYTES
from callfs.telemetry import tracing
from callfs.telemetry.audit import AuditDetails, RequestSummary
from callfs.telemetry.waits import Cause, Waits
from callfs.web.application import Target
from callfs.web.errors import internal_error, note_error_response
from callfs.web.messages import Request, Response
from callfs.web.query import query_parameters
from callfs.web.server.http import short_path
from callfs.web.server.http.access_log import NO_ROUTE, OTHER_METHOD, count_request, log_access, report_slow
from callfs.web.server.http.context import Context
from callfs.web.server.http.front_end import Upgraded
from callfs.web.server.http.paced_output import PacedOutput
from callfs.web.server.http.request_body import BodyStream
from callfs.web.server.http.request_head import RequestHead
from callfs.web.server.http.response_body import (
    SMALL_BODY_BYTES,
    ClientDisconnected,
    ResponseHead,
    ResponseStream,
    head_of,
    memory_cost,
    release,
    send,
    suspendable,
    try_send_immediately,
)

CLIENT_CLOSED_REQUEST = 499
"""The status logged when the client disconnects before there is a response, following nginx."""


REQUEST_ID_BYTES = 8
_PROXY_HEADERS = frozenset(("x-forwarded-for", "x-real-ip", "forwarded", "via"))
_NO_PARAMETERS: Mapping[str, str] = frozendict()


class ExchangeTransport(ResponseStream, Protocol):
    """The interface that an exchange needs from its connection or stream."""

    peer_host: str
    secure: bool
    bytes_sent: int
    """The number of response body bytes sent so far."""

    headers_sent: bool
    """Whether the response headers have been sent."""

    was_aborted: bool
    """Whether the response was aborted, by :meth:`abort` or by a timeout."""

    def hand_over(self, upgraded: Upgraded) -> None:
        """Hand the connection over to another protocol. :meth:`Exchange.upgrade_ended` is called when it closes."""

    def acked_bytes(self) -> int:
        """Return a counter that increases as long as the client keeps acknowledging response data."""

    def has_left(self) -> bool:
        """See :class:`callfs.runtime.requesters.Caller`."""

    def round_trip_seconds(self) -> float:
        """See :class:`callfs.runtime.requesters.Caller`."""

    def abort(self) -> None:
        """Abort immediately, so that the client cannot mistake a partial response for a complete one."""

    def exchange_ended(self) -> None:
        """Handle the end of the exchange."""


class Exchange:
    """
    One request and its response. The front end sees it as a :class:`callfs.web.server.http.front_end.Incoming`.

    :param transport: the connection or stream that carries the request.
    :param body: the request body, which the transport fills.
    """

    route = NO_ROUTE
    user = ""
    path: str | None = None
    is_disconnected = False
    _origin: tracing.Origin | None = None
    _trace_id = ""
    _status = 0
    _truncated = False
    _half_closed = False
    _is_long_poll = False
    _task: Task[None] | None = None
    _cancellable = False
    _upgraded: Upgraded | None = None
    _reservation: Turn | None = None
    _principal = ANONYMOUS
    _is_presigned = False
    _waits: Waits | None = None
    """``None`` on the short path, which never waits."""

    def __init__(self, context: Context, transport: ExchangeTransport, head: RequestHead, body: BodyStream) -> None:
        self.request_id = context.token_bytes(REQUEST_ID_BYTES).hex()
        self.body = body
        self.site = context
        self._transport = transport
        self.head = head
        self.secure = transport.secure
        self.front_end = context.front_ends.select(head)
        self._started_at = context.clock.seconds()
        self.client_address = context.settings.trusted_proxies.client_address(transport.peer_host, head.headers)
        self.audit = AuditDetails()
        self._requester = body.requester = Requester(context.clock, self)

    def note_arrival(self, at: int) -> None:
        """Record the system time at which the request has reached this machine."""
        self._requester.arrived_at = at

    def offer_to_short_path(self, connection: int | None = None) -> bool:
        """
        Take over a request that may be an ordinary read, and return true. Otherwise the caller must start it.

        :param connection: see :meth:`callfs.web.server.http.batching.RequestBatcher.read`.
        """
        site, head = self.site, self.head
        if site.short_path is None or head.method not in short_path.METHODS or head.body_length != 0:
            return False
        if not (site.ready and self.front_end in site.short_path.readers):
            return False
        if not short_path.HEADERS.issuperset(head.headers):
            return False
        site.batcher.read(self, connection)
        return True

    def answer(self, read: short_path.Read, response: Response) -> None:
        """Complete the request with a response from the short path, instead of starting it."""
        self.site.metrics.request_started()
        principal, self.route, self.path = read.principal, read.route, read.path
        self.user, self.audit.key_id = principal.user, principal.key_id
        if principal.token is not None:
            self.audit.sub = principal.token.sub
        try:
            if tracing.TRACE_HEADER in self.head.headers:
                origin = tracing.Origin(self.request_id, self.user, tracing.parse_trace(self.head.headers))
                self._trace_id = origin.trace_id
            self._report_if_slow()
            if not isinstance(body := response.body, bytes) or len(body) > SMALL_BODY_BYTES:
                self._task = Task(self._complete(response), self._task_done)  # this may wait for the client
                return
            response = self.front_end.finish(self, response)
            self._status = response.status
            try:
                self._transport.begin(self._head_of(response), body)
                self._transport.end()
            except Exception as error:
                self._delivery_failed(error)
            self._finish()
        except Exception:
            self._task_done(Failure())

    def start(self) -> None:
        """Start handling the request. The headers are complete, but the body may still be arriving."""
        self.site.metrics.request_started()
        if self.is_disconnected:
            self._finish()  # the client disconnected while the request was queued
        elif self.body.complete or (self.body.declared_length or SMALL_BYTES + 1) <= SMALL_BYTES:
            self._task = Task(self._run(), self._task_done)
        else:
            self._task = Task(self._run_with_large_body(), self._task_done)

    def connection_lost(self) -> None:
        """Handle a client disconnect. A route waiting for the body gets an error; any other route is canceled."""
        self.is_disconnected = True
        notified = self.body.fail(BadRequest("the client disconnected before the request was complete"))
        if self._cancellable and self._task is not None and not notified:
            self._task.cancel()

    def body_truncated(self) -> None:
        """
        Handle a client that stopped sending before the end of the body. It may still read a response.

        A route that reads the body gets an error when it does so. Other routes continue normally.
        """
        self._truncated = True
        self.body.fail(BadRequest("the request ended before its body was complete", s3_code="IncompleteBody"))

    def half_closed(self) -> None:
        """Handle a client that closed its side after a complete request. An ordinary close looks the same."""
        self._half_closed = True
        if self._is_long_poll and not self._status:
            self._transport.abort()

    def begin_long_poll(self) -> None:
        """See :class:`callfs.web.server.http.front_end.Incoming`."""
        self._is_long_poll = True
        if self._half_closed:
            self._transport.abort()

    # Implementation of callfs.runtime.requesters.Caller.

    def client(self) -> Client:
        """Return the party that takes turns for this request."""
        return client_of(self._principal, client_key(self.client_address), self._is_presigned)

    def has_left(self) -> bool:
        """Return whether the client has closed or half-closed the connection."""
        return self.is_disconnected or self._transport.has_left()

    def moved_bytes(self) -> int:
        """Return a counter that changes whenever the client sends or accepts data."""
        return self.body.bytes_received + self._transport.acked_bytes()

    def round_trip_seconds(self) -> float:
        """Return the connection's round-trip time, or 0 if it is unknown."""
        return self._transport.round_trip_seconds()

    # Handling the request.

    async def _run_with_large_body(self) -> None:
        self.body.memory = self.site.memory
        self._requester.is_proxied = not _PROXY_HEADERS.isdisjoint(self.head.headers)
        with self.site.memory.stream():
            await self._run()

    async def _run(self) -> None:
        self._requester.enter()
        self._waits = self.body.waits = Waits(self.site.clock.seconds, self._report_if_slow)
        self._waits.enter()
        response: Response | Upgraded | None
        try:
            if not self.site.ready and not self.front_end.is_served_before_ready(self.head):
                await self._await_cancellable(self._wait_until_ready())
            response = await self._await_cancellable(self.front_end.respond(self))
            if isinstance(response, Upgraded):
                self._hand_over(response)
                return
        except Exception as error:
            response = self._response_for_exception(error)
        await self._complete(response)

    def _note_response(self) -> None:
        if self._waits is not None:
            self._waits.note_response()

    def _report_if_slow(self) -> None:
        """Warn if the first byte of the response is late. The time in which the client sent its body is not."""
        site = self.site
        seconds = site.clock.seconds() - self._started_at
        if 0 < site.settings.slow_request_seconds <= seconds and not self._is_long_poll:
            seconds -= 0 if self._waits is None else self._waits.totals().get(Cause.CLIENT, 0)
            if seconds >= site.settings.slow_request_seconds:
                report_slow(site, self._summary(seconds))

    async def _complete(self, response: Response | None) -> None:
        if response is not None:
            response = self.front_end.finish(self, response)
            self._status = response.status
            if response.status >= 400 and self.audit.error_code is None:
                note_error_response(self.audit, response)
            if response.on_start is not None:
                response.on_start(self._transport)
            delivered = await self._deliver(response)
            if response.on_finish is not None:
                response.on_finish(delivered and await self._wait_until_acked())
        self._finish()

    async def _wait_until_ready(self) -> None:
        await self._requester.wait(Deferred.fromCoroutine(self.site.wait_until_ready()))
        self._requester.check_present()

    def _hand_over(self, upgraded: Upgraded) -> None:
        if self.is_disconnected:
            raise CancelledError
        self._requester.is_answered = True
        self._upgraded = upgraded
        self._status = 101
        self._transport.hand_over(upgraded)

    async def _wait_until_acked(self) -> bool:
        """Wait for the client to acknowledge the last byte, and return whether it did."""
        try:
            return await self._await_cancellable(self._transport.wait_until_acked())
        except CancelledError:
            return False

    def _response_for_exception(self, error: Exception) -> Response | None:
        """Return the response for the exception being handled, or ``None`` if the client has disconnected."""
        if isinstance(error, CallFSError):
            return None if self.is_disconnected else self._error_response(error)
        is_canceled = self.is_disconnected and isinstance(error, CancelledError)
        return None if is_canceled else self._internal_error_response()

    def _error_response(self, error: CallFSError) -> Response:
        if self.site.complete_error is not None:
            error = self.site.complete_error(error, self.user)
        self.front_end.note_error(self, error)
        self._truncated = self._truncated or isinstance(error, ClientLeft)
        return self.front_end.error_response(error, self.head, self.request_id)

    def client_uses_tls(self) -> bool:
        """See :class:`callfs.web.server.http.front_end.Incoming`."""
        proxies = self.site.settings.trusted_proxies
        return self.secure or proxies.client_uses_tls(self._transport.peer_host, self.head.headers)

    def request(self, principal: Principal, target: Target) -> Request:
        """See :class:`callfs.web.server.http.front_end.Incoming`."""
        self.attribute_to(principal)
        return self.tentative_request(principal, target)

    def tentative_request(self, principal: Principal, target: Target) -> Request:
        """See :class:`callfs.web.server.http.front_end.Incoming`."""
        head = self.head
        return Request(
            method=head.method,
            path=target.path,
            directory_expected=target.directory_expected,
            captured=target.captured,
            principal=principal,
            request_id=self.request_id,
            client_address=self.client_address,
            secure=self.secure,
            host=head.host,
            headers=head.headers,
            parameters=query_parameters(head.query) if head.query else _NO_PARAMETERS,
            body=self.body,
            audit=self.audit,
            reserve_memory=self.reserve_memory,
        )

    def attribute_to(self, principal: Principal, is_presigned: bool = False) -> None:
        """Attribute this request's work to its user or, for a peer request, to the originating user."""
        self._principal, self._is_presigned = principal, is_presigned
        self.user, self.audit.key_id = principal.user, principal.key_id
        if principal.user == INTERNAL_USER:
            self._origin = tracing.from_headers(self.head.headers)
        own = tracing.Origin(self.request_id, principal.user, tracing.parse_trace(self.head.headers))
        self._trace_id = (self._origin or own).trace_id
        tracing.enter(self._origin or own)

    async def _await_cancellable[T](self, work: Awaitable[T]) -> T:
        """Await ``work``, allowing a client disconnect to cancel it."""
        self._cancellable = True
        try:
            return await work
        finally:
            self._cancellable = False

    async def _deliver(self, response: Response) -> bool:
        """Send the response, and return whether all of it reached the transport."""
        try:
            if self.is_disconnected:
                return False
            head = self._head_of(response)
            if try_send_immediately(self._transport, head):
                self._requester.is_answered = True
                self._note_response()
            else:
                await self._await_cancellable(self._send(head))
            return not self.is_disconnected
        except CancelledError, ClientDisconnected:
            self._transport.abort()
            return False
        except Exception as error:
            self._delivery_failed(error)
            return False
        finally:
            self._release_memory()
            if not isinstance(response.body, bytes):
                await self._release(response)

    async def _send(self, head: ResponseHead) -> None:
        """Stream a response."""
        if cost := memory_cost(head.response):
            await self.reserve_memory(cost)
        self._requester.is_answered = True
        transport, memory = self._transport, self.site.memory
        output = PacedOutput(memory, transport.write, transport.drained)
        if not cost or self._reservation is None:
            self._release_memory()
            await send(transport, head, output, self._note_response)
            return
        source = suspendable(head.response, output, transport.acked_bytes, self.user != INTERNAL_USER)
        with memory.downloads.track(self._reservation, source) as output.download:
            try:
                await send(transport, head, output, self._note_response)
            finally:
                output.close()

    async def reserve_memory(self, cost: int) -> CheckCredentials | None:
        """See :data:`callfs.web.messages.ReserveMemory`. Another node's request never waits."""
        if self._reservation is not None:
            return None
        memory = self.site.memory
        self._reservation = await memory.reserve(self.client(), "download", cost, self.user != INTERNAL_USER)
        memory.count_streams(1)
        return self._check_credentials if self._reservation.has_waited else None

    async def _check_credentials(self) -> None:
        if self.body.sender is None:
            return
        if self._is_presigned:  # only its front end knows when the URL expires
            raise ServerBusy("the file changed while the request was waiting; send it again")
        if self._principal.token is not None:
            check_expiry(self._principal.token, self.site.now())
        await self.body.sender.check_unchanged()

    def _release_memory(self) -> None:
        if self._reservation is not None:
            reservation, self._reservation = self._reservation, None
            self.site.memory.count_streams(-1)
            reservation.release()

    def _delivery_failed(self, error: Exception) -> None:
        """Handle a failed response body: send an error response if no headers were sent yet, otherwise abort."""
        if self.is_disconnected:
            return
        if not isinstance(error, CallFSError):
            self._log_failure()
        cause = error if isinstance(error, CallFSError) else internal_error()
        if self._transport.headers_sent:
            self.front_end.note_error(self, cause)
            self._transport.abort()
            return
        response = self._error_response(cause)
        self._status = response.status
        try_send_immediately(self._transport, self._head_of(response))

    def _head_of(self, response: Response) -> ResponseHead:
        credentials = self.front_end.credential_headers(self.head)
        return head_of(response, self.request_id, self.head.method, self.front_end.id_header, credentials)

    async def _release(self, response: Response) -> None:
        try:
            await release(response)
        except Exception:
            self._log_failure()

    def _internal_error_response(self) -> Response:
        self._log_failure()
        return self._error_response(internal_error())

    def _log_failure(self) -> None:
        self.site.log.failure("request {request_id} failed", request_id=self.request_id)

    def _task_done(self, failure: Failure | None) -> None:
        """Abort the connection if the exchange itself failed, so that a bug in this module cannot leak it."""
        self._release_memory()  # a route may have reserved it for a response that was never sent
        if failure is not None:
            self.site.log.failure("request {request_id} failed", failure, request_id=self.request_id)
            self._transport.abort()

    def upgrade_ended(self) -> None:
        """Finish the exchange after the upgraded connection has closed."""
        self.is_disconnected = False
        self._finish()

    def _finish(self) -> None:
        self._requester.end()
        self.body.close()
        if not self._status:
            self._status = CLIENT_CLOSED_REQUEST
        self._note_response()
        summary = self._summary(self.site.clock.seconds() - self._started_at)
        self.site.batcher.report(partial(log_access, self.site, summary))
        self.site.batcher.count(partial(count_request, self.site, summary))
        self._transport.exchange_ended()

    def _summary(self, seconds: float) -> RequestSummary:
        received, sent = self.body.bytes_received, self._transport.bytes_sent
        if self._upgraded is not None:
            received, sent = self._upgraded.traffic()
        return RequestSummary(
            method=self.head.method if self.head.method in self.site.vocabulary.methods else OTHER_METHOD,
            route=self.route,
            status=self._status,
            bytes_in=received,
            bytes_out=sent,
            duration_seconds=seconds,
            request_id=self.request_id,
            user=self.user,
            client_address=self.client_address,
            aborted=self.is_disconnected or self._truncated or self._transport.was_aborted,
            origin=self._origin,
            trace_id=self._trace_id,
            path=self.path,
            client_request_id=self.head.headers.get("x-request-id"),
            waits=self._waits,
            audit=self.audit,
        )
