"""Counts the store for the metrics. One node counts, and all nodes export its result."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import msgspec
from msgspec.structs import replace

from callfs.jobs.progress import StoredProgress, has_elapsed
from callfs.jobs.shared_results import SharedResult
from callfs.metadata.interfaces import IMetadataStore, StoreStatistics
from callfs.runtime.periodic_job import LeaseState
from callfs.telemetry.metrics import Metrics

INODES_PER_INTERVAL = 1_000_000

SlowReader = Callable[[], AbstractAsyncContextManager[IMetadataStore]]
"""Provides the store for slow queries, which must not occupy a connection that other work needs."""


class _Count(msgspec.Struct, frozen=True):
    statistics: StoreStatistics
    at: int


class Statistics:
    """The statistics job. A count reads every inode, so a large store skips runs to keep the average cost level."""

    def __init__(
        self,
        metadata: IMetadataStore,
        slow_reader: SlowReader,
        lease: LeaseState,
        now: Callable[[], int],
        metrics: Metrics,
        interval_seconds: float,
    ) -> None:
        self._slow_reader = slow_reader
        self._now = now
        self._metrics = metrics
        self._interval_seconds = interval_seconds
        self._stored = StoredProgress(metadata, now, "statistics", _Count) if lease.is_contested else None
        self._result = SharedResult(lease, "statistics", StoreStatistics, self._export)
        self._last: _Count | None = None

    async def update(self) -> None:
        """Count the store if that is due, and otherwise only its garbage."""
        last, began_at = self._last, self._now()
        if self._stored is not None:
            last = await self._stored.load()
        if last is not None and self._is_due(last):
            self._result.publish(last.statistics)  # the count may take long
        async with self._slow_reader() as store:
            if last is not None and not self._is_due(last):
                self._result.publish(replace(last.statistics, garbage=await store.count_garbage()))
                return
            self._last = _Count(await store.statistics(), began_at)
        self._result.publish(self._last.statistics)
        if self._stored is not None:
            await self._stored.save(self._last)

    def _is_due(self, last: _Count) -> bool:
        skipped = (last.statistics.files + last.statistics.directories) // INODES_PER_INTERVAL
        return not skipped or has_elapsed((skipped + 1) * self._interval_seconds, last.at, self._now())

    def _export(self, counted: StoreStatistics) -> None:
        self._metrics.stored(counted.files, counted.directories, counted.bytes)
        self._metrics.garbage_queue_length(counted.garbage)
