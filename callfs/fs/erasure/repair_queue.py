"""Functions that queue shard repairs. A repair stays in the replication queue until it is complete."""

from __future__ import annotations

from collections.abc import Collection

from callfs.fs.context import StorageContext
from callfs.fs.erasure.placement import surplus
from callfs.fs.erasure.shard_storage import shard_placements
from callfs.fs.placement.rules import S3_BACKEND
from callfs.metadata.commands import QueueRepair
from callfs.metadata.features import Feature
from callfs.model import Inode, LocalPlacement


async def queue_repair(context: StorageContext, inode: Inode, damaged: Collection[str]) -> bool:
    """
    Queue the repair of a file's shards. This node performs it unless it is already assigned to another node.

    :param damaged: the IDs of the damaged or lost shards.
    :return: whether anything new was queued.
    """
    queued = await _queue(context, inode, damaged)
    if queued:
        context.metrics.shards_damaged(len(damaged))
    return queued


async def _queue(context: StorageContext, inode: Inode, damaged: Collection[str]) -> bool:
    if inode.blob is None or not context.metadata.supports(Feature.SHARDS):
        return False
    command = QueueRepair(
        at=context.now(),
        inode_id=inode.id,
        blob_id=inode.blob.id,
        damaged=tuple(shard.id for shard in inode.blob.shards if shard.id in damaged),
        by=context.settings.instance_id,
    )
    queued = (await context.metadata.apply(command)).count > 0
    if queued:
        context.on_replication_queued()
    return queued


async def rebalance_shards(context: StorageContext, shard_id: str) -> bool:
    """
    Queue a rebuild of this node's shards elsewhere if another live node has at least two fewer of the file's.

    This rebalances files after a node has returned.

    :param shard_id: one of the file's shards. An ID that is not, or is no longer, a shard is ignored.
    :return: whether a rebuild was queued.
    """
    if context.settings.erasure.shard_backend == S3_BACKEND:
        return False
    inode = await context.metadata.get_by_blob(shard_id)
    if inode is None or inode.blob is None or shard_id not in {shard.id for shard in inode.blob.shards}:
        return False
    own_placement = LocalPlacement(context.settings.instance_id)
    leaving = surplus(own_placement, inode.blob.shards, await shard_placements(context, inode.blob.id))
    return bool(leaving) and await _queue(context, inode, {shard.id for shard in leaving})
