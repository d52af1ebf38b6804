"""Reading and writing of erasure-coded content. Shards are blobs, and chunk checksums are in the metadata store."""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial

import msgspec
from twisted.logger import Logger

from callfs.backends.interfaces import BlobMissing, Hasher, IBlobReader, IStagedBlob
from callfs.backends.shared_digest import SharedDigest
from callfs.errors import (
    CallFSError,
    Conflict,
    InsufficientShards,
    InsufficientStorage,
    PayloadTooLarge,
)
from callfs.metadata.storage.layout import location_of, placement_at
from callfs.model import BlobPlacement, BlobRef, ErasurePlacement, Inode, Principal, S3Placement, Shard
from callfs.runtime import requesters
from callfs.runtime.deferreds import returns_deferred, with_timeout
from callfs.runtime.quantities import size_text
from callfs.storage.context import StorageContext, do_nothing
from callfs.storage.erasure.interfaces import CodedBlob
from callfs.storage.erasure.reader import (
    HEDGE_DELAY_SECONDS,
    S3_HEDGE_DELAY_SECONDS,
    CodedContent,
    CodedReader,
    ShardAccess,
)
from callfs.storage.erasure.stripes import Stripes
from callfs.storage.marks import report_damaged
from callfs.storage.placement.cluster import ShardTargets
from callfs.storage.placement.shards import spread
from callfs.storage.reopening import Reopening
from callfs.storage.shards.rebuild import rebuild
from callfs.storage.shards.shard_storage import BackendShardStorage
from callfs.storage.shards.staged_shards import StagedShards
from callfs.storage.shards.upload import CodedUpload
from callfs.storage.upload_slots import NoUploadSlot

_log = Logger()


@returns_deferred
async def begin_coded(
    context: StorageContext,
    blob_id: str,
    placement: ErasurePlacement,
    declared_size: int | None,
    targets: ShardTargets,
    hashers: Sequence[Hasher] = (),
    sha256: SharedDigest | None = None,
) -> IStagedBlob:
    """
    Stage erasure-coded content. Committing it returns a :class:`callfs.storage.erasure.interfaces.CodedBlob`.

    :raises callfs.errors.PayloadTooLarge: the declared size exceeds the maximum for this shard layout.
    :raises callfs.errors.CallFSError: as for :meth:`callfs.storage.shards.staged_shards.StagedShards.stage`.
    """
    if declared_size is not None and declared_size > placement.max_size:
        raise PayloadTooLarge(f"the maximum file size for this shard layout is {size_text(placement.max_size)}")
    placements = [placement_at(location) for location in targets.locations]
    release_slot = await _acquire_s3_slot(context) if S3Placement() in placements else do_nothing
    shard_size = None if declared_size is None else Stripes(placement, declared_size).shard_size
    staged = StagedShards(
        BackendShardStorage(context), placement.data_shards, context, targets.topology, targets.failures
    )
    try:
        await staged.stage(range(placement.total_shards), placements, declared_size=shard_size)
    except BaseException:
        release_slot()
        raise

    @returns_deferred
    async def ensure_min_shards(coded: CodedBlob) -> CodedBlob:
        return await _ensure_min_shards(context, placement, coded, targets, set(staged.failed_placements))

    return CodedUpload(placement, staged, context.jobs, hashers, ensure_min_shards, release_slot, sha256)


async def _acquire_s3_slot(context: StorageContext) -> Callable[[], None]:
    """
    Wait for a slot to upload shards to S3, which bounds memory use, and return a function that releases it.

    :raises NoUploadSlot: no slot became free in time.
    """
    acquiring = context.s3_upload_slots.acquire(requesters.current_client(Principal("")))
    acquiring = with_timeout(acquiring, context.settings.file_op_timeout_seconds, context.clock, NoUploadSlot)
    return await requesters.queued(acquiring, requesters.current())


async def _ensure_min_shards(
    context: StorageContext,
    placement: ErasurePlacement,
    coded: CodedBlob,
    targets: ShardTargets,
    failed: set[BlobPlacement],
) -> CodedBlob:
    """
    Rebuild the shards lost during an upload if too few are durable. If that fails, delete all shards.

    :raises callfs.errors.InsufficientShards: too few nodes are available.
    :raises callfs.errors.InsufficientStorage: there is not enough free space.
    """
    min_shards = context.settings.erasure.min_shards(placement)
    if len(coded.shards) >= min_shards:
        return coded
    storage = BackendShardStorage(context)
    access = ShardAccess(storage=storage, jobs=context.jobs, clock=context.clock)
    content = CodedContent(placement=placement, size=coded.size, shards=coded.shards, checksums=coded.checksums)
    shards = coded.shards
    try:
        while len(shards) < min_shards:
            usable = [location for location in targets.locations if placement_at(location) not in failed]
            if not usable:
                raise InsufficientShards("too few nodes are currently available to store the file's shards")
            missing = sorted({*range(placement.total_shards)} - {shard.index for shard in shards})
            chosen = spread(len(missing), usable, map(location_of, shards), targets.topology.zone_of)
            staged = StagedShards(storage, 1, context)
            try:
                shards += await rebuild(
                    access, content, dict(zip(missing, map(placement_at, chosen), strict=True)), staged
                )
            except InsufficientShards, InsufficientStorage:
                if len(staged.failed_placements) in (0, len(usable)):
                    raise
            failed.update(staged.failed_placements)
    except Exception:
        for shard in shards:
            await storage.delete(shard)
        raise
    return msgspec.structs.replace(coded, shards=tuple(sorted(shards, key=lambda shard: shard.index)))


async def rebuild_shards(
    context: StorageContext, inode: Inode, targets: Mapping[int, str], failures: dict[str, CallFSError]
) -> tuple[Shard, ...]:
    """
    Rebuild shards of a file in all of the given locations, or in none.

    See :func:`callfs.storage.shards.rebuild.rebuild`.

    :param failures: receives the error of each location that failed.
    :raises callfs.errors.Conflict: the file's content has been replaced.
    """
    blob = inode.blob
    assert blob is not None
    assert isinstance(blob.placement, ErasurePlacement)
    checksums = await context.metadata.get_content(blob.id) if blob.size else b""
    if checksums is None:
        raise Conflict(f"{inode.path} was overwritten during its repair")
    storage = BackendShardStorage(context)
    access = ShardAccess(
        storage=storage,
        jobs=context.jobs,
        clock=context.clock,
        on_damaged=partial(_report_damaged, context, inode.path),
        on_corrupt=partial(context.metrics.error, "engine", "blob_checksum_mismatch"),
    )
    content = CodedContent(placement=blob.placement, size=blob.size, shards=blob.shards, checksums=checksums)
    staged = StagedShards(storage, 1, context, failures=failures)
    return await rebuild(access, content, {index: placement_at(each) for index, each in targets.items()}, staged)


def _report_damaged(context: StorageContext, path: str, shards: Collection[Shard]) -> None:
    if shard_ids := report_damaged(context, [shard.id for shard in shards]):
        context.metrics.error("engine", "shard_damaged")
        _log.warn(
            "shards of {path} are missing or damaged: {blob_ids}; reading from the remaining shards",
            event="shard_damaged",
            path=path,
            blob_ids=shard_ids,
        )


@returns_deferred
async def open_coded(
    context: StorageContext,
    path: str,
    blob: BlobRef,
    checksums: bytes | None = None,
) -> IBlobReader:
    """
    Open erasure-coded content. The shards themselves are opened by the first read.

    :param path: the file's path, for logging.
    :param checksums: the chunk checksums of unpublished content. By default they are read from the metadata store.
    :raises callfs.backends.interfaces.BlobMissing: the file's content has since been replaced.
    """
    placement = blob.placement
    assert isinstance(placement, ErasurePlacement)
    chunk_checksums = checksums or (await context.metadata.get_content(blob.id) if blob.size else b"")
    if chunk_checksums is None:
        raise BlobMissing(blob.id)

    @returns_deferred
    async def look_up() -> Sequence[Shard] | None:
        # Look up by blob ID, because the file may have been renamed.
        inode = await context.metadata.get_by_blob(blob.id)
        return None if inode is None or inode.blob is None else inode.blob.shards

    def on_lost() -> None:
        context.metrics.error("engine", "blob_missing")
        _log.critical(
            "the content of {path} is lost: too many shards are missing. Restore the file from a backup, or "
            "remove it",
            event="blob_missing",
            path=path,
            blob_id=blob.id,
        )

    access = ShardAccess(
        storage=BackendShardStorage(context),
        jobs=context.jobs,
        clock=context.clock,
        on_damaged=partial(_report_damaged, context, path),
        on_corrupt=partial(context.metrics.error, "engine", "blob_checksum_mismatch"),
        on_lost=on_lost,
        look_up=look_up,
        hedge_delay_seconds=S3_HEDGE_DELAY_SECONDS
        if any(isinstance(shard.placement, S3Placement) for shard in blob.shards)
        else HEDGE_DELAY_SECONDS,
    )
    content = CodedContent(placement=placement, size=blob.size, shards=blob.shards, checksums=chunk_checksums)
    return CodedReader(access, content, Reopening(context, blob).is_safe)
