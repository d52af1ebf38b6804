"""The decision that queues a shard repair."""

from __future__ import annotations

import msgspec

from callfs.metadata.commands import Purged, QueueRepair
from callfs.metadata.decisions.effects import Decision, ReplaceReplication
from callfs.metadata.decisions.facts import Facts
from callfs.model import DamagedShards, ErasurePlacement, Replication, ReplicationTask


def queue_repair(command: QueueRepair, facts: Facts) -> Decision:
    """Decide :class:`QueueRepair`."""
    inode = facts.inode(command.inode_id)
    blob = None if inode is None else inode.blob
    if (
        inode is None
        or blob is None
        or blob.id != command.blob_id
        or not isinstance(blob.placement, ErasurePlacement)
    ):
        return Decision(Purged(0))
    present = {shard.id for shard in blob.shards}
    damaged = [shard_id for shard_id in command.damaged if shard_id in present]
    if not damaged and len(present) == blob.placement.total_shards:
        return Decision(Purged(0))
    old = facts.replication(blob.id)
    already_queued = old.order.target.ids if old is not None and isinstance(old.order.target, DamagedShards) else ()
    target = DamagedShards(tuple(dict.fromkeys((*already_queued, *damaged))))
    if old is None:
        new = Replication(blob.id, inode.id, ReplicationTask(target, command.by), command.at, command.at)
    elif target == old.order.target:
        return Decision(Purged(0))
    else:
        new = msgspec.structs.replace(old, order=ReplicationTask(target, old.order.by))
    return Decision(Purged(1), (ReplaceReplication(inode, old, new),))
