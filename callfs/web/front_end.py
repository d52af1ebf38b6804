"""
The front end of the REST API and the web UI: pattern routes, bearer tokens and JSON errors.

Protocols that differ from it in only a few respects subclass it.
"""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from msgspec.structs import replace

from callfs.auth.authenticator import ANONYMOUS
from callfs.errors import BadRequest, CallFSError, MethodNotAllowed, NotFound
from callfs.fs.accounts.writer import CALLER
from callfs.model import Principal
from callfs.web import write_options
from callfs.web.application import Match, Target, is_served_before_ready
from callfs.web.cors import Vocabulary
from callfs.web.errors import error_response
from callfs.web.messages import Response, Sender
from callfs.web.query import MUTATING_METHODS
from callfs.web.routing import PATH, Access
from callfs.web.server.http.access_log import NO_INTERNAL_ROUTE, NO_ROUTE
from callfs.web.server.http.front_end import FrontEnd, Incoming, Upgraded
from callfs.web.server.http.request_head import RequestHead

_LIBRARY_HEADERS = ("baggage", "traceparent", "tracestate", "X-Request-ID", "X-Requested-With")
"""Request headers that tracing, upload and Ajax libraries add to every request."""

VOCABULARY = Vocabulary(
    methods=("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"),
    request_headers=(
        "X-CallFS-Require-Confirmation",
        "Accept",
        "Authorization",
        "If-Modified-Since",
        "If-Range",
        "Range",
        *(option.name for option in write_options.ALL if option not in write_options.RANGE),
        *_LIBRARY_HEADERS,
    ),
    response_headers=(
        "Accept-Ranges",
        "Allow",
        "Content-Disposition",
        "Content-Encoding",
        "Content-Range",
        "ETag",
        "Location",
        "Repr-Digest",
        "Retry-After",
        "WWW-Authenticate",
        "X-CallFS-Backend",
        "X-CallFS-Count",
        "X-CallFS-Erasure-Tolerance",
        "X-CallFS-Lost",
        "X-CallFS-Readers",
        "X-CallFS-Instance-ID",
        "X-CallFS-MTime",
        "X-CallFS-Mode",
        "X-CallFS-Owner",
        "X-CallFS-Path",
        "X-CallFS-Recursive",
        "X-CallFS-Retained-At",
        "X-CallFS-Retained-Until",
        "X-CallFS-Retained-Unless-Full",
        "X-CallFS-Size",
        "X-CallFS-Tags",
        "X-CallFS-Type",
        "X-CallFS-Version",
        "X-CallFS-Warning",
        "X-Request-ID",
        "*",
    ),
)


class RestFrontEnd(FrontEnd):
    """
    The default front end, which serves the routes of a site's resources.

    :cvar options: the headers of a response to OPTIONS. They are the same for all clients and URLs, so that they
        reveal neither existence nor permissions.
    """

    vocabulary = VOCABULARY
    shortcuts: tuple[str, ...] = ("/v1/files/{path}", "/v1/internal/blobs/{id}", "/v1/internal/blob-batch")
    options: Mapping[str, str] = {"Allow": ", ".join(VOCABULARY.methods)}

    def claims(self, head: RequestHead) -> bool:
        """Claim every request."""
        return True

    def is_served_before_ready(self, head: RequestHead) -> bool:
        """See :class:`FrontEnd`."""
        return head.method == "OPTIONS" or is_served_before_ready(head.path)

    def respond(self, incoming: Incoming) -> Awaitable[Response | Upgraded]:
        """See :class:`FrontEnd`."""
        head = incoming.head
        route = incoming.site.application.shortcut(head.method, head.path)
        return self._dispatch(incoming) if route is None else self._serve(incoming, route)

    async def _dispatch(self, incoming: Incoming) -> Response:
        """Serve a request through Klein."""
        head, site = incoming.head, incoming.site
        if head.method == "OPTIONS":
            preflight = site.cross_origin.preflight_headers(head.headers, site.vocabulary)
            return Response(status=204, headers={**self.options, **preflight})
        return await self.match(incoming, head.path, partial(self._serve, incoming))

    async def match(
        self, incoming: Incoming, raw_path: str, serve: Callable[[Match], Awaitable[Response]]
    ) -> Response:
        """Run ``serve`` for the route of a path."""
        site = incoming.site
        try:
            return await site.application.dispatch(incoming.head.method, raw_path, serve)
        except NotFound, MethodNotAllowed:
            if incoming.route == NO_ROUTE:
                # Do not reveal to unauthenticated clients which URLs exist.
                access = site.application.required_access(raw_path)
                if access is Access.INTERNAL:
                    incoming.route = NO_INTERNAL_ROUTE
                if access is not Access.PUBLIC:
                    incoming.user = (await self.authenticate(incoming, access)).user
            raise

    async def _serve(self, incoming: Incoming, route: Match) -> Response:
        """Authenticate a request and call its route."""
        head, site = incoming.head, incoming.site
        entry = route.entry
        incoming.route = entry.pattern
        is_public = entry.access is Access.PUBLIC
        target = self.logged_target(incoming, route)
        principal = ANONYMOUS if is_public else await self.authenticate(incoming, entry.access)
        incoming.user = principal.user
        CALLER.set(principal)
        if not is_public:
            incoming.body.sender = Sender(principal, partial(self.authenticate, incoming, entry.access))
        request = incoming.request(principal, target or route.target())
        if request.parameters:
            site.application.check_parameters(entry, head.method, request.parameters)
        if head.method in MUTATING_METHODS and not entry.pattern.startswith(write_options.ROUTES_WITH_LEASES):
            write_options.refuse_leases(head.headers)
        if entry.long_poll:
            incoming.begin_long_poll()
        return await route.call(request)

    def logged_target(self, incoming: Incoming, route: Match) -> Target | None:
        """Record the path that a request names, if any, and return its target."""
        entry = route.entry
        # In a request made through a link, the path is relative to the link's directory.
        if PATH not in entry.captures or "token" in entry.captures:
            return None
        try:
            target = route.target()
        except BadRequest:
            return None  # raised again after authentication
        incoming.path = target.path
        if incoming.head.method in MUTATING_METHODS:
            incoming.audit.path = target.path
        return target

    def authenticate(self, incoming: Incoming, access: Access) -> Awaitable[Principal]:
        """Return the sender of a request for a route that is not public."""
        return incoming.site.authenticate(incoming.head, incoming.client_address, incoming.secure, access)

    def error_response(self, error: CallFSError, head: RequestHead, request_id: str) -> Response:
        """See :class:`FrontEnd`."""
        return error_response(error)

    def finish(self, incoming: Incoming, response: Response) -> Response:
        """Add the CORS headers."""
        site = incoming.site
        if not (cross_origin := site.cross_origin).origins:
            return response
        cors = cross_origin.response_headers(incoming.head.headers, response.policy, site.vocabulary)
        headers = {**response.headers, **cors}
        if "Vary" in cors and (own := response.headers.get("Vary")):
            headers["Vary"] = f"{own}, {cors['Vary']}"
        return replace(response, headers=headers)
