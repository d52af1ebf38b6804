"""
The lineage of an inode, by which its history follows renames and editors' saves.

Items stay indexed by the path that they had, so a move changes none of them. Instead, the moved inode remembers its
former paths that have history. The paths at which anything below it can have history follow from the inodes along
its path; see :func:`known_paths`. They are only candidates: :mod:`callfs.metadata.history.places` decides by IDs
where an item belongs.

An editor saves a file by putting a new one in its place. All files in such a series are one *document*.
"""

import hashlib
from collections.abc import Iterable, Sequence

import msgspec

from callfs import paths
from callfs.metadata.records import SEPARATOR, RecordKind, key_part
from callfs.metadata.system_attributes import LINEAGE, with_attribute
from callfs.model import Inode

SAVE_SECONDS = 600
"""The time within which an editor moves a temporary file into place, and within which it deletes its backup."""

MAX_FORMER_PATHS = 64
_MAX_FORMER_PATH_BYTES = 16 * 1024
"""Beyond these limits, the oldest former paths are forgotten. Their history is then found only by those paths."""


class Stay(msgspec.Struct, frozen=True, array_like=True):
    """
    The start of an inode's time under one name in one directory.

    :param document_since: when the first of its predecessors got that name.
    """

    since: int
    document_since: int


class Backup(msgspec.Struct, frozen=True, array_like=True):
    """
    The state of a file that was renamed to make way for its successor.

    :param name: the document's name. In the item that the backup has become, it is the backup's name.
    :param at: when the successor arrived.
    """

    name: str
    at: int
    document_id: str
    content_id: str | None


class Lineage(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The value of the attribute.

    :param stay: the current stay, unless it began with the inode's creation. ``earlier_stay`` is the one before.
    :param paths: the former paths that had history, oldest first.
    :param document_id: the document, unless the inode is its first file.
    :param is_stand_in: whether it is a directory that was created as the missing parent of a restored entry.
    :param overwritten_at: the ends of the periods after which the file had other content, and was not deleted.
    :param set_aside_from: the file's previous name, if its last move may have made way for a successor.
    """

    stay: Stay | None = None
    earlier_stay: Stay | None = None
    paths: tuple[str, ...] = ()
    document_id: str | None = None
    backup: Backup | None = None
    is_stand_in: bool = False
    overwritten_at: tuple[int, ...] = ()
    set_aside_from: str | None = None


class Fate(msgspec.Struct, frozen=True, array_like=True):
    """
    The state of a document or directory that has a successor, or that was made private while it had history.

    :param inode_id: the newest inode.
    :param private_to: the owner if that inode is closed. This outlives the inode, and keeps its history private.
    :param paths: the paths of that history.
    """

    inode_id: str
    private_to: str | None
    paths: tuple[str, ...]


FATES = RecordKind("fate", Fate)
"""The fates, named by :func:`document_id`."""
ARRIVALS = RecordKind("arrival", tuple[str, int])
"""
A path that has history of an entry that was moved into another directory, and the time of the last such move.

It is named by :func:`arrival_name`, so that a listing of a tree finds the history that came from outside it.
"""

NO_LINEAGE = Lineage()
_decode = msgspec.json.Decoder(Lineage).decode


def lineage_of(inode: Inode) -> Lineage:
    """Return an inode's lineage."""
    text = inode.headers.get(LINEAGE) if inode.headers else None
    return NO_LINEAGE if text is None else _decode(text)


def with_lineage(inode: Inode, lineage: Lineage) -> Inode:
    """Return the inode with its lineage replaced."""
    return with_attribute(inode, LINEAGE, None if lineage == NO_LINEAGE else msgspec.json.encode(lineage).decode())


def has_only_stays(inode: Inode) -> bool:
    """Return whether an inode's lineage says at most when it was moved, so that no history depends on it."""
    return msgspec.structs.replace(lineage_of(inode), stay=None, earlier_stay=None) == NO_LINEAGE


def document_id(inode: Inode, file_id: str | None = None) -> str:
    """
    Return the ID that all files of an inode's document share.

    :param file_id: the ID that the inode had before it was retained.
    """
    return lineage_of(inode).document_id or file_id or inode.id


def stay_of(inode: Inode) -> Stay:
    """Return the start of an inode's current stay."""
    return lineage_of(inode).stay or Stay(inode.created_at, inode.created_at)


def was_in_place(inode: Inode, at: int) -> bool:
    """Return whether an inode, or else its predecessor, already had its name and directory at a time."""
    stay = stay_of(inode)
    return stay.since <= at or stay.document_since <= at < inode.created_at


def known_paths(chain: Sequence[Inode], path: str) -> list[str]:
    """
    Return all paths under which the history of a path can be indexed, ending with the path itself.

    :param chain: the existing inodes along the path, root first.
    """
    former = [each + path[len(inode.path) :] for inode in reversed(chain) for each in lineage_of(inode).paths]
    return [*dict.fromkeys(each for each in former if each != path), path]


def newest_paths(candidates: Iterable[str]) -> tuple[str, ...]:
    """Return as many of the last distinct paths as a lineage can hold."""
    kept, size = list[str](), 0
    for path in dict.fromkeys(reversed(list(candidates))):
        size += len(path.encode())
        if len(kept) == MAX_FORMER_PATHS or size > _MAX_FORMER_PATH_BYTES:
            break
        kept.append(path)
    return tuple(reversed(kept))


def may_have_forgotten(inode: Inode) -> bool:
    """Return whether an inode's lineage is so full that it may lack some of its former paths."""
    former = lineage_of(inode).paths
    size = sum(len(each.encode()) for each in former)
    return len(former) == MAX_FORMER_PATHS or size > _MAX_FORMER_PATH_BYTES - paths.MAX_PATH_BYTES


def arrival_name(directory: str, source: str) -> str:
    """Return the name in :data:`ARRIVALS` of an entry that came to a directory from a path."""
    return key_part(paths.subtree_start(directory)) + SEPARATOR + hashlib.sha256(source.encode()).hexdigest()[:32]
