"""
System attributes: entries of ``Inode.headers`` whose names start with a colon.

No header can have such a name, so clients can neither set nor read them as headers.

Each attribute is declared here once, and the sets that other modules use are derived from the declarations. Their
order decides the stored bytes, which must be equal on all Raft nodes, so change it only together with the format.
"""

import enum
from typing import NamedTuple

import msgspec

from callfs.grants import ACCESS_ATTRIBUTE
from callfs.model import Inode
from callfs.publishing import PUBLISHED_ATTRIBUTE


class Scope(enum.Enum):
    """The part of a file to which an attribute belongs. It decides the effect of an overwrite and of a copy."""

    INODE = enum.auto()
    """The attribute survives an overwrite, and is not copied. Only decisions set it."""
    VERSION = enum.auto()
    """An overwrite removes the attribute, and it is not copied. Only decisions set it, but a write may ask them."""
    CONTENT = enum.auto()
    """The attribute is written, replaced and copied together with the content."""


class Trait(enum.Enum):
    """A special treatment of an attribute. Without any, it moves into the history and back with its inode."""

    NEVER_RETAINED = enum.auto()
    """The attribute is removed when the inode becomes an item of the history."""
    RETAINED_ONLY_IN_VERSION = enum.auto()
    """The attribute is removed when the inode becomes any item but a noncurrent S3 version."""
    REMOVED_BY_RESTORE = enum.auto()
    """The attribute describes an item of the history, and is removed when the item is restored."""
    NOT_ROLLED_BACK = enum.auto()
    """A file keeps its current value when its earlier content is restored."""
    KEPT_IN_TRACE = enum.auto()
    """The trace of a purged item keeps the attribute."""
    LISTED = enum.auto()
    """The record of an S3 version repeats the attribute, so that a listing need not read the item."""
    DESCRIBES_BYTES = enum.auto()
    """The attribute would be wrong for another blob, so a salvage removes it if the blob may differ."""
    DIRECTORY_SETTING = enum.auto()
    """With ``Move.replace_directory``, a directory drops its own value and gets that of the replaced one."""
    NOT_IN_OUTDATED = enum.auto()
    """The replaced one loses the attribute as it becomes an item, so that only its successor has it."""


class Declaration(NamedTuple):
    """The rules for a system attribute."""

    scope: Scope
    traits: tuple[Trait, ...]


DECLARATIONS: dict[str, Declaration] = {}
"""All system attributes, by name."""


def _declare(name: str, scope: Scope, *traits: Trait) -> str:
    assert name not in DECLARATIONS, f"the system attribute {name} is declared twice"
    DECLARATIONS[name] = Declaration(scope, traits)
    return name


# The permission rules define these two names, because they cannot import this package.
_declare(ACCESS_ATTRIBUTE, Scope.INODE, Trait.KEPT_IN_TRACE, Trait.DIRECTORY_SETTING, Trait.NOT_IN_OUTDATED)
_declare(PUBLISHED_ATTRIBUTE, Scope.INODE, Trait.DIRECTORY_SETTING, Trait.NOT_IN_OUTDATED)

LOCKED = _declare(":locked", Scope.INODE, Trait.NEVER_RETAINED, Trait.NOT_ROLLED_BACK)
"""A timestamp by which all locks on the inode have expired. An inode without it has no locks."""

STORED = _declare(":stored", Scope.INODE, Trait.DESCRIBES_BYTES)
STORAGE_POLICY = _declare(":storage", Scope.INODE, Trait.DIRECTORY_SETTING)
TOPOLOGY = _declare(":topology", Scope.INODE)
"""The attributes of :mod:`callfs.metadata.storage`, for files, directories and the root respectively."""

ENCRYPTION = _declare(":encryption", Scope.INODE)
"""The root's keys; see :mod:`callfs.metadata.storage.encryption`."""
QUOTA = _declare(":quota", Scope.INODE, Trait.DIRECTORY_SETTING)
WRITER = _declare(":writer", Scope.INODE)
"""The attributes of :mod:`callfs.metadata.quotas`, for directories and files respectively."""
CHILD_QUOTA = _declare(":quota-of-children", Scope.INODE, Trait.DIRECTORY_SETTING)
"""The quota of each subdirectory. Its name starts with :data:`QUOTA`, so that the index of policies covers it."""
LIMITED_AT = _declare(":limited-at", Scope.INODE, Trait.DIRECTORY_SETTING)
"""When a child quota of a directory, or the quota of such a child, was last set or lowered."""

EXPIRY = _declare(":storage-expiry", Scope.INODE, Trait.DIRECTORY_SETTING, Trait.NOT_IN_OUTDATED)
"""See :mod:`callfs.metadata.history.expiry`. It starts with :data:`STORAGE_POLICY` for the index of policies."""
EXPIRY_RESTARTED = _declare(":expiry-restarted", Scope.INODE)
"""When the expiry policy of an ancestor last began to reach the files in a directory."""

LINEAGE = _declare(":lineage", Scope.INODE, Trait.KEPT_IN_TRACE, Trait.NOT_ROLLED_BACK)
"""The former paths and the predecessors of an inode; see :mod:`callfs.metadata.history.lineage`."""
SERIES = _declare(":series", Scope.INODE)
OUTDATED = _declare(":outdated", Scope.INODE, Trait.REMOVED_BY_RESTORE)
"""The attributes of :mod:`callfs.metadata.history.series`, for successors and replaced directories."""
HISTORY_POLICY = _declare(":history", Scope.INODE, Trait.DIRECTORY_SETTING)
RETAINED = _declare(":retained", Scope.INODE, Trait.REMOVED_BY_RESTORE)
RESTORED = _declare(":restored", Scope.VERSION, Trait.KEPT_IN_TRACE)
"""The attributes of :mod:`callfs.metadata.history`, for directories, retained items and restored inodes."""
EDITS = _declare(":edits", Scope.VERSION, Trait.KEPT_IN_TRACE)
LAST_MOVE = _declare(":moved", Scope.INODE, Trait.KEPT_IN_TRACE)
SUPPLANTED = _declare(":supplanted", Scope.VERSION, Trait.KEPT_IN_TRACE, Trait.REMOVED_BY_RESTORE)
DISCARDED = _declare(":discarded", Scope.VERSION, Trait.REMOVED_BY_RESTORE)
"""The attributes of :mod:`callfs.metadata.history.authors`."""
KEPT_SINCE = _declare(":kept-since", Scope.INODE, Trait.DIRECTORY_SETTING)
"""The timestamp at which a directory's history was last turned on."""
WITHDRAWN = _declare(":withdrawn", Scope.INODE, Trait.DIRECTORY_SETTING)
"""Marks an upload that its author has taken back. While it is private, no link to a directory shows it."""
READER_PERIODS = _declare(":reader-periods", Scope.INODE, Trait.DIRECTORY_SETTING)
"""When a directory last admitted each of its readers; see :mod:`callfs.metadata.history.reader_periods`."""
IGNORED_MODE = _declare(":ignored-mode", Scope.INODE, Trait.DIRECTORY_SETTING)
"""Says whether a readable entry's source has a closed mode; see :mod:`callfs.fs.handles.chmod`."""
CLOSED_AT = _declare(":closed-at", Scope.INODE, Trait.DIRECTORY_SETTING)
"""When a private directory was made private. The earlier links of other users into it do not work."""
NONCURRENT_SINCE = _declare(":noncurrent-since", Scope.INODE, Trait.KEPT_IN_TRACE, Trait.REMOVED_BY_RESTORE)
"""When an item had become a noncurrent S3 version, before that version was deleted."""
UNFINISHED = _declare(":unfinished", Scope.INODE, Trait.RETAINED_ONLY_IN_VERSION, Trait.REMOVED_BY_RESTORE)
"""Marks an item with the content of an unfinished upload. It has the ID of the file to replace, or else its own."""
RESUMABLE = _declare(":resumable", Scope.INODE)
"""Marks a multipart upload of a tus client; see :mod:`callfs.metadata.buckets.multipart`."""
UPLOAD = _declare(":upload", Scope.CONTENT)
"""The state of a multipart upload. Its directory is never overwritten or copied, so the scope has no effect."""
INHERITED_STORAGE = _declare(":inherited", Scope.INODE, Trait.REMOVED_BY_RESTORE)
"""The storage policy that a retained item had from its former ancestors, apart from the root."""

VERSION = _declare(":version", Scope.VERSION, Trait.LISTED, Trait.RETAINED_ONLY_IN_VERSION)
RETENTION = _declare(":retention", Scope.VERSION, Trait.RETAINED_ONLY_IN_VERSION)
"""The S3 version ID of a file in a versioned bucket, and its object lock."""
CRC = _declare(":crc", Scope.CONTENT)
"""The checksum for reads of a small file; see :mod:`callfs.storage.content.stored_crc`."""
SHA256 = _declare(":sha256", Scope.VERSION)
"""The SHA-256 of content that has a CRC digest, or the request for it; see :mod:`callfs.metadata.file_digests`."""
ETAG = _declare(":etag", Scope.CONTENT, Trait.DESCRIBES_BYTES, Trait.LISTED)
CHECKSUM = _declare(":checksum", Scope.CONTENT, Trait.DESCRIBES_BYTES, Trait.LISTED)
PARTS = _declare(":parts", Scope.CONTENT, Trait.DESCRIBES_BYTES)
PART_CHECKSUMS = _declare(":part-checksums", Scope.CONTENT, Trait.DESCRIBES_BYTES)
"""The attributes of content that was written through the S3 API; see :mod:`callfs.metadata.buckets.objects`."""
VERSIONING = _declare(":versioning", Scope.INODE, Trait.DIRECTORY_SETTING)
"""The versioning and object lock settings of a bucket; see :mod:`callfs.metadata.buckets.versioning`."""
IMPLICIT = _declare(":implicit", Scope.INODE, Trait.DIRECTORY_SETTING)
"""Marks a directory that was created as a missing parent. It is not an S3 key, and S3 deletes prune it."""
SETTINGS = _declare(":settings", Scope.INODE, Trait.DIRECTORY_SETTING, Trait.NOT_IN_OUTDATED)
"""The names of a bucket's setting records, separated by spaces."""
PUBLIC = _declare(":public", Scope.VERSION)
"""The ACL ``public-read`` of a file; see :mod:`callfs.metadata.buckets.publishing`."""
ARRIVED = _declare(":arrived", Scope.INODE)
"""Changes whenever a directory moves in a bucket whose objects may have ACLs, which ends those below it."""
IMPORTED = _declare(":imported", Scope.CONTENT, Trait.DESCRIBES_BYTES)
"""The source of imported content; see :func:`callfs.fs.imports.operations.origin_mark`."""
TAG_PREFIX = _declare(":tag:", Scope.CONTENT)
METADATA_PREFIX = _declare(":meta:", Scope.CONTENT)
"""The prefixes of :mod:`callfs.metadata.user_attributes`. A prefix can have no other scope or traits."""

RENAMED_FROM = _declare("renamed-from", Scope.CONTENT)
"""A stored mark of an editor's backup. Nothing writes or evaluates it, and its name has no colon."""
SHARING = _declare(":sharing", Scope.INODE, Trait.DIRECTORY_SETTING)
"""A stored policy of a directory. Nothing writes it, and only :mod:`callfs.migrations` evaluates it."""

_OF_INODE = frozenset(name for name, each in DECLARATIONS.items() if each.scope is not Scope.CONTENT)
KEPT_BY_OVERWRITE = frozenset(name for name, each in DECLARATIONS.items() if each.scope is Scope.INODE)


def names_with(trait: Trait) -> tuple[str, ...]:
    """Return the attributes that have a trait, in the order of their declarations."""
    return tuple(name for name, each in DECLARATIONS.items() if trait in each.traits)


def belongs_to_inode(name: str) -> bool:
    """Return whether an attribute belongs to the inode or its version, and is left out of a copy."""
    return name in _OF_INODE


def of_content(headers: dict[str, str] | None) -> dict[str, str] | None:
    """Return the stored headers without the attributes that belong to the inode."""
    if not headers or _OF_INODE.isdisjoint(headers):
        return headers
    return {name: value for name, value in headers.items() if name not in _OF_INODE} or None


def with_attribute(inode: Inode, name: str, text: str | None) -> Inode:
    """Return the inode with an attribute set, or without it if ``text`` is ``None``."""
    headers = dict(inode.headers or ())
    if headers.pop(name, None) == text:
        return inode
    if text is not None:
        headers = dict(sorted((headers | {name: text}).items()))  # as a store returns them, so results are equal
    return msgspec.structs.replace(inode, headers=headers or None)
