"""Background cleanup of expired history, garbage, ended links and locks, abandoned work, and orphaned blobs."""

import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import nullcontext
from functools import partial
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import CancelledError, Deferred, gatherResults, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs import paths
from callfs.backends.interfaces import IBlobBackend
from callfs.errors import Conflict, FileNotFound, ResourceLocked
from callfs.fs import write_locks
from callfs.fs.copies.unfinished import has_temporary_name
from callfs.fs.deliveries import delete_expired_deliveries
from callfs.jobs.maintenance.bucket_sweep import BucketSweep
from callfs.jobs.maintenance.ended_links import delete_old_ends, record_ends
from callfs.jobs.maintenance.expiry import Expiry
from callfs.jobs.maintenance.former_keys import delete_former_keys
from callfs.jobs.maintenance.garbage import GarbageQueue, HeldFrom
from callfs.jobs.maintenance.lineages import delete_unused_lineages
from callfs.jobs.maintenance.orphans import Sweep
from callfs.jobs.maintenance.short_lived import delete_short_lived
from callfs.jobs.maintenance.statistics import SlowReader, Statistics
from callfs.jobs.maintenance.upload_marks import delete_outdated_marks
from callfs.jobs.maintenance.upload_results import delete_expired_results
from callfs.jobs.maintenance.vacancies import delete_expired_vacancies
from callfs.jobs.progress import StoredProgress, has_elapsed
from callfs.locks.interfaces import ILockService
from callfs.metadata.commands import NoteCopy, PurgeLinks, Remove, TakeApart
from callfs.metadata.decisions.tree.unfinished_copies import COPY_LEASES
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import ROOT_USER, Principal
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import HandledByAnotherNode, LeaseState, PeriodicJob, RetryPostponed, RunSkipped
from callfs.storage.alarms import Alarms
from callfs.storage.context import microseconds
from callfs.storage.placement.rules import LOCAL_BACKEND
from callfs.storage.settings import JanitorSettings
from callfs.telemetry.metrics import Metrics

_log = Logger()

_LINEAGE_INTERVAL_SECONDS = 6 * 3600.0
_LINK_PURGE_BATCH_SIZE = 1000
_SCHEDULE_CHECK_SECONDS = 300.0
KICK_SECONDS = 1.0
"""The minimum time between two wake-ups by requests, in a cluster."""
_TREE_PURGE_BATCH_SIZE = 25
"""Number of inodes purged per command. This keeps the store's writer busy for less than 10 ms."""

_CLEANER = Principal(ROOT_USER, is_admin=True, via="job")


class Janitor(Service):
    """
    A service that runs the cleanup jobs, periodically and on :meth:`kick`.

    Each kind of work on each backend is a separate job, so a hung backend blocks nothing else. Only the owning node
    cleans a local disk. The periodic work on the store and the bucket needs the maintenance lease, and is safe if
    two nodes do it: at worst, a blob is deleted twice.

    :param metadata: an open metadata store.
    :param backends: this node's backends, by name.
    :param locks: the lock service that serializes sweeps of shared storage. If ``None``, shared storage is not
        swept.
    :param now: a function that returns the current wall-clock timestamp.
    :param earliest: see :meth:`callfs.storage.context.StorageContext.earliest`.
    :param clock: the clock that schedules the jobs.
    :param is_rewound: see :class:`callfs.storage.context.StorageContext`. No history expires while it holds.
    :param held_from: limits the garbage collection in the bucket.
    :param may_delete_objects: see the same class. The bucket is not swept unless it holds.
    :param lease: the state of the maintenance lease.
    :param slow_reader: provides the store for the statistics, if not ``metadata``.
    """

    def __init__(
        self,
        *,
        metadata: IMetadataStore,
        backends: Mapping[str, IBlobBackend],
        settings: JanitorSettings,
        now: Callable[[], int],
        clock: IReactorTime,
        metrics: Metrics,
        is_rewound: Callable[[], Awaitable[bool]],
        may_delete_objects: Callable[[], Awaitable[bool]],
        held_from: HeldFrom | None,
        earliest: Callable[[], int],
        alarms: Alarms,
        lease: LeaseState,
        locks: ILockService | None = None,
        slow_reader: SlowReader | None = None,
    ) -> None:
        self._held_from = held_from
        self._earliest = earliest
        self._alarms = alarms
        self._metadata = metadata
        self._may_delete_objects = may_delete_objects
        self._locks = locks
        self._settings = settings
        self._now = now
        self._clock = clock
        self._metrics = metrics
        self._cancellable: set[Deferred[Any]] = set()
        self._lease = lease
        self._has_disk = LOCAL_BACKEND in backends
        self._kick_pause: IDelayedCall | None = None
        self._is_kick_pending = False
        self._requested: set[str] = set()
        self._counter = Statistics(
            metadata,
            slow_reader or (lambda: nullcontext(metadata)),
            self._lease,
            now,
            metrics,
            settings.statistics_interval_seconds,
        )
        self._statistics = self._job("statistics", self._update_statistics, settings.statistics_interval_seconds)
        self._links = self._job("links", self._purge_expired_links, settings.link_purge_interval_seconds)
        self._copies = self._job("copies", self._remove_copies, settings.copies_interval_seconds)
        self._write_locks = self._job(
            "write_locks", self._delete_expired_locks, settings.link_purge_interval_seconds
        )
        self._removed_trees = self._job_on_demand("removed_trees", self._purge_removed_trees)
        self._expiry = Expiry(
            metadata,
            now,
            self._earliest,
            clock,
            microseconds(settings.garbage_delay_seconds),
            self._collect,
            lambda: self._history.should_stop(),
            is_rewound,
        )
        self._history: PeriodicJob = self._job_on_demand("history", self._expiry.run)
        self._lineages = self._rare_job("lineages", self._delete_unused_records, _LINEAGE_INTERVAL_SECONDS)
        self._garbage = [self._garbage_job(name, backend) for name, backend in backends.items()]
        self._staging = [self._staging_job(name, backend) for name, backend in backends.items()]
        sweeps = [
            self._sweep_jobs(name, backend)
            for name, backend in backends.items()
            if name == LOCAL_BACKEND or locks is not None
        ]
        self._restores = [restore for restore, _ in sweeps]
        self._sweeps = [sweep for _, sweep in sweeps]

    def startService(self) -> None:
        """
        Start the jobs. Garbage collection, restores and statistics run immediately, the rest after one interval.
        """
        Service.startService(self)
        for job in (self._history, self._removed_trees, *self._garbage, *self._restores, self._statistics):
            job.start(immediately=True)
        for job in (self._lineages, self._links, self._copies, self._write_locks, *self._staging, *self._sweeps):
            job.start()

    @returns_deferred
    async def stopService(self) -> None:
        """Stop the jobs and wait for work in progress, after which the store and backends can be closed."""
        if not self.running:
            return
        Service.stopService(self)
        if self._kick_pause is not None:
            self._kick_pause.cancel()
            self._kick_pause = None
        jobs = (self._removed_trees, *self._garbage, *self._restores, self._statistics, self._links)
        jobs += (self._history, self._lineages, self._copies, self._write_locks, *self._staging, *self._sweeps)
        stopped = [job.stop() for job in jobs]
        for pending in list(self._cancellable):
            pending.cancel()
        await gatherResults(stopped)

    def on_backend_available(self) -> None:
        """Schedule the startup work again, because a backend that was unreachable at startup is now available."""
        self.kick()
        for job in self._restores:
            job.trigger()

    def kick(self) -> None:
        """Schedule a check for expired history, removed trees and garbage. Repeated calls are coalesced."""
        if not self.running or not (self._has_disk or self._lease.is_held):
            return  # no space is freed here, and the holder polls
        if self._kick_pause is not None:
            self._is_kick_pending = True
            return
        if self._lease.is_contested:
            self._kick_pause = self._clock.callLater(KICK_SECONDS, self._end_kick_pause)
        self._request(self._history)
        self._collect()

    def _end_kick_pause(self) -> None:
        is_pending, self._is_kick_pending, self._kick_pause = self._is_kick_pending, False, None
        if is_pending:
            self.kick()

    def _request(self, job: PeriodicJob) -> None:
        self._requested.add(job.name)
        job.trigger()

    def _collect(self) -> None:
        self._request(self._removed_trees)
        for job in self._garbage:
            job.trigger()

    def _job(
        self, name: str, work: Callable[[], Awaitable[None]], interval_seconds: float, is_shared: bool = True
    ) -> PeriodicJob:
        def failed(error: Exception) -> None:
            self._metrics.error("janitor", type(error).__name__)
            # If the change was applied despite the error, the next run repeats it harmlessly.
            text = "the background job {work} failed; it will be retried"
            log_failed(_log, text, error, event="janitor_failed", work=name)

        return PeriodicJob(
            name,
            work,
            interval_seconds=interval_seconds,
            clock=self._clock,
            metrics=self._metrics,
            on_failure=failed,
            lease=self._lease if is_shared else None,
        )

    def _job_on_demand(self, name: str, work: Callable[[], Awaitable[None]]) -> PeriodicJob:
        """Return a job that the holder of the lease runs periodically, and any node after :meth:`_request`."""

        async def run() -> None:
            if not self._lease.is_held and name not in self._requested:
                raise HandledByAnotherNode
            self._requested.discard(name)
            await work()

        job = self._job(name, run, self._settings.garbage_interval_seconds, is_shared=False)
        self._lease.on_acquired.append(job.trigger)
        return job

    def _rare_job(
        self,
        name: str,
        work: Callable[[], Awaitable[None]],
        interval_seconds: float,
        is_urgent: Callable[[], Awaitable[bool]] = lambda: succeed(False),
    ) -> PeriodicJob:
        """Return a shared job whose interval may exceed a node's life, so its last completion is stored."""
        if not self._lease.is_contested:
            return self._job(name, work, interval_seconds)
        completion = StoredProgress(self._metadata, self._now, name, int)
        pause_seconds, retry_seconds = _SCHEDULE_CHECK_SECONDS / 2, -math.inf

        async def run_if_due() -> None:
            nonlocal pause_seconds, retry_seconds
            if (last_at := await completion.load()) is None:
                await completion.save(last_at := self._now())
            if not (await is_urgent() or has_elapsed(interval_seconds, last_at, self._now())):
                raise RunSkipped
            if self._clock.seconds() < retry_seconds:
                raise RetryPostponed
            try:
                await work()
            except RunSkipped:
                raise
            except Exception:  # the attempt may have listed the whole bucket
                retry_seconds = self._clock.seconds() + min(pause_seconds, 0.99 * interval_seconds)
                pause_seconds *= 4
                raise
            pause_seconds = _SCHEDULE_CHECK_SECONDS / 2
            if not job.should_stop():
                await completion.save(self._now())

        job = self._job(name, run_if_due, min(interval_seconds, _SCHEDULE_CHECK_SECONDS))
        return job

    def _garbage_job(self, name: str, backend: IBlobBackend) -> PeriodicJob:
        queue = GarbageQueue(
            name=name,
            backend=backend,
            metadata=self._metadata,
            instance_id=self._settings.instance_id,
            now=self._now,
            clock=self._clock,
            metrics=self._metrics,
            stopping=lambda: job.should_stop(),
            held_from=None if name == LOCAL_BACKEND else self._held_from,
        )
        # A bucket can hold garbage for weeks, because backups refer to it. A disk needs its space back.
        drain = partial(queue.drain, self._now if name == LOCAL_BACKEND else self._earliest)
        job = self._job(
            f"garbage_{name}", drain, self._settings.garbage_interval_seconds, is_shared=name != LOCAL_BACKEND
        )
        return job

    def _staging_job(self, name: str, backend: IBlobBackend) -> PeriodicJob:
        async def remove_stale() -> None:
            before_at = self._earliest() - microseconds(self._settings.staged_age_seconds)
            self._metrics.staged_removed(name, await backend.remove_stale_staged(before_at))

        interval_seconds = self._settings.staging_interval_seconds
        if name == LOCAL_BACKEND:
            return self._job(f"staging_{name}", remove_stale, interval_seconds, is_shared=False)
        return self._rare_job(f"staging_{name}", self._deleting(remove_stale), interval_seconds)

    def _sweep_jobs(self, name: str, backend: IBlobBackend) -> tuple[PeriodicJob, PeriodicJob]:
        """Return the job that restores wrongly quarantined blobs, and the sweep job."""
        is_shared = name != LOCAL_BACKEND
        sweep = (BucketSweep if is_shared else Sweep)(
            backend=backend,
            metadata=self._metadata,
            settings=self._settings,
            now=self._now,
            clock=self._clock,
            metrics=self._metrics,
            stopping=lambda: sweeping.should_stop(),
            earliest=self._earliest,
            alarms=self._alarms,
        )
        interval_seconds = self._settings.sweep_interval_seconds
        restoring = self._job(
            f"put_back_{name}", self._with_sweep_lock(name, sweep.restore_referenced), interval_seconds, is_shared
        )
        run = self._with_sweep_lock(name, sweep.run)
        sweeping: PeriodicJob
        if isinstance(sweep, BucketSweep):
            sweep.follow(self._lease)
            sweeping = self._rare_job(
                f"sweep_{name}", self._deleting(run), interval_seconds, sweep.has_inherited_alarm
            )
        else:
            sweeping = self._job(f"sweep_{name}", run, interval_seconds, is_shared=False)
        return restoring, sweeping

    def _deleting(self, work: Callable[[], Awaitable[None]]) -> Callable[[], Awaitable[None]]:
        """Wrap work that deletes from the bucket. The store itself withholds the garbage."""

        async def run_if_allowed() -> None:
            if not await self._may_delete_objects():
                raise RunSkipped
            await work()

        return run_if_allowed

    def _with_sweep_lock(self, name: str, work: Callable[[], Awaitable[None]]) -> Callable[[], Awaitable[None]]:
        """
        Wrap work on shared storage in the sweep lock, for which other nodes and this node's other jobs compete.

        The job must wait for the lock. With a zero timeout, jobs with the same interval would collide on every run,
        and the same job would always lose.
        """
        locks = self._locks
        if name == LOCAL_BACKEND or locks is None:
            return work

        async def run_locked() -> None:
            acquiring = locks.acquire((f"sweep:{name}",), self._settings.sweep_lock_timeout_seconds)
            try:
                leases = await self._cancel_on_stop(acquiring)
            except CancelledError:
                return  # the node is shutting down
            except ResourceLocked:
                _log.info("another node is sweeping {backend}", event="sweep_left", backend=name)
                raise HandledByAnotherNode from None
            try:
                await work()
            finally:
                for lease in leases:
                    await lease.release()

        return run_locked

    async def _cancel_on_stop[T](self, pending: Deferred[T]) -> T:
        """Wait for a slow operation without side effects, and cancel it if the node stops."""
        self._cancellable.add(pending)
        try:
            return await pending
        finally:
            self._cancellable.discard(pending)

    async def _update_statistics(self) -> None:
        await self._cancel_on_stop(Deferred.fromCoroutine(self._counter.update()))

    async def _purge_removed_trees(self) -> None:
        """
        Purge removed trees in batches, pausing after each batch for as long as it occupied the store.

        :raises callfs.errors.MetadataUnavailable: the store is unavailable. A later run resumes the purge.
        """
        while not self._removed_trees.should_stop():
            began_seconds, at = self._clock.seconds(), self._now()
            not_before_at = at + microseconds(self._settings.garbage_delay_seconds)
            result = await self._metadata.apply(
                TakeApart(at=at, garbage_not_before_at=not_before_at, limit=_TREE_PURGE_BATCH_SIZE)
            )
            if result.count:
                for job in self._garbage:
                    job.trigger()
            if result.count < _TREE_PURGE_BATCH_SIZE:
                return
            await deferLater(self._clock, self._clock.seconds() - began_seconds)

    async def _remove_copies(self) -> None:
        delay = microseconds(self._settings.garbage_delay_seconds)
        if await remove_abandoned(self._metadata, self._now, self._earliest(), delay):
            self.kick()

    async def _delete_unused_records(self) -> None:
        await delete_unused_lineages(self._metadata, self._now, self._lineages.should_stop)
        await delete_former_keys(self._metadata, self._earliest(), self._lineages.should_stop)
        await delete_expired_deliveries(self._metadata, self._earliest())
        await delete_expired_vacancies(self._metadata, self._earliest(), self._lineages.should_stop)
        await delete_expired_results(self._metadata, self._earliest(), self._lineages.should_stop)
        await delete_short_lived(self._metadata, self._earliest(), self._lineages.should_stop)
        await delete_outdated_marks(self._metadata, self._earliest(), self._lineages.should_stop)
        await delete_old_ends(self._metadata, self._earliest(), self._lineages.should_stop)
        await self._purge_used_links()

    async def _delete_expired_locks(self) -> None:
        await write_locks.delete_expired(self._metadata, self._earliest())

    async def _purge_expired_links(self) -> None:
        at = self._earliest()
        purge = PurgeLinks(at=at, expired_before_at=at, used_before_at=0, limit=_LINK_PURGE_BATCH_SIZE)
        await self._purge_links(purge, self._links.should_stop)

    async def _purge_used_links(self) -> None:
        """Purge the used links that have not expired yet. This runs rarely, because it reads all links."""
        at = self._earliest()
        before_at = at - microseconds(self._settings.used_link_age_seconds)
        purge = PurgeLinks(at=at, expired_before_at=0, used_before_at=before_at, limit=_LINK_PURGE_BATCH_SIZE)
        await self._purge_links(purge, self._lineages.should_stop)

    async def _purge_links(self, purge: PurgeLinks, stopping: Callable[[], bool]) -> None:
        await record_ends(self._metadata, purge, stopping)
        purged = purge.limit
        while purged == purge.limit and not stopping():
            purged = (await self._metadata.apply(purge)).count
            self._metrics.links_purged(purged)


async def copy_leases(metadata: IMetadataStore) -> dict[str, int]:
    """Return the directory IDs of in-progress copies, each mapped to the time at which it counts as abandoned."""
    return {lease.name: lease.value async for lease in COPY_LEASES.read_all(metadata)}


async def remove_abandoned(
    metadata: IMetadataStore, now: Callable[[], int], due_at: int, garbage_delay: int
) -> int:
    """
    Remove the temporary directories of copies whose lease had expired by ``due_at``.

    Only directories whose inode IDs are recorded in a lease are considered, because a name alone proves nothing. A
    directory that its user has renamed is treated as an ordinary directory.

    :param garbage_delay: how long blobs that are not on a local disk outlive the directory, in microseconds.
    :return: the number of directories removed.
    """
    removed, leases = 0, await copy_leases(metadata)
    for inode_id in [inode_id for inode_id, ends_at in leases.items() if ends_at <= due_at]:
        inode = await metadata.get_by_id(inode_id)
        if inode is not None and has_temporary_name(inode.path) and not paths.is_hidden(inode.path):
            at = now()
            removal = Remove(
                at=at,
                principal=_CLEANER,
                path=inode.path,
                garbage_not_before_at=at + garbage_delay,
                recursive=True,
                is_scratch=True,
            )
            try:
                await metadata.apply(removal)
            except FileNotFound, ResourceLocked:
                # Another node removed it first, or a client holds a lock on it. The next run checks again.
                continue
            except Conflict as error:  # the bucket got versioning during the copy
                text = "cannot remove {path}, left behind by an interrupted copy: {reason}"
                _log.warn(text, event="copy_not_removed", path=inode.path, reason=error.message)
            else:
                removed += 1
                text = "removed {path}, left behind by an interrupted copy"
                _log.info(text, event="copy_removed", path=inode.path)
        await metadata.apply(NoteCopy(at=now(), inode_id=inode_id, ends_at=0))
    return removed
