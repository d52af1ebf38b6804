"""The decision for ``Relocate``."""

from collections.abc import Iterator
from typing import assert_never

import msgspec

from callfs import permissions as access
from callfs.errors import Conflict, FileNotFound, PermissionDenied
from callfs.ids import key_number
from callfs.metadata.commands import Relocate, Relocated
from callfs.metadata.decisions.effects import (
    AddGarbage,
    ChangeInode,
    Decision,
    DropContent,
    Effect,
    ReplaceCopies,
)
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.placement.goals import chain_of
from callfs.metadata.decisions.placement.index import reindex
from callfs.metadata.decisions.tree.replaced import replaced_retention
from callfs.metadata.storage.layout import Layout
from callfs.metadata.storage.policy import policy_of
from callfs.metadata.storage.stored import (
    Stored,
    form_of,
    recorded,
    shard_counts,
    stored_of,
    with_stored,
    written_at,
)
from callfs.metadata.storage.topology import topology_of
from callfs.model import (
    INLINE,
    BlobRef,
    ErasurePlacement,
    InlinePlacement,
    Inode,
    LocalPlacement,
    S3Placement,
)
from callfs.paths import is_hidden


def relocate(command: Relocate, facts: Facts) -> Decision:
    """
    Decide :class:`callfs.metadata.commands.Relocate`.

    The checks run in this order: existence, ownership, then conflicts caused by concurrent changes.
    """
    inode = facts.inode(command.inode_id)
    if inode is None or inode.blob is None:
        raise FileNotFound("the file to relocate no longer exists")
    if not access.owns(command.principal, inode.owner):
        raise PermissionDenied(f"{_name(inode)} belongs to another user")
    old = inode.blob
    if old.ids() != command.expected_blob_ids:
        raise Conflict(f"{_name(inode)} was overwritten or relocated concurrently")
    check_same_content(command.blob, old, command.content)
    if facts.any_condemned(new_blob_ids(command)):
        raise Conflict("the copy stayed unfinished for too long and its data was discarded; copy it again")
    changed = msgspec.structs.replace(inode, generation=inode.generation + 1, blob=command.blob)
    is_rewritten = key_number(command.blob.id) != key_number(old.id)  # the attribute preserves the content's age
    if command.goal is not None or recorded(inode) is not None or is_rewritten:
        changed = _with_relocated_goal(command, inode, changed, facts)
    is_new = command.blob.metadata_bytes is not None and command.blob.id != old.id
    effects = (
        ChangeInode(changed),
        ReplaceCopies(changed.id, command.blob, command.content if is_new else None),
        *_garbage(command, facts, old),
        *reindex(inode, changed),
    )
    return Decision(Relocated(changed), effects)


def _with_relocated_goal(command: Relocate, old: Inode, new: Inode, facts: Facts) -> Inode:
    """
    Return the relocated file with its ``:stored`` attribute.

    :raises callfs.errors.Conflict: the tolerance would fall, for example because a retained copy was marked as
        damaged after the relocation was planned.
    """
    assert old.blob is not None
    chain, before = chain_of(facts, old), stored_of(old)
    topology, policy = topology_of(chain[0]), policy_of(chain)
    damaged = tuple(each for each in before.damaged if each in command.blob.ids())
    layout = Layout.of(command.blob, damaged)
    goal = policy.goal(command.goal or before.goal, old.size)
    if layout.intact.keys().isdisjoint(goal.nodes):
        goal = msgspec.structs.replace(goal, nodes=())  # the chosen nodes were drained or lost
    if not (layout.intact.keys() - Layout.of(old.blob).intact.keys()).isdisjoint(topology.forgotten):
        raise Conflict("the target of the relocation has been forgotten")
    previous = Layout.of(old.blob, before.damaged).tolerance(topology.zone_of, command.gone_nodes)
    if old.blob.placement == INLINE:  # it has no pieces, but is as safe as the metadata
        previous = topology.required(policy)
    floor = min(topology.target(goal.survive), previous)
    if command.goal is not None or (goal.is_pinned and form_of(old.blob) != goal.form):
        # A client chose the form, so the rules of a write apply.
        floor = min(floor, 0 if shard_counts(goal.form) else goal.survive or 0)
    if layout.tolerance(topology.zone_of) < floor:
        raise Conflict(f"the relocation would leave {_name(old)} with less redundancy")
    saved_at = before.written_at if command.blob.id == old.blob.id else written_at(old)
    return with_stored(new, Stored(goal, damaged, saved_at))


def new_blob_ids(command: Relocate) -> list[str]:
    """Return the sorted IDs of the backend blobs that the command newly references."""
    return sorted({each.id for each in command.blob.stored_blobs()} - set(command.expected_blob_ids))


def _garbage(command: Relocate, facts: Facts, old: BlobRef) -> Iterator[Effect]:
    """Yield the effects that discard the blobs the file no longer uses."""
    retained = set(command.blob.ids())
    retention = replaced_retention(facts, command.at, command.garbage_not_before_at)
    if old.metadata_bytes is not None and old.id not in retained:
        yield DropContent(old.id)
    for each in sorted(old.stored_blobs(), key=lambda each: each.id):
        if each.id not in retained:
            yield AddGarbage(each, retention.timestamp_for(each.placement, bool(old.shards)))


def _name(file: Inode) -> str:
    return "a file in the history" if is_hidden(file.path) else file.path


def check_same_content(blob: BlobRef, old: BlobRef, content: bytes) -> None:
    """
    Check everything that can be verified without reading the data.

    :param blob: the file's new blob.
    :param old: the file's current blob.
    :param content: the inline data that the command carries.
    :raises callfs.errors.Conflict: the blobs are inconsistent.
    """
    if (blob.size, blob.sha256) != (old.size, old.sha256):
        raise Conflict("a copy doesn't match the size and digest of the content")
    if len(set(blob.ids())) != len(blob.ids()):
        raise Conflict("a copy is listed twice")
    match blob.placement:
        case LocalPlacement() | S3Placement() | InlinePlacement():
            _check_copies(blob, old)
            if content:
                raise Conflict("a relocation can't store inline content")
        case ErasurePlacement():
            _check_shards(blob, blob.placement, old)
            if len(content) != (0 if blob.id == old.id else blob.metadata_bytes):
                raise Conflict("the checksums don't match the shards")
        case _:
            assert_never(blob.placement)


def _check_copies(blob: BlobRef, old: BlobRef) -> None:
    """Validate full copies. A retained copy must keep its placement."""
    copies, placements = blob.copies(), {copy.id: copy.placement for copy in old.copies()}
    if any((copy.size, copy.sha256) != (old.size, old.sha256) for copy in copies):
        raise Conflict("a copy doesn't match the size and digest of the content")
    if any(placements.get(copy.id, copy.placement) != copy.placement for copy in copies):
        raise Conflict("a retained copy can't change its placement")
    if any(copy.metadata_bytes is not None for copy in copies):
        raise Conflict("inline content can't be the target of a relocation or have replicas")
    if blob.shards or any(copy.replicas or copy.shards for copy in blob.replicas):
        raise Conflict("a copy is listed twice")


def _check_shards(blob: BlobRef, placement: ErasurePlacement, old: BlobRef) -> None:
    """Validate shards. Retained shards must be unchanged, and a new blob ID cannot retain any."""
    indexes = [shard.index for shard in blob.shards]
    if blob.replicas or indexes != sorted(set(indexes)) or not set(indexes) <= set(range(placement.total_shards)):
        raise Conflict("each shard must be listed once, in index order")
    if blob.id != old.id:
        if set(blob.ids()) & set(old.ids()):
            raise Conflict("a new coding can't reuse existing shards or copies")
        return
    if placement != old.placement:
        raise Conflict("shards of the same blob must use the same layout")
    before = {shard.id: shard for shard in old.shards}
    if any(before.get(shard.id, shard) != shard for shard in blob.shards):
        raise Conflict("a retained shard can't be changed")
