"""
Garbage collection for one backend: delete each queued blob and then its row, retrying until both succeed.

A local blob is unlinked as soon as the queue reaches it, because readers have it open and can finish. S3 objects
and shards are kept for ``backend.garbage_delay``.
"""

from bisect import bisect_left
from collections.abc import Awaitable, Callable
from itertools import accumulate

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from callfs.backends.interfaces import IBlobBackend
from callfs.jobs.backup_lease import BackupLeaseWatch
from callfs.metadata.commands import DropGarbage
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Garbage
from callfs.runtime.deferreds import MAX_CONCURRENT, returns_deferred
from callfs.runtime.failure_log import log_failed
from callfs.runtime.in_flight import filter_in_order
from callfs.storage.placement.rules import LOCAL_BACKEND
from callfs.telemetry.metrics import Metrics

_log = Logger()

BATCH_SIZE = 64
MAX_FAILING = 2000
"""Number of undeletable blobs at which the backend counts as failing, and deletion pauses until a retry is due."""

INITIAL_RETRY_SECONDS = 30.0
MAX_RETRY_SECONDS = 3600.0

HeldFrom = Callable[[int], Awaitable[float]]
"""See :meth:`callfs.jobs.health.bucket_hold.BucketHolds.held_from`."""


class _Retry:
    """The backoff state of a row whose blob could not be deleted."""

    def __init__(self) -> None:
        self.failures = 0
        self.due_seconds = 0.0

    def postpone(self, seconds: float) -> None:
        """Record another failure at clock time ``seconds`` and schedule the next attempt."""
        self.due_seconds = seconds + min(INITIAL_RETRY_SECONDS * 2**self.failures, MAX_RETRY_SECONDS)
        self.failures += 1


class GarbageQueue:
    """
    The consumer of one backend's garbage queue.

    A row is dropped only after its blob is durably deleted, so a crash never leaks a blob. If the row cannot be
    dropped, the blob is deleted again, which is not an error.

    :param instance_id: this node's ID. For a local disk, only this node's rows are processed.
    :param stopping: a function, called between batches, that returns whether to stop.
    """

    def __init__(
        self,
        *,
        name: str,
        backend: IBlobBackend,
        metadata: IMetadataStore,
        instance_id: str,
        now: Callable[[], int],
        clock: IReactorTime,
        metrics: Metrics,
        stopping: Callable[[], bool],
        held_from: HeldFrom | None,
    ) -> None:
        self._held_from = held_from
        self._name = name
        self._backend = backend
        self._metadata = metadata
        self._instance_id = instance_id if name == LOCAL_BACKEND else None
        self._now = now
        self._clock = clock
        self._metrics = metrics
        self._stopping = stopping
        self._retries: dict[int, _Retry] = {}
        self._backups = BackupLeaseWatch(metadata, clock)

    async def drain(self, time: Callable[[], int] | None = None) -> None:
        """
        Delete all blobs that are due, unless a cluster backup is running.

        :param time: the clock by which they are due, if not the usual one.
        :raises callfs.errors.MetadataUnavailable: the queue cannot be read or written. Completed deletions stand.
        """
        while not self._stopping() and await self.delete_batch((time or self._now)()):
            pass

    async def delete_batch(self, due_at: int, wanted_bytes: int | None = None) -> bool:
        """
        Delete some of the blobs that are due at ``due_at``, and return whether there were any to try.

        :param wanted_bytes: the size at which the batch ends early.
        """
        batch = await self._due(due_at)
        if batch and self._held_from is not None:
            limit = await self._held_from(due_at)
            batch = [row for row in batch if row.not_before_at < limit]
        if wanted_bytes is not None:
            totals = list(accumulate(row.blob.size for row in batch))
            batch = batch[: bisect_left(totals, wanted_bytes) + 1]
        # Read the lease after the page. A backup that starts later cannot reference anything on the page.
        if not batch or await self.is_paused():
            return False
        deleted = await filter_in_order(batch, self._delete, MAX_CONCURRENT)
        if deleted:
            await self._metadata.apply(DropGarbage(at=self._now(), ids=tuple(row.id for row in deleted)))
            self._metrics.garbage_deleted(self._name, len(deleted))
        return True

    async def is_paused(self) -> bool:
        """Return whether a cluster backup is running."""
        return await self._backups.is_held(self._now())

    async def _due(self, due_at: int) -> list[Garbage]:
        """Return the oldest due rows, skipping those in backoff so that they do not block the others."""
        seconds = self._clock.seconds()
        if len(self._retries) >= MAX_FAILING and all(r.due_seconds > seconds for r in self._retries.values()):
            return []
        limit = BATCH_SIZE + len(self._retries)
        page = await self._metadata.garbage(due_at, self._name, self._instance_id, limit)
        if len(page) < limit:
            # This page is the whole queue, so drop the retry state of rows that another node has since deleted.
            self._retries = {row.id: self._retries[row.id] for row in page if row.id in self._retries}
        due = [row for row in page if row.id not in self._retries or self._retries[row.id].due_seconds <= seconds]
        return due[:BATCH_SIZE]

    @returns_deferred
    async def _delete(self, row: Garbage) -> bool:
        try:
            await self._backend.delete(row.blob.id, row.blob.size)
        except Exception as error:
            self._metrics.garbage_failed(self._name)
            text = "blob {blob_id} could not be deleted; it will be retried"
            log_failed(_log, text, error, event="garbage_failed", blob_id=row.blob.id)
            self._retries.setdefault(row.id, _Retry()).postpone(self._clock.seconds())
            return False
        self._retries.pop(row.id, None)
        return True
