"""
Retained items: files and whole trees that are ordinary inodes in a hidden directory.

An item's name is its *version*, which starts with the time of retention, so listings show the oldest item first.
Its ``:retained`` attribute describes it. The indexes are derived from that attribute, and are not exported.

The firm directory also holds the noncurrent versions and the multipart uploads of buckets, so that the jobs that
maintain content cover them. They are not part of the history that users list, restore and purge.
"""

import enum
import re
from collections.abc import Sequence

import msgspec

from callfs import paths
from callfs.metadata.history.authors import UNKNOWN, Actor
from callfs.metadata.records import SEPARATOR, DropRecords, RecordKind, SetRecord, key_part, key_range
from callfs.metadata.system_attributes import NONCURRENT_SINCE, RETAINED, UNFINISHED
from callfs.model import FIRM_ID, HISTORY_ID, ROOT_INODE_ID, Inode

HISTORY_PATH = paths.HIDDEN_PREFIX + "history"
FIRM_PATH = paths.HIDDEN_PREFIX + "firm"
HIDDEN_DIRECTORIES = {FIRM_PATH: FIRM_ID, HISTORY_PATH: HISTORY_ID}
"""The IDs of the hidden directories. Both are created when a store first needs one, and are never removed."""

ITEM_DEPTH = 2
"""The depth of an item's hidden path, which is also its position in a chain of inodes."""
MAX_ANCESTORS = 64
"""The number of ancestors that an item records. A removal is accepted on a full disk, so it must add little."""

BY_PATH = RecordKind("history", Inode)
"""The items as they were when retained, named by :func:`index_name`. Their blobs may have been relocated since."""
BY_EXPIRY = RecordKind("expiry", tuple[str, bool])
"""Each item's hidden path and whether it is a directory, named by its expiry in 16 hex digits and its version."""
UPLOADS = RecordKind("upload", Inode)
"""The directories of multipart uploads, named by :func:`upload_name`. A key's oldest upload sorts first."""
UNFINISHED_ITEMS = RecordKind("unfinished", str)
"""The hidden paths of the items that hold unfinished uploads, named by their versions."""
UNFINISHED_SUFFIX = ".unfinished"
VERSION_KIND = "version"
"""The kind of the records that hold a :class:`VersionRecord`; see :mod:`callfs.metadata.buckets.versioning`."""

_VERSION = re.compile(r"[0-9a-f]{24}")
_INVERTED = str.maketrans("0123456789abcdef", "fedcba9876543210")


class Kind(enum.Enum):
    """Why an item is not at its path. The values are stored, and those of :data:`HISTORY_KINDS` are published."""

    DELETED = "deleted"
    REPLACED = "replaced"
    """Another entry was moved to its path."""
    OVERWRITTEN = "overwritten"
    """It is the earlier content of a file that was written or saved."""
    VERSION = "version"
    """It is a noncurrent version in a versioned bucket, and never expires."""
    UPLOAD = "upload"
    """It is the directory that holds the parts of an unfinished multipart upload."""


HISTORY_KINDS = (Kind.DELETED, Kind.REPLACED, Kind.OVERWRITTEN)
"""The kinds of the items that users can list, restore and purge."""


class Retained(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """
    The value of an item's attribute.

    :param path: the item's former path.
    :param at: when it was retained.
    :param user: who deleted or overwrote it.
    :param file_id: the ID that it had at ``path``. Overwritten content has a new one.
    :param ancestor_ids: the IDs of its former ancestors, without the root. Very deep ones are omitted.
    :param closed: the depth and owner of each of those ancestors that other users could not read.
    :param is_partial: whether some of the tree's entries have been purged.
    :param position: the place of a noncurrent version among the versions of its path.
    :param credential: the credential that ``user`` used; see :class:`callfs.metadata.history.authors.Actor`.
    :param is_application: the same actor's kind.
    """

    path: str
    kind: Kind
    at: int
    user: str
    expires_at: int
    file_id: str
    ancestor_ids: tuple[str, ...]
    closed: tuple[tuple[int, str], ...]
    is_partial: bool = False
    position: str = ""
    credential: str = UNKNOWN
    is_application: bool | None = None

    @property
    def actor(self) -> Actor:
        """The user and credential that deleted, replaced or moved it."""
        return Actor(self.user, self.credential, self.is_application)

    def encode(self) -> str:
        """Return the text of the attribute."""
        return _encode(self).decode()


class VersionRecord(msgspec.Struct, frozen=True, array_like=True):
    """
    The record of a noncurrent version or of a delete marker.

    :param at: when the version became noncurrent, or when the marker was added.
    :param owner: the owner of the version when it became noncurrent, or the user who added the marker.
    :param file: what a listing needs of the version, with the ID of its item. It is ``None`` for a marker.
    """

    path: str
    position: str
    at: int
    owner: str
    file: Inode | None = None


_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(Retained).decode


def retained_of(item: Inode) -> Retained:
    """Return the attribute of an item. The entries inside a retained tree have none."""
    assert item.headers is not None
    return _decode(item.headers[RETAINED])


def left_at(item: Inode) -> int:
    """Return when an item stopped being current. For a deleted S3 version, that is before it was retained."""
    assert item.headers is not None
    return int(item.headers.get(NONCURRENT_SINCE, retained_of(item).at))


def is_unfinished(item: Inode) -> bool:
    """Return whether an item holds an unfinished upload. It is listed as a deleted file, but never had a path."""
    return item.headers is not None and UNFINISHED in item.headers


def unfinished_path(path: str) -> str:
    """Return the path under which an unfinished upload is listed. A long name is shortened to fit the suffix."""
    directory = paths.subtree_start(paths.parent(path))
    room = min(paths.MAX_SEGMENT_BYTES, paths.MAX_PATH_BYTES - len(directory.encode()))
    stem = paths.name(path).encode()[: max(0, room - len(UNFINISHED_SUFFIX))].decode(errors="ignore")
    return directory + stem + UNFINISHED_SUFFIX[-room:]


def version_of(inode_id: str, at: int) -> str:
    """Return the version of an inode that is retained at ``at``."""
    return f"{at:014x}{inode_id[-10:]}"


def is_version(text: str) -> bool:
    """Return whether text has the form of a version."""
    return _VERSION.fullmatch(text) is not None


def item_path(hidden_path: str) -> str:
    """Return the hidden path of the item that is or contains the entry at a hidden path."""
    return "/".join(hidden_path.split("/", ITEM_DEPTH + 1)[: ITEM_DEPTH + 1])


def original_path(chain: Sequence[Inode]) -> str:
    """Return the former path of the last inode of a chain that leads into an item."""
    item = chain[ITEM_DEPTH]
    return retained_of(item).path + chain[-1].path.removeprefix(item.path)


def index_name(path: str, version: str = "") -> str:
    """Return an item's name in :data:`BY_PATH`, where a path's newest item sorts first, or the path's prefix."""
    return key_part(path) + SEPARATOR + version.translate(_INVERTED)


def upload_name(bucket_id: str, key: str, version: str = "") -> str:
    """Return an upload's name in :data:`UPLOADS`, or the prefix of a key's uploads."""
    return f"{bucket_id}/{key_part(key)}{SEPARATOR}{version}"


def index_item(item: Inode, retained: Retained) -> tuple[SetRecord, ...]:
    """Return the effects that add an item to the indexes. The record of a noncurrent version is not derived."""
    if retained.kind is Kind.VERSION:
        return ()
    version = version_of(item.id, retained.at)
    expiry = BY_EXPIRY.create(f"{retained.expires_at:016x}{version}", (item.path, item.is_directory))
    if retained.kind is Kind.UPLOAD:
        is_in_bucket = retained.ancestor_ids[0] != ROOT_INODE_ID  # a resumable upload is indexed under the root
        key = retained.path.split("/", 2 if is_in_bucket else 1)[-1]
        return UPLOADS.create(upload_name(retained.ancestor_ids[0], key, version), item), expiry
    by_path = BY_PATH.create(index_name(retained.path, version), item)
    if is_unfinished(item):
        return by_path, expiry, UNFINISHED_ITEMS.create(version, item.path)
    return by_path, expiry


def unindex_item(item: Inode) -> list[DropRecords]:
    """Return the effects that remove an item from the indexes."""
    return [DropRecords(*key_range(record.key)) for record in index_item(item, retained_of(item))]
