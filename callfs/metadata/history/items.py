"""
Retained items: files and whole trees that are ordinary inodes in a hidden directory.

An item's name is its *version*, which starts with the time of retention, so listings show the oldest item first.
Its ``:retained`` attribute describes it. Two indexes are derived from that attribute, and are not exported.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Sequence

import msgspec

from callfs import paths
from callfs.metadata.records import SEPARATOR, DropRecords, RecordKind, SetRecord, key_part, key_range
from callfs.metadata.system_attributes import RETAINED
from callfs.model import FIRM_ID, HISTORY_ID, Inode

HISTORY_PATH = paths.HIDDEN_PREFIX + "history"
FIRM_PATH = paths.HIDDEN_PREFIX + "firm"
HIDDEN_DIRECTORIES = {FIRM_PATH: FIRM_ID, HISTORY_PATH: HISTORY_ID}
"""The IDs of the hidden directories. Both are created when a store first gets a ``keep``, and are never removed."""

ITEM_DEPTH = 2
"""The depth of an item's hidden path, which is also its position in a chain of inodes."""

BY_PATH = RecordKind("history", Inode)
"""The items as they were when retained, named by :func:`index_name`. Their blobs may have been relocated since."""
BY_EXPIRY = RecordKind("expiry", tuple[str, bool])
"""Each item's hidden path and whether it is a directory, named by its expiry in 16 hex digits and its version."""

_VERSION = re.compile(r"[0-9a-f]{24}")
_INVERTED = str.maketrans("0123456789abcdef", "fedcba9876543210")


class Kind(enum.Enum):
    """Why an item left its path. The values are stored and published."""

    DELETED = "deleted"
    REPLACED = "replaced"
    """Another entry was moved to its path."""
    OVERWRITTEN = "overwritten"
    """It is the earlier content of a file that was written or saved."""


class Retained(msgspec.Struct, frozen=True, array_like=True):
    """
    The value of an item's attribute.

    :param path: the item's former path.
    :param at: when it was retained.
    :param user: who deleted or overwrote it.
    :param file_id: the ID that it had at ``path``. Overwritten content has a new one.
    :param ancestor_ids: the IDs of its former ancestors, without the root. Very deep ones are omitted.
    :param closed: the depth and owner of each of those ancestors that other users could not read.
    :param is_partial: whether some of the tree's entries have been purged.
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

    def encode(self) -> str:
        """Return the text of the attribute."""
        return _encode(self).decode()


_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(Retained).decode


def retained_of(item: Inode) -> Retained:
    """Return the attribute of an item. The entries inside a retained tree have none."""
    assert item.headers is not None
    return _decode(item.headers[RETAINED])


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


def index_item(item: Inode, retained: Retained) -> tuple[SetRecord, SetRecord]:
    """Return the effects that add an item to the indexes."""
    version = version_of(item.id, retained.at)
    return (
        BY_PATH.create(index_name(retained.path, version), item),
        BY_EXPIRY.create(f"{retained.expires_at:016x}{version}", (item.path, item.is_directory)),
    )


def unindex_item(item: Inode) -> list[DropRecords]:
    """Return the effects that remove an item from the indexes."""
    return [DropRecords(*key_range(record.key)) for record in index_item(item, retained_of(item))]
