"""
Turns bearer tokens into principals.

Keys are held as BLAKE2b keyed with a pepper that is random for each process, in one dictionary. A look-up costs the
same whatever the number of keys, and its timing tells nothing: it depends on the digest of what was sent, which a
client can neither choose nor compute without the pepper, so that a guess that is nearly right behaves as any other.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from ipaddress import ip_address
from typing import Protocol

from callfs.errors import AuthenticationFailed, NotSignedIn, PermissionDenied, RateLimited
from callfs.model import INTERNAL_USER, ROOT_USER, Principal
from callfs.web.browser_session import BrowserSessions, cookie_name, may_read_by_cookie
from callfs.web.http.request_head import RequestHead
from callfs.web.rate_limit import RateLimiter
from callfs.web.routing import Access

NOBODY = Principal("")
INTERNAL = Principal(INTERNAL_USER, is_admin=True)

PEPPER_BYTES = 32

_EXPECTED = "send the header Authorization: Bearer <api key>"

_BASIC = re.compile(r"basic[ \t]+([A-Za-z0-9+/=]*)", re.IGNORECASE | re.ASCII)
_BEARER = re.compile(r"bearer[ \t]+(.+)", re.IGNORECASE | re.ASCII | re.DOTALL)


class ApiKeys:
    """
    Holds the accepted keys, by digest.

    :param pepper: :data:`PEPPER_BYTES` random bytes of this process.
    :param users: user id → the keys of this user, any of which is accepted.
    :param legacy: keys without a name; the n-th belongs to ``api-user-<n>``, from 0.
    :param admins: user ids that may do everything.
    :param internal_secrets: what peers send; any of them is the user ``internal-proxy``.
    :ivar sessions: of the browsers in which these keys were given.
    """

    def __init__(
        self,
        pepper: bytes,
        users: Mapping[str, Sequence[str]],
        legacy: Sequence[str] = (),
        admins: Iterable[str] = (),
        internal_secrets: Sequence[str] = (),
    ) -> None:
        self._keyed = hashlib.blake2b(key=pepper, digest_size=32)
        self.sessions = BrowserSessions()
        self.replace(users, legacy, admins, internal_secrets)

    def replace(
        self,
        users: Mapping[str, Sequence[str]],
        legacy: Sequence[str] = (),
        admins: Iterable[str] = (),
        internal_secrets: Sequence[str] = (),
        session_secrets: Sequence[bytes] = (),
    ) -> None:
        """
        Other keys from now on, after a reload of the configuration; parameters as for the class.

        :param session_secrets: see :meth:`callfs.web.browser_session.BrowserSessions.replace`.
        """
        administrators = {ROOT_USER, *admins}
        named = [(user, key) for user, keys in users.items() for key in keys]
        named += [(f"api-user-{number}", key) for number, key in enumerate(legacy)]
        principals = {self._digest(key): Principal(user, user in administrators) for user, key in named}
        internal = {self._digest(secret): INTERNAL for secret in internal_secrets}
        self._internal = internal
        self._known = principals | internal
        self.sessions.replace(
            session_secrets, [(Principal(user, user in administrators), key) for user, key in named]
        )

    def principal(self, key: str) -> Principal | None:
        """Whose key this is; the internal secret is one of ``internal-proxy``."""
        return self._known.get(self._digest(key))

    def internal_principal(self, secret: str) -> Principal | None:
        """``internal-proxy`` if it is an internal secret; an API key is none."""
        return self._internal.get(self._digest(secret))

    def _digest(self, key: str) -> bytes:
        # Not HMAC: Python gives up its lock for that, and a busy server waits long to get it back.
        hasher = self._keyed.copy()
        hasher.update(key.encode("utf-8", "surrogatepass"))
        return hasher.digest()


class FailureMetrics(Protocol):
    """Counts wrong keys."""

    def wrong_key(self) -> None:
        """One came."""


class Authenticator:
    """
    Decides on the credentials of a request.

    :param keys: replaced in place when the configuration is reloaded.
    :param now: the wall clock, an instant.
    :param basic_over_http: take user and key as name and password from other machines without TLS, too.
    :param limit: on wrong keys, by address.
    :param seconds: a clock that never goes back, for the limit.
    """

    def __init__(
        self,
        keys: ApiKeys,
        now: Callable[[], int] = lambda: 0,
        *,
        basic_over_http: bool = False,
        limit: RateLimiter | None = None,
        seconds: Callable[[], float] = lambda: 0.0,
        metrics: FailureMetrics | None = None,
    ) -> None:
        self._keys = keys
        self._now = now
        self._basic_over_http = basic_over_http
        self._limit = limit
        self._seconds = seconds
        self._metrics = metrics

    def of_request(self, head: RequestHead, client_address: str, secure: bool, access: Access) -> Principal:
        """
        Who sent a request.

        Wrong keys are counted and slowed down, missing ones aren't: many clients begin without. The right key is
        let in whatever its address sent before, because many people may share one.

        :param client_address: past the proxies that are trusted.
        :param secure: whether it came over TLS.
        :raises AuthenticationFailed: see :meth:`authenticate`.
        :raises RateLimited: so many wrong keys came from this address that it isn't told any more what is wrong.
        """
        if access is Access.USER and "cookie" in head.headers and may_read_by_cookie(head):
            name = cookie_name(head.host, secure)
            reader = self._keys.sessions.principal(head.headers["cookie"], name, self._now())
            if reader is not None:
                return reader
        authorization = head.headers.get("authorization")
        try:
            if access is Access.MOUNT:
                return self._signed_in(authorization, secure or is_loopback(client_address))
            return self.authenticate(authorization, access)
        except AuthenticationFailed:
            if authorization is not None:
                self._count_failure(client_address, access)
            raise

    def _signed_in(self, authorization: str | None, is_safe: bool) -> Principal:
        """
        Who asks, with a key, or with user and key as name and password.

        :param is_safe: whether nobody on the way can read the key.
        :raises PermissionDenied: before a client is asked for a password that it would send in the clear.
        """
        named = None if authorization is None else basic_credentials(authorization)
        if authorization is not None and named is None:
            try:
                return self.authenticate(authorization, Access.USER)
            except AuthenticationFailed as error:
                raise NotSignedIn(error.message) from None
        if not (is_safe or self._basic_over_http):
            raise PermissionDenied(
                "user and key aren't taken over plain HTTP from another machine, where anybody on the way could "
                "read them: use https://, or have server.basic_over_http set"
            )
        if named is None:
            raise NotSignedIn("sign in with your user and your key as name and password")
        principal = self._keys.principal(named[1])
        if principal is None or named[0] not in ("", principal.user):
            raise NotSignedIn("the user or the key isn't right")
        return principal

    def _count_failure(self, client_address: str, access: Access) -> None:
        if self._metrics is not None:
            self._metrics.wrong_key()
        # Other nodes have to be told that the secrets differ, however often they ask.
        if self._limit is None or access is Access.INTERNAL:
            return
        wait_seconds = self._limit.take(client_address, self._seconds())
        if wait_seconds:
            raise RateLimited("too many wrong keys from this address; wait", retry_after_seconds=wait_seconds)

    def authenticate(self, authorization: str | None, access: Access) -> Principal:
        """
        Who asks.

        :param authorization: the header's value, ``None`` without one.
        :param access: what the route wants; on a public one the header isn't looked at.
        :raises AuthenticationFailed: missing, malformed, empty or unknown credentials. The message says what is
            wrong with the header, but nothing of a key.
        """
        if access is Access.PUBLIC:
            return NOBODY
        if authorization is None:
            raise AuthenticationFailed(_EXPECTED)
        token = bearer_token(authorization)
        if token is None:
            raise AuthenticationFailed(_malformed(authorization))
        internal = access is Access.INTERNAL
        principal = self._keys.internal_principal(token) if internal else self._keys.principal(token)
        if principal is None:
            raise AuthenticationFailed("the credentials aren't valid")
        return principal


def _malformed(authorization: str) -> str:
    """What is wrong with a header that isn't a bearer's; nothing of it is repeated."""
    scheme = authorization.split(maxsplit=1)[0].lower() if authorization.strip() else ""
    if scheme == "basic":
        return f"user name and password (Basic) aren't taken here: {_EXPECTED}"
    if scheme == "bearer":
        return f"there is no key after Bearer: {_EXPECTED}"
    return f"the word Bearer is missing before the key: {_EXPECTED}"


def basic_credentials(authorization: str) -> tuple[str, str] | None:
    """User and key of a Basic header (RFC 7617), the user without the domain that Windows may put before it."""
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


def is_loopback(address: str) -> bool:
    """Whether an address, or none at all as a UNIX socket has it, is this machine's own."""
    try:
        return ip_address(address).is_loopback
    except ValueError:
        return True


def bearer_token(authorization: str) -> str | None:
    """Return the token of a bearer header, whatever the case of the scheme (RFC 6750, section 2.1)."""
    match = _BEARER.fullmatch(authorization.strip(" \t"))
    return match[1] if match else None
