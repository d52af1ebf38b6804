"""Creates, lists, rotates and revokes stored keys and sessions."""

import re
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from callfs.errors import AuthenticationFailed, Conflict, NotFound, PermissionDenied
from callfs.fs.accounts.s3_keys import derive_secret
from callfs.fs.accounts.signing_keys import (
    ReachingKey,
    derive_signing_key,
    new_signing_key_id,
    signing_keys_reaching,
)
from callfs.fs.accounts.writer import Account, Change, Write, commit, defined_in_configuration, drop, read_account
from callfs.fs.context import FileContext
from callfs.metadata.accounts import (
    KEY_ID_PATTERN,
    KEYS,
    MAX_KEYS,
    SESSIONS,
    Confirmation,
    Key,
    User,
    digest_of,
    is_session,
)
from callfs.metadata.records import DropRecords, Stored
from callfs.model import Inode, Level, Principal
from callfs.ssh_keys import SshPublicKey, fingerprint
from callfs.storage.context import MICROSECONDS

SESSION_SECONDS = 12 * 3600
LONG_SESSION_SECONDS = 30 * 86_400
ROTATION_SECONDS = 24 * 3600
"""How long the previous secret works after a rotation, so that its clients can switch."""
MAX_KEY_SECONDS = 100 * 365 * 86_400
MAX_LABEL_LENGTH = 100

_SECRET_BYTES = 20


@dataclass(frozen=True)
class NewKey:
    """
    A key or session that was just created.

    :param token: the key itself, or the secret of an S3 key. It is not stored. An SSH key has none, so it is empty.
    """

    id: str
    key: Key
    token: str


@dataclass(frozen=True)
class SessionTerms:
    """The client that signs in, and the limits of its session."""

    address: str = ""
    device: str = ""
    seconds: int = SESSION_SECONDS
    confirmation: Confirmation | None = None


_DEFAULT_TERMS = SessionTerms()


def _new_token(context: FileContext, key_id: str) -> str:
    return f"cfs_{key_id}_{context.token_bytes(_SECRET_BYTES).hex()}"


def new_key(context: FileContext, name: str, user: User, key_id: str | None = None) -> NewKey:
    """Return a key with all of a user's permissions. The caller stores it."""
    key_id = key_id or context.token_bytes(8).hex()
    token = _new_token(context, key_id)
    key = Key(
        user=name,
        user_id=user.id,
        digests=(digest_of(token),),
        created_at=context.credential_time(),
        level=Level.MANAGE,
        is_unused=not is_session(key_id),
    )
    return NewKey(key_id, key, token)


def first_key(context: FileContext, name: str, user: User) -> NewKey:
    """Return a new key that :meth:`Keys.rotate` acts on. The caller stores it."""
    new = new_key(context, name, user)
    return NewKey(new.id, replace(new.key, is_first=True), new.token)


def _session_prefix(expires_at: int) -> str:
    return f"s{expires_at // MICROSECONDS:010x}"


class Keys:
    """
    The management of keys and sessions. The caller checks permissions.

    Methods that take a user's name raise the errors of :func:`callfs.fs.accounts.writer.read_account`.
    """

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def create(
        self,
        name: str,
        level: Level = Level.WRITE,
        path: str = "/",
        seconds: int | None = None,
        label: str = "",
        s3_master: bytes | None = None,
        ssh: SshPublicKey | None = None,
        signing_master: bytes | None = None,
    ) -> NewKey:
        """
        Create a key.

        :param seconds: the key's lifetime, or ``None`` if it does not expire.
        :param s3_master: for an S3 key, the entry of ``auth.key_secret`` from which its secret is derived.
        :param ssh: for an SSH key, the public key. Its comment is the default label.
        :param signing_master: like ``s3_master``, for a signing key.
        :raises Conflict: the user has too many keys, or already has this public key.
        """
        if ssh is not None:
            label = label or ssh.comment[:MAX_LABEL_LENGTH]

        async def plan() -> Change[NewKey]:
            account = await read_account(self._context, name)
            new = new_key(self._context, name, account.user)
            if s3_master is not None:
                secret = derive_secret(s3_master, new.id)
                new = NewKey(new.id, replace(new.key, digests=(digest_of(secret),), is_s3=True), secret)
            if signing_master is not None:
                key_id = new_signing_key_id(self._context.token_bytes)
                secret = derive_signing_key(signing_master, key_id)
                new = NewKey(key_id, replace(new.key, digests=(digest_of(secret),), is_signing=True), secret)
            expires_at = None if seconds is None else new.key.created_at + seconds * MICROSECONDS
            key = replace(new.key, level=level, path=path, expires_at=expires_at, label=label)
            user = await self._with_room(account)
            user = replace(user, keys=(*user.keys, new.id), key_expiries=user.key_expiries | {new.id: expires_at})
            token = new.token
            if ssh is not None:
                ssh_fingerprint = fingerprint(ssh.blob)
                await self._check_unregistered(account, ssh_fingerprint)
                key, token = replace(key, digests=(), ssh_fingerprint=ssh_fingerprint), ""
                user = replace(user, ssh_keys=user.ssh_keys | {ssh_fingerprint: new.id})
            return Change(NewKey(new.id, key, token), (*account.replace(user), KEYS.create(new.id, key)), False)

        return await commit(self._context, plan)

    async def check_lifetime(self, creator: Principal, seconds: int | None) -> None:
        """
        Check that a new credential does not outlive the key that creates it. A session may create any credential.

        :param seconds: the credential's lifetime, or ``None`` if it does not expire.
        :raises PermissionDenied: the creator's key expires earlier.
        """
        if creator.key_id is None or is_session(creator.key_id):
            return
        credential = await self._context.users.credential(creator.key_id)
        if credential is None:
            raise AuthenticationFailed("the credentials are no longer valid")
        if credential.key.expires_at is not None:
            left = (credential.key.expires_at - self._context.credential_time()) // MICROSECONDS
            if seconds is None or seconds > left:
                raise PermissionDenied(
                    f"your key expires in {left} seconds, so it cannot set a password or create a key that lasts "
                    "longer; use a key that does not expire, or give the new key a shorter lifetime"
                )

    async def of_user(self, name: str) -> list[Stored[Key]]:
        """Return a user's keys, oldest first, including expired ones."""
        return await self._read((await read_account(self._context, name)).user)

    def signing_for(self, chain: Sequence[Inode]) -> AsyncIterator[ReachingKey]:
        """Yield the signing keys of all users whose tokens can reach the last inode of a chain."""
        return signing_keys_reaching(self._context, chain)

    async def rotate(self, name: str, now: bool) -> NewKey:
        """
        Give a user's first key a new secret, or create such a key if there is none.

        :param now: whether to replace the key's ID too, revoke its old secrets, remove the password and end all
            sessions, which a leaked key could have created. Otherwise the previous secret works for
            :data:`ROTATION_SECONDS`.
        :raises Conflict: the user's keys are in the configuration.
        """
        context = self._context

        async def plan() -> Change[NewKey]:
            account = await read_account(context, name)
            if account.user.configured_on is not None:
                raise defined_in_configuration(name, "rotate")
            old = next((each for each in await self._read(account.user) if each.value.is_first), None)
            if old is not None and not now:
                token = _new_token(context, old.name)
                key = replace(
                    old.value,
                    digests=(digest_of(token), old.value.digests[0]),
                    previous_expires_at=context.credential_time() + ROTATION_SECONDS * MICROSECONDS,
                )
                return Change(NewKey(old.name, key, token), (old.replace(key),))
            new = first_key(context, name, account.user)
            others = (await self._with_room(account)).keys if old is None else account.user.keys
            user = replace(
                account.user, keys=(new.id, *(each for each in others if old is None or each != old.name))
            )
            if now:
                user = replace(user, password=None).without_sessions()
            return Change(new, (*account.replace(user), KEYS.create(new.id, new.key)))

        return await commit(context, plan)

    async def revoke(self, key_id: str, owner: str | None = None) -> None:
        """
        Revoke a key, or end a session.

        :param owner: if given, the keys of other users are treated as unknown.
        :raises NotFound: the key does not exist.
        """
        kind = SESSIONS if is_session(key_id) else KEYS

        async def plan() -> Change[None]:
            stored = (
                await kind.read(self._context.metadata, key_id) if re.fullmatch(KEY_ID_PATTERN, key_id) else None
            )
            if stored is None or owner not in (None, stored.value.user):
                raise NotFound("there is no key with this ID; 'callfs key list' shows your keys")
            if kind is SESSIONS:
                return Change(None, (drop(SESSIONS, key_id),))
            account = await read_account(self._context, stored.value.user)
            keys = tuple(each for each in account.user.keys if each != key_id)
            return Change(None, tuple(account.replace(replace(account.user, keys=keys))))

        await commit(self._context, plan)

    async def revoke_all(self, name: str, spared_id: str | None) -> None:
        """
        Revoke a user's stored keys in one step, so that none of them can create a successor meanwhile.

        :param spared_id: the ID of a credential that stays valid if it is one of these keys.
        """

        async def plan() -> Change[None]:
            account = await read_account(self._context, name)
            keys = tuple(each for each in account.user.keys if each == spared_id)
            return Change(None, tuple(account.replace(replace(account.user, keys=keys))))

        await commit(self._context, plan)

    async def create_session(
        self, name: str, verified: User, root_tag: bytes | None, terms: SessionTerms = _DEFAULT_TERMS
    ) -> NewKey:
        """
        Create a session, and delete all expired ones.

        :param verified: the record whose password or identity the caller has verified. If the user's sessions were
            ended since it was read, the new session is not valid either.
        :param root_tag: see :attr:`callfs.metadata.accounts.Key.root_tag`.
        :raises AuthenticationFailed: the user is disabled.
        """
        context = self._context
        if verified.is_disabled:
            raise AuthenticationFailed("this account is disabled")

        async def plan() -> Change[NewKey]:
            now = context.credential_time()
            expires_at = now + terms.seconds * MICROSECONDS
            new = new_key(context, name, verified, _session_prefix(expires_at) + context.token_bytes(8).hex())
            key = replace(new.key, expires_at=expires_at, session_epoch=verified.session_epoch, root_tag=root_tag)
            confirmation = terms.confirmation
            if confirmation == Confirmation("provider"):  # a renewed session already has a time, and keeps it
                confirmation = Confirmation("provider", now)
            key = replace(key, label=terms.device, client_address=terms.address, confirmation=confirmation)
            expired: Write = DropRecords(SESSIONS.prefix, SESSIONS.prefix + _session_prefix(context.earliest()))
            return Change(NewKey(new.id, key, new.token), (expired, SESSIONS.create(new.id, key)), False)

        return await commit(context, plan)

    async def _read(self, user: User) -> list[Stored[Key]]:
        found = [await KEYS.read(self._context.metadata, key_id) for key_id in user.keys]
        return [each for each in found if each is not None]

    async def _check_unregistered(self, account: Account, ssh_fingerprint: str) -> None:
        key_id = account.user.ssh_keys.get(ssh_fingerprint)
        existing = None if key_id is None else await KEYS.read(self._context.metadata, key_id)
        if existing is not None and not existing.value.is_expired(self._context.credential_time()):
            raise Conflict(
                f"{account.name} already has this SSH public key, as key {key_id}; to change its limits, revoke "
                "that key first"
            )

    async def _with_room(self, account: Account) -> User:
        """Return a user, without the expired keys if another key needs their place."""
        user = account.user
        expiries = {key_id: user.key_expiries[key_id] for key_id in user.keys if key_id in user.key_expiries}
        if len(user.keys) < MAX_KEYS:
            return replace(user, key_expiries=expiries)
        for key_id in user.keys:
            if key_id not in expiries:
                stored = await KEYS.read(self._context.metadata, key_id)
                expiries[key_id] = 0 if stored is None else stored.value.expires_at
        now = self._context.earliest()
        valid = {key_id: at for key_id in user.keys if (at := expiries[key_id]) is None or at > now}
        if len(valid) >= MAX_KEYS:
            raise Conflict(f"{account.name} already has {MAX_KEYS} keys; revoke one first")
        return replace(user, keys=tuple(valid), key_expiries=valid)
