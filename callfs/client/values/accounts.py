"""The values of the methods for users and keys."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime


@dataclass(frozen=True, slots=True)
class User:
    """A user who has an API key."""

    id: str
    is_admin: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Me:
    """
    The user of the client's key, and the limits of that key.

    :ivar is_admin: false for an administrator's limited key.
    :ivar quota: the limits that are set, as ``bytes`` and ``files``.
    :ivar key_id: ``None`` for a key in the configuration.
    """

    user: str
    is_admin: bool
    is_restricted: bool
    groups: Sequence[str]
    quota: Mapping[str, int]
    key_id: str | None
    level: str
    path: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Account:
    """
    A user and their settings.

    :ivar is_restricted: whether only grants give the user access.
    :ivar quota: the limits that are set, as ``bytes`` and ``files``.
    :ivar configured_keys: the number of keys in the node's configuration. It is 0 for a stored user.
    :ivar warning: after :meth:`Client.set_user`, says so if the new quota is below the user's usage.
    """

    user: str
    is_admin: bool
    is_restricted: bool
    is_disabled: bool
    groups: Sequence[str]
    quota: Mapping[str, int]
    stored_keys: int
    configured_keys: int
    display_name: str | None = None
    warning: str | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class NewUser:
    """
    A user who was just added.

    :ivar key: the user's first API key.
    :ivar home: the path of the home directory, or ``None`` if ``warning`` says why there is none.
    :ivar warning: also says what the user inherits from an earlier one of the same name.
    """

    user: str
    key: str = field(repr=False)
    home: str | None
    warning: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Key:
    """
    A stored API key, S3 key or SSH key.

    :ivar level: ``read``, ``append``, ``write`` or ``manage``.
    :ivar path: the path to which the key is limited.
    :ivar key: the key itself, or the secret access key of an S3 key. It is known only for a key that was just
        created or rotated. An SSH key has none.
    :ivar access_key_id: the access key ID of an S3 key, or ``None`` for any other key.
    :ivar ssh_fingerprint: the ``SHA256:`` fingerprint of an SSH key, or ``None`` for any other key.
    :ivar signing: whether the key can sign tokens.
    :ivar last_used_at: when the key was last used, or ``None`` if no use is recorded. It can be an hour behind.
    :ivar never_used: whether the key is known to be unused.
    :ivar previous_expires_at: the end of the secret from before the last rotation, or ``None`` if there is none.
    """

    id: str
    user: str
    level: str
    path: str
    label: str
    created_at: datetime
    expires_at: datetime | None
    key: str | None = field(default=None, repr=False)
    access_key_id: str | None = None
    ssh_fingerprint: str | None = None
    signing: bool = False
    last_used_at: datetime | None = None
    never_used: bool = False
    previous_expires_at: datetime | None = None
