"""The decisions about blobs that are damaged or were never published."""

from __future__ import annotations

from msgspec.structs import replace

from callfs.metadata.commands import Purged
from callfs.metadata.decisions.effects import AddGarbage, ChangeInode, Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.placement.index import reindex
from callfs.metadata.storage.commands import AbandonBlobs, MarkDamaged
from callfs.metadata.storage.stored import stored_of, with_stored


def mark_damaged(command: MarkDamaged, facts: Facts) -> Decision:
    """Decide :class:`MarkDamaged`."""
    inode = facts.inode(command.inode_id)
    if inode is None or inode.blob is None:
        return Decision(Purged(0))
    stored = stored_of(inode)
    pieces = {piece.id for piece in inode.blob.stored_blobs()}
    damaged = ({*stored.damaged, *command.damaged} - set(command.intact)) & pieces
    count = len(damaged.symmetric_difference(stored.damaged))
    if not count:
        return Decision(Purged(0))
    marked = with_stored(inode, replace(stored, damaged=tuple(sorted(damaged))))
    marked = replace(marked, generation=inode.generation + 1)
    return Decision(Purged(count), (ChangeInode(marked), *reindex(inode, marked)))


def abandon_blobs(command: AbandonBlobs, _facts: Facts) -> Decision:
    """Decide :class:`AbandonBlobs`."""
    return Decision(None, tuple(AddGarbage(blob, command.not_before_at) for blob in command.blobs))
