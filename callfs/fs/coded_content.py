"""Reading and writing of erasure-coded content. Shards are blobs, and chunk checksums are in the metadata store."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

import msgspec
from twisted.logger import Logger

from callfs.backends.interfaces import BlobMissing, Hasher, IBlobReader, IStagedBlob
from callfs.errors import CallFSError, InsufficientShards, PayloadTooLarge, ServiceUnavailable
from callfs.fs.context import StorageContext, do_nothing
from callfs.fs.erasure.interfaces import CodedBlob
from callfs.fs.erasure.reader import PATIENCE_SECONDS, S3_PATIENCE_SECONDS, CodedContent, CodedReader, ShardAccess
from callfs.fs.erasure.rebuild import rebuild
from callfs.fs.erasure.staged_shards import StagedShards
from callfs.fs.erasure.stripes import Stripes, longest_content
from callfs.fs.erasure.upload import CodedUpload
from callfs.fs.maintenance.repair_orders import order_repair
from callfs.fs.shard_places import ShardPlaces, places_for_shards
from callfs.model import BlobRef, ErasurePlacement, S3Placement, Shard
from callfs.runtime.deferreds import returns_deferred, with_timeout

_log = Logger()


@returns_deferred
async def begin_coded(
    context: StorageContext,
    blob_id: str,
    placement: ErasurePlacement,
    declared_size: int | None,
    hashers: Sequence[Hasher] = (),
    instances: Sequence[str] = (),
) -> IStagedBlob:
    """
    Stage erasure-coded content. Committing it returns a :class:`callfs.fs.erasure.interfaces.CodedBlob`.

    :param instances: the nodes that may hold shards. If empty, any node may.
    :raises callfs.errors.PayloadTooLarge: the declared size exceeds the maximum for this shard layout.
    :raises callfs.errors.CallFSError: as for :func:`callfs.fs.shard_storage.shard_placements` and
        :meth:`callfs.fs.erasure.staged_shards.StagedShards.stage`.
    """
    if declared_size is not None and declared_size > longest_content(placement):
        raise PayloadTooLarge(f"the maximum file size for this shard layout is {longest_content(placement)} bytes")
    places = await places_for_shards(context, blob_id, instances)
    ended = await _s3_turn(context) if S3Placement() in places else do_nothing
    shard_size = None if declared_size is None else Stripes(placement, declared_size).shard_size
    staged = StagedShards(ShardPlaces(context), placement.data_shards)
    try:
        await staged.stage(range(placement.total_shards), places, declared_size=shard_size)
    except BaseException:
        ended()
        raise

    @returns_deferred
    async def make_whole(coded: CodedBlob) -> CodedBlob:
        return await _made_whole(context, blob_id, placement, coded, instances)

    return CodedUpload(placement, staged, context.jobs, hashers, make_whole, ended)


async def _s3_turn(context: StorageContext) -> Callable[[], None]:
    """
    Wait for a slot to upload shards to S3, which bounds memory use, and return a function that releases it.

    :raises callfs.errors.ServiceUnavailable: no slot became free in time.
    """
    await with_timeout(
        context.s3_codings.acquire(),
        context.settings.file_op_timeout_seconds,
        context.clock,
        lambda: ServiceUnavailable("too many erasure-coded uploads to S3 are in progress; retry later"),
    )
    return context.s3_codings.release


async def _made_whole(
    context: StorageContext,
    blob_id: str,
    placement: ErasurePlacement,
    coded: CodedBlob,
    instances: Sequence[str],
) -> CodedBlob:
    """
    Rebuild the shards lost during an upload if too few are durable. If that fails, delete all shards.

    :raises callfs.errors.InsufficientShards: too few nodes are available.
    :raises callfs.errors.InsufficientStorage: there is not enough free space.
    """
    least = context.settings.erasure.least_shards(placement)
    if len(coded.shards) >= least:
        return coded
    there = {shard.index for shard in coded.shards}
    missing = [index for index in range(placement.total_shards) if index not in there]
    storage = ShardPlaces(context)
    access = ShardAccess(storage=storage, jobs=context.jobs, clock=context.clock)
    content = CodedContent(placement=placement, size=coded.size, shards=coded.shards, checksums=coded.checksums)
    shards = coded.shards
    try:
        places = await places_for_shards(context, blob_id, instances)
        made = await rebuild(access, content, missing, places)
        shards = tuple(sorted((*coded.shards, *made), key=lambda shard: shard.index))
        if len(shards) < least:
            raise InsufficientShards("too few nodes are currently available to store the file's shards")
    except Exception:
        for shard in shards:
            await storage.delete(shard)
        raise
    return msgspec.structs.replace(coded, shards=shards)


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
    known = checksums or (await context.metadata.get_content(blob.id) if blob.size else b"")
    if known is None:
        raise BlobMissing(blob.id)

    @returns_deferred
    async def look_up() -> Sequence[Shard] | None:
        # Look up by blob ID, because the file may have been renamed.
        inode = await context.metadata.get_by_blob(blob.id)
        return None if inode is None or inode.blob is None else inode.blob.shards

    @returns_deferred
    async def order(shard_ids: Sequence[str]) -> None:
        # Failures can be ignored: a minute later, a reader reports the same damage again.
        with suppress(CallFSError):
            if (inode := await context.metadata.get_by_blob(blob.id)) is not None:
                await order_repair(context, inode, shard_ids)

    def damaged(shards: Collection[Shard]) -> None:
        shard_ids = context.damage_reports.new([shard.id for shard in shards], context.clock.seconds())
        if not shard_ids:
            return
        context.metrics.error("engine", "shard_damaged")
        _log.warn(
            "shards of {path} are missing or damaged: {blob_ids}; reading from the remaining shards",
            event="shard_damaged",
            path=path,
            blob_ids=shard_ids,
        )
        context.background.shield(order(shard_ids))

    def lost() -> None:
        context.metrics.error("engine", "blob_missing")
        _log.critical(
            "the content of {path} is lost: too many shards are missing. Restore the file from a backup, or "
            "remove it",
            event="blob_missing",
            path=path,
            blob_id=blob.id,
        )

    access = ShardAccess(
        storage=ShardPlaces(context),
        jobs=context.jobs,
        clock=context.clock,
        damaged=damaged,
        lost=lost,
        look_up=look_up,
        patience_seconds=S3_PATIENCE_SECONDS
        if any(isinstance(shard.placement, S3Placement) for shard in blob.shards)
        else PATIENCE_SECONDS,
    )
    content = CodedContent(placement=placement, size=blob.size, shards=blob.shards, checksums=known)
    return CodedReader(access, content)
