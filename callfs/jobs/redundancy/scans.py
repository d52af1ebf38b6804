"""On-demand scans of all files for missing replicas and shards, which page through the tree and the history."""

from collections.abc import AsyncIterator, Collection
from contextlib import suppress
from dataclasses import dataclass

from callfs.backends.interfaces import BlobMissing
from callfs.errors import CallFSError, Conflict
from callfs.jobs.redundancy.walker import update_goals
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import ROOT_INODE_ID, ErasurePlacement, Inode, Shard
from callfs.paths import ELLIPSIS
from callfs.runtime.deferreds import MAX_CONCURRENT, returns_deferred
from callfs.runtime.in_flight import filter_in_order
from callfs.storage.context import StorageContext
from callfs.storage.display import display_path
from callfs.storage.marks import mark
from callfs.storage.placement.rules import lacks_replica
from callfs.storage.tree_walk import with_deep_descendants


@dataclass(frozen=True)
class ReplicaScan:
    """
    The result of scanning one page of all files for the replica that ``ha.replica_backend`` asks for.

    :param files: the number of files scanned.
    :param lacking: the number of files that lack the replica.
    :param queued: the number of those that the reconciler will now replicate.
    :param after: the cursor for the next page, or ``None`` on the last page.
    """

    files: int
    lacking: int
    queued: int
    after: str | None


async def scan_replicas(
    context: StorageContext, after: str = "", limit: int = 1000, queue: bool = False
) -> ReplicaScan:
    """
    Scan one page of all files for missing replicas. For administrators only.

    :param after: the cursor returned by the previous page.
    :param queue: whether to add the replica to the goals of the files that lack it.
    :raises callfs.errors.MetadataUnavailable: the metadata store is unavailable.
    """
    inodes, end = await _read_page(context, after, limit)
    backend = context.settings.replica_backend
    files = lacking = queued = 0
    async for inode in inodes:
        files += inode.blob is not None
        if inode.blob is None or backend is None or not lacks_replica(inode.blob, backend, damaged_ids(inode)):
            continue
        lacking += 1
        if queue:
            queued += await _add_replica(context, inode, backend)
    return ReplicaScan(files, lacking, queued, end)


async def _read_page(context: StorageContext, after: str, limit: int) -> tuple[AsyncIterator[Inode], str | None]:
    """Return a page of all inodes, including the retained ones, and the cursor for the next page."""
    page = await context.metadata.walk_below(ROOT_INODE_ID, after and ELLIPSIS + after, limit)
    end = page[-1].path.removeprefix(ELLIPSIS) if len(page) == limit else None
    return with_deep_descendants(context.metadata, page, top=""), end


async def _add_replica(context: StorageContext, inode: Inode | None, backend: str) -> bool:
    while inode is not None:
        with suppress(Conflict):
            await update_goals(context, [inode], backend)
            return True
        inode = await context.metadata.get_by_id(inode.id)
    return False


@dataclass(frozen=True)
class ShardScan:
    """
    The result of scanning one page of all files for missing shards.

    :param files: the number of files scanned.
    :param coded: the number of erasure-coded files among them.
    :param damaged: the number of erasure-coded files with missing or damaged shards.
    :param away: the number of undamaged files that have shards on unavailable nodes.
    :param lost: the paths of the files that are lost because too few shards remain.
    :param queued: the number of damaged files that the reconciler will now repair.
    :param after: the cursor for the next page, or ``None`` on the last page.
    """

    files: int
    coded: int
    damaged: int
    away: int
    lost: tuple[str, ...]
    queued: int
    after: str | None


async def scan_shards(context: StorageContext, after: str = "", limit: int = 200, queue: bool = False) -> ShardScan:
    """
    Scan one page of all files and check their shards on the nodes that hold them. For administrators only.

    :param after: the cursor returned by the previous page.
    :param queue: whether to queue repairs of the missing shards.
    :raises callfs.errors.MetadataUnavailable: the metadata store is unavailable.
    """
    inodes, end = await _read_page(context, after, limit)
    files = coded = damaged = unavailable = queued = 0
    lost: list[str] = []
    async for inode in inodes:
        files += inode.blob is not None
        if not _is_coded(inode):
            continue
        coded += 1
        status = await _check_file(context, inode)
        if status.missing:
            damaged += 1
            if status.is_lost:
                lost.append(await display_path(context.metadata, inode.path))
            elif queue:
                await mark(context, status.inode, status.bad_ids)
                queued += 1
        elif status.has_unreachable:
            unavailable += 1
    return ShardScan(files, coded, damaged, unavailable, tuple(lost), queued, end)


@dataclass(frozen=True)
class _ShardStatus:
    """
    The state of one file's shards.

    :param bad_ids: the IDs of the shards that are missing from their backend or have the wrong size.
    :param missing: the total number of shards that the file lacks.
    """

    inode: Inode
    bad_ids: Collection[str] = ()
    missing: int = 0
    is_lost: bool = False
    has_unreachable: bool = False


async def _check_file(context: StorageContext, inode: Inode) -> _ShardStatus:
    """
    Check a file's shards.

    If the file is replaced or repaired concurrently, check it again. A repair rebuilds only the shards that were
    reported to it, and the file may lack others.
    """
    current: Inode | None = inode
    while current is not None and _is_coded(current):
        inode = current
        blob = inode.blob
        assert blob is not None
        assert isinstance(blob.placement, ErasurePlacement)
        bad_ids, unreachable = await _probe_shards(context, blob.shards)
        missing = blob.placement.total_shards - len(blob.shards) + len(bad_ids | damaged_ids(inode))
        if not missing:
            return _ShardStatus(inode, has_unreachable=bool(unreachable))
        current = await context.metadata.get_by_id(inode.id)
        if current is not None and current.blob == blob:
            return _ShardStatus(inode, bad_ids, missing, is_lost=missing > blob.placement.parity_shards)
    return _ShardStatus(inode)


def _is_coded(inode: Inode) -> bool:
    return inode.blob is not None and isinstance(inode.blob.placement, ErasurePlacement)


async def _probe_shards(context: StorageContext, shards: tuple[Shard, ...]) -> tuple[set[str], set[str]]:
    """Return the IDs of the shards that are missing or have the wrong size, and of those that are unreachable."""
    bad_ids: set[str] = set()
    unreachable: set[str] = set()

    @returns_deferred
    async def probe(shard: Shard) -> bool:
        try:
            blobs = await context.backend_at(shard.placement)
            if (await blobs.stat(shard.id)).size != shard.size:
                bad_ids.add(shard.id)
        except BlobMissing:
            bad_ids.add(shard.id)
        except CallFSError:
            unreachable.add(shard.id)
        return True

    await filter_in_order(shards, probe, MAX_CONCURRENT)
    return bad_ids, unreachable
