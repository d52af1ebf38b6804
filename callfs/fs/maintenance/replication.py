"""
The replicator, which creates replicas and rebuilds shards from this node's part of the replication queue.

An entry is created in the transaction that publishes a file's content. It is removed in the transaction that
publishes the replica or makes it unnecessary. The queue is durable, so a restart loses nothing.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from callfs.errors import CallFSError, ContentLost
from callfs.fs.content.read import Unreadable
from callfs.fs.context import FileContext, StorageContext, microseconds
from callfs.fs.maintenance.repair import repair_shards
from callfs.fs.placement.drain_state import refresh_write_target
from callfs.fs.placement.relocate import RelocationPlan, queue_replication, relocate_copies
from callfs.fs.placement.rules import copy_at, replica_task, with_replica
from callfs.fs.tree_walk import with_deep_descendants
from callfs.metadata.commands import PostponeReplication
from callfs.model import ROOT_USER, BlobPlacement, BlobRef, DamagedShards, Principal, Replication
from callfs.paths import shortened
from callfs.runtime.deferreds import MAX_CONCURRENT, returns_deferred, run_in_batches
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import TRIGGER_DELAY_SECONDS, PeriodicJob

_ROOT = Principal(ROOT_USER, is_admin=True)


@dataclass(frozen=True)
class ReplicaScan:
    """
    The result of scanning one page of all files for missing replicas.

    :param files: the number of files scanned.
    :param lacking: the number of files that lack a required replica, including those already queued.
    :param queued: the number of replicas that this scan queued.
    :param after: the cursor for the next page, or ``None`` on the last page.
    """

    files: int
    lacking: int
    queued: int
    after: str | None


@dataclass(frozen=True)
class FailingReplica:
    """
    A replica whose creation has failed so far.

    :param path: the file's path.
    :param by: the node responsible for creating the replica.
    :param reason: the reason for the last failure, or ``None`` if this node does not know it.
    """

    path: str
    blob_id: str
    by: str
    attempts: int
    next_try_at: int
    reason: str | None


async def scan_replicas(context: FileContext, after: str, limit: int, queue: bool) -> ReplicaScan:
    """Scan one page of all files for missing replicas. See :class:`callfs.fs.filesystem.Filesystem`."""
    await refresh_write_target(context)
    page = await context.metadata.walk("/", after, limit=limit)
    files = lacking = queued = 0
    async for inode in with_deep_descendants(context.metadata, page):
        if inode.blob is None:
            continue
        files += 1
        task = replica_task(inode.blob, context.settings.replica_backend, context.write_target_id)
        if task is not None:
            lacking += 1
            queued += queue and await queue_replication(context, _ROOT, inode, task)
    if queued:
        context.on_replication_queued()
    return ReplicaScan(files, lacking, queued, page[-1].path if len(page) == limit else None)


_log = Logger()

INTERVAL_SECONDS = 10.0
_OVERDUE_SECONDS = 6 * 3600.0
"""Time after which the job counts as overdue. Copying a large file can take hours without reportable progress."""
REPORT_SECONDS = 60.0
"""Interval between backlog counts while the replicator is idle or continuously busy."""
INITIAL_RETRY_SECONDS = 5.0
MAX_RETRY_SECONDS = 600.0

_FAR_FUTURE = 1 << 62
_MAX_LISTED_FAILURES = 20
_MAX_CACHED_REASONS = 10_000

PAGE_SIZE = 16 * MAX_CONCURRENT
RETRY_PAGE_SIZE = MAX_CONCURRENT
"""Page size for early retries. If a server is still failing, the retries stop after this many entries."""


def retry_seconds(attempts: int) -> float:
    """
    Return the backoff delay for an entry that has just failed.

    :param attempts: the number of earlier failures.
    """
    return min(INITIAL_RETRY_SECONDS * 2.0 ** min(attempts, 16), MAX_RETRY_SECONDS)


class Replicator(Service):
    """
    A service that creates replicas, periodically and on :meth:`kick` or :meth:`retry_now`.

    :param context: this node's context, with its store, backends and peers open. Its clock schedules the runs.
    """

    def __init__(self, context: StorageContext) -> None:
        metrics, clock = context.metrics, context.clock
        self._context = context
        self._metrics = metrics
        self._job = PeriodicJob(
            "replication",
            self._run_once,
            interval_seconds=INTERVAL_SECONDS,
            overdue_seconds=_OVERDUE_SECONDS,
            clock=clock,
            metrics=metrics,
            on_failure=self._failed,
        )
        self._retry_timer: IDelayedCall | None = None
        self._retried_seconds = -math.inf
        self._retry_all = False
        self._in_flight: set[Deferred[bool]] = set()
        self._reasons: dict[str, str] = {}
        self._lost: dict[str, str] = {}
        self._reported_seconds = -math.inf

    def startService(self) -> None:
        """Start the service and immediately process the entries left by an earlier process."""
        Service.startService(self)
        self._job.start(immediately=True)

    @returns_deferred
    async def stopService(self) -> None:
        """Stop the service. Cancel the copies in flight, and wait for those that are already being published."""
        if not self.running:
            return
        Service.stopService(self)
        if self._retry_timer is not None:
            self._retry_timer.cancel()
        self._retry_timer = None
        self._retry_all = False
        stopped = self._job.stop()
        for copying in list(self._in_flight):
            copying.cancel()
        await stopped
        await self._context.background.wait_idle()

    async def failing(self, limit: int = _MAX_LISTED_FAILURES) -> list[FailingReplica]:
        """
        Return some of the cluster's failing replicas, with the failure reasons that this node knows.

        :raises callfs.errors.MetadataUnavailable: the store is unavailable.
        """
        metadata = self._context.metadata
        found: list[FailingReplica] = []
        for backlog in await metadata.replication_backlog():
            page = await metadata.replications(_FAR_FUTURE, backlog.by) if backlog.failing else ()
            for entry in [entry for entry in page if entry.attempts][: limit - len(found)]:
                inode = await metadata.get_by_id(entry.inode_id)
                if inode is not None:
                    reason = self._reasons.get(entry.blob_id)
                    found.append(
                        FailingReplica(
                            shortened(inode.path), entry.blob_id, backlog.by, entry.attempts, entry.due_at, reason
                        )
                    )
        return found

    def kick(self) -> None:
        """Schedule a check of the queue. Repeated calls are coalesced."""
        self._job.trigger()

    def retry_now(self) -> None:
        """
        Retry failed entries ahead of their backoff, because the cause of the failures has been resolved.

        Entries are retried in small batches for as long as some succeed. This happens at most once per
        :data:`INTERVAL_SECONDS`, however often it is requested.
        """
        if self.running and self._retry_timer is None:
            clock = self._context.clock
            due_seconds = self._retried_seconds + INTERVAL_SECONDS - clock.seconds()
            self._retry_timer = clock.callLater(max(due_seconds, TRIGGER_DELAY_SECONDS), self._retry_due)

    def _retry_due(self) -> None:
        self._retry_timer = None
        self._retried_seconds = self._context.clock.seconds()
        self._retry_all = True
        self._job.run()

    async def _run_once(self) -> None:
        worked = await self._process_queue()
        if worked or self._is_report_due():
            await self._report()

    def _failed(self, error: Exception) -> None:
        self._metrics.error("replication", type(error).__name__)
        # The next run clears any entry that is still due although its work is done.
        log_failed(_log, "replication failed; it will be retried", error, event="replication_failed")

    async def _process_queue(self) -> bool:
        """Process the due entries and return whether there were any. If none succeeds, wait for the next run."""
        worked = await self._process_due(self._context.now, PAGE_SIZE)
        if self._retry_all:
            self._retry_all = False
            # An entry at maximum backoff that fails again is postponed beyond this horizon, so it is not tried
            # twice.
            horizon = self._context.now() + microseconds(MAX_RETRY_SECONDS) - 1
            worked = await self._process_due(lambda: horizon, RETRY_PAGE_SIZE) or worked
        return worked

    async def _process_due(self, horizon: Callable[[], int], page_size: int) -> bool:
        """
        Process due entries page by page until a page has no success, and return whether there were any.

        :param horizon: a function, called for each page, that returns the timestamp up to which entries are due.
        """
        context = self._context
        own_id = context.settings.instance_id
        worked = False
        while not self._job.should_stop():
            due = await context.metadata.replications(horizon(), own_id, page_size)
            worked = worked or bool(due)
            if not due or not await run_in_batches(due, self._start_attempt):
                break
            if self._is_report_due():
                await self._report()
        return worked

    def _is_report_due(self) -> bool:
        """Return whether to count the backlog again. Counting a long queue is expensive for the store."""
        return self._context.clock.seconds() - self._reported_seconds >= REPORT_SECONDS

    async def _report(self) -> None:
        self._reported_seconds = self._context.clock.seconds()
        await self._report_lost_files()
        own_id = self._context.settings.instance_id
        backlogs = [each for each in await self._context.metadata.replication_backlog() if each.by == own_id]
        if not backlogs:
            self._metrics.replication_backlog(0, 0, 0.0)
            return
        (backlog,) = backlogs
        age = max(self._context.now() - backlog.oldest_queued_at, 0) / microseconds(1)
        self._metrics.replication_backlog(backlog.waiting, backlog.failing, age)

    async def _report_lost_files(self) -> None:
        """Report the number of unrepairable files, excluding those that have since been removed or replaced."""
        for blob_id in list(self._lost)[:PAGE_SIZE]:
            inode_id = self._lost.pop(blob_id)
            inode = await self._context.metadata.get_by_id(inode_id)
            if inode is not None and inode.blob is not None and inode.blob.id == blob_id:
                self._lost[blob_id] = inode_id  # move to the end, so that the others are checked next
        self._metrics.lost_files(len(self._lost))

    def _start_attempt(self, entry: Replication) -> Deferred[bool]:
        attempt = self._try_entry(entry)
        self._in_flight.add(attempt)
        return attempt.addBoth(self._on_attempt_done, attempt)

    def _on_attempt_done(self, result: bool, attempt: Deferred[bool]) -> bool:
        self._in_flight.discard(attempt)
        return result

    @returns_deferred
    async def _try_entry(self, entry: Replication) -> bool:
        if not self._job.is_running:
            return False
        try:
            await self._replicate(entry)
        except Exception as error:
            if isinstance(error, ContentLost):
                self._lost[entry.blob_id] = entry.inode_id
            if self._job.is_running:
                await self._record_failure(entry, _reason_of(error))
            return False
        self._reasons.pop(entry.blob_id, None)
        self._lost.pop(entry.blob_id, None)
        return True

    async def _replicate(self, entry: Replication) -> None:
        context = self._context
        inode = await context.metadata.get_by_id(entry.inode_id)
        if inode is None or inode.blob is None or inode.blob.id != entry.blob_id:
            # The entry was removed with the content. If it still exists, postpone it so that it blocks no others.
            await self._reschedule(entry)
            return
        target = entry.order.target
        if isinstance(target, DamagedShards):
            if await repair_shards(context, inode, target.ids):
                self._metrics.replicated("made")
            else:
                await queue_replication(context, _ROOT, inode, None)
            return
        if copy_at(inode.blob, target) is not None:
            await queue_replication(context, _ROOT, inode, None)
            return
        relocated = await relocate_copies(context, _ROOT, inode, plan_for(entry.blob_id, target), lambda _: None)
        if relocated.copied_bytes is not None:
            self._metrics.replicated("made")

    async def _record_failure(self, entry: Replication, reason: str) -> None:
        self._metrics.replicated("failed")
        self._reasons[entry.blob_id] = reason
        if len(self._reasons) > _MAX_CACHED_REASONS:
            del self._reasons[next(iter(self._reasons))]
        try:
            inode = await self._context.metadata.get_by_id(entry.inode_id)
            _log.warn(
                "could not create {what} of {path} (blob {blob_id}): {reason}; it will be retried",
                event="replica_failed",
                what="shards" if isinstance(entry.order.target, DamagedShards) else "the replica",
                path="a removed file" if inode is None else inode.path,
                blob_id=entry.blob_id,
                attempts=entry.attempts + 1,
                reason=reason,
            )
            await self._context.background.shield(self._reschedule(entry))
        except Exception as failure:
            # The entry stays due, so the next run retries it.
            self._metrics.error("replication", type(failure).__name__)

    @returns_deferred
    async def _reschedule(self, entry: Replication) -> None:
        at = self._context.now()
        due_at = at + microseconds(retry_seconds(entry.attempts))
        await self._context.metadata.apply(PostponeReplication(at=at, blob_id=entry.blob_id, due_at=due_at))


def _reason_of(error: Exception) -> str:
    """Return a description of a failure for the operator."""
    if isinstance(error, Unreadable):
        return error.reason
    return error.message if isinstance(error, CallFSError) else f"{type(error).__name__}: {error}"


def plan_for(blob_id: str, target: BlobPlacement) -> Callable[[BlobRef], RelocationPlan | None]:
    """Return the planner for a replica, which applies only while the blob is the file's primary copy."""

    def plan(blob: BlobRef) -> RelocationPlan | None:
        if blob.id != blob_id or copy_at(blob, target) is not None:
            return None
        return RelocationPlan(target, with_replica)

    return plan
