"""The credentials of an HTTP request: the ``Authorization`` header and the session cookie."""

import base64
import re
from collections.abc import Callable, Mapping

from callfs import __version__
from callfs.auth.authenticator import Authenticator
from callfs.auth.browser_session import LIFETIME_SECONDS
from callfs.errors import AuthenticationFailed, ServiceUnavailable
from callfs.formats import FORMAT_HEADER, is_current
from callfs.model import Principal
from callfs.web.routing import Access
from callfs.web.server.http.request_head import RequestHead, tokens

_AUTHORIZATION_HINT = "send the header Authorization: Bearer <api key>"

_BASIC = re.compile(r"basic[ \t]+([A-Za-z0-9+/=]*)", re.IGNORECASE | re.ASCII)
_BEARER = re.compile(r"bearer[ \t]+(.+)", re.IGNORECASE | re.ASCII | re.DOTALL)
_FORMAT = re.compile(r"[0-9]{1,9}")
_FILES_PATH = "/v1/files"
_ALLOWED_FETCH_SITES = (None, "same-origin", "none")


class RequestAuthenticator:
    """
    The parser of bearer tokens and session cookies, which passes them to an :class:`Authenticator`.

    :param needs_account: returns whether a request with a key in the configuration needs its user's groups and
        quota. Other such requests are served during a metadata outage.
    """

    def __init__(
        self, authenticator: Authenticator, needs_account: Callable[[RequestHead], bool] = lambda head: True
    ) -> None:
        self._authenticator = authenticator
        self._needs_account = needs_account

    async def authenticate(self, head: RequestHead, client_address: str, secure: bool, access: Access) -> Principal:
        """
        Return the principal that sent a request for a route that is not public.

        Missing or empty credentials do not count as a failure, because many clients send their first request
        without any.

        :param client_address: the client's address, resolved through trusted proxies.
        :param secure: whether the request arrived over TLS.
        :raises AuthenticationFailed: the credentials are missing, malformed, empty or unknown. The message
            describes the problem with the header but reveals nothing about any key.
        :raises ServiceUnavailable: the route is for peers, and the sender has another format.
        """
        authenticator, internal = self._authenticator, access.is_internal
        if "cookie" in head.headers and not internal and may_read_by_cookie(head):
            cookies = cookie_values(head.headers["cookie"], cookie_name(head.host, secure))
            if (reader := await authenticator.verify_session(cookies, client_address, head.headers)) is not None:
                return reader
        authorization = head.headers.get("authorization")
        if authorization is None:
            raise AuthenticationFailed(_AUTHORIZATION_HINT)
        key = bearer_token(authorization)
        if key is None:
            if has_key(authorization):
                authenticator.count_failure(client_address, internal)
            raise AuthenticationFailed(_describe_malformed(authorization))
        principal = await authenticator.authenticate(
            key, client_address, internal, self._needs_account(head), head.headers
        )
        if access is Access.PEER:
            _check_format(head.headers.get(FORMAT_HEADER.lower(), ""))
        return principal

    def cached_sender(self, head: RequestHead, client_address: str, secure: bool) -> Principal | None:
        """Return the result of :meth:`authenticate` for a read of a file, unless it would wait or fail."""
        if (authorization := head.headers.get("authorization")) is not None:
            key = bearer_token(authorization)
            return None if key is None else self._authenticator.cached_owner(key, client_address, head.headers)
        if "cookie" in head.headers and may_read_by_cookie(head):
            cookies = cookie_values(head.headers["cookie"], cookie_name(head.host, secure))
            return self._authenticator.cached_reader(cookies, client_address, head.headers)
        return None

    async def reauthenticate(self, authorization: str | None) -> Principal:
        """Verify an ``Authorization`` header that was accepted earlier. A revoked key is not counted as a guess."""
        return await self._authenticator.authenticate(bearer_token(authorization or "") or "", None)


def _check_format(sent: str) -> None:
    # The sender takes 503 for an outage. Most other errors would tell it something about a blob.
    if not (_FORMAT.fullmatch(sent) and is_current(int(sent))):
        raise ServiceUnavailable(
            f"this node runs CallFS {__version__}, and serves only nodes with the same format; "
            "install the same version on all nodes"
        )


def has_key(authorization: str) -> bool:
    """Return whether a header holds an attempt at a key. Microsoft Office starts with an empty ``Bearer``."""
    credentials = basic_credentials(authorization)
    if credentials is not None:
        return bool(credentials[1])
    return authorization.strip(" \t").lower() not in ("", "bearer", "basic")


def _describe_malformed(authorization: str) -> str:
    """Describe the problem with a header that holds no bearer token, without echoing any of it."""
    scheme = authorization.split(maxsplit=1)[0].lower() if authorization.strip() else ""
    if scheme == "basic":
        return f"user name and password (Basic) are not accepted here: {_AUTHORIZATION_HINT}"
    if scheme == "bearer":
        return f"there is no key after Bearer: {_AUTHORIZATION_HINT}"
    return f"the word Bearer is missing before the key: {_AUTHORIZATION_HINT}"


def basic_credentials(authorization: str) -> tuple[str, str] | None:
    """Return the user and key of a Basic header (RFC 7617), stripping any Windows domain prefix from the user."""
    match = _BASIC.fullmatch(authorization.strip(" \t"))
    if match is None:
        return None
    try:
        raw = base64.b64decode(match[1], validate=True)
    except ValueError:
        return "", ""
    try:
        decoded = raw.decode()
    except UnicodeDecodeError:
        decoded = raw.decode("latin-1")
    user, _, key = decoded.partition(":")
    return user.rpartition("\\")[2], key


def bearer_token(authorization: str) -> str | None:
    """Return the token of a Bearer header. The scheme is case-insensitive (RFC 6750, section 2.1)."""
    match = _BEARER.fullmatch(authorization.strip(" \t"))
    return match[1] if match else None


def cookie_values(cookies: str, name: str) -> list[str]:
    """Return the values of all cookies with a name in a ``Cookie`` header."""
    pairs = (cookie.strip(" \t").partition("=") for cookie in cookies.split(";"))
    return [value for key, _, value in pairs if key == name]


def cookie_name(host: str, secure: bool) -> str:
    """
    Return the cookie name for a server. It includes the port, because cookies are not isolated by port.

    :param host: the host of the request, with its port if it has one.
    """
    port = host.rpartition(":")[2]
    return f"callfs_read_{port if port.isdecimal() else 443 if secure else 80}"


def may_read_by_cookie(head: RequestHead) -> bool:
    """Return whether the cookie can authorize a request, which must be a file read that is not cross-site."""
    return (
        head.method in ("GET", "HEAD")
        and (head.path == _FILES_PATH or head.path.startswith(f"{_FILES_PATH}/"))
        and "authorization" not in head.headers
        # An upgrade is a GET, but the protocol that follows can write.
        and "upgrade" not in head.headers
        and head.headers.get("sec-fetch-site") in _ALLOWED_FETCH_SITES
        # A script's request has this mode, but so has that of the player for a file that is opened directly.
        and (
            "cors" not in tokens(head.headers.get("sec-fetch-mode"))
            or head.headers.get("sec-fetch-dest") in ("audio", "video")
        )
    )


def session_headers(host: str, secure: bool, base_path: str, value: str | None) -> Mapping[str, str]:
    """
    Return the response headers that set or delete the cookie.

    :param base_path: the path prefix from ``server.external_url``.
    :param value: the cookie value, or ``None`` to delete the cookie.
    """
    max_age = LIFETIME_SECONDS if value else 0
    cookie = f"{cookie_name(host, secure)}={value or ''}; Path={base_path}{_FILES_PATH}; Max-Age={max_age}"
    attributes = "; HttpOnly; SameSite=Strict" + ("; Secure" if secure else "")
    return {"Set-Cookie": cookie + attributes, "Cache-Control": "no-store"}
