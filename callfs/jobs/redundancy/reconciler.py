"""
The reconciler, the one background job that moves content. It brings each file's layout to its goal.

It lists the groups of the layout index, and works on those that the planner can improve, lowest tolerance first.
The nodes divide the files among themselves by hash, so there is no queue and no task needs a takeover.
"""

import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import batched

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, gatherResults
from twisted.logger import Logger

from callfs.errors import CallFSError
from callfs.jobs.redundancy.backoff import Backoff
from callfs.jobs.redundancy.lost_nodes import LostNodes
from callfs.jobs.redundancy.rebalancing import Rebalancer
from callfs.jobs.redundancy.walker import Walker
from callfs.jobs.services import new_job
from callfs.jobs.shared_results import SharedResult
from callfs.metadata.records import SEPARATOR, prefix_range
from callfs.metadata.storage.layout import BUCKET, Group, Layout
from callfs.metadata.storage.stored import Goal, stored_of
from callfs.model import Inode
from callfs.paths import shortened
from callfs.runtime.deferreds import MAX_CONCURRENT, TaskGroup, gather_all, returns_deferred
from callfs.runtime.periodic_job import HandledByAnotherNode, PeriodicJob
from callfs.storage.cluster_state import probe_cluster, read_cluster, read_groups
from callfs.storage.content.executor import ROOT, Change, change_layout, layout_of
from callfs.storage.content.read import Unreadable
from callfs.storage.context import StorageContext, do_nothing
from callfs.storage.display import display_path
from callfs.storage.placement.cluster import Cluster, responsible_node, slot_of
from callfs.storage.placement.planner import Planner

INTERVAL_SECONDS = 10.0
PAGE_SIZE = 256
_BATCH_FILES = 64
_BATCH_BYTES = 4 << 20
_WALK_INTERVAL_SECONDS = 2.0
_NODE_CHECK_SECONDS = 60.0
_OVERDUE_SECONDS = 6 * 3600.0
"""Time after which the job counts as overdue. Copying a large file can take hours without reportable progress."""

_log = Logger()


@dataclass(frozen=True)
class FailingRepair:
    """A file whose layout the node ``by`` has failed to improve so far."""

    path: str
    blob_id: str
    by: str
    attempts: int
    next_try_at: int
    reason: str


class Reconciler(Service):
    """
    A service that reconciles periodically and on :meth:`kick`.

    :param context: this node's context, with its store, backends and peers open.
    :param repair_delay_seconds: how long a node must be down before its pieces are replaced.
    :ivar on_idle: called when nothing more can be done at present.
    """

    def __init__(self, context: StorageContext, repair_delay_seconds: float) -> None:
        self.on_idle: Callable[[], None] = do_nothing
        self._context = context
        self._lost_nodes = LostNodes(context, repair_delay_seconds)
        self._job = self._new_job("replication", "replication_failed", self.reconcile, INTERVAL_SECONDS)
        self._walks = self._new_job("walks", "walk_failed", self.walk, _WALK_INTERVAL_SECONDS)
        check_seconds = min(_NODE_CHECK_SECONDS, repair_delay_seconds)
        self._node_check = self._new_job("lost_nodes", "shard_watch_failed", self._lost_nodes.check, check_seconds)
        self._rebalancer = Rebalancer(context, self._job.should_stop)
        self._files, self._locations = Backoff(), Backoff()
        self._cursors: dict[str, str] = {}
        self._resting_until: dict[str, float] = {}
        self._tasks = TaskGroup()
        self._retried_seconds = -math.inf
        self._has_work = SharedResult(context.diskless_audience, "repairs", bool)
        self._must_look = False
        """Whether this node has reason to expect work, whatever the holder of the maintenance lease has seen."""

    def _new_job(self, name: str, event: str, work: Callable[[], Awaitable[None]], seconds: float) -> PeriodicJob:
        return new_job(
            self._context, "replication", name, event, work, seconds, _OVERDUE_SECONDS, is_shared=name == "walks"
        )

    def startService(self) -> None:
        """Start the jobs."""
        Service.startService(self)
        self._tasks = TaskGroup()
        for job in (self._node_check, self._walks, self._job):
            job.start(immediately=True)

    @returns_deferred
    async def stopService(self) -> None:
        """Stop the jobs. Cancel the copies in flight, and wait for those that are already being published."""
        if not self.running:
            return
        Service.stopService(self)
        stopped = [job.stop() for job in (self._node_check, self._walks, self._job)]
        self._tasks.stop()
        await gatherResults(stopped)
        await self._context.background.wait_idle()

    def kick(self) -> None:
        """Schedule a round, because there may be work. Repeated calls are coalesced."""
        self._must_look = True
        self._job.trigger()

    def retry_now(self) -> None:
        """End all backoffs because their cause may be resolved, but at most once per :data:`INTERVAL_SECONDS`."""
        seconds = self._context.clock.seconds()
        if seconds - self._retried_seconds >= INTERVAL_SECONDS:
            self._retried_seconds = seconds
            self._files.expire()
            self._locations.expire()
        self.kick()

    def rebalance_now(self) -> None:
        """End the pause between two rounds of rebalancing."""
        self._rebalancer.resume()
        self.kick()

    @property
    def failing_count(self) -> int:
        """The number of files whose last repair by this node failed."""
        return len(self._files.failed)

    def is_blocked(self, cluster: Cluster, group: Group) -> bool:
        """Return whether a group can be improved only in locations that have failed."""
        failed = self._locations.failed
        return bool(failed) and self._plan(cluster, group.layout, group.goal, failed=failed) is None

    async def failing(self, limit: int = 20) -> list[FailingRepair]:
        """Return some of the files whose last repair by this node failed."""
        found = []
        for inode_id, failed in list(self._files.failed.items())[:limit]:
            inode = await self._context.metadata.get_by_id(inode_id)
            if inode is None or inode.blob is None:
                self._files.clear(inode_id)
            else:
                path = shortened(await display_path(self._context.metadata, inode.path))
                by = self._context.settings.instance_id
                found.append(
                    FailingRepair(path, inode.blob.id, by, failed.attempts, failed.next_try_at, failed.reason)
                )
        return found

    async def walk(self) -> None:
        """Run this node's share of the pending walks."""
        await Walker(self._context, self._walks.should_stop).run()

    async def reconcile(self) -> None:
        """Run rounds until one leaves nothing that can be done immediately."""
        must_look, self._must_look = self._must_look, False
        if self._context.relies_on_holder and self._has_work.received() is False and not must_look:
            raise HandledByAnotherNode
        self._resting_until = {}
        while not self._job.should_stop():
            if not await self._round():
                break
        self.on_idle()

    async def _round(self) -> bool:
        """Work on one page of each group that can be improved, and return whether another round should follow."""
        context, deadline = self._context, self._context.clock.seconds() + INTERVAL_SECONDS
        cluster = await read_cluster(context.recent)
        hopeful = Planner(cluster=cluster, receivers=cluster.receivers(), lost=self._lost_nodes.lost)
        all_groups = await read_groups(context.recent, cluster)
        groups = [each for each in all_groups if hopeful.plan(each.layout, each.goal)]
        self._has_work.publish(bool(groups))
        if groups:
            self._must_look = True
            cluster = await probe_cluster(context, skip_suspected=True)
        elif self._rebalancer.may_have_work(cluster):
            cluster = await read_cluster(context)
        prefixes = {group.prefix for group in groups}
        self._files.keep_groups(prefixes)
        self._cursors = {prefix: after for prefix, after in self._cursors.items() if prefix in prefixes}
        groups.sort(
            key=lambda each: each.layout.tolerance(cluster.topology.zone_of, cluster.down(each.layout.intact))
        )
        has_more = False
        for group in groups:
            if self._job.should_stop() or (has_more and context.clock.seconds() >= deadline):
                return True
            if context.clock.seconds() >= self._resting_until.get(group.prefix, -math.inf):
                has_more |= await self._process_page(cluster, group, deadline)
        return has_more or await self._tasks.run(self._rebalancer.step(cluster, all_groups, deadline))

    async def _process_page(self, cluster: Cluster, group: Group, deadline: float) -> bool:
        """
        Work on the next files of a group, and return whether more should follow.

        :param deadline: the time after which more urgent work and changes to the cluster must be looked for.
        """
        context, own_id = self._context, self._context.settings.instance_id
        workers = workers_of(cluster, group.layout)
        if own_id not in workers or self._plan(cluster, group.layout, group.goal) is None:
            return False
        start, end = prefix_range(group.prefix)
        rows = await context.metadata.records(self._cursors.pop(group.prefix, start), end, PAGE_SIZE)
        inode_ids = [key.removeprefix(group.prefix) for key, _ in rows]
        due = [
            inode_id
            for inode_id in inode_ids
            if responsible_node(inode_id, workers) == own_id and not self._files.is_waiting(inode_id, context.now())
        ]
        improved = False
        for some in batched(due, _BATCH_FILES, strict=False):
            found = await gather_all([self._find(group, each) for each in some])
            for batch in _batches(inode for inode in found if inode is not None):
                if not self.running:
                    return False
                attempts = [self._tasks.run(self._try(cluster, group, each)) for each in batch]
                outcomes = await gatherResults(attempts, consumeErrors=True)
                improved |= any(outcomes)
                if context.clock.seconds() >= deadline:
                    self._cursors[group.prefix] = group.prefix + batch[-1].id + SEPARATOR
                    return improved
        if len(rows) == PAGE_SIZE:
            self._cursors[group.prefix] = rows[-1][0] + SEPARATOR
            return improved or not due
        if not improved:
            self._resting_until[group.prefix] = context.clock.seconds() + INTERVAL_SECONDS
        return improved

    def _plan(
        self, cluster: Cluster, layout: Layout, goal: Goal, inode: Inode | None = None, failed: Collection[str] = ()
    ) -> Layout | None:
        """Plan for a group or for one of its files, avoiding the locations that have failed recently."""
        now, size = self._context.now(), 0 if inode is None else inode.size // layout.needed
        receivers = [
            each
            for each in cluster.receivers(size)
            if each not in failed and not self._locations.is_waiting(each, now)
        ]
        slot = 0 if inode is None else slot_of(inode.id)
        return Planner(cluster=cluster, receivers=receivers, lost=self._lost_nodes.lost, slot=slot).plan(
            layout, goal
        )

    def _change(self, cluster: Cluster, inode: Inode, failed: Collection[str]) -> Change | None:
        layout = layout_of(inode)
        wanted = (
            self._plan(cluster, layout, stored_of(inode).goal, inode, failed)
            if layout.intact or layout.damaged
            else None
        )
        if wanted is None:
            return None
        gone = tuple(
            node for node in layout.intact if node in self._lost_nodes.lost or node not in (*cluster.nodes, BUCKET)
        )
        return Change(cluster=cluster, layout=wanted, gone_nodes=gone)

    @returns_deferred
    async def _find(self, group: Group, inode_id: str) -> Inode | None:
        """Return a file, unless it is gone or cannot be read. This never fails."""
        try:
            return await self._context.metadata.get_by_id(inode_id) if self.running else None
        except Exception as error:
            self._record_failure(inode_id, None, "", group, error)
            return None

    async def _try(self, cluster: Cluster, group: Group, inode: Inode) -> bool:
        """Improve one file, and return whether that succeeded. This never fails."""
        context, inode_id, path = self._context, inode.id, ""
        failures: dict[str, CallFSError] = {}
        try:
            path = await display_path(context.metadata, inode.path)
            changed = await change_layout(context, inode, partial(self._change, cluster), ROOT, failures=failures)
        except CancelledError:
            return False
        except Exception as error:
            self._record_failure(inode_id, inode, path, group, error)
            return False
        finally:
            for location, failure in failures.items():
                self._locations.record(location, context.now(), failure.message)
        if not changed:
            return False
        self._files.clear(inode_id)
        for location in layout_of(changed.inode).intact.keys() - group.layout.intact.keys():
            self._locations.clear(location)
        context.metrics.replicated("made")
        return True

    def _record_failure(
        self, inode_id: str, inode: Inode | None, path: str, group: Group, error: Exception
    ) -> None:
        reason = _reason_of(error)
        failed = self._files.record(inode_id, self._context.now(), reason, group.prefix)
        self._context.metrics.replicated("failed")
        if inode is not None and inode.blob is not None:
            _log.warn(
                "could not create {what} of {path} (blob {blob_id}): {reason}; it will be retried",
                event="replica_failed",
                what="shards" if inode.blob.shards else "the replica",
                path=path,
                blob_id=inode.blob.id,
                attempts=failed.attempts,
                reason=reason,
            )


def _batches(files: Iterable[Inode]) -> Iterator[list[Inode]]:
    """Group the files that are worked on together. Many small ones share their syncs, requests and transactions."""
    batch: list[Inode] = []
    total_bytes = 0
    for file in files:
        # Even a small erasure-coded file takes many requests.
        size = _BATCH_BYTES if file.blob is not None and file.blob.shards else file.size
        if len(batch) >= MAX_CONCURRENT and total_bytes + size > _BATCH_BYTES:
            yield batch
            batch, total_bytes = [], 0
        batch.append(file)
        total_bytes += size
    if batch:
        yield batch


def workers_of(cluster: Cluster, layout: Layout) -> list[str]:
    """
    Return the nodes that share the work on a group: those with a damaged piece, which will usually receive its
    replacement, or else those with an intact one.

    There are none if the content cannot be read. Marked pieces count if there are several, because they may be
    damaged in different chunks.
    """
    intact, damaged = (
        sum(count for location, count in pieces.items() if cluster.is_up(location))
        for pieces in (layout.intact, layout.damaged)
    )
    if intact < layout.needed and intact + damaged <= layout.needed:
        return []
    live = [node.id for node in cluster.nodes.values() if node.is_up and node.has_heartbeat]
    return (
        [node for node in live if node in layout.damaged]
        or [node for node in live if node in layout.intact]
        or live
    )


def _reason_of(error: Exception) -> str:
    """Return a description of a failure for the operator."""
    if isinstance(error, Unreadable):
        return error.reason
    return error.message if isinstance(error, CallFSError) else f"{type(error).__name__}: {error}"
