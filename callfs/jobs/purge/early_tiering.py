"""
Moves files to the bucket before their ``s3_after`` has passed, while this node's disk is short of space.

The job takes the disk's blobs roughly oldest first, and checks in growing steps that its moves free space. It does
not share the early purge's lock, so that no write waits for S3.
"""

import math
from bisect import bisect_left
from collections.abc import Collection, Sequence
from functools import partial
from itertools import accumulate

from twisted.logger import Logger

from callfs.errors import CallFSError, InternalError, MetadataUnavailable, OutcomeUnknown
from callfs.jobs.purge.collector import Collector
from callfs.jobs.purge.disk_purge import FIRST_STEP_BYTES, LocalSpace, local_blobs
from callfs.jobs.purge.pacing import Interrupted, Pacer
from callfs.jobs.purge.purge_pause import SpacePause
from callfs.jobs.services import new_job
from callfs.metadata.storage.layout import BUCKET, Layout
from callfs.metadata.storage.stored import COPIES, S3, Goal, stored_of
from callfs.model import BlobRef, Inode
from callfs.runtime.deferreds import gather_all, returns_deferred
from callfs.runtime.periodic_job import PeriodicService, RunSkipped
from callfs.storage.cluster_state import probe_bucket, read_cluster, read_policy
from callfs.storage.content.executor import ROOT, Change, change_layout
from callfs.storage.content.read import Unreadable
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import warning
from callfs.storage.placement.cluster import Cluster

INTERVAL_SECONDS = 1.0
_RETRY_SECONDS = 10.0
_MAX_RETRY_SECONDS = 600.0
_CONCURRENT_FILES = 8
_MAX_STEP_BYTES = 1 << 30
_ALARM = "tiering_paused"
_SHARED_STEP = "delete the snapshots, clones or hard links that hold the content, or add space"
_log = Logger()


class _Pause(SpacePause):
    """The pause after moves that have freed nothing."""

    def _alert(self, is_paused: bool, variant: str, step: str) -> None:
        if is_paused:
            _raise_alarm(self._context, "no_effect", "that frees no space", _SHARED_STEP)


def _raise_alarm(context: StorageContext, variant: str, reason: str, step: str) -> None:
    text = f"space is low, but no files are moved to S3, because {reason}"
    subject = about(Kind.DISK, context.settings.instance_id)
    context.alarms.set(_ALARM, warning(Code.TIERING_PAUSED, subject, text, step, variant=variant))


class _BucketFailed(Exception):
    """The bucket has not accepted a file."""


class EarlyTiering(PeriodicService):
    """
    The service in the main process of a node that has a disk and a bucket.

    :param below_bytes: ``backend.tier_below_free``.
    :ivar is_effective: whether the last run has left enough space. The background purge waits while this holds.
    """

    def __init__(self, context: StorageContext, disk: LocalSpace, below_bytes: int) -> None:
        super().__init__(
            new_job(context, "early_purge", "early_tiering", "tiering_failed", self._run, INTERVAL_SECONDS)
        )
        self.is_effective = True
        self._context = context
        self._disk = disk
        self._below_bytes = below_bytes
        self._pacer = Pacer(context.clock, self.job.should_stop)
        self._collector = Collector(context, self._pacer)
        self._pause = _Pause(context)
        self._retry_seconds = -math.inf
        self._after = ""
        """The last blob that was examined. The next run continues there."""
        self._files = self._shared_bytes = 0
        """The number of files that this run has moved, and the size of those that it has skipped as shared."""

    async def _run(self) -> None:
        context, began_seconds = self._context, self._context.clock.seconds()
        low = max(self._below_bytes, await self._disk.low_bytes())  # otherwise the purge would come first
        if await self._missing(low) <= 0:
            self.is_effective = True
            if _ALARM in context.alarms.active:
                context.alarms.set(_ALARM, None)
            return
        if began_seconds < self._retry_seconds:
            raise RunSkipped
        self._files = self._shared_bytes = 0
        is_effective = False
        try:
            is_effective = await self._free(low)
        except Interrupted, MetadataUnavailable, OutcomeUnknown:
            raise RunSkipped from None  # the store logs its own outages
        except _BucketFailed:
            step = "make the bucket accept uploads again; the node's log has the cause"
            _raise_alarm(context, "bucket", "the bucket does not accept them", step)
            began_seconds = context.clock.seconds()  # waiting for the bucket must not prolong the next pause
        finally:
            self.is_effective = is_effective
            self._end_run(began_seconds)

    def _end_run(self, began_seconds: float) -> None:
        if self._files:
            _log.info("moved {count} files to S3 early, to free space", event="tiered_early", count=self._files)
        elif not self.is_effective:  # a scan in vain must not take most of the time
            seconds = self._context.clock.seconds()
            self._retry_seconds = seconds + min(_RETRY_SECONDS + 4 * (seconds - began_seconds), _MAX_RETRY_SECONDS)

    async def _free(self, low: int) -> bool:
        """Move files until a quarter more than ``low`` is free. Return whether ``low`` is, or soon will be."""
        if await self._must_wait() or await self._pause.check():
            return False
        if await self._lacking(low) > 0 and not await self._move_until(low + low // 4):
            return False
        lacking = await self._lacking(low)
        if lacking > 0 and self._shared_bytes:
            _raise_alarm(self._context, "no_effect", "that would free no space", _SHARED_STEP)
        else:
            self._context.alarms.set(_ALARM, None)
        return lacking <= 0

    async def _must_wait(self) -> bool:
        """Return whether a backup retains deleted blobs, or the database is in doubt, which has its own alarm."""
        if await self._disk.is_holding() or await self._collector.is_paused():
            return True
        if await self._context.may_delete_objects():
            return False
        if not await probe_bucket(self._context):  # the database cannot be checked without it
            raise _BucketFailed
        return True

    async def _move_until(self, free_bytes: int) -> bool:
        """Move files until this much is free or none is left. Return false if the job must wait instead."""
        step, may_wrap = FIRST_STEP_BYTES, bool(self._after)
        unchecked, baseline = 0, await self._gain_since(0)
        while (lacking := await self._lacking(free_bytes)) > 0:
            if await self._must_wait():
                return False
            unchecked += await self._move_some(min(lacking, step - unchecked))
            if unchecked >= step and not await self._must_wait():
                if not await self._pause.expect(partial(self._gain_since, baseline), unchecked):
                    return False
                step, unchecked, baseline = min(2 * step, _MAX_STEP_BYTES), 0, await self._gain_since(0)
            if not self._after:
                if not may_wrap:
                    break
                may_wrap = False
        return True

    async def _move_some(self, wanted: int) -> int:
        """Move the next files until they weigh ``wanted`` or the blobs end, and return their weight."""
        context, moved = self._context, 0
        cluster = await read_cluster(context)
        while moved < wanted:
            read = partial(
                context.metadata.list_blobs, self._after, _CONCURRENT_FILES, context.settings.instance_id
            )
            if not (page := await self._pacer.step(read)):
                self._after = ""
                break
            group = _take([blob for blob, _ in page], wanted - moved)
            found = await gather_all([context.metadata.get_by_blob(blob.id) for blob in group])
            files = {file.id: file for file in found if file is not None}
            moved += sum(await gather_all([self._move(cluster, file) for file in files.values()]))
            self._after = group[-1].id
        return moved

    @returns_deferred
    async def _move(self, cluster: Cluster, file: Inode) -> int:
        """Move a file if it qualifies, and return the space that this should free."""
        context, failures = self._context, dict[str, CallFSError]()
        # The parts of multipart uploads have a policy without s3_after.
        if not _is_movable(file) or not (await read_policy(context, file)).s3_after:
            return 0
        blobs = local_blobs(context, file)
        weight, (shared,) = sum(blobs.values()), await self._disk.shared_bytes([blobs])
        if 2 * shared > weight:
            self._shared_bytes += shared
            return 0
        try:
            changed = await change_layout(context, file, partial(_plan, cluster, file), ROOT, failures=failures)
        except (CallFSError, Unreadable) as error:
            if failures or isinstance(error, InternalError):  # the latter is a refusal, such as AccessDenied
                raise _BucketFailed from error
            return 0  # other files can move instead, and the read has reported any damage
        if changed is None:
            return 0
        self._files += 1
        return weight - shared

    async def _missing(self, free_bytes: int) -> int:
        return free_bytes - (await self._disk.measure())[0]

    async def _lacking(self, free_bytes: int) -> int:
        """Delete the garbage that is due, and return the missing bytes that the delayed garbage does not cover."""
        began_at = self._context.now()
        if (missing := await self._collector.collect(partial(self._missing, free_bytes))) <= 0:
            return missing
        return missing - await self._collector.delayed_bytes(began_at, missing)

    async def _gain_since(self, baseline: int) -> int:
        """Return the space that was freed or awaits ``backend.garbage_delay``. Uploads do not count against it."""
        began_at = self._context.now()
        while await self._pacer.step(self._collector.collect_some):
            pass
        delayed = await self._collector.delayed_bytes(began_at, wanted=2**62)
        return sum(await self._disk.measure()) + delayed - baseline


def _take(blobs: Sequence[BlobRef], wanted: int) -> Sequence[BlobRef]:
    """Return the first blobs whose size reaches ``wanted``."""
    return blobs[: bisect_left(list(accumulate(each.size for each in blobs)), wanted) + 1]


def _is_movable(file: Inode) -> bool:
    goal = stored_of(file).goal
    return not goal.is_pinned and goal.replica != COPIES


def _plan(cluster: Cluster, chosen: Inode, file: Inode, failed: Collection[str]) -> Change | None:
    if failed or (file.path, file.blob) != (chosen.path, chosen.blob) or not _is_movable(file):
        return None
    goal = stored_of(file).goal
    return Change(cluster=cluster, layout=Layout(COPIES, {BUCKET: 1}), goal=Goal(goal.survive, S3, goal.replica))
