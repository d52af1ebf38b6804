"""
Authentication: mapping bearer tokens and other credentials to principals.

The keys in the configuration are held in one dictionary as BLAKE2b digests, keyed with a random per-process pepper.
A lookup takes constant time regardless of the number of keys, and its timing leaks nothing. The timing depends only
on the digest of the submitted key, which a client can neither choose nor compute without the pepper, so a nearly
correct guess behaves like any other.

A stored key is found by the ID that it contains, through the cache in :mod:`callfs.fs.users`.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Protocol

from callfs.auth.browser_session import BrowserSessions, cookie_name, may_read_by_cookie, stored_key_cookie
from callfs.auth.rate_limit import RateLimiter, client_key
from callfs.auth.signing_secrets import SigningSecrets
from callfs.errors import AuthenticationFailed, RateLimited
from callfs.fs.accounts.lookups import KeyLookups
from callfs.fs.accounts.s3_keys import stored_key_id
from callfs.fs.users import Users
from callfs.metadata.accounts import digest_of, key_id_of
from callfs.model import INTERNAL_USER, ROOT_USER, Principal
from callfs.web.routing import Access
from callfs.web.server.http.request_head import RequestHead

ANONYMOUS = Principal("")
INTERNAL = Principal(INTERNAL_USER, is_admin=True)

PEPPER_BYTES = 32

_AUTHORIZATION_HINT = "send the header Authorization: Bearer <api key>"

_BASIC = re.compile(r"basic[ \t]+([A-Za-z0-9+/=]*)", re.IGNORECASE | re.ASCII)
_BEARER = re.compile(r"bearer[ \t]+(.+)", re.IGNORECASE | re.ASCII | re.DOTALL)


class ApiKeys:
    """
    The accepted API keys, stored by digest.

    :param pepper: :data:`PEPPER_BYTES` random bytes, unique to this process.
    :param users: each user's keys, by user ID. Any of a user's keys is accepted.
    :param legacy: unnamed keys. The n-th key, counting from 0, belongs to ``api-user-<n>``.
    :param admins: the user IDs of administrators.
    :param internal_secrets: the secrets that peers send. Each authenticates as the user ``internal-proxy``.
    :ivar counts: the number of keys of each user.
    :ivar sessions: the browser sessions derived from these keys.
    :ivar signing: the secrets for S3 signatures.
    """

    def __init__(
        self,
        pepper: bytes,
        users: Mapping[str, Sequence[str]],
        legacy: Sequence[str] = (),
        admins: Iterable[str] = (),
        internal_secrets: Sequence[str] = (),
    ) -> None:
        self._keyed_hasher = hashlib.blake2b(key=pepper, digest_size=32)
        self.sessions = BrowserSessions()
        self.signing = SigningSecrets()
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
        Replace the keys after a configuration reload. The parameters are those of the constructor.

        :param session_secrets: see :meth:`callfs.auth.browser_session.BrowserSessions.replace`.
        """
        administrators = {ROOT_USER, *admins}
        named = [(user, key) for user, keys in users.items() for key in keys]
        named += [(f"api-user-{number}", key) for number, key in enumerate(legacy)]
        principals = {self._digest(key): Principal(user, user in administrators) for user, key in named}
        internal = {self._digest(secret): INTERNAL for secret in internal_secrets}
        self.counts = Counter(user for user, _ in named)
        self._internal = internal
        self._principals = principals | internal
        self.sessions.replace(
            session_secrets, [(Principal(user, user in administrators), key) for user, key in named]
        )

    def principal(self, key: str) -> Principal | None:
        """Return the owner of a key, or ``None``. An internal secret belongs to ``internal-proxy``."""
        return self._principals.get(self._digest(key))

    def internal_principal(self, secret: str) -> Principal | None:
        """Return ``internal-proxy`` for an internal secret, and ``None`` for anything else, including API keys."""
        return self._internal.get(self._digest(secret))

    def _digest(self, key: str) -> bytes:
        # HMAC is avoided because it releases the GIL, which a busy server is slow to reacquire.
        hasher = self._keyed_hasher.copy()
        hasher.update(key.encode("utf-8", "surrogatepass"))
        return hasher.digest()


class FailureMetrics(Protocol):
    """The metrics for failed authentication."""

    def auth_failure(self) -> None:
        """Count a request with an invalid key."""


class Authenticator:
    """
    Verifier of request credentials.

    :param keys: the accepted keys, updated in place when the configuration is reloaded.
    :param now: returns the current wall-clock timestamp.
    :param users: the accounts in the metadata store. Without them, only ``keys`` are accepted.
    :param lookups: reads the keys that ``users`` has not cached.
    :param needs_account: returns whether a request with a key in the configuration needs its user's
        groups and quota. Other such requests are served during a metadata outage.
    :param limit: the rate limit on invalid keys, per client address.
    :param seconds: a monotonic clock for the rate limit.
    """

    def __init__(
        self,
        keys: ApiKeys,
        now: Callable[[], int] = lambda: 0,
        *,
        users: Users | None = None,
        lookups: KeyLookups | None = None,
        needs_account: Callable[[RequestHead], bool] = lambda head: True,
        limit: RateLimiter | None = None,
        seconds: Callable[[], float] = lambda: 0.0,
        metrics: FailureMetrics | None = None,
    ) -> None:
        self._keys = keys
        self._now = now
        self._users = users or Users()
        self._lookups = lookups or KeyLookups(self._users, None)
        self._needs_account = needs_account
        self._limit = limit
        self._seconds = seconds
        self._metrics = metrics

    async def authenticate_request(
        self, head: RequestHead, client_address: str, secure: bool, access: Access
    ) -> Principal:
        """
        Return the principal that sent a request.

        Invalid keys are counted and rate-limited. Missing or empty credentials are not, because many clients
        send their first request without any. A valid key is accepted regardless of earlier failures from the same
        address, because many users can share one address. For the exception, see :class:`KeyLookups`.

        :param client_address: the client's address, resolved through trusted proxies.
        :param secure: whether the request arrived over TLS.
        :raises AuthenticationFailed: see :meth:`authenticate`.
        :raises RateLimited: this address sent too many invalid keys, so the reason for the failure is withheld.
        """
        if access is Access.USER and "cookie" in head.headers and may_read_by_cookie(head):
            name = cookie_name(head.host, secure)
            reader = self._keys.sessions.principal(head.headers["cookie"], name, self._now())
            if reader is not None:
                return await self._with_account(reader)
            reader = await self._stored_reader(head.headers["cookie"], name, client_address)
            if reader is not None:
                return reader
        authorization = head.headers.get("authorization")
        try:
            return await self.authenticate(authorization, access, client_address, head)
        except AuthenticationFailed:
            if authorization is not None and has_key(authorization):
                self.count_failure(client_address, access)
            raise

    async def verify_key(self, user: str, key: str, client_address: str) -> Principal | None:
        """
        Return the owner of a key that was sent with a user ID, or ``None`` if either is wrong.

        :param user: the user ID, or empty to accept any.
        :raises RateLimited: see :meth:`authenticate_request`.
        """
        principal = self._keys.principal(key) or await self._stored_principal(key, client_address)
        if principal is not None and user in ("", principal.user):
            return principal if principal.key_id else await self._with_account(principal)
        if key:
            self.count_failure(client_address)
        return None

    async def find_signer(self, access_key: str, client_address: str) -> tuple[Principal, Sequence[str]] | None:
        """
        Return the principal of an S3 access key ID and the secrets that it may sign with, or ``None``.

        The caller verifies the signature, and reports a failure to :meth:`count_failure`.
        """
        signing = self._keys.signing
        if secrets := signing.of_user(access_key):
            principal = self._users.cached_principal(access_key) or await self._users.resolve(access_key)
            return None if principal is None else (principal, secrets)
        key_id = stored_key_id(access_key)
        if key_id is None:
            return None
        credential = self._users.cached_credential(key_id) or await self._lookups.find(
            key_id, client_key(client_address)
        )
        if credential is None or not (secrets := signing.of_key(key_id, credential.key)):
            return None
        return credential.principal, secrets

    def count_failure(self, client_address: str, access: Access = Access.USER) -> None:
        """
        Count a request with invalid credentials.

        :raises RateLimited: see :meth:`authenticate_request`.
        """
        if self._metrics is not None:
            self._metrics.auth_failure()
        # Peers are never rate-limited: they must always learn that the internal secrets differ.
        if self._limit is None or access is Access.INTERNAL:
            return
        wait_seconds = self._limit.take(client_address, self._seconds())
        if wait_seconds:
            self._lookups.suspect(client_key(client_address))
            raise RateLimited(
                "too many invalid API keys from this address; try again later", retry_after_seconds=wait_seconds
            )

    async def authenticate(
        self, authorization: str | None, access: Access, client_address: str = "", head: RequestHead | None = None
    ) -> Principal:
        """
        Return the principal identified by an ``Authorization`` header.

        :param authorization: the header value, or ``None`` if the header is absent.
        :param access: the route's access level. The header is ignored on public routes.
        :param head: the request, if it may be one that must work without the metadata store.
        :raises AuthenticationFailed: the credentials are missing, malformed, empty or unknown. The message
            describes the problem with the header but reveals nothing about any key.
        :raises callfs.errors.MetadataUnavailable: the account cannot be read at the moment.
        """
        if access is Access.PUBLIC:
            return ANONYMOUS
        if authorization is None:
            raise AuthenticationFailed(_AUTHORIZATION_HINT)
        token = bearer_token(authorization)
        if token is None:
            raise AuthenticationFailed(_describe_malformed(authorization))
        internal = access is Access.INTERNAL
        principal = self._keys.internal_principal(token) if internal else self._keys.principal(token)
        if principal is not None:
            # The result must not depend on the cache, because it is compared with that of a second call.
            if head is not None and not self._needs_account(head):
                return principal
            return self._users.cached_principal(principal.user) or await self._with_account(principal)
        principal = None if internal else await self._stored_principal(token, client_address)
        if principal is None:
            raise AuthenticationFailed("the credentials aren't valid")
        return principal

    async def _with_account(self, principal: Principal) -> Principal:
        """Return a user in the configuration with their groups and quota."""
        if principal is INTERNAL:
            return principal
        return await self._users.resolve(principal.user) or principal

    async def _stored_principal(self, token: str, client_address: str) -> Principal | None:
        key_id = key_id_of(token)
        if key_id is None:
            return None
        credential = self._users.cached_credential(key_id) or await self._lookups.find(
            key_id, client_key(client_address)
        )
        if credential is not None:
            digest = digest_of(token)
            for stored in credential.key.digests:
                if hmac.compare_digest(digest, stored):
                    return credential.principal
        return None

    async def _stored_reader(self, cookies: str, name: str, client_address: str) -> Principal | None:
        """Return the principal of a cookie that was issued for a stored key."""
        cookie = stored_key_cookie(cookies, name, self._now())
        if cookie is None:
            return None
        key_id = cookie.key_id
        credential = self._users.cached_credential(key_id) or await self._lookups.find(
            key_id, client_key(client_address)
        )
        if credential is not None and self._keys.sessions.is_signed(cookie, credential.key.digests):
            return credential.principal
        self.count_failure(client_address)
        return None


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
