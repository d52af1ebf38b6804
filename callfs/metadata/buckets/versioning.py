"""
The versions of the files in a versioned bucket, and their object locks.

A live file is always the newest version of its path. Each noncurrent version and each delete marker has a record in
:data:`VERSIONS`. If a path has records but no file, its newest record is a marker. The content of a noncurrent
version is an item in the firm directory; see :mod:`callfs.metadata.history.items`.

A *position* orders the versions of one path. It consists of a sequence number and a hash, in 16 hex digits each.
The sequence number exceeds all earlier ones of the path, so the order does not depend on the nodes' clocks. A
version's ID is its position, except for the version ``null``, which is written while versioning is not enabled.
A live null version has no ``:version`` attribute. When it becomes noncurrent, it gets a position whose hash is 0.

Records are indexed by path, and a tree operation cannot write one per file. Versioned buckets therefore refuse such
operations.
"""

import enum
import re
from collections.abc import Sequence
from datetime import UTC, date, datetime
from functools import lru_cache

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.grants import ANYONE, without_grant, without_later_grants
from callfs.metadata.history.items import FIRM_PATH, VERSION_KIND, VersionRecord, index_name, version_of
from callfs.metadata.history.policy import SECOND
from callfs.metadata.records import DropRecords, RecordKind, SetRecord, key_part, key_range
from callfs.metadata.system_attributes import RETENTION, VERSION, VERSIONING, with_attribute
from callfs.model import DIRECTORY_MODE, ROOT_INODE, Inode, InodeType, Principal
from callfs.permissions import Access

NULL = "null"
NULL_SUFFIX = "0" * 16
DAY = 86_400 * SECOND

_VERSION_ID = re.compile(r"null|[0-9a-f]{16}(?!0{16})[0-9a-f]{16}")


class Mode(enum.Enum):
    """The mode of a retention period. The values are stored and published."""

    GOVERNANCE = "GOVERNANCE"
    """A principal who manages the version can shorten or bypass it."""
    COMPLIANCE = "COMPLIANCE"
    """Nobody can."""


class Period(msgspec.Struct, frozen=True, array_like=True):
    """A retention period, which ends at the timestamp ``until``."""

    mode: Mode
    until: int


class DefaultRetention(msgspec.Struct, frozen=True, omit_defaults=True):
    """The retention of the new versions that specify none. One of ``days`` and ``years`` is 0."""

    mode: Mode
    days: int = 0
    years: int = 0

    def starting(self, at: int) -> Period:
        """Return the period of a version that is written at ``at``."""
        month = datetime.fromtimestamp(at // SECOND, UTC).date().replace(day=1)
        days = self.days + (date(month.year + self.years, month.month, 1) - month).days
        return Period(self.mode, at + days * DAY)


class Versioning(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The attribute of a bucket that has ever had versioning. It is never removed.

    :param has_lock: whether object lock is enabled. It cannot be disabled, and prevents a suspension.
    """

    is_suspended: bool = False
    has_lock: bool = False
    default: DefaultRetention | None = None


class ObjectLock(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The attribute that protects a version from deletion.

    :param legal_hold: ``None`` if it has never been set.
    """

    period: Period | None = None
    legal_hold: bool | None = None

    def encode(self) -> str:
        """Return the text of the attribute."""
        return msgspec.json.encode(self).decode()


class Version(VersionRecord, frozen=True):
    """A noncurrent version or a delete marker."""

    @property
    def id(self) -> str:
        """The version ID."""
        return NULL if self.position.endswith(NULL_SUFFIX) else self.position

    @property
    def item_path(self) -> str:
        """The hidden path of a noncurrent version."""
        assert self.file is not None
        return paths.join(FIRM_PATH, version_of(self.file.id, self.at))

    def as_inode(self) -> Inode:
        """Return the inode that decides the permissions. A marker counts as a file of the user who added it."""
        return self.file or replace(
            ROOT_INODE, id="", path=self.path, type=InodeType.FILE, mode=DIRECTORY_MODE, owner=self.owner
        )


VERSIONS = RecordKind(VERSION_KIND, Version)
"""Named by :func:`callfs.metadata.history.items.index_name` from the path and the position, so newest first."""
NULL_POSITIONS = RecordKind("null", str)
"""The position of a path's null version or null marker if it is in :data:`VERSIONS`, named by the path."""

NO_LOCK = ObjectLock()
_decode_versioning = lru_cache(maxsize=64)(msgspec.json.Decoder(Versioning).decode)
_decode_lock = msgspec.json.Decoder(ObjectLock).decode


def is_version_id(text: str) -> bool:
    """Return whether text has the form of a version ID."""
    return _VERSION_ID.fullmatch(text) is not None


def version_id_of(file: Inode) -> str:
    """Return the version ID of a live or noncurrent file."""
    return file.headers.get(VERSION, NULL) if file.headers else NULL


def position_of(file: Inode, newest: Version | None) -> str:
    """Return the position of a live file, given the newest record of its path."""
    if (version_id := version_id_of(file)) != NULL:
        return version_id
    return f"{0 if newest is None else int(newest.position[:16], 16) + 1:016x}{NULL_SUFFIX}"


def own_versioning(bucket: Inode) -> Versioning | None:
    """Return a bucket's setting, or ``None`` if it has never had versioning."""
    text = bucket.headers.get(VERSIONING) if bucket.headers else None
    return None if text is None else _decode_versioning(text)


def is_versioned(bucket: Inode) -> bool:
    """Return whether a bucket's versioning is enabled or suspended."""
    return own_versioning(bucket) is not None


def versioning_of(chain: Sequence[Inode]) -> Versioning | None:
    """Return the setting of the bucket of a chain of inodes, root first."""
    return own_versioning(chain[1]) if len(chain) > 1 and chain[1].headers else None


def outlives_replacement(chain: Sequence[Inode], inode: Inode) -> bool:
    """Return whether an inode in the bucket of a chain becomes a noncurrent version when it leaves its path."""
    versioning = versioning_of(chain)
    if versioning is None or inode.is_directory:
        return False
    return not versioning.is_suspended or version_id_of(inode) != NULL


def lock_in(headers: dict[str, str] | None) -> ObjectLock:
    """Return the object lock among stored headers."""
    return _decode_lock(headers[RETENTION]) if headers and RETENTION in headers else NO_LOCK


def with_lock(file: Inode, lock: ObjectLock) -> Inode:
    """Return a file with its object lock replaced."""
    return with_attribute(file, RETENTION, None if lock == NO_LOCK else lock.encode())


def access_as_live(principal: Principal, live: Sequence[Inode], inode: Inode) -> Access | None:
    """
    Return the access that a principal would have if an inode were at its path, or ``None`` if it would be hidden.

    :param live: the existing inodes along that path or along its parent's, root first.
    """
    chain = (*directories_above(live, inode.path), inode)
    access = Access.along(principal, chain)
    return access if len(access.chain) == len(chain) else None


def access_to_noncurrent(principal: Principal, live: Sequence[Inode], inode: Inode, since: int) -> Access | None:
    """
    Like :func:`access_as_live`, for a noncurrent version or a marker.

    As with a bucket policy, a grant to ``anyone`` does not count. Nor does a later grant below ``manage``.

    :param since: when the version became noncurrent, or the marker was added.
    """
    earlier = without_later_grants(principal, live, since)
    return access_as_live(principal, [without_grant(each, ANYONE) for each in earlier], inode)


def directories_above(live: Sequence[Inode], path: str) -> Sequence[Inode]:
    """Return the directories among the existing inodes along a path, without the one at the path itself."""
    return [each for each in live if each.is_directory and each.path != path]


def add_version(version: Version) -> list[SetRecord]:
    """Return the effects that record a noncurrent version or a marker."""
    null = [NULL_POSITIONS.create(key_part(version.path), version.position)] if version.id == NULL else []
    return [VERSIONS.create(index_name(version.path, version.position), version), *null]


def drop_version(path: str, position: str) -> list[DropRecords]:
    """Return the effects that delete the records of a noncurrent version or a marker."""
    return [DropRecords(*key_range(each.key)) for each in add_version(Version(path, position, 0, ""))]
