"""
Draining of a node before it is decommissioned: every piece on its disk is relocated.

The drain proceeds in batches, ordered by blob ID. An interrupted batch can simply be repeated, and an additional
full pass finds content that arrived in the meantime. The node does not need to be up if its content is readable
elsewhere.
"""

import math
from collections.abc import Collection
from dataclasses import dataclass, replace
from functools import partial

from twisted.logger import Logger

from callfs.errors import BadRequest, Conflict, PeerUnavailable
from callfs.fs.context import FileContext
from callfs.jobs.erase.read_caches import forget_cache
from callfs.jobs.file_batch import FileBatch, Item
from callfs.metadata.commands import ForgetInstance, MarkDraining
from callfs.metadata.storage.layout import BUCKET
from callfs.metadata.storage.stored import COPIES, S3, Goal, stored_of
from callfs.model import BlobPlacement, BlobRef, Inode, LocalPlacement
from callfs.runtime.deferreds import MAX_CONCURRENT
from callfs.storage.cluster_state import ALIVE_SECONDS, probe_cluster
from callfs.storage.content.executor import ROOT, Change, change_layout, layout_of
from callfs.storage.context import StorageContext, microseconds
from callfs.storage.placement.cluster import Cluster, slot_of
from callfs.storage.placement.planner import Planner
from callfs.storage.placement.rules import S3_BACKEND

_log = Logger()


@dataclass(frozen=True)
class DrainProgress:
    """
    The result of one batch.

    :param moved: the number of copies and shards relocated.
    :param bytes: the number of bytes transferred.
    :param skipped: the number of those whose file was concurrently replaced or removed.
    :param failed: the path and failure reason of each file that remains on the node.
    :param after: the cursor for the next batch, or ``None`` after the last batch.
    :param closing: whether this batch marked the node as draining. The node may still accept new content for
        :data:`callfs.storage.cluster_state.CACHE_SECONDS`.
    """

    moved: int
    bytes: int
    skipped: int
    failed: tuple[tuple[str, str], ...]
    after: str | None
    closing: bool = False


async def mark_draining(context: StorageContext, instance_id: str, draining: bool) -> bool:
    """Set or clear a node's draining flag, and return whether the flag changed."""
    command = MarkDraining(at=context.now(), instance_id=instance_id, draining=draining)
    return bool((await context.metadata.apply(command)).count)


async def drain_batch(
    context: FileContext,
    instance_id: str,
    target: BlobPlacement | None,
    after: str = "",
    limit: int = 64,
    force: bool = False,
) -> DrainProgress:
    """
    Relocate one batch of the primary copies and replicas on a node's disk. For administrators only.

    To drain a node, call this until ``after`` is ``None``. Then repeat from the start until a pass finds
    nothing, because new files may have arrived in the meantime. The next call redoes any interrupted work.

    :param instance_id: the node to drain. It may be down if its content is readable elsewhere.
    :param target: the destination, or ``None`` to spread the content evenly over all other known nodes.
    :param after: the cursor returned by the previous batch.
    :param force: whether to move a file even if its tolerance falls below its target.
    :raises callfs.errors.BadRequest: the target is neither another known node nor a backend of this node, or
        the node to drain is unknown and holds nothing.
    :raises callfs.errors.MetadataUnavailable: the metadata store is unavailable.
    """
    cluster = await probe_cluster(context, skip_suspected=bool(after))
    page = await context.metadata.list_blobs(after, limit, instance_id)
    is_empty_peer = not page and instance_id != context.settings.instance_id
    receivers = [] if is_empty_peer and target is None else _receivers(context, cluster, instance_id, target)
    if target is not None:
        cluster = replace(cluster, has_shards_in_bucket=not isinstance(target, LocalPlacement))
    # The client limits the number of blobs instead of the time.
    batch = FileBatch(
        context, after, concurrency=MAX_CONCURRENT, seconds=math.inf, fatal=(), log_failure=_log_failure
    )
    drain = _Drain(context, batch, cluster, instance_id, receivers, force)
    if not page and instance_id not in cluster.nodes:
        raise BadRequest(f"unknown instance {instance_id!r}; 'callfs node list' shows the known ones")
    is_marked = instance_id in cluster.nodes and cluster.nodes[instance_id].is_draining
    closing = not is_marked and await mark_draining(context, instance_id, True)
    items = [Item(blob.id, path, partial(drain.move_file, blob)) for blob, path in page]
    await batch.run_page(items, None if len(page) < limit else page[-1][0].id)
    if drain.moved:
        context.on_garbage_queued()
        context.on_replication_queued()
    return DrainProgress(
        moved=drain.moved,
        bytes=drain.bytes,
        skipped=max(0, len(page) - drain.moved - len(batch.failed)),
        failed=tuple(batch.failed),
        after=batch.after,
        closing=closing,
    )


def _log_failure(path: str) -> None:
    _log.failure("{path} could not be relocated", event="drain_failed", path=path)


async def forget_instance(context: FileContext, instance_id: str, force: bool = False) -> int:
    """
    Remove the registration of a decommissioned node.

    :param force: whether to proceed even if a recent heartbeat suggests that the node is running.
    :return: the number of blobs on the node's disk that were still queued for deletion.
    :raises callfs.errors.BadRequest: the node is this node.
    :raises callfs.errors.Conflict: the node still holds copies of files or has queued replicas, or it appears
        to be running and would register again.
    """
    if instance_id == context.settings.instance_id:
        raise BadRequest("a node can't forget itself; send the request to another node")
    if not force:
        await _check_stopped(context, instance_id)
    purged = await context.metadata.apply(ForgetInstance(at=context.now(), instance_id=instance_id))
    await forget_cache(context, instance_id)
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


def _receivers(context: FileContext, cluster: Cluster, instance_id: str, target: BlobPlacement | None) -> list[str]:
    """Return the locations that may receive the node's content."""
    others = [node for node in cluster.nodes.values() if node.has_disk and node.id != instance_id]
    if target is None:
        if not others:
            raise BadRequest("there is no other known instance to move the files to")
        others = [node for node in others if not node.is_draining] or others
        nodes = [node.id for node in others if node.is_up] or [node.id for node in others]
        return [*nodes, BUCKET] if cluster.has_shards_in_bucket else nodes
    if not isinstance(target, LocalPlacement):
        context.require_backend(S3_BACKEND)
        return [BUCKET]
    if target.instance_id not in [node.id for node in others]:
        raise BadRequest(f"the target {target.instance_id!r} must be another known instance")
    if cluster.nodes[target.instance_id].is_draining:
        raise BadRequest(f"the target {target.instance_id!r} is also being drained")
    return [target.instance_id]


class _Drain:
    """
    The relocation of one node's pieces.

    :param force: whether a file may end up below its target.
    :ivar moved: the number of pieces that were relocated.
    :ivar bytes: the number of bytes that were transferred.
    """

    def __init__(
        self,
        context: FileContext,
        batch: FileBatch,
        cluster: Cluster,
        instance_id: str,
        receivers: list[str],
        force: bool,
    ) -> None:
        self.moved = self.bytes = 0
        self._context = context
        self._batch = batch
        self._cluster = cluster
        self._instance_id = instance_id
        self._receivers = receivers
        self._gone = (instance_id,) if force or not cluster.is_up(instance_id) else ()

    async def move_file(self, piece: BlobRef) -> None:
        """Relocate a piece, and the others that its file has on the node."""
        if (inode := await self._batch.file_of(piece.id)) is None:
            return
        if (changed := await change_layout(self._context, inode, self._plan, ROOT)) is not None:
            self.moved += self._count_pieces(inode)
            self.bytes += changed.bytes

    def _count_pieces(self, inode: Inode) -> int:
        layout = layout_of(inode)
        return layout.intact.get(self._instance_id, 0) + layout.damaged.get(self._instance_id, 0)

    def _plan(self, inode: Inode, failed: Collection[str]) -> Change | None:
        if not self._count_pieces(inode):
            return None
        cluster, layout, goal = self._cluster, layout_of(inode), stored_of(inode).goal
        pins = None
        if self._receivers == [BUCKET] and layout.form == COPIES:
            pins = goal = Goal(goal.survive, S3, goal.replica, is_pinned=True)
        receivers = [each for each in self._receivers if each not in failed]
        planner = Planner(
            cluster=cluster, receivers=receivers, leaving=(self._instance_id,), slot=slot_of(inode.id)
        )
        wanted, zone_of = planner.plan(layout, goal), cluster.topology.zone_of
        before = layout.tolerance(zone_of, (*self._gone, *cluster.down(layout.intact)))
        after = (
            -1
            if wanted is None
            else wanted.tolerance(zone_of, cluster.down(wanted.intact.keys() & layout.intact.keys()))
        )
        if wanted is not None and after >= min(before, cluster.topology.target(goal.survive)):
            return Change(cluster=cluster, layout=wanted, goal=pins, gone_nodes=self._gone)
        if failed:
            return None
        if wanted is None:
            raise PeerUnavailable("no other location can take the content")
        raise Conflict(
            f"its tolerance would fall from {before} to {after}; add a node first, or use --force to accept that"
        )
