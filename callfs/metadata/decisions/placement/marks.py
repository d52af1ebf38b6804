"""The decisions about blobs that are damaged or were never published."""

from msgspec.structs import replace

from callfs.errors import Conflict
from callfs.metadata.commands import AbandonBlobs, MarkDamaged, Purged, RepairInline
from callfs.metadata.decisions.effects import (
    AddGarbage,
    ChangeInode,
    Decision,
    DropContent,
    ReplaceCopies,
)
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.placement.index import reindex
from callfs.metadata.export_format import may_be_intact
from callfs.metadata.storage.stored import Stored, stored_of, with_stored
from callfs.model import INLINE


def mark_damaged(command: MarkDamaged, facts: Facts) -> Decision:
    """Decide :class:`MarkDamaged`."""
    inode = facts.inode(command.inode_id)
    if inode is None or inode.blob is None or inode.blob.placement == INLINE:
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


def repair_inline(command: RepairInline, facts: Facts) -> Decision:
    """Decide :class:`RepairInline`. An inline file is in the layout index only while it is marked."""
    inode, content = facts.inode(command.inode_id), command.content
    if inode is None or (blob := inode.blob) is None or (blob.id, blob.placement) != (command.blob_id, INLINE):
        return Decision(Purged(0))
    blob = replace(blob, id=command.new_blob_id or blob.id) if content is not None else blob
    if content is not None and not may_be_intact(blob, content):
        raise Conflict("the content doesn't match the file's digest")
    changed = with_stored(inode, Stored(damaged=(blob.id,)) if content is None else None)
    changed = replace(changed, blob=blob, generation=inode.generation + 1)
    rewrite = () if content is None else (DropContent(command.blob_id), ReplaceCopies(inode.id, blob, content))
    return Decision(Purged(1), (ChangeInode(changed), *rewrite, *reindex(inode, changed)))


def abandon_blobs(command: AbandonBlobs, facts: Facts) -> Decision:
    """Decide :class:`AbandonBlobs`."""
    # A condemned blob may have been adopted; see callfs.offline.salvage.fencing.
    blobs = [blob for blob in command.blobs if not (facts.may_rewind and facts.any_condemned([blob.id]))]
    return Decision(None, tuple(AddGarbage(blob, command.not_before_at) for blob in blobs))
