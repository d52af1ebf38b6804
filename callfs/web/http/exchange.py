"""The lifecycle of one request, from its head to its access event, independent of the HTTP version."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from contextlib import suppress
from functools import partial
from types import MappingProxyType
from typing import Protocol, TypeVar

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure

from callfs.errors import AuthenticationFailed, BadRequest, CallFSError, MethodNotAllowed, NotFound
from callfs.model import INTERNAL_USER, Principal
from callfs.paths import from_url
from callfs.runtime.deferreds import Task
from callfs.telemetry import tracing
from callfs.web.access.cors import METHODS
from callfs.web.application import Target, is_served_before_ready
from callfs.web.errors import error_response, internal_error, protocol_headers, to_client_error
from callfs.web.http.access_log import NO_INTERNAL_ROUTE, NO_ROUTE, RequestSummary, report, report_if_slow
from callfs.web.http.context import Context, Upgraded, UpgradeRoute
from callfs.web.http.request_body import BodyStream
from callfs.web.http.request_head import RequestHead
from callfs.web.http.response_body import (
    ClientDisconnected,
    ResponseStream,
    head_of,
    release,
    send,
    try_send_immediately,
)
from callfs.web.messages import AuditDetails, Request, Response
from callfs.web.query import MUTATING_METHODS, query_parameters
from callfs.web.routing import PATH, Access

CLIENT_CLOSED_REQUEST = 499
"""The status logged when the client disconnects before there is a response, following nginx."""

_MAX_DISCARDED_BODY_BYTES = 64 * 1024

T = TypeVar("T")

_UPGRADE_PREFIX = "/v1/files/ws/"
REQUEST_ID_BYTES = 8
_ANONYMOUS = Principal("")
_NO_PARAMETERS: Mapping[str, str] = MappingProxyType({})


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

    def upgrades_to(self, protocol: str) -> bool:
        """Return whether the client requested an upgrade to ``protocol`` and this transport supports it."""

    def hand_over(self, upgraded: Upgraded) -> None:
        """Hand the connection over to another protocol. :meth:`Exchange.upgrade_ended` is called when it closes."""

    def acked_bytes(self) -> int:
        """Return a counter that increases as long as the client keeps acknowledging response data."""

    def abort(self) -> None:
        """Abort immediately, so that the client cannot mistake a partial response for a complete one."""

    def exchange_ended(self) -> None:
        """Handle the end of the exchange."""


class Exchange:
    """
    One request and its response.

    :param transport: the connection or stream that carries the request.
    :param body: the request body, which the transport fills.
    """

    def __init__(self, context: Context, transport: ExchangeTransport, head: RequestHead, body: BodyStream) -> None:
        self.request_id = context.token_bytes(REQUEST_ID_BYTES).hex()
        self.body = body
        self._context = context
        self._transport = transport
        self._head = head
        self._started_at = context.clock.seconds()
        self._client_address = context.settings.trusted_proxies.client_address(transport.peer_host, head.headers)
        self._route = NO_ROUTE
        self._audit = AuditDetails()
        self._user = ""
        self._origin: tracing.Origin | None = None
        self._trace_id = ""
        self._status = 0
        self._disconnected = False
        self._truncated = False
        self._task: Task[None] | None = None
        self._cancellable = False
        self._upgraded: Upgraded | None = None

    def start(self) -> None:
        """Start handling the request. The headers are complete, but the body may still be arriving."""
        self._context.metrics.request_started()
        if self._disconnected:
            self._finish()  # the client disconnected while the request was queued
        else:
            self._task = Task(self._run(), self._task_done)

    def connection_lost(self) -> None:
        """Handle a client disconnect. A route waiting for the body gets an error; any other route is canceled."""
        self._disconnected = True
        notified = self.body.fail(BadRequest("the client disconnected before the request was complete"))
        if self._cancellable and self._task is not None and not notified:
            self._task.cancel()

    def body_truncated(self) -> None:
        """
        Handle a client that stopped sending before the end of the body. It may still read a response.

        A route that reads the body gets an error when it does so. Other routes continue normally.
        """
        self._truncated = True
        self.body.fail(BadRequest("the request ended before its body was complete"))

    async def _run(self) -> None:
        body_was_complete = self.body.complete
        try:
            response = await self._dispatch()
        except Exception as error:
            response = self._response_for_exception(error)
        if self._upgraded is not None:
            return
        if body_was_complete:
            seconds = self._context.clock.seconds() - self._started_at
            report_if_slow(self._context, self._head.method, self._route, seconds, self.request_id, self._user)
        if response is not None:
            if self._context.settings.cross_origin:
                response = self._add_cors_headers(response)
            self._status = response.status
            if response.on_start is not None:
                response.on_start(self._transport)
            delivered = await self._deliver(response)
            if response.on_finish is not None:
                response.on_finish(delivered and await self._wait_until_acked())
        self._finish()

    def _add_cors_headers(self, response: Response) -> Response:
        cors_headers = self._context.settings.cross_origin.response_headers(self._head.headers, response.policy)
        vary = ", ".join(found for headers in (response.headers, cors_headers) if (found := headers.get("Vary")))
        return replace(response, headers={**response.headers, **cors_headers, **({"Vary": vary} if vary else {})})

    async def _wait_until_acked(self) -> bool:
        """Wait for the client to acknowledge the last byte, and return whether it did."""
        try:
            return await self._await_cancellable(self._transport.wait_until_acked())
        except CancelledError:
            return False

    def _response_for_exception(self, error: Exception) -> Response | None:
        """Return the response for the exception being handled, or ``None`` if the client has disconnected."""
        if isinstance(error, CallFSError):
            return None if self._disconnected else client_error_response(self._head.path, self._head.method, error)
        return None if self._disconnected and isinstance(error, CancelledError) else self._internal_error_response()

    async def _dispatch(self) -> Response | None:
        """Dispatch the request and return the route's response, or ``None`` after an upgrade."""
        context, head = self._context, self._head
        if head.method == "OPTIONS":
            return self._options()
        if not context.ready and not is_served_before_ready(head.path):
            await self._await_cancellable(context.wait_until_ready())
        if "upgrade" in head.headers and self._is_upgrade_request():
            await self._upgrade()
            return None
        try:
            route = context.application.match(head.method, head.path)
        except (NotFound, MethodNotAllowed):
            # Do not reveal to unauthenticated clients which URLs exist.
            access = context.application.required_access(head.path)
            if access is Access.INTERNAL:
                self._route = NO_INTERNAL_ROUTE
            self._authenticate(head, access)
            raise
        self._route, access = route.entry.pattern, route.entry.access
        # In a request made through a link, the path is relative to the link's directory.
        if head.method in MUTATING_METHODS and PATH in route.entry.captures and access is not Access.PUBLIC:
            try:  # noqa: SIM105 (suppress would slow down every write)
                self._audit.path = route.target().path
            except BadRequest:
                pass  # raised again after authentication
        try:
            principal = self._authenticate(head, route.entry.access)
        except AuthenticationFailed:
            if route.entry.access is Access.MOUNT:
                await self._discard_body()
            raise
        request = self._request(principal, route.target())
        if request.parameters:
            context.application.check_parameters(route.entry, head.method, request.parameters)
        return await self._await_cancellable(route.call(request))

    async def _discard_body(self) -> None:
        """Discard a small body so that a file manager can retry with credentials on the same connection."""
        length = self._head.body_length
        if length is not None and length <= _MAX_DISCARDED_BODY_BYTES and not self._head.expects_continue:
            with suppress(CallFSError):
                await self._await_cancellable(self.body.read(length))

    def _options(self) -> Response:
        """Respond to OPTIONS identically for all clients, revealing neither existence nor permissions."""
        preflight = self._context.settings.cross_origin.preflight_headers(self._head.headers)
        resource_headers = self._context.application.options(self._head.path)
        return Response(status=204, headers={"Allow": METHODS, **resource_headers, **preflight})

    def _authenticate(self, head: RequestHead, access: Access) -> Principal:
        if access is Access.PUBLIC:
            return _ANONYMOUS
        proxies, peer = self._context.settings.trusted_proxies, self._transport.peer_host
        secure = self._transport.secure or (access is Access.MOUNT and proxies.client_uses_tls(peer, head.headers))
        principal = self._context.authenticate(head, self._client_address, secure, access)
        self._user = principal.user
        return principal

    def _is_upgrade_request(self) -> bool:
        head = self._head
        return (
            self._context.upgrade is not None
            and head.method == "GET"
            and head.body_length == 0
            and head.path.startswith(_UPGRADE_PREFIX)
            and self._transport.upgrades_to("websocket")
        )

    async def _upgrade(self) -> None:
        upgrade = self._context.upgrade
        assert upgrade is not None
        self._route = upgrade.entry.pattern
        raw_path = self._head.path[len(_UPGRADE_PREFIX) :].encode("latin-1")
        with suppress(BadRequest):  # raised again after authentication
            if upgrade.mutates(query_parameters(self._head.query)):
                self._audit.path = from_url(raw_path)[0]
        principal = self._authenticate(self._with_credentials(upgrade), Access.USER)
        path, directory_expected = from_url(raw_path)
        request = self._request(principal, Target(path, directory_expected, {}))
        self._context.application.check_parameters(
            upgrade.entry, request.method, request.parameters, upgrade.mutates(request.parameters)
        )
        upgraded = await self._await_cancellable(upgrade.upgrade(request))
        if self._disconnected:
            raise CancelledError
        self._upgraded = upgraded
        if not upgraded.mutates:
            self._audit.path = None
        self._status = 101
        self._transport.hand_over(upgraded)

    def _with_credentials(self, upgrade: UpgradeRoute) -> RequestHead:
        """Return the request head with the handshake's credentials in the ``Authorization`` header."""
        authorization = upgrade.authorization(self._head.headers)
        if authorization is None or "authorization" in self._head.headers:
            return self._head
        return msgspec.structs.replace(self._head, headers={**self._head.headers, "authorization": authorization})

    def _request(self, principal: Principal, target: Target) -> Request:
        head, transport = self._head, self._transport
        self._trace(principal)
        return Request(
            method=head.method,
            path=target.path,
            directory_expected=target.directory_expected,
            captured=target.captured,
            principal=principal,
            request_id=self.request_id,
            client_address=self._client_address,
            secure=transport.secure,
            host=head.host,
            headers=head.headers,
            parameters=query_parameters(head.query) if head.query else _NO_PARAMETERS,
            body=self.body,
            audit=self._audit,
        )

    def _trace(self, principal: Principal) -> None:
        """Attribute this request's work to its user or, for a peer request, to the originating user."""
        if principal.user == INTERNAL_USER:
            self._origin = tracing.from_headers(self._head.headers)
        own = tracing.Origin(self.request_id, principal.user, tracing.parse_trace(self._head.headers))
        self._trace_id = (self._origin or own).trace_id
        tracing.enter(self._origin or own)

    async def _await_cancellable(self, work: Awaitable[T]) -> T:
        """Await ``work``, allowing a client disconnect to cancel it."""
        self._cancellable = True
        try:
            return await work
        finally:
            self._cancellable = False

    async def _deliver(self, response: Response) -> bool:
        """Send the response, and return whether all of it reached the transport."""
        try:
            if self._disconnected:
                return False
            head = head_of(response, self.request_id, self._head.method)
            if not try_send_immediately(self._transport, head):
                await self._await_cancellable(send(self._transport, head))
            return not self._disconnected
        except (CancelledError, ClientDisconnected):
            self._transport.abort()
            return False
        except Exception as error:
            self._delivery_failed(error)
            return False
        finally:
            if not isinstance(response.body, bytes):
                await self._release(response)

    def _delivery_failed(self, error: Exception) -> None:
        """Handle a failed response body: send an error response if no headers were sent yet, otherwise abort."""
        if self._disconnected:
            return
        if not isinstance(error, CallFSError):
            self._log_failure()
        if self._transport.headers_sent:
            self._transport.abort()
            return
        response = error_as_response(error if isinstance(error, CallFSError) else internal_error())
        self._status = response.status
        try_send_immediately(self._transport, head_of(response, self.request_id, self._head.method))

    async def _release(self, response: Response) -> None:
        try:
            await release(response)
        except Exception:
            self._log_failure()

    def _internal_error_response(self) -> Response:
        self._log_failure()
        return client_error_response(self._head.path, self._head.method, internal_error())

    def _log_failure(self) -> None:
        self._context.log.failure("request {request_id} failed", request_id=self.request_id)

    def _task_done(self, failure: Failure | None) -> None:
        """Abort the connection if the exchange itself failed, so that a bug in this module cannot leak it."""
        if failure is not None:
            self._context.log.failure("request {request_id} failed", failure, request_id=self.request_id)
            self._transport.abort()

    def upgrade_ended(self) -> None:
        """Finish the exchange after the upgraded connection has closed."""
        self._disconnected = False
        self._finish()

    def _finish(self) -> None:
        if not self._status:
            self._status = CLIENT_CLOSED_REQUEST
        received, sent = self.body.bytes_received, self._transport.bytes_sent
        if self._upgraded is not None:
            received, sent = self._upgraded.traffic()
        summary = RequestSummary(
            method=self._head.method,
            route=self._route,
            status=self._status,
            bytes_in=received,
            bytes_out=sent,
            duration_seconds=self._context.clock.seconds() - self._started_at,
            request_id=self.request_id,
            user=self._user,
            client_address=self._client_address,
            aborted=self._disconnected or self._truncated or self._transport.was_aborted,
            origin=self._origin,
            trace_id=self._trace_id,
            audit=self._audit,
        )
        self._context.batcher.report(partial(report, self._context, summary))
        self._transport.exchange_ended()


def error_as_response(error: CallFSError) -> Response:
    """Convert an error to the response sent to the client."""
    rendered = error_response(error)
    return Response(status=rendered.status, headers=rendered.headers, body=rendered.body)


def client_error_response(path: str, method: str, error: CallFSError) -> Response:
    """Convert an error to a response in the protocol that the request's URL belongs to."""
    response = error_as_response(to_client_error(path, method, error))
    return replace(response, headers={**response.headers, **protocol_headers(path)})
