"""Deletes the oldest entries of the change feed."""

from collections.abc import AsyncIterator, Callable

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from callfs.errors import MetadataUnavailable, OutcomeUnknown
from callfs.fs.feed_entries import keep_feed_id
from callfs.metadata.commands import WriteRecords
from callfs.metadata.feed import CHANGES, name_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import DropRecords, SetRecord
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import HandledByAnotherNode, LeaseState, PeriodicJob, PeriodicService
from callfs.telemetry.metrics import Metrics

MAX_AGE_SECONDS = 7 * 86_400
MAX_ENTRIES = 1_000_000
MAX_BYTES = 1_000_000_000
MAX_REDIS_ENTRIES = 100_000
MAX_REDIS_BYTES = 64_000_000

INTERVAL_SECONDS = 30.0
"""Every run reads the feed, which PostgreSQL needs in order to give new entries their positions."""

_BATCH_ENTRIES = 1000
_SAMPLES = 32
_SAMPLE_ENTRIES = 10

_log = Logger()


class FeedTrimmer(PeriodicService):
    """
    The job that limits the feed by age, length and size. Any number of nodes can run it concurrently.

    An entry is needed for as long as its successor is, because a cursor refers to it. The newest entry therefore
    always stays.

    :param recent_metadata: a view that may be a few seconds old, which tells whether there is anything to delete.
    """

    def __init__(
        self,
        metadata: IMetadataStore,
        max_entries: int,
        max_bytes: int,
        now: Callable[[], int],
        clock: IReactorTime,
        metrics: Metrics,
        recent_metadata: IMetadataStore | None = None,
        lease: LeaseState | None = None,
    ) -> None:
        super().__init__(
            PeriodicJob(
                "feed_trimming",
                lambda: self._run(max_entries),
                interval_seconds=INTERVAL_SECONDS,
                clock=clock,
                metrics=metrics,
                on_failure=self._failed,
            )
        )
        self._metadata = metadata
        self._recent = recent_metadata
        self._lease = lease or LeaseState()
        self._max_bytes = max_bytes
        self._now = now
        self._metrics = metrics

    async def _run(self, max_entries: int) -> None:
        if not self._lease.is_held:  # any node may still call trim() to free space
            raise HandledByAnotherNode
        if self._recent is None or await anext(self._excess(self._recent, max_entries), None) is not None:
            await self.trim(max_entries)

    async def trim(self, max_entries: int, needed_position: int | None = None) -> None:
        """
        Delete the entries beyond ``max_entries``, and beyond the limits on age and size.

        :param needed_position: the position of an entry to keep, with all later ones, unless it is too old.
        """
        async for writes in self._excess(self._metadata, max_entries, needed_position):
            await self._metadata.apply(WriteRecords(at=self._now(), lock="feed", writes=writes))

    async def _excess(
        self, metadata: IMetadataStore, max_entries: int, needed_position: int | None = None
    ) -> AsyncIterator[tuple[SetRecord | DropRecords, ...]]:
        """Yield the writes that delete a range. Each must be applied before the next is requested."""
        if (newest := await CHANGES.read_last(metadata)) is None:
            return
        first_position = await self._first_position(metadata, int(newest.name), max_entries)
        if needed_position is not None:
            first_position = min(first_position, needed_position)
        oldest_at = self._now() - MAX_AGE_SECONDS * 1_000_000
        limit = 2  # enough to find that there is nothing to do
        while not self.job.should_stop():
            entries = await CHANGES.read_page(metadata, limit=limit)
            keep = 0
            while keep + 1 < len(entries) and (
                int(entries[keep].name) < first_position or entries[keep + 1].value.at < oldest_at
            ):
                keep += 1
            if keep:
                yield (DropRecords(entries[0].key, entries[keep].key), *keep_feed_id(metadata, entries[0]))
            if keep + 1 < limit:
                return
            limit = _BATCH_ENTRIES

    async def _first_position(self, metadata: IMetadataStore, newest: int, max_entries: int) -> int:
        """Return the oldest position within the length and size limits. Evenly spaced samples estimate the size."""
        (oldest,) = await CHANGES.read_page(metadata, limit=1)
        first = max(int(oldest.name), newest - max_entries + 1)
        stride = max(_SAMPLE_ENTRIES, (newest - first) // _SAMPLES + 1)
        bytes_left = float(self._max_bytes)
        for end in range(newest + 1, first, -stride):
            start = max(first, end - stride)
            sample = await CHANGES.read_page(metadata, after=name_of(start - 1), limit=_SAMPLE_ENTRIES)
            mean_bytes = sum(len(entry.data) for entry in sample) / len(sample)
            if mean_bytes * (end - start) > bytes_left:
                return end - int(bytes_left / mean_bytes)
            bytes_left -= mean_bytes * (end - start)
        return first

    def _failed(self, error: Exception) -> None:
        self._metrics.error("feed", type(error).__name__)
        if not isinstance(error, MetadataUnavailable | OutcomeUnknown):  # the store logs its own outages
            log_failed(_log, "cannot trim the change feed", error, event="feed_trimming_failed")
