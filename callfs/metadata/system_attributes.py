"""
System attributes: entries of ``Inode.headers`` whose names start with a colon.

No header can have such a name, so clients can neither set nor read them as headers.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from callfs.grants import ACCESS_ATTRIBUTE
from callfs.model import Inode
from callfs.publishing import PUBLISHED_ATTRIBUTE
from callfs.sharing import SHARING_ATTRIBUTE

LOCKED = ":locked"
"""A timestamp by which all locks on the inode have expired. An inode without it has no locks."""

STORED = ":stored"
STORAGE_POLICY = ":storage"
TOPOLOGY = ":topology"
"""The attributes of :mod:`callfs.metadata.storage`, for files, directories and the root respectively."""

ENCRYPTION = ":encryption"
"""The root's keys; see :mod:`callfs.metadata.storage.encryption`."""
QUOTA = ":quota"
WRITER = ":writer"
"""The attributes of :mod:`callfs.metadata.quotas`, for directories and files respectively."""

HISTORY_POLICY = ":history"
RETAINED = ":retained"
RESTORED = ":restored"
"""The attributes of :mod:`callfs.metadata.history`, for directories, retained items and restored inodes."""
KEPT_SINCE = ":kept-since"
"""The timestamp at which a directory's history was last turned on."""
LINEAGE = ":lineage"
"""The former paths and the predecessors of an inode; see :mod:`callfs.metadata.history.lineage`."""
WITHDRAWN = ":withdrawn"
"""Marks an upload that its author has taken back. While it is private, no link to a directory shows it."""
UNFINISHED = ":unfinished"
"""Marks an item with the content of an unfinished upload. It has the ID of the file to replace, or else its own."""
RESUMABLE = ":resumable"
"""Marks a multipart upload of a tus client; see :mod:`callfs.metadata.buckets.multipart`."""
INHERITED_STORAGE = ":inherited"
"""The storage policy that a retained item had from its former ancestors, apart from the root."""

CRC = ":crc"
"""The checksum for reads of a small file; see :mod:`callfs.storage.content.stored_crc`."""
ETAG = ":etag"
CHECKSUM = ":checksum"
PARTS = ":parts"
PART_CHECKSUMS = ":part-checksums"
"""The attributes of content that was written through the S3 API; see :mod:`callfs.metadata.buckets.objects`."""
VERSION = ":version"
RETENTION = ":retention"
"""The S3 version ID of a file in a versioned bucket, and its object lock."""
VERSIONING = ":versioning"
"""The versioning and object lock settings of a bucket; see :mod:`callfs.metadata.buckets.versioning`."""
IMPLICIT = ":implicit"
"""Marks a directory that was created as a missing parent. It is not an S3 key, and S3 deletes prune it."""
SETTINGS = ":settings"
"""The names of a bucket's setting records, separated by spaces."""
PUBLIC = ":public"
"""The ACL ``public-read`` of a file; see :mod:`callfs.metadata.buckets.publishing`."""
ARRIVED = ":arrived"
"""Changes whenever a directory moves in a bucket whose objects may have ACLs, which ends those below it."""
IMPORTED = ":imported"
"""The source of imported content; see :func:`callfs.fs.imports.operations.origin_mark`."""

RENAMED_FROM = "renamed-from"
"""
The time and key of the rename that made a file an editor's backup; see :mod:`callfs.metadata.older_saves`.

It predates format 3, so it has no colon.
"""

_OF_INODE = frozenset(
    {IMPLICIT, SETTINGS, VERSIONING, VERSION, RETENTION, PUBLIC, ARRIVED, PUBLISHED_ATTRIBUTE}
    | {ACCESS_ATTRIBUTE, QUOTA, WRITER, LOCKED, STORED, STORAGE_POLICY, TOPOLOGY, ENCRYPTION}
    | {HISTORY_POLICY, KEPT_SINCE, RETAINED, RESTORED, LINEAGE, INHERITED_STORAGE, SHARING_ATTRIBUTE, WITHDRAWN}
    | {UNFINISHED, RESUMABLE}
)
"""The attributes that belong to an inode rather than to its content. Only decisions set them."""
OF_FORMAT_4 = frozenset({LINEAGE, KEPT_SINCE, PUBLIC, ARRIVED, PUBLISHED_ATTRIBUTE, ENCRYPTION})
OF_FORMAT_5 = frozenset({SHARING_ATTRIBUTE, WITHDRAWN, UNFINISHED, RESUMABLE, CRC})


def has_any(headers: Mapping[str, str] | None) -> bool:
    """Return whether stored headers include a system attribute."""
    return headers is not None and any(name.startswith(":") for name in headers)


def belongs_to_inode(name: str) -> bool:
    """Return whether an attribute survives an overwrite and is left out of a copy."""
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
    return msgspec.structs.replace(inode, headers=(headers if text is None else headers | {name: text}) or None)
