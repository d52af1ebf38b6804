"""The stored records of users, groups, keys and sessions. Exports contain all but the sessions."""

import hashlib
import re
from collections.abc import Callable
from typing import Literal

import msgspec

from callfs.account_rules import check_name_form
from callfs.account_rules import is_name as is_name
from callfs.errors import BadRequest
from callfs.metadata.records import RecordKind
from callfs.model import INTERNAL_USER, ROOT_USER, Level, Quota

MAX_KEYS = 100
MAX_GROUPS = 64
"""The maximum numbers of keys and groups per user."""

OIDC_PREFIX = "oidc:"
"""Starts the name of a group that an identity provider claims. Such a group has no record."""

KEY_ID_PATTERN = r"[0-9a-f]{16}|s[0-9a-f]{26}"
"""The ID of a key, or of a session. The latter starts with its expiry, so that expired sessions form a range."""

_LEGACY_USER = re.compile(r"api-user-[0-9]+")
_OIDC_GROUP = re.compile(OIDC_PREFIX + r"[^\x00-\x1f\x7f\ud800-\udfff]{1,200}")
_TOKEN = re.compile(rf"cfs_({KEY_ID_PATTERN})_[0-9a-f]{{40}}")


class Identity(msgspec.Struct, frozen=True):
    """A person at an OpenID Connect provider."""

    issuer: str
    subject: str

    @property
    def record_name(self) -> str:
        """The name in :data:`IDENTITIES`."""
        return hashlib.sha256(msgspec.json.encode((self.issuer, self.subject))).hexdigest()


class SecondFactor(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    The TOTP secret and the recovery codes of a user; see :mod:`callfs.fs.accounts.codes`.

    :param sealed_secret: the secret, encrypted with one from the configuration.
    :param last_step: the time step of the last accepted code. Only later ones are accepted.
    :param recovery_digests: the digests of the unused recovery codes.
    :param failures: the number of wrong TOTP codes since the last accepted code.
    :param failed_at: the time of the last of them.
    """

    sealed_secret: bytes
    last_step: int
    recovery_digests: tuple[bytes, ...]
    failures: int = 0
    failed_at: int = 0


class Invitation(msgspec.Struct, frozen=True):
    """
    The permission to set a user's password once.

    :param digest: the SHA-256 of the token.
    :param issuer: the name and ID of the stored user who issued it. It is valid only while they are an
        administrator. ``None`` stands for a user in the configuration, whom other nodes may not know.
    """

    digest: bytes
    expires_at: int
    issuer: tuple[str, str] | None = None

    def is_expired(self, now: int) -> bool:
        """Return whether the invitation has expired."""
        return self.expires_at <= now


class User(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    A stored user, or the additions to a user in the configuration. The name of the record is the user's name.

    :param id: random, so that a later user with the same name inherits no session or upload.
    :param configured_on: for a user in the configuration, the node that created the record. Such a record applies
        only on nodes whose configuration names the user, and any other record only on nodes where it does not.
    :param is_admin: always false for a user in the configuration, like ``is_disabled`` and ``is_restricted``.
    :param groups: sorted.
    :param joined_at: when the user joined each group. A membership has no entry if that is unknown.
    :param keys: the IDs of exactly the user's records in :data:`KEYS`, oldest first.
    :param ssh_keys: the ID of the newest key with each :attr:`Key.ssh_fingerprint`, to find it at sign-in.
    :param password: the password hash.
    :param session_epoch: incremented to end all sessions.
    :param second_factor: required with the password or an invitation.
    :param display_name: empty if the user has none.
    :param key_expiries: a copy of each key's ``expires_at``, so that finding the expired keys takes no reads. It
        can lack any key.
    """

    id: str
    created_at: int
    configured_on: str | None = None
    is_admin: bool = False
    is_disabled: bool = False
    is_restricted: bool = False
    groups: tuple[str, ...] = ()
    quota: Quota | None = None
    keys: tuple[str, ...] = ()
    password: str | None = None
    identity: Identity | None = None
    session_epoch: int = 0
    joined_at: dict[str, int] = {}
    ssh_keys: dict[str, str] = {}
    second_factor: SecondFactor | None = None
    invitation: Invitation | None = None
    display_name: str = ""
    key_expiries: dict[str, int | None] = {}

    def without_sessions(self) -> User:
        """Return the record that ends all of the user's sessions, and the invitation that could start one."""
        return msgspec.structs.replace(self, session_epoch=self.session_epoch + 1, invitation=None)


class Group(msgspec.Struct, frozen=True):
    """
    A group. Its members are the users whose records name it.

    :param revision: incremented when a member is added, so that a concurrent removal of the group notices.
    """

    created_at: int
    revision: int = 0


class Confirmation(msgspec.Struct, frozen=True):
    """
    The proof of identity that a session must have given recently to create a credential.

    :param method: the way in which the session signed in, and must prove the identity again.
    :param at: the time of the last proof. A sign-in counts only at a provider, which offers no other proof.
    """

    method: Literal["password", "provider"]
    at: int | None = None


class Key(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """
    An API key, S3 key, SSH key or session. The name of the record is its ID.

    :param user_id: the :attr:`User.id` of its user.
    :param digests: the SHA-256 of the key, followed by that of the key before the last rotation. An SSH key
        has none, so no token, cookie or S3 signature matches it.
    :param session_epoch: for a session, the :attr:`User.session_epoch` in which it is valid.
    :param is_first: whether this is the key that adding the user created, or that a rotation put in its place.
    :param is_s3: whether the key signs S3 requests instead of being a bearer token. ``digests`` then holds the
        SHA-256 of its secret; see :mod:`callfs.fs.accounts.s3_keys`.
    :param root_tag: for a session that the root password opened, a keyed hash of that password. The session is
        valid only on nodes that have the same password.
    :param ssh_fingerprint: for an SSH key, the :func:`callfs.ssh_keys.fingerprint` of the public key. The key
        itself is not stored, because the client sends it.
    :param client_address: for a session, the address that signed in. ``label`` then describes the device.
    :param confirmation: set for a session that asked for it, as those of the web UI do.
    :param is_signing: whether the key also signs tokens; see :mod:`callfs.fs.accounts.signing_keys`.
    :param last_used_at: the time of a use, less than an hour before the latest one. Sessions have none.
    :param is_unused: whether the key is known never to have been used.
    :param previous_expires_at: when the key from before the last rotation stops working.
    """

    user: str
    user_id: str
    digests: tuple[bytes, ...]
    created_at: int
    level: Level
    path: str = "/"
    expires_at: int | None = None
    label: str = ""
    session_epoch: int | None = None
    is_first: bool = False
    is_s3: bool = False
    root_tag: bytes | None = None
    ssh_fingerprint: str | None = None
    client_address: str = ""
    confirmation: Confirmation | None = None
    is_signing: bool = False
    last_used_at: int | None = None
    is_unused: bool = False
    previous_expires_at: int | None = None

    @property
    def is_for_application(self) -> bool:
        """Whether its requests have :attr:`callfs.model.Principal.is_application`."""
        return self.is_s3 or self.is_signing

    def is_expired(self, now: int) -> bool:
        """Return whether the key has expired."""
        return self.expires_at is not None and self.expires_at <= now

    def valid_digests(self, now: Callable[[], int]) -> tuple[bytes, ...]:
        """Return the digests of the secrets that work. Only a key that was rotated needs to read the clock."""
        if self.previous_expires_at is not None and now() < self.previous_expires_at:
            return self.digests
        return self.digests[:1]


class FormerKey(msgspec.Struct, frozen=True):
    """
    What the history needs to name a key or session after its record is gone.

    :param ended_at: when that record was deleted.
    """

    user: str
    user_id: str
    label: str
    ended_at: int


USERS = RecordKind("user", User)
GROUPS = RecordKind("group", Group)
KEYS = RecordKind("key", Key)
SESSIONS = RecordKind("session", Key)
FORMER_KEYS = RecordKind("former-key", FormerKey)
IDENTITIES = RecordKind("identity", str)
"""The name of the user who has an :class:`Identity`."""

REMOVED_USERS = RecordKind("removed-user", int)
"""The time when a user of this name was first removed. The name is never given out automatically again."""

REVISIONS = RecordKind("job", bytes)
REVISION_NAME = "accounts"
"""The record that gets a new random value whenever cached accounts become invalid."""


def is_session(key_id: str | None) -> bool:
    """Return whether a :attr:`callfs.model.Principal.key_id` is that of a session."""
    return key_id is not None and key_id.startswith("s")


def key_id_of(token: str) -> str | None:
    """Return the ID in a key of the form ``cfs_<id>_<secret>``, or ``None`` if the key has another form."""
    match = _TOKEN.fullmatch(token)
    return None if match is None else match[1]


def digest_of(token: str) -> bytes:
    """Return the digest under which a key is stored."""
    return hashlib.sha256(token.encode()).digest()


def is_oidc_group(name: str) -> bool:
    """Return whether a name is that of a group from an identity provider."""
    return _OIDC_GROUP.fullmatch(name) is not None


def check_name(kind: str, name: str) -> None:
    """
    Check the name of a new user or group.

    :param kind: ``"user"`` or ``"group"``.
    :raises BadRequest: the name is malformed or reserved.
    """
    check_name_form(kind, name)
    if kind == "user" and (name in (ROOT_USER, INTERNAL_USER) or _LEGACY_USER.fullmatch(name)):
        raise BadRequest(f"the user name {name} is reserved; choose another")
