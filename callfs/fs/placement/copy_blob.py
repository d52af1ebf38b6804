"""Copying of blobs between locations. A copy is streamed and verified, and is either durable or discarded."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator, Iterable, Sequence

import msgspec
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from callfs.backends.interfaces import BlobMissing, CommittedBlob, Hasher, IBlobReader, IPartialUpload, IStagedBlob
from callfs.errors import PeerUnavailable
from callfs.fs.content.read import AllCopiesMissing, Unreadable, open_copy, readable_copies
from callfs.fs.context import StorageContext
from callfs.fs.erasure.content import begin_coded, open_coded
from callfs.fs.erasure.interfaces import CodedBlob
from callfs.ids import new_blob_id
from callfs.model import BlobRef, ErasurePlacement, Placement
from callfs.runtime.deferreds import release_if_cancelled, returns_deferred, with_timeout
from callfs.runtime.failure_log import log_failed
from callfs.runtime.written_file import set_written_path
from callfs.telemetry.metrics import Metrics

_log = Logger()

CHUNK_BYTES = 1 << 20


async def iter_chunks(source: IBlobReader | IPartialUpload) -> AsyncGenerator[bytes, None]:
    """
    Yield the entire content of ``source`` in chunks.

    :raises callfs.errors.PeerUnavailable: the content is shorter than its size.
    """
    offset = 0
    while offset < source.size:
        chunk = await source.read(offset, CHUNK_BYTES)
        if not chunk:
            raise PeerUnavailable("the content ended unexpectedly")
        offset += len(chunk)
        yield chunk


class NewContent(msgspec.Struct, frozen=True):
    """
    Content that is durable but not yet published.

    :param checksums: the chunk checksums of erasure-coded content. The publishing command must include them.
    """

    blob: BlobRef
    checksums: bytes = b""

    @classmethod
    def committed(cls, blob_id: str, placement: Placement, result: CommittedBlob) -> NewContent:
        """Create an instance from the result of a commit."""
        if isinstance(result, CodedBlob):
            blob = BlobRef(blob_id, result.size, result.sha256, placement, shards=result.shards)
            return cls(blob, result.checksums)
        return cls(BlobRef(blob_id, result.size, result.sha256, placement))


class _BadSource(Exception):
    """The source copy is not fully readable or is corrupt. Another copy may be usable."""


async def copy_blob(
    context: StorageContext,
    path: str,
    blob: BlobRef,
    target: Placement,
    checksums: bytes = b"",
    written_at: int = 0,
) -> NewContent:
    """
    Copy a blob under a new ID and verify its digest. If one source copy fails, try the next.

    :param path: the file's path, for logging.
    :param checksums: the chunk checksums, if the source is unpublished erasure-coded content.
    :param written_at: for a relocation, the time at which the content was first written.
    :return: the durable copy, which the caller must publish or discard. Failure or cancellation leaves nothing
        behind.
    :raises callfs.fs.content.read.AllCopiesMissing: every copy is missing.
    :raises callfs.fs.content.read.Unreadable: no copy could be read.
    :raises callfs.errors.PeerUnavailable: the target is unreachable.
    :raises callfs.errors.InsufficientStorage: the target has too little free space.
    """
    set_written_path(None if isinstance(target, ErasurePlacement) else path, written_at)
    missing = 0
    for source in readable_copies(context, blob):
        try:
            reader = await _open_source(context, path, source, checksums)
        except _BadSource as bad:
            missing += isinstance(bad.__cause__, BlobMissing)
            continue
        try:
            return await _copy_from(context, path, reader, source, target)
        except _BadSource:
            continue
        finally:
            reader.close()
    raise AllCopiesMissing if missing == (len(blob.copies()) or 1) else Unreadable


async def is_intact(context: StorageContext, path: str, copy: BlobRef) -> bool:
    """Read one copy in full and return whether it matches its digest."""
    try:
        reader = await _open_source(context, path, copy)
    except _BadSource:
        return False
    try:
        hasher = hashlib.sha256()
        offset = 0
        while offset < reader.size:
            chunk = await _read_chunk(reader, offset)
            hasher.update(chunk)
            offset += len(chunk)
    except _BadSource:
        return False
    finally:
        reader.close()
    if hasher.digest() == copy.sha256:
        return True
    report_damage(context.metrics, path, copy)
    return False


async def discard(context: StorageContext, copy: BlobRef) -> None:
    """Delete a committed copy that will never be published. If that fails, the orphan sweep removes it."""
    try:
        await (await context.backend_at(copy.placement)).delete(copy.id)
    except Exception as error:
        context.metrics.error("engine", "discard_failed")
        text = "unpublished blob {blob_id} could not be deleted"
        log_failed(_log, text, error, event="discard_failed", blob_id=copy.id)


async def _open_source(context: StorageContext, path: str, source: BlobRef, checksums: bytes = b"") -> IBlobReader:
    if checksums:
        return await open_coded(context, path, source, checksums)
    try:
        return await open_copy(context, path, source, context.settings.file_op_timeout_seconds)
    except (BlobMissing, PeerUnavailable) as error:
        raise _BadSource from error


async def _copy_from(
    context: StorageContext, path: str, reader: IBlobReader, source: BlobRef, target: Placement
) -> NewContent:
    blob_id = new_blob_id(context.now(), context.token_bytes)
    staged = await begin_blob(context, blob_id, target, source.size)
    try:
        offset = 0
        while offset < reader.size:
            chunk = await _read_chunk(reader, offset)
            await staged.write(chunk)
            offset += len(chunk)
    except Exception:
        await context.background.shield(staged.abort())
        raise
    context.failpoint("copy.complete")
    copy = await release_if_cancelled(
        context.background.shield(_commit(blob_id, target, staged)),
        lambda late: context.background.shield(discard_deferred(context, late.blob)),
    )
    if (copy.blob.size, copy.blob.sha256) == (source.size, source.sha256):
        return copy
    await context.background.shield(discard_deferred(context, copy.blob))
    report_damage(context.metrics, path, source)
    raise _BadSource


def begin_blob(
    context: StorageContext,
    blob_id: str,
    placement: Placement,
    declared_size: int | None,
    hashers: Sequence[Hasher] = (),
    instances: Sequence[str] = (),
) -> Deferred[IStagedBlob]:
    """
    Stage a blob in a location. If the caller is cancelled in the meantime, the staged blob is aborted.

    :param instances: the nodes that may hold shards of erasure-coded content. If empty, any node may.
    :raises callfs.errors.PeerUnavailable: the target node is not reachable within ``file_op_timeout``.
    :raises callfs.errors.InsufficientStorage: the target has too little free space.
    """
    if isinstance(placement, ErasurePlacement):
        staging = begin_coded(context, blob_id, placement, declared_size, hashers, instances)
        return release_if_cancelled(staging, lambda late: late.abort())
    own = context.own_backend(placement)
    if own is not None:
        return release_if_cancelled(own.stage(blob_id, declared_size, hashers), lambda late: late.abort())
    return with_timeout(
        release_if_cancelled(
            _begin_remote_blob(context, blob_id, placement, declared_size, hashers), lambda late: late.abort()
        ),
        context.settings.file_op_timeout_seconds,
        context.clock,
        lambda: PeerUnavailable("the target storage is not responding"),
    )


@returns_deferred
async def _begin_remote_blob(
    context: StorageContext,
    blob_id: str,
    placement: Placement,
    declared_size: int | None,
    hashers: Sequence[Hasher],
) -> IStagedBlob:
    return await (await context.backend_at(placement)).stage(blob_id, declared_size, hashers)


async def discard_all(context: StorageContext, blobs: Iterable[BlobRef]) -> None:
    """Delete every stored blob of committed content that will never be published. See :func:`discard`."""
    for blob in blobs:
        for stored in blob.stored_blobs():
            await discard(context, stored)


@returns_deferred
async def discard_deferred(context: StorageContext, blob: BlobRef) -> None:
    """Call :func:`discard_all` for one blob and return a Deferred."""
    await discard_all(context, [blob])


@returns_deferred
async def _commit(blob_id: str, target: Placement, staged: IStagedBlob) -> NewContent:
    try:
        return NewContent.committed(blob_id, target, await staged.commit())
    except Exception:
        await staged.abort()
        raise


async def _read_chunk(reader: IBlobReader, offset: int) -> bytes:
    try:
        chunk = await reader.read(offset, CHUNK_BYTES)
    except PeerUnavailable as error:
        raise _BadSource from error
    if not chunk:
        raise _BadSource
    return chunk


def report_damage(metrics: Metrics, path: str, blob: BlobRef) -> None:
    """Log and count a stored blob whose content does not match its digest."""
    metrics.error("engine", "blob_checksum_mismatch")
    _log.critical(
        "blob {blob_id} of {path} is corrupt: its digest does not match",
        event="blob_checksum_mismatch",
        path=path,
        blob_id=blob.id,
    )
