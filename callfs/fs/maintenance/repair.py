"""Shard repair: rebuild a file's shards from the remaining ones and publish them."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial

import msgspec

from callfs.errors import Conflict
from callfs.fs.context import StorageContext
from callfs.fs.erasure.reader import CodedContent, ShardAccess
from callfs.fs.erasure.rebuild import rebuild
from callfs.fs.erasure.shard_storage import BackendShardStorage, shard_placements
from callfs.fs.placement.copy_blob import NewContent
from callfs.fs.placement.relocate import MAX_RELOCATION_ATTEMPTS, switch_copies
from callfs.metadata.features import Feature
from callfs.model import (
    ROOT_USER,
    BlobPlacement,
    BlobRef,
    DamagedShards,
    ErasurePlacement,
    Inode,
    Principal,
    ReplicationTask,
)

_ROOT = Principal(ROOT_USER, is_admin=True)


async def repair_shards(
    context: StorageContext,
    inode: Inode,
    damaged: Collection[str],
    placements: Sequence[BlobPlacement] | None = None,
) -> int:
    """
    Rebuild a file's damaged or missing shards, placing each in the location with the fewest shards.

    A damaged shard becomes garbage only after its replacement is published. Shards that could not be rebuilt stay
    queued. If the file changes concurrently, the repair starts over.

    :param damaged: the IDs of the shards to replace. IDs that the file no longer references are ignored.
    :param placements: the candidate locations, or ``None`` for all nodes with a recent heartbeat.
    :return: the number of shards rebuilt, which is 0 if there was nothing to do.
    :raises callfs.errors.ContentLost: too many shards are lost.
    :raises callfs.errors.InsufficientShards: too few shards are currently readable, or no location accepts a new
        one.
    :raises callfs.errors.InsufficientStorage: no location has enough free space.
    :raises callfs.errors.Conflict: the file changes faster than its shards can be rebuilt.
    """
    found: Inode | None = inode
    for _ in range(MAX_RELOCATION_ATTEMPTS):
        blob = None if found is None else found.blob
        if found is None or blob is None or not isinstance(blob.placement, ErasurePlacement):
            return 0
        wanted = missing_indexes(blob, blob.placement, damaged)
        if not wanted:
            return 0
        checksums = await context.metadata.get_content(blob.id)
        if checksums is not None:
            rebuilt = await _rebuild_shards(context, blob, blob.placement, checksums, wanted, placements)
            context.failpoint("repair.made")
            shards = {shard.index: shard for shard in (*blob.shards, *rebuilt.shards)}
            repaired = msgspec.structs.replace(blob, shards=tuple(shards[index] for index in sorted(shards)))
            task_for = partial(_remaining_task, context, blob.placement, damaged)
            switching = switch_copies(context, _ROOT, found, repaired, task_for, NewContent(rebuilt))
            if await context.background.shield(switching) is not None:
                context.metrics.shards_rebuilt(len(rebuilt.shards))
                return len(rebuilt.shards)
        found = await context.metadata.get_by_id(inode.id)
    raise Conflict(f"the shards of {inode.path} are changing faster than they can be repaired")


def missing_indexes(blob: BlobRef, layout: ErasurePlacement, damaged: Collection[str]) -> list[int]:
    """Return the indexes whose shard is absent or damaged."""
    intact = {shard.index for shard in blob.shards if shard.id not in damaged}
    return [index for index in range(layout.total_shards) if index not in intact]


async def _rebuild_shards(
    context: StorageContext,
    blob: BlobRef,
    layout: ErasurePlacement,
    checksums: bytes,
    wanted: Sequence[int],
    placements: Sequence[BlobPlacement] | None,
) -> BlobRef:
    """Rebuild shards, and return a blob that lists only the new, durable shards."""
    if placements is None:
        placements = await shard_placements(context, blob.id)
    access = ShardAccess(storage=BackendShardStorage(context), jobs=context.jobs, clock=context.clock)
    content = CodedContent(placement=layout, size=blob.size, shards=blob.shards, checksums=checksums)
    return msgspec.structs.replace(blob, shards=await rebuild(access, content, wanted, placements))


def _remaining_task(
    context: StorageContext, layout: ErasurePlacement, damaged: Collection[str], blob: BlobRef
) -> ReplicationTask | None:
    """Return the task for the shards that still need repair, or ``None`` if there is nothing to queue."""
    if not missing_indexes(blob, layout, damaged) or not context.metadata.supports(Feature.SHARDS):
        return None
    remaining = tuple(each.id for each in blob.shards if each.id in damaged)
    return ReplicationTask(DamagedShards(remaining), context.settings.instance_id)
