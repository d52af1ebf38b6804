"""
Effects: the changes that a decision instructs a store to make.

A store applies a decision's effects in order and atomically, in one transaction.
"""

from typing import Any, assert_never

import msgspec

from callfs.metadata.feed import Change
from callfs.metadata.records import DropRecords, SetRecord
from callfs.model import (
    BlobRef,
    ErasurePlacement,
    InlinePlacement,
    Inode,
    Instance,
    Link,
    LocalPlacement,
    Placement,
    S3Placement,
)


class Retention(msgspec.Struct, frozen=True):
    """
    The earliest times at which unreferenced blobs may be deleted.

    :param local_at: the time for blobs on a node's local disk. They can be deleted immediately, because readers
        hold open file descriptors; but see :mod:`callfs.metadata.decisions.tree.replaced`.
    :param remote_at: the time for all other blobs, delayed so that active readers can finish. It also applies to
        shards in any location, because a reader opens some shards only after others fail.
    """

    local_at: int
    remote_at: int

    def timestamp_for(self, placement: Placement, is_shard: bool) -> int:
        """Return the earliest deletion time for a blob with this placement."""
        match placement:
            case LocalPlacement() if is_shard:
                return self.remote_at
            case LocalPlacement():
                return self.local_at
            case S3Placement():
                return self.remote_at
            case InlinePlacement() | ErasurePlacement():
                raise ValueError("this placement has no data on a backend")
            case _:
                assert_never(placement)


class AddInode(msgspec.Struct, frozen=True):
    """
    Add an inode and its blob.

    :param content: the inline data stored under the blob's ID: a small file's content, or the checksums of
        erasure-coded content.
    """

    inode: Inode
    content: bytes = b""


class ChangeInode(msgspec.Struct, frozen=True):
    """Overwrite the inode that has this ID. Its blob and its descendants are unchanged."""

    inode: Inode


class TouchDirectory(msgspec.Struct, frozen=True):
    """
    Record that a directory's entries changed.

    As in POSIX, the mtime and ctime are set to ``at``. The generation is incremented. Replacing a child's content
    does not count as such a change.
    """

    directory_id: str
    at: int


class ReplaceBlob(msgspec.Struct, frozen=True):
    """
    Replace an inode's blob, and queue the old backend blobs as garbage.

    Inline data never becomes garbage. This effect, like all others, deletes it immediately.

    :param old: the inode's current blob.
    :param content: see :class:`AddInode`. ``None`` if the store already has the inline data.
    :param heir: an inode to add, which takes over the old blob and its inline data. Nothing then becomes garbage.
    """

    inode_id: str
    old: BlobRef
    blob: BlobRef
    retention: Retention
    content: bytes | None = b""
    heir: Inode | None = None


class RemoveInode(msgspec.Struct, frozen=True):
    """
    Remove a childless inode with its links, and queue its blobs as garbage.

    :param retention: ``None`` if a later effect gives the blob and its inline data to another inode.
    """

    inode: Inode
    retention: Retention | None


class ReplaceCopies(msgspec.Struct, frozen=True):
    """
    Set the copies or shards of an inode's content.

    Unchanged copies keep the same rows. This effect queues no garbage.

    :param content: see :class:`AddInode`. ``None`` if the store already has the inline data, or there is none.
    """

    inode_id: str
    blob: BlobRef
    content: bytes | None = None


class DetachTree(msgspec.Struct, frozen=True):
    """
    Move a directory into the directory of removed trees, with its ID as its name, to be purged later.

    The directory may already be part of a removed tree.
    """

    inode: Inode


class SetForeignCount(msgspec.Struct, frozen=True):
    """Set a directory's foreign entry count; see :mod:`callfs.metadata.decisions.tree.foreign_entries`."""

    directory_id: str
    count: int


class MoveTree(msgspec.Struct, frozen=True):
    """
    Move every path below ``source`` to ``destination``, which must be empty.

    Descendants keep their generations and timestamps, because their own attributes do not change.
    """

    source: str
    destination: str


class AddLink(msgspec.Struct, frozen=True):
    """Add a link."""

    link: Link


class UseLink(msgspec.Struct, frozen=True):
    """Mark a link as used."""

    token_hash: bytes
    at: int


class ChangeLink(msgspec.Struct, frozen=True):
    """Update a link's terms and its ``used_at`` time."""

    link: Link


class RemoveLink(msgspec.Struct, frozen=True):
    """Remove a link."""

    token_hash: bytes


class PutInstance(msgspec.Struct, frozen=True):
    """Add a node, or replace its existing record."""

    instance: Instance


class RemoveInstance(msgspec.Struct, frozen=True):
    """Remove a node and the garbage queue entries for its local disk."""

    instance_id: str


class ReplaceRoot(msgspec.Struct, frozen=True):
    """Overwrite the root inode. Its ID and path are the same in every store."""

    inode: Inode


class AddGarbage(msgspec.Struct, frozen=True):
    """Append an entry to the garbage queue."""

    blob: BlobRef
    not_before_at: int


class DropContent(msgspec.Struct, frozen=True):
    """Delete the inline data of a blob that is no longer referenced."""

    blob_id: str


class AddCondemned(msgspec.Struct, frozen=True):
    """Mark a blob as condemned."""

    blob_id: str
    condemned_at: int


class MarkImport(msgspec.Struct, frozen=True):
    """Record this import as the active one, replacing any other."""

    import_id: str


class SetStoreId(msgspec.Struct, frozen=True):
    """Set the store's ID and clear the active import."""

    store_id: str


class Append(msgspec.Struct, frozen=True):
    """Append a change to the change feed. The store assigns its position."""

    change: Change

    @property
    def value(self) -> bytes:
        """The value of the record."""
        # A cursor has the digest of its entry, so a command of an old log must give the bytes that it gave before.
        fields = msgspec.structs.astuple(self.change)
        return msgspec.msgpack.encode(fields[:-1] if self.change.began_at is None else fields)


Effect = (
    AddInode
    | ChangeInode
    | TouchDirectory
    | ReplaceBlob
    | ReplaceCopies
    | RemoveInode
    | DetachTree
    | SetForeignCount
    | MoveTree
    | AddLink
    | UseLink
    | ChangeLink
    | RemoveLink
    | PutInstance
    | RemoveInstance
    | ReplaceRoot
    | AddGarbage
    | DropContent
    | AddCondemned
    | MarkImport
    | SetStoreId
    | SetRecord
    | DropRecords
    | Append
)


class Decision(msgspec.Struct, frozen=True):
    """
    The outcome of an accepted command.

    :param result: the command's result.
    :param effects: the changes that the store must apply, in order and atomically.
    """

    result: Any
    effects: tuple[Effect, ...] = ()
