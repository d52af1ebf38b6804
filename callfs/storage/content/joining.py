"""Joining of blobs inside the bucket, and verification of the blobs that the bucket has produced."""

from collections.abc import Callable, Collection, Sequence
from contextlib import closing

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from callfs.backends.crc_hasher import hasher_for
from callfs.backends.interfaces import BlobMissing, IJoiningBackend
from callfs.backends.sidecars import BlobHasher
from callfs.ids import key_number
from callfs.metadata.storage.layout import BUCKET
from callfs.model import INLINE, BlobRef, ByteRange, S3Placement
from callfs.storage.content.copy_blob import copy_blob, iter_chunks
from callfs.storage.content.read import Unreadable
from callfs.storage.context import StorageContext
from callfs.storage.discard import discard
from callfs.storage.sidecar_builds import store_sidecar

MIN_JOINED_BYTES = 5 * 1024 * 1024
"""S3's minimum size for every part but the last."""

_Update = Callable[[bytes], None]

_log = Logger()


def may_join(context: StorageContext, parts: Sequence[BlobRef]) -> bool:
    """Return whether the bucket could join these blobs. The last one may be inline. Small content is streamed."""
    if not parts or not IJoiningBackend.providedBy(context.own_backend(S3Placement())):
        return False
    if any(part.size < MIN_JOINED_BYTES for part in (parts[0], *parts[:-1])):
        return False
    return all(part.placement == INLINE or _plaintext_in_bucket(part) for part in parts)


async def join_in_bucket(
    context: StorageContext, parts: Sequence[BlobRef], locations: Collection[str]
) -> BlobRef | None:
    """
    Let the bucket join blobs that pass :func:`may_join`, and verify the result. This must not be cancelled.

    :param locations: the locations in which the new blob may be.
    :return: the blob, which the caller must publish or discard, or ``None`` if the content must be streamed.
        Streaming also reports a damaged part, and reads its other copies.
    """
    blob_id = await context.new_blob_id(S3Placement())
    if BUCKET not in locations or key_number(blob_id):
        return None
    if parts[-1].placement != INLINE:
        return await _join(context, parts, blob_id)
    try:
        # This runs as its own task, because it would otherwise change the label of the joined blob.
        last = await Deferred.fromCoroutine(copy_blob(context, None, parts[-1], S3Placement()))
    except Unreadable:
        return None
    try:
        return await _join(context, [*parts[:-1], last.blob], blob_id)
    finally:
        await discard(context, last.blob)


async def _join(context: StorageContext, parts: Sequence[BlobRef], blob_id: str) -> BlobRef | None:
    bucket, hasher = await context.backend_at(S3Placement()), BlobHasher()
    sources = [(copy.id, copy.size) for part in parts if (copy := _plaintext_in_bucket(part))]
    if len(sources) < len(parts) or not await IJoiningBackend(bucket).join(sources, blob_id):
        return None
    unverified = BlobRef(blob_id, sum(part.size for part in parts), b"", S3Placement())
    if not await verify_or_discard(context, unverified, parts, hasher.update):
        return None
    blob = BlobRef(blob_id, hasher.size, hasher.digest(), S3Placement())
    await store_sidecar(bucket, blob, hasher.sidecar())
    return blob


def _plaintext_in_bucket(blob: BlobRef) -> BlobRef | None:
    copies = (copy for copy in blob.copies() if isinstance(copy.placement, S3Placement))
    return next((copy for copy in copies if not key_number(copy.id)), None)


async def verify_or_discard(
    context: StorageContext, blob: BlobRef, parts: Sequence[BlobRef], update: _Update
) -> bool:
    """
    Read an unpublished blob once, and return whether it consists of ``parts``. Otherwise, or on failure, delete it.

    :param update: called in a thread with each chunk of the content.
    """
    try:
        is_intact = await _consists_of(context, blob, parts, update)
    except BlobMissing:
        is_intact = False
    except Exception:
        await discard(context, blob)
        raise
    if not is_intact:
        _log.warn(
            "the server-side copy {blob_id} has the wrong content, so this node reads its sources",
            event="copy_discarded",
            blob_id=blob.id,
        )
        await discard(context, blob)
    return is_intact


async def _consists_of(context: StorageContext, blob: BlobRef, parts: Sequence[BlobRef], update: _Update) -> bool:
    backend, start = await context.backend_at(blob.placement), 0
    with closing(await backend.open(blob.id)) as reader:
        if reader.size != blob.size:
            return False
        for part in parts:
            hasher = hasher_for(part.sha256)
            async for chunk in iter_chunks(reader, ByteRange(start, start + part.size)):
                hashing: Deferred[None] = context.jobs.run(_update_all, (hasher.update, update), chunk)
                await hashing
            if hasher.digest() != part.sha256:
                return False
            start += part.size
    return True


def _update_all(updates: Sequence[_Update], chunk: bytes) -> None:
    for update in updates:
        update(chunk)
