"""
Draining of a node before it is decommissioned: every copy on its disk is relocated.

The drain proceeds in batches, ordered by blob ID. An interrupted batch can simply be repeated, and an additional
full pass finds content that arrived in the meantime. The node does not need to be up if its content is readable
elsewhere.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import cast
from zlib import crc32

from twisted.internet.defer import CancelledError, DeferredList, gatherResults
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.errors import BadRequest, CallFSError, Conflict, InsufficientStorage, PeerUnavailable
from callfs.fs.content.read import Unreadable
from callfs.fs.context import FileContext, microseconds
from callfs.fs.erasure.shard_storage import shard_placements
from callfs.fs.maintenance.heartbeat import ALIVE_SECONDS
from callfs.fs.maintenance.repair import repair_shards
from callfs.fs.placement.drain_state import draining_nodes, mark_draining
from callfs.fs.placement.relocate import RelocationPlan, queue_replication, relocate_copies
from callfs.fs.placement.rules import backend_of, copy_at, replace_copy_at, replica_task
from callfs.metadata.commands import ForgetInstance, PostponeReplication
from callfs.model import (
    ROOT_USER,
    BlobPlacement,
    BlobRef,
    DamagedShards,
    ErasurePlacement,
    Inode,
    LocalPlacement,
    Principal,
    Replication,
    ReplicationTask,
)
from callfs.runtime.deferreds import MAX_CONCURRENT, returns_deferred

_log = Logger()

_ROOT = Principal(ROOT_USER, is_admin=True)
_FAR_FUTURE = 1 << 62
_QUEUE_PAGE_SIZE = 500


@dataclass(frozen=True)
class DrainProgress:
    """
    The result of one batch.

    :param moved: the number of copies relocated.
    :param bytes: the number of bytes transferred.
    :param skipped: the number of copies whose file was concurrently replaced or removed.
    :param failed: the path and failure reason of each copy that remains on the node.
    :param after: the cursor for the next batch, or ``None`` after the last batch.
    :param closing: whether this batch marked the node as draining. The node may still accept new content for
        :data:`callfs.fs.placement.drain_state.DRAIN_STATE_TTL_SECONDS`.
    """

    moved: int
    bytes: int
    skipped: int
    failed: tuple[tuple[str, str], ...]
    after: str | None
    closing: bool = False


@dataclass(frozen=True)
class _Outcome:
    moved: int = 0
    bytes: int = 0
    failed: tuple[str, str] | None = None


async def drain_batch(
    context: FileContext, instance_id: str, target: BlobPlacement | None, after: str, limit: int
) -> DrainProgress:
    known = await context.peers.known()
    draining = await draining_nodes(context)
    drain = _Drain(context, instance_id, _targets(context, known, draining, instance_id, target))
    page = await context.metadata.list_blobs(after, limit, instance_id)
    if not page and instance_id not in known:
        raise BadRequest(f"unknown instance {instance_id!r}; 'callfs node list' shows the known ones")
    closing = instance_id not in draining and await mark_draining(context, instance_id, True)
    outcomes: list[_Outcome] = []
    for start in range(0, len(page), MAX_CONCURRENT):
        batch = [drain.move_copy(*each) for each in page[start : start + MAX_CONCURRENT]]
        for succeeded, outcome in await DeferredList(batch, consumeErrors=True):
            if not succeeded:
                cast(Failure, outcome).raiseException()
            outcomes.append(outcome)
    at_end = len(page) < limit
    if at_end:
        await drain.reassign_replications()
    if any(outcome.moved for outcome in outcomes):
        context.on_garbage_queued()
        context.on_replication_queued()
    failed = tuple(outcome.failed for outcome in outcomes if outcome.failed is not None)
    moved = sum(outcome.moved for outcome in outcomes)
    return DrainProgress(
        moved=moved,
        bytes=sum(outcome.bytes for outcome in outcomes),
        skipped=len(outcomes) - moved - len(failed),
        failed=failed,
        after=None if at_end else page[-1][0].id,
        closing=closing,
    )


async def forget_instance(context: FileContext, instance_id: str, force: bool = False) -> int:
    if instance_id == context.settings.instance_id:
        raise BadRequest("a node can't forget itself; send the request to another node")
    if not force:
        await _check_stopped(context, instance_id)
    purged = await context.metadata.apply(ForgetInstance(at=context.now(), instance_id=instance_id))
    return purged.count


async def _check_stopped(context: FileContext, instance_id: str) -> None:
    """
    Check that a node has no recent heartbeat. A running node would register again with its next one.

    Heartbeats are timestamped by the node's own clock. If that clock is ahead, a stopped node looks alive for
    longer. If it is behind, a running node can be forgotten, but it then registers again and nothing is lost.
    """
    last_seen = {instance.id: instance.last_seen_at for instance in await context.metadata.instances()}
    if instance_id not in last_seen:
        return
    heartbeat_age = max(context.now() - last_seen[instance_id], 0) / microseconds(1)
    if heartbeat_age < ALIVE_SECONDS:
        raise Conflict(
            f"{instance_id} sent a heartbeat {heartbeat_age:.0f} s ago and will register again while its daemon "
            f"is running; stop it permanently and retry after {ALIVE_SECONDS:.0f} s, or force the operation"
        )


def _targets(
    context: FileContext,
    known: Collection[str],
    draining: Collection[str],
    instance_id: str,
    target: BlobPlacement | None,
) -> Sequence[BlobPlacement]:
    """Return the locations that may receive the node's content."""
    if target is None:
        others = [LocalPlacement(other) for other in sorted(known) if other != instance_id]
        if not others:
            raise BadRequest("there is no other known instance to move the files to")
        return [other for other in others if other.instance_id not in draining] or others
    if not isinstance(target, LocalPlacement):
        context.require_backend(backend_of(target))
    elif target.instance_id == instance_id or target.instance_id not in known:
        raise BadRequest(f"the target {target.instance_id!r} must be another known instance")
    elif target.instance_id in draining:
        raise BadRequest(f"the target {target.instance_id!r} is also being drained")
    return [target]


class _Drain:
    """
    The relocation of one node's copies.

    :param targets: the candidate locations. Each copy has its own first choice among them.
    """

    def __init__(self, context: FileContext, instance_id: str, targets: Sequence[BlobPlacement]) -> None:
        self._context = context
        self._instance_id = instance_id
        self._leaving = LocalPlacement(instance_id)
        self._targets = targets
        self._seen_coded_files: set[str] = set()

    @returns_deferred
    async def move_copy(self, copy: BlobRef, path: str) -> _Outcome:
        """Relocate one copy. Errors are returned in the outcome, and only cancellation is raised."""
        try:
            inode = await self._context.metadata.get_by_blob(copy.id)
            if inode is None:
                return _Outcome()
            return await self._move_file(inode)
        except CancelledError:
            raise
        except Unreadable as failure:
            return _Outcome(failed=(path, failure.reason))
        except CallFSError as error:
            return _Outcome(failed=(path, error.message))
        except Exception as error:
            _log.failure("{path} could not be relocated", event="drain_failed", path=path)
            return _Outcome(failed=(path, f"internal error: {type(error).__name__}"))

    async def _move_file(self, inode: Inode) -> _Outcome:
        """Relocate a file's copy, trying the next target whenever a target is unreachable or full."""
        assert inode.blob is not None
        if isinstance(inode.blob.placement, ErasurePlacement):
            return await self._move_shards(inode, inode.blob)
        targets = self._ordered_targets(inode.blob)
        for target in targets:
            try:
                relocated = await relocate_copies(
                    self._context, _ROOT, inode, partial(self._plan, target), self._replica_task
                )
            except (PeerUnavailable, InsufficientStorage):
                if target is targets[-1]:
                    raise
                continue
            if relocated.copied_bytes is None:
                return _Outcome()
            return _Outcome(moved=1, bytes=relocated.copied_bytes)
        return _Outcome()

    async def _move_shards(self, inode: Inode, blob: BlobRef) -> _Outcome:
        """Rebuild all of the file's shards on this node elsewhere. The node does not need to be up for this."""
        if inode.id in self._seen_coded_files:
            return _Outcome()  # a file's shards are all moved at once
        self._seen_coded_files.add(inode.id)
        leaving = [shard for shard in blob.shards if shard.placement == self._leaving]
        live = await shard_placements(self._context, blob.id)
        placements = [placement for placement in live if placement in self._targets] or self._targets
        rebuilt = await repair_shards(self._context, inode, {shard.id for shard in leaving}, placements)
        return _Outcome(moved=rebuilt, bytes=rebuilt * leaving[0].size) if rebuilt else _Outcome()

    def _ordered_targets(self, blob: BlobRef) -> Sequence[BlobPlacement]:
        """Return the targets in an order derived from the blob ID, starting with those that have no copy of it."""
        start = crc32(blob.id.encode()) % len(self._targets)
        in_order = [*self._targets[start:], *self._targets[:start]]
        return sorted(in_order, key=lambda target: copy_at(blob, target) is not None)

    def _plan(self, target: BlobPlacement, blob: BlobRef) -> RelocationPlan | None:
        if copy_at(blob, self._leaving) is None:
            return None
        return RelocationPlan(target, lambda blob, copy: replace_copy_at(blob, copy, self._leaving))

    def _replica_task(self, blob: BlobRef) -> ReplicationTask | None:
        """Return the task for a replica that the blob lacks. The replica is never placed on the draining node."""
        receiver = self._context.write_target_id
        if receiver == self._instance_id:
            receivers = [target.instance_id for target in self._targets if isinstance(target, LocalPlacement)]
            if not receivers:
                return None
            receiver = receivers[0]
        return replica_task(blob, self._context.settings.replica_backend, receiver)

    async def reassign_replications(self) -> None:
        """Reassign the node's replication tasks to another node, which also receives any local replicas."""
        metadata = self._context.metadata
        while page := await metadata.replications(_FAR_FUTURE, self._instance_id, _QUEUE_PAGE_SIZE):
            reassigned = await gatherResults([self._reassign(entry) for entry in page], consumeErrors=True)
            if not any(reassigned):
                return

    @returns_deferred
    async def _reassign(self, entry: Replication) -> bool:
        context = self._context
        inode = await context.metadata.get_by_id(entry.inode_id)
        if (
            inode is None
            or inode.blob is None
            or inode.blob.id != entry.blob_id
            or isinstance(entry.order.target, DamagedShards)
        ):
            at = context.now()
            postpone = PostponeReplication(at=at, blob_id=entry.blob_id, due_at=at, by=context.settings.instance_id)
            return (await context.metadata.apply(postpone)).count > 0 and self._instance_id != postpone.by
        if copy_at(inode.blob, self._leaving) is not None:
            return False
        return await queue_replication(context, _ROOT, inode, self._replica_task(inode.blob))
