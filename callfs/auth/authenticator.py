"""
Authentication: mapping keys, tokens, session cookies, S3 access keys and SSH public keys to principals.

The keys in the configuration are held in one dictionary as BLAKE2b digests, keyed with a random per-process pepper.
A lookup takes constant time regardless of the number of keys, and its timing leaks nothing. The timing depends only
on the digest of the submitted key, which a client can neither choose nor compute without the pepper, so a nearly
correct guess behaves like any other.

A stored key is found by the ID that it contains, through the cache in :mod:`callfs.fs.users`.
"""

import hashlib
import hmac
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from callfs.auth import token_format
from callfs.auth.browser_session import BrowserSessions, StoredKeyCookie, stored_key_cookie
from callfs.auth.printed_guard import PrintedGuard, is_local
from callfs.auth.rate_limit import RateLimiter, client_key
from callfs.auth.root_password import RootPassword
from callfs.auth.signing_secrets import SigningSecrets
from callfs.config.printed_secrets import PRINTED_SECRETS
from callfs.errors import AuthenticationFailed, RateLimited
from callfs.fs.accounts.lookups import KeyLookups
from callfs.fs.accounts.s3_keys import stored_key_id
from callfs.fs.accounts.signing_keys import derive_signing_key
from callfs.fs.users import Credential, Users
from callfs.metadata.accounts import digest_of, key_id_of
from callfs.model import INTERNAL_USER, ROOT_USER, Principal
from callfs.ssh_keys import fingerprint

ANONYMOUS = Principal("")
INTERNAL = Principal(INTERNAL_USER, is_admin=True)

PEPPER_BYTES = 32
_MAX_CACHED_TOKENS = 2000


class ApiKeys:
    """
    The accepted API keys, stored by digest.

    :param pepper: :data:`PEPPER_BYTES` random bytes, unique to this process.
    :param users: each user's keys, by user ID. Any of a user's keys is accepted.
    :param admins: the user IDs of administrators.
    :param internal_secrets: the secrets that peers send. Each authenticates as the user ``internal-proxy``.
    :ivar counts: the number of keys of each user.
    :ivar sessions: the browser sessions derived from these keys.
    :ivar remote_sessions: those that are not derived from a printed key, which anyone could forge.
    :ivar printed: confines the printed keys and secrets.
    :ivar signing: the secrets for S3 signatures and tokens.
    """

    def __init__(
        self,
        pepper: bytes,
        users: Mapping[str, Sequence[str]],
        admins: Iterable[str] = (),
        internal_secrets: Sequence[str] = (),
    ) -> None:
        self._keyed_hasher = hashlib.blake2b(key=pepper, digest_size=32)
        self.sessions = BrowserSessions()
        self.remote_sessions = self.sessions
        self.printed = PrintedGuard()
        self.signing = SigningSecrets()
        self.replace(users, admins, internal_secrets)

    def replace(
        self,
        users: Mapping[str, Sequence[str]],
        admins: Iterable[str] = (),
        internal_secrets: Sequence[str] = (),
        session_secrets: Sequence[bytes] = (),
        node_tokens: Sequence[str] = (),
    ) -> None:
        """
        Replace the keys after a configuration reload. The parameters are those of the constructor.

        :param session_secrets: see :meth:`callfs.auth.browser_session.BrowserSessions.replace`.
        :param node_tokens: this node's tokens, which count as internal secrets on the internal routes only.
        """
        administrators = {ROOT_USER, *admins}
        named = [(user, key) for user, keys in users.items() for key in keys]
        principals = {self._digest(key): Principal(user, user in administrators) for user, key in named}
        internal = {self._digest(secret): INTERNAL for secret in internal_secrets}
        self.counts = Counter(user for user, _ in named)
        self._internal = internal | {self._digest(token): INTERNAL for token in node_tokens}
        self._principals = principals | internal
        readers = [(Principal(user, user in administrators), key) for user, key in named]
        self.sessions.replace(session_secrets, readers)
        self.remote_sessions = self.sessions
        if any(key in PRINTED_SECRETS for _, key in readers):
            self.remote_sessions = BrowserSessions()
            self.remote_sessions.replace(
                session_secrets, [each for each in readers if each[1] not in PRINTED_SECRETS]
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


class _VerifiedToken(Struct, frozen=True):
    """
    The result of verifying a token.

    :param credential: the cached signing key. The result holds only while this very object is in the cache of
        accounts, which every revocation and every configuration reload empties.
    """

    key_id: str
    credential: Credential
    principal: Principal


class Authenticator:
    """
    The verifier of credentials, for all protocols.

    Invalid credentials are counted and rate-limited. A valid key is accepted regardless of earlier failures from
    the same address, because many users can share one address. For the exceptions, see :class:`KeyLookups` and
    :class:`RootPassword`.

    The coroutines raise :class:`RateLimited` if the address has sent too many invalid credentials, and
    :class:`callfs.errors.MetadataUnavailable` if they need an account that cannot be read at the moment. The
    methods whose names start with ``cached`` accept the same credentials, but never wait or count a failure.

    A parameter ``headers`` has the lowercase names of a request's headers. A printed secret is refused with
    :class:`AuthenticationFailed` unless they and the address show a local client; see :class:`PrintedGuard`.

    :param keys: the accepted keys, updated in place when the configuration is reloaded.
    :param now: returns the current wall-clock timestamp.
    :param users: the accounts in the metadata store.
    :param lookups: reads the keys that ``users`` has not cached.
    :param limit: the rate limit on invalid keys, per client address.
    :param seconds: a monotonic clock for the rate limit.
    :param root: limits guesses of the root user's key in ``keys``.
    :param note_use: records the use of a stored key. A caller that verifies a signature itself then calls it.
    """

    def __init__(
        self,
        keys: ApiKeys,
        now: Callable[[], int],
        *,
        users: Users,
        lookups: KeyLookups,
        limit: RateLimiter,
        seconds: Callable[[], float],
        root: RootPassword,
        metrics: FailureMetrics | None = None,
        note_use: Callable[[Principal], None] = lambda _: None,
    ) -> None:
        self._keys = keys
        self.printed = keys.printed
        self._root = root
        self.note_use = note_use
        self._now = now
        self._users = users
        self._lookups = lookups
        self._limit = limit
        self._seconds = seconds
        self._metrics = metrics
        self._tokens: dict[str, _VerifiedToken] = {}

    async def authenticate(
        self,
        key: str,
        client_address: str | None,
        internal: bool = False,
        needs_account: bool = True,
        headers: Collection[str] = (),
    ) -> Principal:
        """
        Return the owner of an API key or internal secret.

        :param client_address: ``None`` to verify a key that was accepted earlier, without counting a failure.
        :param internal: whether only an internal secret is accepted.
        :param needs_account: whether a user in the configuration needs their groups and quota.
        :raises AuthenticationFailed: the key is unknown.
        """
        principal = self._keys.internal_principal(key) if internal else self._keys.principal(key)
        if principal is not None and (client_address is None or self.is_open_to(principal.user, client_address)):
            if client_address is not None and principal is INTERNAL:
                await self.printed.check_internal(key, client_address, headers)
            elif client_address is not None:
                self.printed.check(key, client_address, headers)
            # The result must not depend on the cache, because it is compared with that of a second call.
            if not needs_account:
                return principal
            return self._users.cached_principal(principal.user) or await self._with_account(principal)
        principal = None if internal else await self._stored_principal(key, client_address or "")
        if principal is None:
            if client_address is not None:
                self.count_failure(client_address, internal)
            raise AuthenticationFailed("the credentials aren't valid")
        if client_address is not None:
            self.note_use(principal)
        return principal

    def cached_owner(self, key: str, client_address: str, headers: Collection[str] = ()) -> Principal | None:
        """Return the result of :meth:`authenticate` for a user's valid key, unless that needs the store."""
        principal = self._keys.principal(key)
        if principal is not None:
            is_open = self.is_open_to(principal.user, client_address) and self.printed.allows(
                key, client_address, headers
            )
            return self._users.cached_principal(principal.user) if is_open else None
        key_id = key_id_of(key)
        credential = None if key_id is None else self._users.cached_credential(key_id)
        if credential is None or not _is_secret_of(key, credential, self._now):
            return None
        self.note_use(credential.principal)
        return credential.principal

    def is_token(self, credential: str) -> bool:
        """Return whether a bearer credential is meant as a token. It need not be valid."""
        if credential in self._tokens:
            return True
        return token_format.looks_like_token(credential) and self._keys.principal(credential) is None

    async def verify_token(self, text: str, client_address: str) -> Principal:
        """
        Return the principal of a token's signing key, with the token's limits. The caller checks its period.

        :raises AuthenticationFailed: the token is not authentic, or has invalid claims.
        """
        if (principal := self._verified_holder(text)) is not None:
            return principal
        try:
            token = token_format.parse(text)
        except AuthenticationFailed:
            self.count_failure(client_address)
            raise
        return self._accept(text, token, await self._signer_of(token, client_address))

    def cached_holder(self, text: str) -> Principal | None:
        """
        Return the result of :meth:`verify_token` for an authentic token, unless that needs the store.

        :raises AuthenticationFailed: the token is malformed. This is not counted as a failure.
        """
        if (principal := self._verified_holder(text)) is not None:
            return principal
        token = token_format.parse(text)
        credential = self._users.cached_credential(token.key_id)
        if credential is None or not self._is_signed_by(token, credential):
            return None
        return self._accept(text, token, credential)

    def _verified_holder(self, text: str) -> Principal | None:
        known = self._tokens.get(text)
        if known is None or known.credential is not self._users.cached_credential(known.key_id):
            return None
        self.note_use(known.principal)
        return known.principal

    def _is_signed_by(self, token: token_format.UnverifiedToken, credential: Credential) -> bool:
        key = self._keys.signing.signing_key(token.key_id, credential.key)
        return key is not None and token.is_signed_by(key)

    def _accept(self, text: str, token: token_format.UnverifiedToken, credential: Credential) -> Principal:
        principal = replace(credential.principal, token=token.limits())
        if len(self._tokens) >= _MAX_CACHED_TOKENS:
            self._tokens.clear()
        self._tokens[text] = _VerifiedToken(token.key_id, credential, principal)
        self.note_use(principal)
        return principal

    async def _signer_of(self, token: token_format.UnverifiedToken, client_address: str) -> Credential:
        credential = self._users.cached_credential(token.key_id) or await self._lookups.find(
            token.key_id, client_key(client_address)
        )
        if credential is not None:
            if self._is_signed_by(token, credential):
                return credential
        elif any(token.is_signed_by(derive_signing_key(each, token.key_id)) for each in self._keys.signing.masters):
            # This is no guess, and one outdated page can send hundreds.
            raise AuthenticationFailed(
                "the token's signing key was revoked or has expired, or its user is disabled"
            )
        self.count_failure(client_address)
        raise AuthenticationFailed(
            "the token's signature isn't that of a valid signing key; the secret is the whole key from "
            "'callfs key create --signing'"
        )

    async def verify_session(
        self, cookies: Sequence[str], client_address: str, headers: Collection[str] = ()
    ) -> Principal | None:
        """Return the principal of a valid session cookie among these values, or ``None``."""
        reader = self._configured_reader(cookies, client_address, headers)
        if reader is not None:
            return await self._with_account(reader)
        cookie = stored_key_cookie(cookies, self._now())
        if cookie is None:
            return None
        key_id = cookie.key_id
        credential = self._users.cached_credential(key_id) or await self._lookups.find(
            key_id, client_key(client_address)
        )
        if (reader := self._session_owner(cookie, credential)) is None:
            self.count_failure(client_address)
        return reader

    def cached_reader(
        self, cookies: Sequence[str], client_address: str, headers: Collection[str] = ()
    ) -> Principal | None:
        """Return the result of :meth:`verify_session` for a valid cookie, unless that needs the store."""
        reader = self._configured_reader(cookies, client_address, headers)
        if reader is not None:
            return self._users.cached_principal(reader.user)
        cookie = stored_key_cookie(cookies, self._now())
        return None if cookie is None else self._session_owner(cookie, self._users.cached_credential(cookie.key_id))

    def _configured_reader(
        self, cookies: Sequence[str], client_address: str, headers: Collection[str]
    ) -> Principal | None:
        sessions = self._keys.remote_sessions
        if sessions is not self._keys.sessions and is_local(client_address, headers):
            sessions = self._keys.sessions
        return sessions.principal(cookies, self._now())

    def _session_owner(self, cookie: StoredKeyCookie, credential: Credential | None) -> Principal | None:
        if credential is None or not self._keys.sessions.is_signed(cookie, credential.key.valid_digests(self._now)):
            return None
        self.note_use(credential.principal)
        return credential.principal

    async def verify_key(
        self, user: str, key: str, client_address: str, headers: Collection[str] = ()
    ) -> Principal | None:
        """
        Return the owner of a key that was sent with a user ID, or ``None`` if either is wrong.

        :param user: the user ID, or empty to accept any.
        """
        principal = self._keys.principal(key) or await self._stored_principal(key, client_address)
        if principal is not None and user in ("", principal.user):
            if principal.key_id:
                self.note_use(principal)
                return principal
            if self.is_open_to(principal.user, client_address):
                self.printed.check(key, client_address, headers)
                return await self._with_account(principal)
        if key:
            self.count_failure(client_address)
        return None

    async def find_signer(self, access_key: str, client_address: str) -> tuple[Principal, Sequence[str]] | None:
        """
        Return the principal of an S3 access key ID and the secrets that it may sign with, or ``None``.

        The caller verifies the signature, asks :meth:`is_open_to` and ``printed``, and reports a failure to
        :meth:`count_failure`.
        """
        signing = self._keys.signing
        if secrets := signing.of_user(access_key):
            principal = self._users.cached_principal(access_key) or await self._users.resolve(access_key)
            return None if principal is None else (replace(principal, is_application=True), secrets)
        key_id = stored_key_id(access_key)
        if key_id is None:
            return None
        credential = self._users.cached_credential(key_id) or await self._lookups.find(
            key_id, client_key(client_address)
        )
        return self._with_secrets(key_id, credential)

    def cached_signer(self, access_key: str) -> tuple[Principal, Sequence[str]] | None:
        """Return the result of :meth:`find_signer`, or ``None`` if that needs the store."""
        if secrets := self._keys.signing.of_user(access_key):
            principal = self._users.cached_principal(access_key)
            return None if principal is None else (replace(principal, is_application=True), secrets)
        key_id = stored_key_id(access_key)
        return None if key_id is None else self._with_secrets(key_id, self._users.cached_credential(key_id))

    def _with_secrets(self, key_id: str, credential: Credential | None) -> tuple[Principal, Sequence[str]] | None:
        if credential is None or not (secrets := self._keys.signing.of_key(key_id, credential.key)):
            return None
        return credential.principal, secrets

    async def find_ssh_key(self, user: str, blob: bytes, client_address: str) -> Principal | None:
        """
        Return the principal of a user's SSH public key, or ``None`` if the user has no such valid key.

        The caller verifies the signature, and reports a failure to :meth:`count_failure`.

        :param user: any text.
        :param blob: the public key in the SSH wire format.
        """
        credential = await self._lookups.find_ssh(user, fingerprint(blob), client_key(client_address))
        return None if credential is None else credential.principal

    def is_open_to(self, user: str, client_address: str) -> bool:
        """
        Return whether to accept a correct key from the configuration. If not, the caller treats it as a wrong one.

        :param user: the key's user, or any S3 access key ID.
        """
        return user != self._root.user or self._root.is_open_to(client_address)

    def count_failure(self, client_address: str, internal: bool = False) -> None:
        """
        Count a request with invalid credentials.

        :raises RateLimited: this address sent too many, so the reason for the failure is withheld.
        """
        if self._metrics is not None:
            self._metrics.auth_failure()
        # Peers are never rate-limited: they must always learn that the internal secrets differ.
        if internal:
            return
        wait_seconds = self._limit.take(client_address, self._seconds())
        if wait_seconds:
            self._lookups.suspect(client_key(client_address))
            raise RateLimited(
                "too many invalid API keys from this address; try again later", retry_after_seconds=wait_seconds
            )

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
        return (
            credential.principal if credential is not None and _is_secret_of(token, credential, self._now) else None
        )


def _is_secret_of(key: str, credential: Credential, now: Callable[[], int]) -> bool:
    digest = digest_of(key)
    for stored in credential.key.valid_digests(now):  # noqa: SIM110 (a generator is slower)
        if hmac.compare_digest(digest, stored):
            return True
    return False
