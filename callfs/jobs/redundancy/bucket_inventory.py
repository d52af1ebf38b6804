"""
The inventory of the bucket, which works through the blob IDs in ranges and stores its cursor after each.

If there are several ranges, it also finds the old orphans, which the sweep then no longer lists.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import closing

from msgspec.structs import replace
from twisted.logger import Logger

from callfs.ids import upload_prefix
from callfs.jobs.bucket.archived import update_archive_alarm
from callfs.jobs.bucket.location import note_complete
from callfs.jobs.maintenance import bucket_ranges
from callfs.jobs.maintenance.blob_inventory import Inventory
from callfs.jobs.maintenance.bucket_ranges import (
    END,
    Candidates,
    Census,
    InventoryProgress,
    inventory_progress,
    range_pages,
)
from callfs.jobs.maintenance.fsck_hold import held_blobs
from callfs.jobs.maintenance.orphans import Pass
from callfs.jobs.progress import has_elapsed
from callfs.jobs.redundancy.inventory import PAGE_SIZE, compare_with_listing, confirm_any, mark_missing
from callfs.jobs.redundancy.scrub_schedule import last_request
from callfs.jobs.stored_alarms import BUCKET_CONTENT, store_alarm
from callfs.metadata.timeline import read_timeline
from callfs.model import S3Placement
from callfs.storage.context import StorageContext, microseconds
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict
from callfs.storage.placement.rules import S3_BACKEND
from callfs.storage.settings import JanitorSettings

_BUCKET = S3Placement()

_log = Logger()


class BucketInventory:
    """
    The job that marks the blobs that are missing from the bucket, or that have the wrong size.

    :param interval_seconds: the time between the starts of two passes.
    """

    def __init__(self, context: StorageContext, interval_seconds: float, should_stop: Callable[[], bool]) -> None:
        self._context = context
        self._interval_seconds = interval_seconds
        self._should_stop = should_stop
        self._progress = inventory_progress(context.metadata, context.now)
        self._is_requested = False
        self._is_new_holder = True
        context.maintenance.on_acquired.append(self._note_takeover)

    def _note_takeover(self) -> None:
        self._is_new_holder = True

    def request(self) -> None:
        """Make a pass due. It follows the current one, which may already have passed the damage."""
        self._is_requested |= self._context.maintenance.is_held

    async def is_due(self) -> bool:
        """Return whether a pass must start or continue. A new holder checks a small bucket at once."""
        progress = await self._progress.load() or InventoryProgress()
        if self._is_requested or progress.cursor or (self._is_new_holder and not progress.is_large):
            return True
        if progress.request != await last_request(self._context):
            return True
        store, now = self._context.metadata, self._context.now()
        if store.may_rewind and progress.began_at < (await read_timeline(store)).began_at <= now:
            return True
        return has_elapsed(self._interval_seconds, progress.began_at, now)

    async def run(self) -> None:
        """Start or continue a pass."""
        context, progress = self._context, await self._progress.load() or InventoryProgress()
        was_requested = self._is_requested
        if not progress.cursor:
            self._is_requested = False
            before_at = context.earliest() - microseconds(JanitorSettings.sweep_grace_seconds)
            request = await last_request(context)
            progress = replace(progress, began_at=context.now(), counted=Census(before_at), request=request)
        try:
            await self._check_ranges(progress)
        except BaseException:
            self._is_requested |= was_requested
            raise

    async def _check_ranges(self, progress: InventoryProgress) -> None:
        while True:
            orphans: list[str] = []
            with closing(Inventory()) as inventory:
                if progress.cursor == END:
                    progress = await self._mark_deferred(inventory, progress)
                else:
                    progress, orphans = await self._check_range(inventory, progress)
            if self._should_stop():
                return  # the range may be incomplete
            if progress.cursor == END:
                progress = await self._judge(progress)
            await self._progress.save(progress)
            if orphans:  # only now, because the sweep's brake needs their count
                await Candidates(self._context.metadata, self._context.now).add(orphans)
            if not progress.cursor:
                self._is_new_holder = False
                return

    async def _check_range(
        self, inventory: Inventory, progress: InventoryProgress
    ) -> tuple[InventoryProgress, list[str]]:
        """Check the next range, and return the new state and the range's orphans."""
        context, start, orphans = self._context, progress.cursor, []
        end = await self._expect_range(inventory, start)
        progress = replace(progress, cursor=end, ranges=progress.ranges + 1)
        expected = len(inventory)
        if (start, end) == ("", END):
            await compare_with_listing(context, _BUCKET, inventory, self._should_stop)
        else:
            found = await self._compare_range(inventory, start, end, progress.counted)
            counted = Census(found.before_at, found.examined, found.orphaned_upload_count)
            progress, orphans = replace(progress, counted=counted), found.candidates
        missing = len(inventory)
        progress = replace(progress, archived=dict(inventory.archived + Counter(progress.archived)))
        if not _is_implausible(missing, expected):
            await mark_missing(context, _BUCKET, inventory, self._should_stop)
        elif await confirm_any(context, _BUCKET, inventory, self._should_stop):
            progress = replace(progress, deferred=(*progress.deferred, start))
        else:
            missing = 0  # the files were deleted meanwhile
        return replace(progress, expected=progress.expected + expected, missing=progress.missing + missing), orphans

    async def _judge(self, progress: InventoryProgress) -> InventoryProgress:
        """Judge the bucket by the totals of all ranges, and end the pass unless deferred ranges must be marked."""
        if not progress.missing:
            await note_complete(self._context, progress.began_at)
        if not progress.deferred:
            await store_alarm(self._context, BUCKET_CONTENT, None)
        elif _is_implausible(progress.missing, progress.expected):
            await _report_wrong_bucket(self._context, progress.missing, progress.expected)
        else:
            return progress
        await update_archive_alarm(self._context, progress.archived)
        census = progress.counted if progress.ranges > 1 else None
        return InventoryProgress(progress.began_at, census=census, request=progress.request)

    async def _mark_deferred(self, inventory: Inventory, progress: InventoryProgress) -> InventoryProgress:
        start = progress.deferred[0]
        await self._compare_range(inventory, start, await self._expect_range(inventory, start), Census())
        await mark_missing(self._context, _BUCKET, inventory, self._should_stop)
        return replace(progress, deferred=progress.deferred[1:])

    async def _expect_range(self, inventory: Inventory, start: str) -> str:
        """Add the referenced blobs of the next range, and return its end. The shards of an upload stay together."""
        context, after, last = self._context, start, ""
        while not self._should_stop() and (page := await context.metadata.list_blobs(after, PAGE_SIZE)):
            blobs = [blob for blob, path in page if path and blob.placement == _BUCKET]
            for index, blob in enumerate(blobs):
                previous, last = last, upload_prefix(blob.id)
                if len(inventory) + index >= bucket_ranges.RANGE_BLOBS and last != previous:
                    await context.jobs.run(inventory.expect, blobs[:index])
                    return last
            await context.jobs.run(inventory.expect, blobs)
            after = page[-1][0].id
        return END

    async def _compare_range(self, inventory: Inventory, start: str, end: str, counted: Census) -> Pass:
        """List a range, and return its orphans with the new counts."""
        context, bucket = self._context, self._context.backends[S3_BACKEND]
        found = Pass(counted.before_at, await held_blobs(context.metadata))
        found.count(counted.examined, counted.orphaned)
        async for page in range_pages(bucket, start, end):
            if self._should_stop():
                break
            if page and await context.jobs.run(inventory.mark_seen, page) < len(page):
                await found.examine(page, bucket, context.metadata)
            else:
                found.add(page, ())
        return found


def _is_implausible(missing: int, expected: int) -> bool:
    return missing > 1 and 2 * missing > expected


async def _report_wrong_bucket(context: StorageContext, missing: int, expected: int) -> None:
    context.metrics.error("repair", "most_of_the_bucket_missing")
    _log.critical(
        "{count} of {all} blobs are missing from the bucket listing, so nothing will be rebuilt. Check that the "
        "correct bucket is configured",
        event="most_of_the_bucket_missing",
        count=missing,
        all=expected,
    )
    text = f"{missing} of {expected} objects are missing from S3; they are not rebuilt, in case the bucket is wrong"
    step = (
        "correct the bucket's settings or restore its objects, or run callfs fsck to list the affected files; "
        "then run callfs redundancy scrub"
    )
    await store_alarm(
        context,
        BUCKET_CONTENT,
        Finding(Code.S3_OBJECTS_MISSING, about(Kind.REDUNDANCY), text, step, Verdict.UNAVAILABLE),
    )
