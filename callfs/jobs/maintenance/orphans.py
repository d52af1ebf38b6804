"""
The orphan sweep, which quarantines blobs that no file references and deletes them a week later.

A crash between committing a blob and publishing it leaves an orphan. The sweep is the only part of CallFS that
deletes content without being told to, so each step has a safeguard:

- A blob is examined only if both its ID and its modification time are older than the grace period. No upload takes
  that long between commit and publication.
- A blob is left alone unless two passes, at least the grace period apart, find it orphaned. The first pass's
  findings are kept in memory for a disk, so a restart only delays the sweep. For the bucket, see ``bucket_sweep``.
- A blob that predates a restore or a salvage stays until the operator decides; see ``fsck_hold``.
- A command separates detection from action. ``Condemn`` skips blobs that are referenced by then, and prevents any
  later command from referencing the others. The sweep acts only on the blobs that the command returns.
- Condemned blobs are quarantined first. They are kept for another week, and are restored if a store that references
  them comes into use.
- If more than 1% of the blobs appear orphaned, the store is assumed to be empty, outdated or the wrong one. The
  pass then quarantines nothing, deletes nothing that is already quarantined, and raises an alarm unless only a few
  blobs are affected. The shards of one upload count as one blob, because a crash orphans all of them or none.
"""

import enum
from collections.abc import AsyncGenerator, Callable, Sequence
from itertools import batched

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger, LogLevel

from callfs.backends.interfaces import BlobMissing, BlobStat, IBlobBackend
from callfs.errors import CallFSError
from callfs.ids import UploadCount, blob_created_at, is_blob_id
from callfs.jobs.maintenance.fsck_hold import held_blobs
from callfs.metadata.commands import Condemn, ForgetCondemned
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.deferreds import MAX_CONCURRENT, returns_deferred
from callfs.runtime.failure_log import log_failed
from callfs.runtime.in_flight import filter_in_order, map_in_order
from callfs.storage.alarms import Alarms
from callfs.storage.context import microseconds
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import warning
from callfs.storage.settings import JanitorSettings
from callfs.telemetry.metrics import Metrics

MAX_ORPHANS_WITHOUT_ALARM = 10


class Verdict(enum.Enum):
    """The assessment of the store, based on the proportion of orphaned blobs."""

    OK = "sound"
    """Crashes can explain this many orphans, so the sweep may proceed."""

    SUSPICIOUS = "doubtful"
    """
    The proportion is too high, but the count is so low that a crash in a small store is as likely as an outdated
    store. No alarm is raised, and the sweep does nothing until the proportion is low.
    """

    ALARM = "alarming"
    """The store may be empty, outdated or the wrong one. The sweep does nothing and alerts the operator."""


def check_orphan_ratio(examined: int, orphans: int) -> Verdict:
    """
    Assess the store by its proportion of orphaned blobs. More than 1% is too many.

    :param examined: the total number of blobs old enough to be examined. See :class:`callfs.ids.UploadCount`.
    :param orphans: the number of those blobs that are orphaned.
    """
    if orphans * 100 <= examined:
        return Verdict.OK
    return Verdict.SUSPICIOUS if orphans <= MAX_ORPHANS_WITHOUT_ALARM else Verdict.ALARM


_log = Logger()

PAGE_SIZE = 500
MAX_CANDIDATES = 10_000
"""Maximum number of orphans tracked between passes. The others are handled after these are gone."""


def is_old(blob: BlobStat, before_at: int) -> bool:
    """Return whether a blob was created and last written before ``before_at``. An invalid ID is never old."""
    return is_blob_id(blob.id) and blob_created_at(blob.id) < before_at and blob.modified_at < before_at


async def blob_pages(backend: IBlobBackend, size: int = PAGE_SIZE) -> AsyncGenerator[Sequence[BlobStat]]:
    """Yield all committed blobs of a backend, in pages."""
    after = ""
    while page := await backend.list_blobs(after, size):
        yield page
        after = page[-1].id


async def find_orphans(blob_ids: Sequence[str], backend: IBlobBackend, metadata: IMetadataStore) -> list[str]:
    """
    Return the IDs in ``blob_ids`` that are unreferenced and still exist on the backend.

    The existence check is needed because the listing is older than the store's reply. A blob that was removed and
    garbage collected in between has neither a reference nor a garbage row, but is not an orphan.

    :raises callfs.errors.MetadataUnavailable: the store is unavailable.
    """
    if not blob_ids:
        return []

    @returns_deferred
    async def exists(blob_id: str) -> bool:
        try:
            await backend.stat(blob_id)
        except BlobMissing:
            return False
        except CallFSError:
            return True
        return True

    referenced = await metadata.named_blobs(blob_ids)
    return await filter_in_order(
        [blob_id for blob_id in blob_ids if blob_id not in referenced], exists, MAX_CONCURRENT
    )


async def quarantined_ids(backend: IBlobBackend) -> frozenset[str]:
    """Return the IDs of all quarantined blobs."""
    after = ""
    found: set[str] = set()
    while page := await backend.list_set_aside(after, PAGE_SIZE):
        found.update(blob.id for blob in page)
        after = page[-1].id
    return frozenset(found)


async def restore_referenced(backend: IBlobBackend, metadata: IMetadataStore, metrics: Metrics) -> list[str]:
    """
    Restore quarantined blobs that are referenced, which happens when a newer copy of the store comes into use.

    :return: the IDs of the restored blobs.
    :raises callfs.errors.MetadataUnavailable: the store is unavailable.
    """
    after = ""
    restored: list[str] = []
    while page := await backend.list_set_aside(after, PAGE_SIZE):
        after = page[-1].id
        referenced = sorted(await metadata.named_blobs([blob.id for blob in page]))
        await map_in_order(referenced, backend.put_back, MAX_CONCURRENT)
        if referenced:
            restored += referenced
            metrics.sweep_blobs("put_back", len(referenced))
            _log.warn(
                "{count} quarantined blobs are referenced again and were restored",
                event="put_back",
                count=len(referenced),
            )
    return restored


class Stopped(Exception):
    """The node is shutting down or has lost the maintenance lease, so the pass is abandoned."""


class Pass:
    """
    The findings of one pass.

    :ivar before_at: the time before which a blob is old enough to be examined.
    :ivar candidates: the orphans, or the first of them if ``has_overflowed``.
    """

    def __init__(self, before_at: int, is_held: Callable[[str], bool]) -> None:
        self.before_at = before_at
        self.orphaned_blob_count = 0
        self.candidates: list[str] = []
        self.has_overflowed = False
        self._is_held = is_held
        self._examined = UploadCount()
        self._orphaned = UploadCount()

    @property
    def examined(self) -> int:
        """The number of uploads that were old enough to be examined."""
        return self._examined.uploads

    @property
    def orphaned_upload_count(self) -> int:
        """The number of examined uploads that have orphaned blobs."""
        return self._orphaned.uploads

    async def examine(self, page: Sequence[BlobStat], backend: IBlobBackend, metadata: IMetadataStore) -> None:
        """Find and record the orphans in a page of the listing."""
        eligible = [blob.id for blob in page if is_old(blob, self.before_at) and not self._is_held(blob.id)]
        self.add(page, await find_orphans(eligible, backend, metadata))

    def add(self, page: Sequence[BlobStat], orphans: Sequence[str]) -> None:
        """Record a page of the listing, and the orphans in it."""
        self._examined.add(blob.id for blob in page if is_old(blob, self.before_at))
        self._orphaned.add(orphans)
        self.orphaned_blob_count += len(orphans)
        room = MAX_CANDIDATES - len(self.candidates)
        self.candidates += orphans[:room]
        self.has_overflowed |= len(orphans) > room

    def count(self, examined: int, orphaned: int) -> None:
        """Include the uploads that an earlier listing has counted."""
        self._examined.uploads += examined
        self._orphaned.uploads += orphaned
        self.orphaned_blob_count += orphaned


class Sweep:
    """
    The orphan sweep of one backend. Only one node may run it at a time.

    :param backend: a backend that only this node writes to, or a shared backend whose sweep lock this node holds.
    :param now: a function that returns the current wall-clock timestamp.
    :param earliest: see :meth:`callfs.storage.context.StorageContext.earliest`.
    :param clock: the clock that measures the time between passes.
    :param stopping: a function, called between pages, that returns whether to stop.
    """

    def __init__(
        self,
        *,
        backend: IBlobBackend,
        metadata: IMetadataStore,
        settings: JanitorSettings,
        now: Callable[[], int],
        clock: IReactorTime,
        metrics: Metrics,
        stopping: Callable[[], bool],
        earliest: Callable[[], int],
        alarms: Alarms,
    ) -> None:
        self._earliest = earliest
        self._alarms = alarms
        self._backend = backend
        self._metadata = metadata
        self._settings = settings
        self._now = now
        self._clock = clock
        self._metrics = metrics
        self._stopping = stopping
        self._seen: dict[str, float] = {}
        self._subject = about(Kind.ORPHAN_SWEEP, backend.name)
        self._alarm_name = f"sweep_{backend.name}"
        self._alarms.expect(self._alarm_name, self._subject)

    async def run(self) -> None:
        """
        Run one pass. If it fails, the next pass starts from the findings of the previous one.

        :raises callfs.errors.MetadataUnavailable: the store is unavailable.
        """
        await self.restore_referenced()
        try:
            found = await self._scan()
            condemned = await self._recently_condemned()
        except Stopped:
            return
        self._metrics.sweep_passed(found.orphaned_blob_count, self._backend.name)
        verdict = check_orphan_ratio(found.examined, found.orphaned_upload_count)
        confirmed = await self._confirmed(found) if verdict is Verdict.OK and found.candidates else []
        # Quarantined blobs still count toward the ratio, so a wrong store cannot lose a few more blobs on every
        # pass.
        overall = check_orphan_ratio(found.examined + condemned, found.orphaned_upload_count + condemned)
        is_held_back = bool(confirmed) and overall is not Verdict.OK
        is_alarming = verdict is Verdict.ALARM or (is_held_back and overall is Verdict.ALARM)
        self._metrics.sweep_alarm(is_alarming, self._backend.name)
        text = f"it is suspended, because {found.orphaned_upload_count} of {found.examined} blobs are unreferenced"
        if is_held_back:
            text += f", in addition to {condemned} that were quarantined recently"
        step = (
            "run callfs fsck for details, and connect the right store if this one is wrong or outdated. Only if it "
            "is right, stop the daemon and run callfs fsck --repair --force; in S3, move the listed orphans away. "
            "Then restart the daemon; with over a million objects, first let callfs redundancy scrub finish"
        )
        if is_held_back:
            step += ". After an adoption or a forced repair, this ends by itself within 14 days"
        finding = warning(
            Code.SWEEP_SUSPENDED, self._subject, text, step, variant="held_back" if is_held_back else ""
        )
        self._alarms.set(self._alarm_name, finding if is_alarming else None)
        await self._remember(found, verdict)
        if verdict is not Verdict.OK:
            self._report_suspended(verdict, found)
            return
        if is_held_back:
            self._report_suspended(overall, found)
        else:
            await self._condemn(confirmed)
        await self._purge()

    async def restore_referenced(self) -> None:
        """
        See :func:`restore_referenced`.

        This runs before any purge, even if the store is suspect, because keeping content is always safe.
        """
        await restore_referenced(self._backend, self._metadata, self._metrics)

    def _old_before(self) -> int:
        return self._earliest() - microseconds(self._settings.sweep_grace_seconds)

    async def _scan(self) -> Pass:
        found = Pass(self._old_before(), await held_blobs(self._metadata))
        async for page in blob_pages(self._backend):
            if self._stopping():
                raise Stopped
            await found.examine(page, self._backend, self._metadata)
        return found

    async def _recently_condemned(self) -> int:
        """Return the number of condemned orphans, counting the shards of one upload once."""
        is_held = await held_blobs(self._metadata)
        after, count = "", UploadCount()
        while page := await self._metadata.condemned_blobs(self._now() + 1, after, PAGE_SIZE):
            if self._stopping():
                raise Stopped
            # An adoption condemns blobs too. Those on disks are referenced, and the original objects are held.
            referenced = await self._metadata.named_blobs(page)
            count.add([each for each in page if each not in referenced and not is_held(each)])
            after = page[-1]
        return count.uploads

    def _report_suspended(self, verdict: Verdict, found: Pass) -> None:
        """Log why the sweep is not proceeding."""
        if verdict is Verdict.ALARM:
            self._metrics.error("janitor", "sweep_alarm")
        _log.emit(
            LogLevel.critical if verdict is Verdict.ALARM else LogLevel.warn,
            "{unnamed} of {judged} blobs are not referenced in the metadata store, so the orphan sweep is "
            "suspended. The store may be empty, outdated, or the wrong one; run 'callfs fsck' for details",
            event="sweep_held_back",
            verdict=verdict.value,
            unnamed=found.orphaned_upload_count,
            judged=found.examined,
        )

    async def _remember(self, found: Pass, verdict: Verdict) -> None:
        """Keep the orphans for the next pass."""
        seconds, current = self._clock.seconds(), found.candidates if verdict is Verdict.OK else []
        self._seen = {blob_id: self._seen.get(blob_id, seconds) for blob_id in current}

    async def _confirmed(self, found: Pass) -> list[str]:
        """Return the orphans that were first seen at least a grace period ago."""
        seconds = self._clock.seconds()
        latest = seconds - self._settings.sweep_grace_seconds
        return [blob_id for blob_id in found.candidates if self._seen.get(blob_id, seconds) <= latest]

    async def _condemn(self, confirmed: list[str]) -> None:
        for batch in batched(confirmed, PAGE_SIZE, strict=False):
            if self._stopping():
                return
            await condemn_and_quarantine(batch, self._backend, self._metadata, self._now(), self._metrics)

    async def _purge(self) -> None:
        """
        Delete the blobs whose quarantine has expired.

        Condemnation records are kept twice as long as the quarantine, because a blob may have been quarantined some
        time after it was condemned.
        """
        retention = microseconds(self._settings.quarantine_seconds)
        purged = await self._backend.purge_set_aside(self._earliest() - retention)
        if purged:
            self._metrics.sweep_blobs("purged", purged)
            _log.info("deleted {count} blobs whose quarantine had expired", event="sweep_purged", count=purged)
        await self._metadata.apply(ForgetCondemned(at=self._now(), before_at=self._earliest() - 2 * retention))


async def condemn_and_quarantine(
    blob_ids: Sequence[str], backend: IBlobBackend, metadata: IMetadataStore, at: int, metrics: Metrics
) -> list[str]:
    """
    Condemn blobs, and quarantine those that the store confirms as condemned.

    :param blob_ids: the blobs found orphaned. Those that have since become referenced are skipped.
    :param at: the timestamp of the command.
    :return: the IDs of the quarantined blobs. A blob that could not be moved stays condemned until the next
        attempt.
    """

    @returns_deferred
    async def quarantine(blob_id: str) -> bool:
        try:
            await backend.set_aside(blob_id)
        except Exception as error:
            metrics.error("janitor", "set_aside_failed")
            log_failed(
                _log, "blob {blob_id} could not be quarantined", error, event="set_aside_failed", blob_id=blob_id
            )
            return False
        _log.warn("orphaned blob {blob_id} was quarantined", event="blob_set_aside", blob_id=blob_id)
        return True

    condemned = await metadata.apply(Condemn(at=at, blob_ids=tuple(blob_ids)))
    metrics.sweep_blobs("condemned", len(condemned.ids))
    quarantined = await filter_in_order(condemned.ids, quarantine, MAX_CONCURRENT)
    metrics.sweep_blobs("set_aside", len(quarantined))
    return quarantined
