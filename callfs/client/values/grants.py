"""The values of the methods for grants and access reports."""

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class PrivateEntry:
    """A file or directory whose mode denies access to other users."""

    path: str
    owner: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Grant:
    """
    A grant on a path or on one of its ancestors.

    :ivar subject: ``user:NAME``, ``group:NAME`` or ``anyone``.
    :ivar directory: the directory that has the grant.
    :ivar blocked_by: the private entry that keeps the grant from reaching the path, except for that entry's owner.
    :ivar source: ``grant``, or for ``anyone`` also ``policy`` or ``acl``. A file's ACL has it as the directory.
    :ivar allows: ``all``, or the part of the level that a policy or an ACL gives: ``download`` or ``list``.
    :ivar description: what a policy or an ACL lets anyone do.
    :ivar is_suspended: whether the public access block keeps clients without credentials out.
    """

    subject: str
    level: str
    directory: str
    blocked_by: PrivateEntry | None
    source: str = "grant"
    allows: str = "all"
    description: str | None = None
    is_suspended: bool = False

    @property
    def covers_new_files(self) -> bool:
        """Whether it can let others read a file that is added at the path. ACLs and listings do not."""
        return self.source == "grant" or (self.source, self.allows, self.is_suspended) == (
            "policy",
            "download",
            False,
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Owner:
    """The owner of a path or of the private directory ``path`` above it, and their level by all rules."""

    user: str
    path: str
    level: str


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessLink:
    """
    A link that leads to a path. It does not include the link's secret.

    :ivar id: the ID for revoking the link, or ``None`` unless you created it or are an administrator.
    :ivar path: the link's target: the path itself, or a directory above it.
    :ivar kind: ``download`` or ``upload``.
    """

    id: str | None
    path: str
    created_by: str
    kind: str
    expires_at: datetime
    has_password: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class AccessKey:
    """A signing key whose tokens can reach a path, and the highest level that they can have there."""

    id: str
    user: str
    level: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """
    The access to a path. A level is ``none``, ``read``, ``append``, ``write`` or ``manage``.

    :ivar user: the user that ``level`` and ``reasons`` are about.
    :ivar owner_level: the level that ownership gives to the owner.
    :ivar others_level: the level of unrestricted users without a grant.
    :ivar private: the private entries among the path and its ancestors.
    :ivar links: the working links of all users, or ``None`` if they were not requested.
    :ivar copy_is_private: the answer to ``copy_to``, or ``None`` without it.
    :ivar copy_intent: the same for ``readers="source"``: ``keep``, ``private``, or ``source`` if the copy
        leaves a home or a share, and gets the readers of its destination.
    :ivar public_below: the descendants that have their own grant to ``anyone``. They are looked up with the links.
    :ivar signing_keys: the keys whose tokens can reach the path. They are looked up with the links too.
    :ivar has_access_as_other: whether ``user`` needs no grant because the path is not private and they are not
        restricted. It is false for the owner and for administrators.
    """

    path: str
    type: str
    owner: str
    user: str
    level: str
    reasons: tuple[str, ...]
    owner_level: str
    others_level: str
    private: tuple[PrivateEntry, ...]
    grants: tuple[Grant, ...]
    owners: tuple[Owner, ...] = ()
    links: tuple[AccessLink, ...] | None = None
    copy_is_private: bool | None = None
    copy_intent: str | None = None
    public_below: tuple[str, ...] = ()
    signing_keys: tuple[AccessKey, ...] = ()
    has_access_as_other: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedDirectory:
    """A directory that is shared with you, and your level on it."""

    path: str
    owner: str
    level: str
