"""
The scrubber, the one background job that detects damage. It sets and clears marks, and repairs inline content.

It takes an inventory of this node's disk at startup and hourly, and of the bucket at least daily.
A slow pass verifies every local blob, and the inline content; ``scrub_schedule`` decides when. The marked pieces of
lost files are verified again whenever they change, so a restored blob or a remounted disk takes effect at once.
A lost file in the history is healed once the same content has been uploaded again.
Files that lack their SHA-256 get it as soon as they are written, and share the rate of the pass.
"""

from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredLock, gatherResults
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.backends.interfaces import BlobMissing, BlobStat, DiskReadFailed, OutOfResources, ReadDenied
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.errors import CallFSError, PeerUnavailable
from callfs.jobs.redundancy.bucket_inventory import BucketInventory
from callfs.jobs.redundancy.hashing import hash_files
from callfs.jobs.redundancy.inline_scrub import InlineScrub
from callfs.jobs.redundancy.inventory import take_inventory
from callfs.jobs.redundancy.scrub_schedule import ScrubSchedule, Unresolved, store_request
from callfs.jobs.services import is_responsible, new_job
from callfs.metadata.records import SEPARATOR, prefix_range
from callfs.metadata.storage.layout import (
    BUCKET,
    INDEX_PREFIX,
    UNREADABLE,
    Layout,
    is_lost,
    location_of,
    parse_groups,
)
from callfs.metadata.storage.stored import COPIES, damaged_ids
from callfs.model import INLINE, BlobRef, Inode, LocalPlacement
from callfs.runtime.deferreds import TaskGroup, gather_all, returns_deferred
from callfs.runtime.periodic_job import HandledByAnotherNode, PeriodicJob, RunSkipped
from callfs.storage.cluster_state import read_cluster, read_groups
from callfs.storage.content.healing import find_successor, heal_from
from callfs.storage.content.read import Unreadable
from callfs.storage.content.verified import check_small_blobs, verify_blob
from callfs.storage.context import StorageContext, do_nothing
from callfs.storage.display import display_path
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict
from callfs.storage.marks import log_corrupt, mark
from callfs.storage.placement.cluster import responsible_node
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND, backend_of
from callfs.storage.shards.labels import label_shards

INVENTORY_SECONDS = 3600.0
_MAX_BUCKET_INVENTORY_SECONDS = 24 * 3600.0
RECHECK_SECONDS = 10.0
PAGE_SIZE = 100
PASS_PAGE_SIZE = 1000
_BATCH_BLOBS = 64
_BATCH_BYTES = 4 << 20
_PASS_OVERDUE_SECONDS = 7 * 24 * 3600.0
"""Time without progress after which the job is overdue. At the default rate, this suffices for a blob of 18 TiB."""
_ROW_BYTES = 8192
"""The cost of listing a blob that is not on this disk, for the rate limit."""
_MAX_REMEMBERED = 100_000
_DENIED = Finding(
    Code.CONTENT_DENIED,
    about(Kind.DATA_DIRECTORY),
    "the daemon's user may not read some content",
    "give backend.localfs_root_path to that user with chown -R, and make it readable with chmod -R u+rwX",
    Verdict.UNAVAILABLE,
)

_log = Logger()


@dataclass(frozen=True, kw_only=True)
class ScrubSettings:
    """
    The settings of the scrubber.

    :param rate_bytes: the read rate of a pass, in bytes per second.
    :param interval_seconds: the time between the starts of two passes, unless a pass takes longer.
    :param position: the file for the schedule and the progress of a pass, or ``None`` if the node has no disk.
    """

    rate_bytes: int
    interval_seconds: float
    position: Path | None


@dataclass
class _Batch:
    """
    The blobs that a pass verifies before it saves its position.

    :param bytes: their cost for the rate limit, without the large blob, which is paced while it is read.
    """

    small: list[BlobRef] = field(default_factory=list)
    inline: list[BlobRef] = field(default_factory=list)
    large: BlobRef | None = None
    bytes: int = 0
    last_id: str = ""


class Scrubber(Service):
    """
    A service that checks this node's disk and the bucket.

    :param context: this node's context, with its store and backends open.
    :ivar is_checked: whether the disk's first inventory has ended.
    :ivar on_checked: called when it has.
    """

    def __init__(self, context: StorageContext, settings: ScrubSettings) -> None:
        self.is_checked = LOCAL_BACKEND not in context.backends
        self.on_checked: Callable[[], None] = do_nothing
        self.inline = InlineScrub(context)
        self._context = context
        self._settings = settings
        self._own_id = context.settings.instance_id
        self._here = LocalPlacement(self._own_id) if LOCAL_BACKEND in context.backends else None
        self._schedule = ScrubSchedule(context, settings.interval_seconds, settings.position, self._take_over)
        self._tasks = TaskGroup()
        self._pacing = DeferredLock()
        self._still_damaged: dict[str, BlobStat] = {}
        self._denied_id: str | None = None
        self._is_listing_denied = False
        self._recheck_cursors: dict[str, str] = {}
        self._recheck = self._new_job("marks", "scrub_failed", self.recheck_marks, RECHECK_SECONDS)
        self._inventory = self._new_job("shard_census", "shard_watch_failed", self.check_disk, INVENTORY_SECONDS)
        self._pass = self._new_job("scrub", "scrub_failed", self.verify_disk, self._schedule.check_seconds)
        self._hashing = self._new_job("sha256", "scrub_failed", self.hash_files, INVENTORY_SECONDS)
        bucket_seconds = min(settings.interval_seconds, _MAX_BUCKET_INVENTORY_SECONDS)
        check_seconds = min(bucket_seconds, INVENTORY_SECONDS)
        self._bucket = self._new_job(
            "bucket_census", "bucket_census_failed", self._check_bucket_if_due, check_seconds
        )
        self._bucket_inventory = BucketInventory(context, bucket_seconds, self._bucket.should_stop)
        self._jobs = [self._recheck, self._hashing]
        self._jobs += [self._inventory, self._pass] if LOCAL_BACKEND in context.backends else [self._pass]
        self._jobs += [self._bucket] if S3_BACKEND in context.backends else []

    def _new_job(self, name: str, event: str, work: Callable[[], Awaitable[None]], seconds: float) -> PeriodicJob:
        overdue_seconds = _PASS_OVERDUE_SECONDS if name == "scrub" else None
        is_shared = name == "bucket_census" or (name == "scrub" and self._context.is_diskless)
        return new_job(self._context, "scrub", name, event, work, seconds, overdue_seconds, is_shared)

    def _take_over(self, unresolved: Unresolved) -> None:
        """Check again what raised an alarm before the restart."""
        self._denied_id = self._denied_id or unresolved.denied_id
        if unresolved.inline_id is not None:
            self.inline.report([unresolved.inline_id])
            self._schedule.request()  # it finds the rest of the queue

    async def _remember_unresolved(self) -> None:
        await self._schedule.remember(Unresolved(self._denied_id, self.inline.lowest_pending_id))

    def startService(self) -> None:
        """Start the jobs."""
        Service.startService(self)
        self._tasks = TaskGroup()
        for job in self._jobs:
            job.start(immediately=job is not self._recheck)

    @returns_deferred
    async def stopService(self) -> None:
        """Stop the jobs and wait for work in progress."""
        if self.running:
            Service.stopService(self)
            stopped = [job.stop() for job in self._jobs]
            self._tasks.stop()
            await gatherResults(stopped)

    async def request_scrub(self) -> None:
        """Like :meth:`scrub_now`, but the request also reaches the next holder of the maintenance lease."""
        await store_request(self._context)
        self.scrub_now()

    def scrub_now(self) -> None:
        """Schedule an inventory and a pass, in addition to the periodic ones."""
        self._schedule.request()
        self._bucket_inventory.request()
        for job in self._jobs:
            job.trigger()

    def on_bucket_available(self) -> None:
        """Schedule the inventory of the bucket, which was unreachable at startup."""
        self._bucket.trigger()

    def inventory_soon(self) -> None:
        """Schedule the inventories, because the store has gone back in time."""
        self._inventory.trigger()
        self._bucket_inventory.request()
        self._bucket.trigger()

    def hash_soon(self) -> None:
        """Schedule :meth:`hash_files`, because this node has written a file without a SHA-256."""
        self._hashing.trigger()

    async def hash_files(self) -> None:
        """Compute the requested SHA-256 digests."""
        await self._tasks.run(hash_files(self._context, self._pace_hashing))

    async def _pace_hashing(self, size: int) -> None:
        self._hashing.should_stop()  # it counts as progress; a stop cancels the task
        await self._pace(size)

    async def check_disk(self) -> None:
        """Take an inventory of this node's disk."""
        context = self._context
        try:
            count = await take_inventory(context, LocalPlacement(self._own_id), self._inventory.should_stop)
        except ReadDenied:
            self._is_listing_denied = True
            raise
        self._is_listing_denied = False
        if count:
            context.metrics.error("repair", "shards_missing")
            _log.error(
                "{count} copies or shards are missing or damaged on this node's disk; they will be rebuilt where "
                "possible",
                event="shards_missing",
                count=count,
            )
        if self.running and not self.is_checked:
            self.is_checked = True
            self.on_checked()

    async def check_bucket(self) -> None:
        """Take an inventory of the bucket, if this node is responsible for it."""
        if await self._minds_bucket():
            await self._bucket_inventory.run()

    async def _check_bucket_if_due(self) -> None:
        if not await self._bucket_inventory.is_due():
            raise RunSkipped
        await self.check_bucket()

    async def _minds_bucket(self) -> bool:
        if S3_BACKEND not in self._context.backends:
            return False
        live = [node.id for node in (await read_cluster(self._context)).nodes.values() if node.has_heartbeat]
        return is_responsible(self._context, BUCKET, live)

    async def _minds_inline(self) -> bool:
        """Return whether a pass includes inline content. A disk's schedule does not follow the lease."""
        if self._context.settings.has_metadata_replica or self._context.is_diskless:
            return True
        cluster = await read_cluster(self._context)
        disks = {self._own_id, *cluster.topology.zones}
        live = [node.id for node in cluster.nodes.values() if node.has_heartbeat and node.id in disks]
        return responsible_node("inline", live) == self._own_id

    async def verify_disk(self) -> None:
        """Run or resume a pass over the local blobs, and any inline content that it is responsible for."""
        context = self._context
        if (after := await self._schedule.resume()) is None:
            raise RunSkipped
        _log.info("{verb} a scrub pass", event="scrub_started", verb="resuming" if after else "starting")
        node = None if await self._minds_inline() else self._own_id
        while page := await context.metadata.list_blobs(after, PASS_PAGE_SIZE, node):
            needs_lookups = await self._has_marks_or_shards()
            for batch in self._batches(page):
                await self._tasks.run(self._verify_batch(batch, needs_lookups))
                if self._pass.should_stop():
                    return
            after = page[-1][0].id
        await self._schedule.advance(None)
        _log.info("the scrub pass has finished; 'callfs status' shows any damage", event="scrub_finished")

    async def _has_marks_or_shards(self) -> bool:
        """Return whether an intact blob on this disk may have a mark to clear or a label to update."""
        context, own_id = self._context, self._own_id
        groups = parse_groups(await context.metadata.record_groups(INDEX_PREFIX), [own_id])
        layouts = [each.layout for each in groups]
        return any(own_id in each.damaged or (own_id in each.intact and each.form != COPIES) for each in layouts)

    def _batches(self, page: Sequence[tuple[BlobRef, str]]) -> Iterator[_Batch]:
        """Split a page into batches. A large blob ends its batch."""
        batch = _Batch()
        for piece, path in page:
            batch.last_id = piece.id
            if path and piece.placement == self._here and piece.size > CHUNK_BYTES:
                batch.large = piece
            elif path and piece.placement == self._here:
                batch.small.append(piece)
                batch.bytes += piece.size
            elif path and piece.placement == INLINE:
                batch.inline.append(piece)
                batch.bytes += _ROW_BYTES + piece.size
            else:
                batch.bytes += _ROW_BYTES
            if batch.large or len(batch.small) == _BATCH_BLOBS or batch.bytes >= _BATCH_BYTES:
                yield batch
                batch = _Batch()
        if batch.last_id:
            yield batch

    async def _verify_batch(self, batch: _Batch, needs_lookups: bool) -> None:
        context = self._context
        if batch.small:
            intact, suspect = await check_small_blobs(context.backends[LOCAL_BACKEND], context.jobs, batch.small)
            if len(intact) + len(suspect) < len(batch.small):
                await self._require_disk()  # the missing ones are left to the inventory
            work: list[Coroutine[Any, Any, object]] = [self._record(each, True) for each in intact if needs_lookups]
            work += map(self._verify, suspect)  # a second read tells damage from an outage
            await gather_all([Deferred.fromCoroutine(each) for each in work])
        await self.inline.verify(batch.inline)
        if batch.large is not None:
            await self._verify(batch.large, self._pace)
        await self._remember_unresolved()
        await self._schedule.advance(batch.last_id)
        await self._pace(batch.bytes)

    async def _pace(self, size: int) -> None:
        """Wait for as long as reading this much may take. The jobs wait in turn, so they share the rate."""
        async with self._pacing:
            await deferLater(self._context.clock, size / self._settings.rate_bytes)

    async def _verify(self, piece: BlobRef, pace: Callable[[int], Awaitable[None]] | None = None) -> bool:
        """Read a copy or shard in full, update its mark, and return whether it is intact."""
        context, is_local = self._context, isinstance(piece.placement, LocalPlacement)
        is_missing = False
        try:
            is_intact = await verify_blob(context.backends[backend_of(piece.placement)], context.jobs, piece, pace)
        except BlobMissing:
            is_intact, is_missing = False, True
        except PeerUnavailable as error:
            if not is_local or isinstance(error, OutOfResources):
                raise
            if isinstance(error, ReadDenied):
                self._denied_id = piece.id
            is_intact = False
        if not is_intact and is_local:
            await self._require_disk()
        await self._record(piece, is_intact, is_missing)
        return is_intact

    async def _require_disk(self) -> None:
        if not await self._context.has_disk():
            raise PeerUnavailable("the data directory is missing; check that its disk is mounted")

    async def _record(self, piece: BlobRef, is_intact: bool, is_missing: bool = False) -> None:
        context = self._context
        inode = await context.metadata.get_by_blob(piece.id)
        if inode is None or inode.blob is None:
            return
        if is_intact:
            await mark(context, inode, intact=[piece.id])
            await label_shards(context, inode, only=(piece.id,))
        elif piece.id not in damaged_ids(inode):
            await mark(context, inode, [piece.id])
            await self._report(inode, piece, is_missing)

    async def _report(self, inode: Inode, piece: BlobRef, is_missing: bool) -> None:
        assert inode.blob is not None
        path = await display_path(self._context.metadata, inode.path)
        if not is_missing:
            log_corrupt(self._context.metrics, path, piece)
        if Layout.of(inode.blob, {*damaged_ids(inode), piece.id}).tolerance(str) == UNREADABLE:
            _log.critical(
                "{path} is damaged and has no intact copy, so it was left unchanged. Restore it from a backup "
                "with 'callfs repair'",
                event="blob_damaged",
                path=path,
                blob_id=piece.id,
            )

    async def recheck_marks(self) -> None:
        """Verify a page of the marked pieces of lost files. Also repeat a first inventory that has failed."""
        context = self._context
        await self.inline.retry(self._recheck.should_stop)
        if context.relies_on_holder:
            raise HandledByAnotherNode
        if (not self.is_checked or self._is_listing_denied) and not self._inventory.is_busy:
            self._inventory.trigger()
        cluster, cursors = await read_cluster(context.recent), {}
        # A marked inline file has no pieces at all.
        all_groups = await read_groups(context.recent, cluster)
        groups = [each for each in all_groups if each.layout.damaged or not each.layout.intact]
        own = {self._own_id, BUCKET} if groups and await self._minds_bucket() else {self._own_id}
        for group in groups:
            layout = group.layout
            is_elsewhere = bool(layout.damaged) and own.isdisjoint(layout.damaged)
            if is_elsewhere or layout.tolerance(str, cluster.down(layout.intact)) != UNREADABLE:
                continue
            start, end = prefix_range(group.prefix)
            rows = await context.metadata.records(self._recheck_cursors.get(group.prefix, start), end, PAGE_SIZE)
            for key, _ in rows:
                if self._recheck.should_stop():
                    return
                await self._recheck_file(key.removeprefix(group.prefix), own)
            if len(rows) == PAGE_SIZE:
                cursors[group.prefix] = rows[-1][0] + SEPARATOR
        self._recheck_cursors = cursors
        await self._recheck_denied()
        await self._remember_unresolved()

    async def _recheck_denied(self) -> None:
        """Keep an alarm up while the last blob that the daemon was not allowed to read is needed and unreadable."""
        context, is_denied = self._context, False
        if self._denied_id is not None and await context.metadata.get_by_blob(self._denied_id) is not None:
            try:
                (await context.backends[LOCAL_BACKEND].open(self._denied_id)).close()
            except (BlobMissing, PeerUnavailable) as error:
                is_denied = isinstance(error, ReadDenied)
        if not is_denied:
            self._denied_id = None
        context.alarms.set("content_denied", _DENIED if is_denied or self._is_listing_denied else None)

    async def _recheck_file(self, inode_id: str, own: set[str]) -> None:
        context = self._context
        inode = await context.metadata.get_by_id(inode_id)
        if inode is not None and is_lost(inode) and (successor := await find_successor(context, inode)):
            with suppress(CallFSError, Unreadable):  # the next run tries again
                await self._tasks.run(heal_from(context, inode, successor))
                return
        if inode is not None and inode.blob is not None and inode.blob.placement == INLINE:
            await self.inline.recheck(inode.blob)
        for piece in () if inode is None or inode.blob is None else inode.blob.stored_blobs():
            if inode is None or piece.id not in damaged_ids(inode) or location_of(piece) not in own:
                continue
            try:
                stat = await context.backends[backend_of(piece.placement)].stat(piece.id)
            except ReadDenied:
                self._denied_id = piece.id
                continue
            except BlobMissing, DiskReadFailed:
                continue
            if stat.size != piece.size or self._still_damaged.get(piece.id) == stat:
                continue
            if await self._tasks.run(self._verify(piece)) or self._denied_id == piece.id:
                continue  # new permissions would not change the size or the time
            if len(self._still_damaged) < _MAX_REMEMBERED:
                self._still_damaged[piece.id] = stat
