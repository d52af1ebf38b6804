"""The front end for WebSocket handshakes, ``GET /v1/files/ws/{path}``."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from callfs.errors import BadRequest
from callfs.model import Principal
from callfs.paths import from_url
from callfs.web.application import Target
from callfs.web.front_end import RestFrontEnd
from callfs.web.messages import Request, Sender
from callfs.web.query import query_parameters
from callfs.web.routing import Access
from callfs.web.server.http.front_end import Incoming, Upgraded
from callfs.web.server.http.request_head import RequestHead
from callfs.web.websocket.handshake import ENTRY, Mode, authorization

_PREFIX = ENTRY.pattern.removesuffix("{path}")


class WebSocketFrontEnd(RestFrontEnd):
    """
    The front end that routes and authenticates handshakes. A refused handshake gets an ordinary error response.

    :param upgrade: accepts an authenticated handshake, or raises :class:`callfs.errors.CallFSError`.
    """

    routes = (ENTRY,)

    def __init__(self, upgrade: Callable[[Request, Sender], Awaitable[Upgraded]]) -> None:
        self._upgrade = upgrade

    def claims(self, head: RequestHead) -> bool:
        """Claim only handshakes. Any other request for the same URL refers to a file in the directory ``/ws``."""
        return (
            "upgrade" in head.headers
            and head.method == "GET"
            and head.body_length == 0
            and head.path.startswith(_PREFIX)
            and head.upgrades_to("websocket")
        )

    async def respond(self, incoming: Incoming) -> Upgraded:
        """Accept or refuse a handshake."""
        incoming.route = ENTRY.pattern
        raw_path = incoming.head.path[len(_PREFIX) :].encode("latin-1")
        # Assume a write unless a download is explicit, since a typo such as mod=upload would lose the upload.
        with suppress(BadRequest):  # raised again after authentication
            incoming.path = from_url(raw_path)[0]
            if query_parameters(incoming.head.query).get("mode") != Mode.DOWNLOAD.value:
                incoming.audit.path = incoming.path
        principal = await self.authenticate(incoming, ENTRY.access)
        incoming.user = principal.user
        request = incoming.request(principal, Target(*from_url(raw_path), {}))
        mode = request.query("mode")
        incoming.site.application.check_parameters(ENTRY, "GET", request.parameters, mode != Mode.DOWNLOAD.value)
        upgraded = await self._upgrade(
            request, Sender(principal, partial(self.authenticate, incoming, ENTRY.access))
        )
        if mode != Mode.UPLOAD.value:
            incoming.audit.path = None
        return upgraded

    def authenticate(self, incoming: Incoming, access: Access) -> Awaitable[Principal]:
        """Authenticate with the ``Authorization`` header or, for browsers, with a key in a subprotocol."""
        head = incoming.head
        if (credentials := authorization(head.headers)) is not None:
            head = replace(head, headers={**head.headers, "authorization": credentials})
        return incoming.site.authenticate(head, incoming.client_address, incoming.secure, access)
