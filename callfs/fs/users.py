"""
The current users of one process: those in the configuration, and a cache of those in the metadata store.

The cache is trusted for :data:`TRUST_SECONDS` from the start of the last read of the revision record, and is
emptied when that record changes. A revocation changes the record and is acknowledged only after that time.

Unknown keys are not cached, so a new key works immediately. A random ID in a user's record separates them from an
earlier user with the same name.
"""

import math
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from callfs.errors import AuthenticationFailed
from callfs.metadata.accounts import (
    GROUPS,
    KEYS,
    REVISION_NAME,
    REVISIONS,
    SESSIONS,
    USERS,
    Key,
    User,
    is_name,
    is_oidc_group,
    is_session,
)
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import INTERNAL_USER, Principal

TRUST_SECONDS = 1.0
MAX_CACHED = 50_000
"""The maximum number of cached keys, and of cached users. A full cache is emptied."""


@dataclass(frozen=True, slots=True)
class Credential:
    """A stored key or session of an enabled user, and the principal that it authenticates."""

    key: Key
    principal: Principal


class Users:
    """
    The users that currently exist, with their current roles.

    The coroutines raise :class:`callfs.errors.MetadataUnavailable` if they need the store and it is unavailable.

    :param principals: the users in the configuration.
    :param metadata: the store, or ``None`` if only those users exist.
    :param now: returns the current wall-clock timestamp.
    :param seconds: a monotonic clock.
    :param managers_may_publish: the value of ``s3.managers_may_publish``.
    :ivar root_tags: the valid values of :attr:`Key.root_tag`. Call :meth:`replace` after a change.
    """

    root_tags: Sequence[bytes] = ()

    def __init__(
        self,
        principals: Iterable[Principal],
        metadata: IMetadataStore | None,
        now: Callable[[], int],
        seconds: Callable[[], float] = time.monotonic,
        managers_may_publish: bool = False,
    ) -> None:
        self.managers_may_publish = managers_may_publish
        self._configured = {principal.user: principal for principal in principals}
        self._metadata = metadata
        self._now = now
        self._seconds = seconds
        self._revision: bytes | None = None
        self._trusted_until = -math.inf
        self._clear()

    def _clear(self) -> None:
        # New objects, so that a lookup that is still in flight stores its result in the old ones.
        self._principals: dict[str, Principal] = {}
        self._credentials: dict[str, Credential] = {}
        self._ssh_key_ids: dict[tuple[str, str], str] = {}

    def configured(self, user: str) -> Principal | None:
        """Return a user as the configuration defines them, without groups or a quota."""
        return self._configured.get(user)

    def with_api_keys(self) -> list[Principal]:
        """Return the users in the configuration, except the one that stands for the other nodes."""
        return [principal for principal in self._configured.values() if principal.user != INTERNAL_USER]

    def replace(self, principals: Iterable[Principal]) -> set[str]:
        """Replace the users in the configuration after a reload, and return the IDs of those that were removed."""
        before, self._configured = self._configured, {principal.user: principal for principal in principals}
        self._clear()
        return before.keys() - self._configured.keys()

    def applies(self, user: str, record: User) -> bool:
        """Return whether a record is in effect on this node. See :attr:`User.configured_on`."""
        return (record.configured_on is not None) == (user in self._configured)

    async def record(self, user: str) -> User | None:
        """Read the record that is in effect for a user, bypassing the cache."""
        store = self._metadata
        stored = await USERS.read(store, user) if store is not None and is_name(user) else None
        return stored.value if stored is not None and self.applies(user, stored.value) else None

    async def is_stored(self, name: str) -> bool:
        """Return whether a stored user has this name, even if a user in the configuration hides them."""
        store = self._metadata
        stored = await USERS.read(store, name) if store is not None and is_name(name) else None
        return stored is not None and stored.value.configured_on is None

    async def has_user(self, name: str) -> bool:
        """Return whether a user exists. A disabled user does."""
        return name != INTERNAL_USER and (name in self._configured or await self.record(name) is not None)

    async def has_group(self, name: str) -> bool:
        """Return whether a group exists. Every group of an identity provider does, even without members."""
        if is_oidc_group(name):
            return True
        store = self._metadata
        return store is not None and is_name(name) and await GROUPS.read(store, name) is not None

    async def account_id(self, user: str) -> str | None:
        """Return what distinguishes a stored user from earlier ones with the same name, or ``None`` if none."""
        record = await self.record(user)
        return None if record is None or record.configured_on is not None else record.id

    def cached_principal(self, user: str) -> Principal | None:
        """Return the result of :meth:`resolve` for a user if it is cached, and otherwise ``None``."""
        return self._principals.get(user) if self._seconds() < self._trusted_until else None

    def cached_credential(self, key_id: str) -> Credential | None:
        """Return the result of :meth:`credential` if it is cached, and otherwise ``None``."""
        found = self._credentials.get(key_id) if self._seconds() < self._trusted_until else None
        if found is not None and found.key.expires_at is None:
            return found  # reading the clock would be the costliest step
        return None if found is None or found.key.is_expired(self._now()) else found

    def has_seen(self, key_id: str) -> bool:
        """Return whether a key is in the cache, even if the cache must be validated before it is used."""
        return key_id in self._credentials

    async def resolve(self, user: str, key_id: str | None = None) -> Principal | None:
        """
        Return the current principal for work that happens in a user's name without their credentials.

        :param key_id: the stored key or session whose limits apply.
        :return: ``None`` if the user is gone or disabled, or if the key is gone or expired.
        """
        if key_id is not None:
            credential = await self.credential(key_id)
            return credential.principal if credential is not None and credential.key.user == user else None
        if user == INTERNAL_USER:
            return self.configured(user)
        await self._validate()
        cache = self._principals
        principal = cache.get(user)
        if principal is None and (principal := self.principal_of(user, await self.record(user))) is not None:
            if len(cache) >= MAX_CACHED:
                cache.clear()
            cache[user] = principal
        return principal

    async def for_rules(self, user: str, account_id: str | None, key_id: str | None = None) -> Principal | None:
        """
        Return the principal that applies a user's lifecycle rules or expiry policy, as :meth:`resolve` does.

        :param account_id: the user's :meth:`account_id` when they set them.
        """
        is_same = account_id in (None, await self.account_id(user))
        principal = await self.resolve(user, key_id) if is_same else None
        return None if principal is None else replace(principal, via="job", is_application=True)

    async def credential(self, key_id: str) -> Credential | None:
        """Return a stored key or session, or ``None`` if it is not valid. Unknown IDs are not cached."""
        store = self._metadata
        if store is None:
            return None
        await self._validate()
        cache = self._credentials
        found = cache.get(key_id)
        if found is None and (found := await self._load(store, key_id)) is not None:
            if len(cache) >= MAX_CACHED:
                cache.clear()
            cache[key_id] = found
        return None if found is None or found.key.is_expired(self._now()) else found

    async def seen_ssh_credential(self, user: str, fingerprint: str) -> Credential | None:
        """Return a user's SSH key if :meth:`ssh_credential` found it earlier and it is still valid."""
        key_id = self._ssh_key_ids.get((user, fingerprint))
        return None if key_id is None else await self.credential(key_id)

    async def ssh_credential(self, user: str, fingerprint: str) -> Credential | None:
        """Return a user's SSH key, or ``None`` if it is not valid. An unknown key costs at most one read."""
        record = await self.record(user)
        key_id = None if record is None else record.ssh_keys.get(fingerprint)
        found = None if key_id is None else await self.credential(key_id)
        if key_id is not None and found is not None:
            if len(self._ssh_key_ids) >= MAX_CACHED:
                self._ssh_key_ids.clear()
            self._ssh_key_ids[user, fingerprint] = key_id
        return found

    async def current(self, principal: Principal) -> Principal:
        """
        Return a principal with the permissions that it has now, at the end of a long request.

        A principal without a stored key is returned unchanged unless its user is in the configuration. The
        secret is not checked here, but by the front end that receives the body.

        :raises AuthenticationFailed: the key or its user is no longer valid.
        """
        if principal.key_id is None and principal.user not in self._configured:
            return principal
        current = await self.resolve(principal.user, principal.key_id)
        if current is None:
            raise AuthenticationFailed("the credentials are no longer valid")
        if current is principal:
            return principal
        # The caller may have reduced the permissions, as for an upload link.
        if not (principal.is_admin or principal.is_limited_admin):
            current = replace(current, is_admin=False, is_limited_admin=False)
        current = replace(
            current, token=principal.token, via=principal.via, is_application=principal.is_application
        )
        return current.with_key(principal.key_id, principal.level, principal.scope)

    def principal_of(self, user: str, record: User | None) -> Principal | None:
        """Return the principal of a user with this :meth:`record`, or ``None`` if the user is gone or disabled."""
        configured = self.configured(user)
        if record is None:
            return configured
        if record.is_disabled:
            return None
        is_admin = record.is_admin if configured is None else configured.is_admin
        return Principal(
            user,
            is_admin,
            is_restricted=record.is_restricted,
            groups=record.groups,
            quota=record.quota,
            joined_at=tuple((group, record.joined_at.get(group, record.created_at)) for group in record.groups),
            is_application=configured is not None and configured.is_application,
        )

    async def _validate(self) -> None:
        """Ensure that the cache reflects every revocation that was acknowledged before this call."""
        started = self._seconds()
        if started < self._trusted_until:
            return
        store = self._metadata
        revision = None
        if store is not None:
            stored = await REVISIONS.read(store, REVISION_NAME)
            revision = b"" if stored is None else stored.value
        if started + TRUST_SECONDS < self._trusted_until:
            return  # a later read has already completed
        if revision != self._revision:
            self._revision = revision
            self._clear()
        self._trusted_until = started + TRUST_SECONDS

    async def _load(self, store: IMetadataStore, key_id: str) -> Credential | None:
        stored = await (SESSIONS if is_session(key_id) else KEYS).read(store, key_id)
        if stored is None:
            return None
        key = stored.value
        if key.root_tag is not None and key.root_tag not in self.root_tags:
            return None
        record = await self.record(key.user)
        if record is None or record.id != key.user_id or key.session_epoch not in (None, record.session_epoch):
            return None
        if (principal := self.principal_of(key.user, record)) is None:
            return None
        principal = replace(principal, is_application=key.is_for_application)
        return Credential(key, principal.with_key(key_id, key.level, key.path))
