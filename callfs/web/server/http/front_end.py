"""
The interface between the HTTP server and the protocols that it serves.

A front end is one protocol: its routes, authentication, error format and CORS behavior. The server parses requests,
streams bodies, cancels work and writes the access log, and knows nothing about any front end.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from typing import Protocol

from twisted.internet.interfaces import IProtocol

from callfs.errors import CallFSError
from callfs.fs.read import CheckCredentials
from callfs.model import Principal
from callfs.telemetry.audit import AuditDetails
from callfs.web.application import Application, Target
from callfs.web.cors import CorsPolicy, Vocabulary
from callfs.web.messages import Request, Response
from callfs.web.routing import Access, RouteEntry
from callfs.web.server.http.caching import CREDENTIAL_HEADERS
from callfs.web.server.http.request_body import BodyStream
from callfs.web.server.http.request_head import RequestHead

Authenticate = Callable[[RequestHead, str, bool, Access], Awaitable[Principal]]
"""
A function that returns the principal for a request head, client address, TLS flag and required access level. It
raises :class:`callfs.errors.CallFSError` on failure.
"""


@dataclass(frozen=True, kw_only=True)
class Upgraded:
    """
    The protocol that takes over a connection after an upgrade.

    :param protocol: receives the transport, then the raw request head and all later data. It sends the 101
        response.
    :param traffic: returns the bytes received and sent so far, for the access event.
    """

    protocol: IProtocol
    traffic: Callable[[], tuple[int, int]] = lambda: (0, 0)


class SiteServices(Protocol):
    """The services that a site offers to all of its front ends. A front end may use its own instead."""

    @property
    def ready(self) -> bool:
        """Whether the node has completed its startup."""

    @property
    def application(self) -> Application:
        """The routes of the site's resources."""

    @property
    def authenticate(self) -> Authenticate:
        """The verifier of bearer tokens and session cookies."""

    @property
    def cross_origin(self) -> CorsPolicy:
        """The configured CORS policy."""

    @property
    def vocabulary(self) -> Vocabulary:
        """The methods and headers of all front ends."""


class Incoming(Protocol):
    """
    A request before routing and authentication.

    :ivar client_address: the client's address, resolved through trusted proxies.
    :ivar secure: whether this connection uses TLS.
    :ivar route: the label in the access log and the metrics, which the front end sets. It must not come from the
        client.
    :ivar user: the user in the access log, which the front end sets after authentication.
    :ivar path: the entry that the URL names, for the access log. The front end sets it.
    """

    request_id: str
    head: RequestHead
    client_address: str
    secure: bool
    audit: AuditDetails
    route: str
    user: str
    path: str | None

    @property
    def site(self) -> SiteServices:
        """The site that received the request."""

    @property
    def body(self) -> BodyStream:
        """The request body."""

    def client_uses_tls(self) -> bool:
        """Return whether the client uses TLS, either to this server or to a trusted proxy."""

    def begin_long_poll(self) -> None:
        """Declare that the response may wait for an event; see :class:`callfs.web.routing.RouteEntry`."""

    def attribute_to(self, principal: Principal, is_presigned: bool = False) -> None:
        """
        Attribute the request and all further work to a principal, in the logs, queues and requests to peers.

        :param is_presigned: whether somebody else sends a request that the principal has signed.
        """

    async def reserve_memory(self, cost: int) -> CheckCredentials | None:
        """See :data:`callfs.web.messages.ReserveMemory`."""

    def request(self, principal: Principal, target: Target) -> Request:
        """Return the request for a route, and attribute all further work to the principal."""

    def tentative_request(self, principal: Principal, target: Target) -> Request:
        """Return the request for the short path, which may still decline it."""


class FrontEnd(ABC):
    """
    A protocol on top of HTTP.

    :cvar routes: the routes that this front end serves in addition to those of the site's resources.
    :cvar shortcuts: see :class:`callfs.web.application.Application`.
    :cvar vocabulary: the methods and headers that the protocol adds to HTTP.
    :cvar id_header: the name of a header that repeats ``X-Request-ID`` in HTTP/1 responses, if any.
    """

    routes: tuple[RouteEntry, ...] = ()
    shortcuts: tuple[str, ...] = ()
    vocabulary = Vocabulary()
    id_header = b""

    @abstractmethod
    def claims(self, head: RequestHead) -> bool:
        """
        Return whether a request belongs to this front end. The site asks its front ends in order.

        For a request that is refused before it is parsed, the head has no headers, and may have no method or path.
        """

    @abstractmethod
    def respond(self, incoming: Incoming) -> Awaitable[Response | Upgraded]:
        """
        Route, authenticate and handle a request. The coroutine is canceled if the client disconnects.

        :raises callfs.errors.CallFSError: the client receives the result of :meth:`error_response`.
        """

    @abstractmethod
    def error_response(self, error: CallFSError, head: RequestHead, request_id: str) -> Response:
        """Return the response for an error, which may also come from the server itself. Its body must be bytes."""

    def note_error(self, incoming: Incoming, error: CallFSError) -> None:
        """Add the details of an error that the client receives to ``incoming.audit``."""
        incoming.audit.note_error(error.code, error.message)

    def is_served_before_ready(self, head: RequestHead) -> bool:
        """Return whether a request is handled while the node is still starting. Other requests wait."""
        return False

    def credential_headers(self, head: RequestHead) -> str:
        """Return the headers that can identify the caller at a request's URL, as a value of ``Vary``."""
        return CREDENTIAL_HEADERS

    def finish(self, incoming: Incoming, response: Response) -> Response:
        """Return a response or error response with the headers that all responses need, such as those of CORS."""
        return response


class FrontEnds:
    """
    The front ends of a site.

    :param default: the front end for requests that none of ``others`` claims.
    """

    def __init__(self, others: Iterable[FrontEnd], default: FrontEnd) -> None:
        self._others = tuple(others)
        self._default = default
        self.routes = tuple(entry for each in (default, *self._others) for entry in each.routes)
        self.shortcuts = dict.fromkeys(pattern for each in (default, *self._others) for pattern in each.shortcuts)
        self.vocabulary = Vocabulary.union(each.vocabulary for each in (default, *self._others))

    def select(self, head: RequestHead) -> FrontEnd:
        """Return the front end that a request belongs to."""
        for front_end in self._others:
            if front_end.claims(head):
                return front_end
        return self._default

    def refusal(self, error: CallFSError, request_id: str, method: str = "", path: str = "") -> Response:
        """Return the response to a request that is refused before it reaches a front end."""
        head = RequestHead(method=method, path=path, query="", host="", headers={}, body_length=0)
        return self.select(head).error_response(error, head, request_id)
