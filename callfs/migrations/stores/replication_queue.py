"""
Turns the tasks of the replication queue of formats 1 and 2 into goals and damage marks.

Format 8 has no such queue. These parts of older commands went with it:

- the field ``replicate`` of ``create_file``, ``put_file`` and ``relocate``, which is a :class:`ReplicationTask`.
  Apply the command without it, and then :func:`commands_for` the file.
- ``queue_repair``, which equals a task for :class:`DamagedShards` with the IDs in its field ``damaged``
- ``postpone_replication``, which needs no replacement
- the records with the tag ``replication`` in ``import_records``; see :class:`callfs.migrations.exports.QueuedTask`

The command ``activate`` is gone too, because the upgrade of the store does its work.
"""

import msgspec

from callfs import paths
from callfs.metadata.commands import MarkDamaged, UpdateGoal
from callfs.metadata.storage.stored import COPIES, S3
from callfs.model import LocalPlacement, S3Placement


class DamagedShards(msgspec.Struct, frozen=True, tag="shards", tag_field="kind"):
    """The target of a task that rebuilds these shards, and any that the file lacks."""

    ids: tuple[str, ...] = ()


class ReplicationTask(msgspec.Struct, frozen=True):
    """A request for one more copy of a file, or for its shards. Its assignment to a node is not needed."""

    target: LocalPlacement | S3Placement | DamagedShards


def stored_task(kind: str) -> ReplicationTask:
    """Decode the target of a task in a store: ``s3``, ``localfs`` with any suffix, or ``shards`` and their IDs."""
    first, *ids = kind.split(" ")
    if first == "shards":
        return ReplicationTask(DamagedShards(tuple(ids)))
    return ReplicationTask(S3Placement() if first == "s3" else LocalPlacement(""))


def commands_for(inode_id: str, task: ReplicationTask) -> tuple[UpdateGoal | MarkDamaged, ...]:
    """Return the commands that replace a file's task. They are idempotent, and ignore a missing file."""
    # With this path, the command finds the file wherever it is. At this time, no file is due for tiering.
    update = UpdateGoal(at=0, inode_id=inode_id, path=paths.ELLIPSIS)
    if isinstance(task.target, DamagedShards):
        return update, MarkDamaged(at=0, inode_id=inode_id, damaged=task.target.ids)
    return (msgspec.structs.replace(update, replica=S3 if isinstance(task.target, S3Placement) else COPIES),)
