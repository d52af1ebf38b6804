"""The front end for WebDAV, which also accepts the Basic authentication that file managers use."""

from contextlib import suppress
from ipaddress import ip_address

from callfs.auth.authenticator import Authenticator
from callfs.errors import AuthenticationFailed, CallFSError, NotSignedIn, PermissionDenied
from callfs.model import Principal
from callfs.web.cors import Vocabulary
from callfs.web.credentials import basic_credentials, has_key
from callfs.web.front_end import RestFrontEnd
from callfs.web.messages import Response
from callfs.web.routing import Access
from callfs.web.server.http.front_end import Incoming, Upgraded
from callfs.web.server.http.request_head import RequestHead
from callfs.web.webdav.headers import OPTIONS, PATTERN, PREFIX

_MAX_DISCARDED_BODY_BYTES = 64 * 1024
_MEMBERS = f"{PREFIX}/"


class WebdavFrontEnd(RestFrontEnd):
    """
    The front end for the routes of the resources in this package.

    :param basic_over_http: whether to accept Basic authentication from remote hosts without TLS.
    """

    options = OPTIONS
    shortcuts = (PATTERN,)
    vocabulary = Vocabulary(
        methods=("PROPFIND", "PROPPATCH", "MKCOL", "COPY", "MOVE", "LOCK", "UNLOCK"),
        request_headers=(
            "Brief",
            "Depth",
            "Destination",
            "Lock-Token",
            "Overwrite",
            "Prefer",
            "Timeout",
            "X-CallFS-Filter",
        ),
        response_headers=(
            "DAV",
            "Lock-Token",
            "X-OC-Mtime",
        ),
    )

    def __init__(self, authenticator: Authenticator, basic_over_http: bool = False) -> None:
        self._authenticator = authenticator
        self._basic_over_http = basic_over_http

    def claims(self, head: RequestHead) -> bool:
        """Claim the WebDAV tree, and the requests with which file managers probe the server root."""
        path = head.path
        if path in ("/", "*"):
            return head.method in ("OPTIONS", "PROPFIND")
        return path.startswith(_MEMBERS) or path == PREFIX

    async def respond(self, incoming: Incoming) -> Response | Upgraded:
        """Handle a request. Before a challenge, discard a small body so that the connection can be reused."""
        try:
            return await super().respond(incoming)
        except AuthenticationFailed:
            length = incoming.head.body_length
            if length is not None and length <= _MAX_DISCARDED_BODY_BYTES and not incoming.head.expects_continue:
                with suppress(CallFSError):
                    await incoming.body.read(length)
            raise

    async def authenticate(self, incoming: Incoming, access: Access) -> Principal:
        """
        Authenticate with a bearer token, or with Basic credentials that hold the user ID and API key.

        :raises PermissionDenied: the client would send its password in cleartext. This is raised before the client
            is challenged for one.
        """
        authorization, address = incoming.head.headers.get("authorization", ""), incoming.client_address
        credentials = basic_credentials(authorization)
        if credentials is None and has_key(authorization):
            try:
                return await super().authenticate(incoming, access)
            except AuthenticationFailed as error:
                raise NotSignedIn(error.message) from None
        if not (self._basic_over_http or is_confidential(incoming)):
            raise PermissionDenied(
                "Basic authentication from another machine is not accepted over plain HTTP, which exposes the "
                "key: use https://, or set server.basic_over_http"
            )
        if credentials is None:
            raise NotSignedIn("sign in with your user ID as the name and your API key as the password")
        try:
            principal = await self._authenticator.verify_key(*credentials, address, incoming.head.headers)
        except AuthenticationFailed as error:
            raise NotSignedIn(error.message) from None
        if principal is None:
            raise NotSignedIn("incorrect user ID or API key; use an API key, not the password of the web UI")
        return principal


def is_confidential(incoming: Incoming) -> bool:
    """Return whether a client uses TLS or is local. A non-IP address, as on a UNIX socket, counts as local."""
    try:
        return incoming.client_uses_tls() or ip_address(incoming.client_address).is_loopback
    except ValueError:
        return True
