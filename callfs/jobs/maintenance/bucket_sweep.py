"""
The orphan sweep of the bucket. Its state is in the metadata store, so different nodes can make the two passes.

In a large bucket, a pass lists only a *window*: the IDs since the last settled pass. The inventory supplies the
older candidates, and the counts with which the brakes still judge the whole bucket.
"""

from collections.abc import Callable, Sequence
from functools import cached_property
from itertools import batched
from typing import Any

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.ids import UploadCount, blob_created_at, key_number, time_prefix
from callfs.jobs.maintenance import bucket_ranges
from callfs.jobs.maintenance.bucket_ranges import Candidates, Census, inventory_progress, range_pages
from callfs.jobs.maintenance.fsck_hold import held_blobs
from callfs.jobs.maintenance.orphans import PAGE_SIZE, Pass, Stopped, Sweep, Verdict, find_orphans
from callfs.jobs.progress import StoredProgress
from callfs.jobs.shared_results import SharedResult
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.encryption import encryption_of
from callfs.migrations.findings import decode_finding
from callfs.runtime.periodic_job import LeaseState, RunSkipped
from callfs.storage.findings import Finding


class _Outcome(msgspec.Struct, frozen=True):
    """The number of orphaned blobs that a pass has found, and its alarm."""

    orphaned: int
    alarm: dict[str, Any] | None


class _Progress(msgspec.Struct, frozen=True):
    """
    The state of the sweep.

    :param settled_at: the start of the window. Earlier orphans are candidates, or are left to the inventory.
    :param window: the end of the window and the findings so far, if a pass was interrupted.
    :param after: the last blob that this pass has listed.
    :param outcome: the result of the last complete pass.
    """

    settled_at: int = 0
    window: Census | None = None
    after: str = ""
    outcome: _Outcome | None = None


def _stored_progress(metadata: IMetadataStore, now: Callable[[], int]) -> StoredProgress[_Progress]:
    return StoredProgress(metadata, now, "bucket sweep", _Progress)


async def read_sweep_alarm(metadata: IMetadataStore, now: Callable[[], int]) -> Finding | None:
    """Return the alarm of the last pass, whichever node has made it."""
    progress = await _stored_progress(metadata, now).load() or _Progress()
    if progress.outcome is None or progress.outcome.alarm is None:
        return None
    return decode_finding(progress.outcome.alarm)


class BucketSweep(Sweep):
    """The sweep of a backend that all nodes share."""

    _shared: SharedResult[_Outcome] | None = None

    def follow(self, lease: LeaseState) -> None:
        """Export the gauges of whichever node holds the lease."""
        self._shared = SharedResult(lease, "bucket sweep", _Outcome, self._export)
        lease.on_received.append(self._clear_alarm)

    def _publish(self, outcome: _Outcome) -> None:
        if self._shared is not None:
            self._shared.publish(outcome)

    def _export(self, outcome: _Outcome) -> None:
        self._metrics.sweep_orphans(outcome.orphaned, self._backend.name)
        self._metrics.sweep_alarm(outcome.alarm is not None, self._backend.name)

    @cached_property
    def _progress(self) -> StoredProgress[_Progress]:
        return _stored_progress(self._metadata, self._now)

    @cached_property
    def _candidates(self) -> Candidates:
        return Candidates(self._metadata, self._now)

    async def has_inherited_alarm(self) -> bool:
        """Return whether another process has raised the alarm, which a pass must then confirm or end."""
        if (outcome := (await self._load()).outcome) is None:
            self._alarms.expect(self._alarm_name, self._subject)
            return False
        self._publish(outcome)
        if outcome.alarm is None:
            self._clear_alarm()
            return False
        return self._alarm_name not in self._alarms.active

    def _clear_alarm(self) -> None:
        """Stop reporting the alarm on this node."""
        if self._alarm_name in self._alarms.active or self._alarm_name in self._alarms.unchecked:
            self._alarms.set(self._alarm_name, None)

    async def _load(self) -> _Progress:
        return await self._progress.load() or _Progress()

    async def _scan(self) -> Pass:
        inventory = await inventory_progress(self._metadata, self._now).load()
        if inventory is None or not inventory.is_large:
            return await super()._scan()
        if (census := inventory.census) is None:
            raise RunSkipped  # the brakes need the counts of a complete inventory
        progress, is_held = await self._load(), await held_blobs(self._metadata)
        if progress.window is None:
            settled_at = min(max(progress.settled_at, census.before_at), self._old_before())
            progress = replace(progress, settled_at=settled_at)
        found = await self._scan_window(progress, is_held)
        earlier = await self._still_orphaned(list(await self._candidates.load()), is_held)
        uncounted = UploadCount()
        uncounted.add(each for each in earlier if census.before_at <= blob_created_at(each) < progress.settled_at)
        found.count(census.examined, max(census.orphaned, inventory.counted.orphaned) + uncounted.uploads)
        found.candidates = list(dict.fromkeys([*earlier, *found.candidates]))
        return found

    async def _scan_window(self, progress: _Progress, is_held: Callable[[str], bool]) -> Pass:
        window = progress.window or Census(self._old_before())
        found, unsaved = Pass(window.before_at, is_held), 0
        found.count(window.examined, window.orphaned)
        root = (await self._metadata.get_chain(paths.ROOT))[0]
        first_key = key_number(progress.after)
        for key in sorted(each for each in {0, *encryption_of(root).fingerprints} if each >= first_key):
            start, end = time_prefix(progress.settled_at, key), time_prefix(window.before_at, key)
            async for page in range_pages(self._backend, start, end, progress.after if key == first_key else ""):
                if self._stopping():
                    raise Stopped
                await found.examine(page, self._backend, self._metadata)
                unsaved += len(page)
                if unsaved >= bucket_ranges.RANGE_BLOBS:
                    await self._candidates.add(found.candidates)
                    window, unsaved = Census(window.before_at, found.examined, found.orphaned_upload_count), 0
                    await self._progress.save(replace(progress, window=window, after=page[-1].id))
        return found

    async def _still_orphaned(self, blob_ids: Sequence[str], is_held: Callable[[str], bool]) -> list[str]:
        unheld, orphans = [each for each in blob_ids if not is_held(each)], []
        for batch in batched(unheld, PAGE_SIZE, strict=False):
            if self._stopping():
                raise Stopped
            orphans += await find_orphans(batch, self._backend, self._metadata)
        return orphans

    async def _remember(self, found: Pass, verdict: Verdict) -> None:
        alarm = next((each for each in self._alarms.findings() if each.alarm == self._alarm_name), None)
        seen = await self._candidates.load()
        current = found.candidates if verdict is Verdict.OK else []
        await self._candidates.remove(sorted(seen.keys() - set(current)))
        is_settled = await self._candidates.add(current) and verdict is Verdict.OK and not found.has_overflowed
        settled_at = found.before_at if is_settled else (await self._load()).settled_at
        outcome = _Outcome(found.orphaned_blob_count, msgspec.to_builtins(alarm))
        await self._progress.save(_Progress(settled_at, outcome=outcome))
        self._publish(outcome)

    async def _confirmed(self, found: Pass) -> list[str]:
        seen = await self._candidates.load()
        # A grace period before this pass began, so that it never confirms its own findings.
        return [each for each in found.candidates if each in seen and seen[each] <= found.before_at]
