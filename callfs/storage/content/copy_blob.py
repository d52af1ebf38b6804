"""Copying of blobs between locations. A copy is streamed and verified, and is either durable or discarded."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Coroutine, Sequence
from contextlib import closing
from functools import partial
from typing import Any

import msgspec
from twisted.internet.defer import Deferred

from callfs.backends.crc_hasher import CrcHasher
from callfs.backends.interfaces import (
    BlobDamaged,
    CommittedBlob,
    ContentReader,
    Hasher,
    IBlobBackend,
    IBlobReader,
    IPartialUpload,
    IStagedBlob,
)
from callfs.backends.shared_digest import SharedDigest
from callfs.crc_digests import nonce_of
from callfs.errors import ContentLost, InsufficientShards, PeerUnavailable
from callfs.model import BlobRef, ByteRange, ErasurePlacement, LocalPlacement, Placement
from callfs.runtime.deferreds import release_if_cancelled, returns_deferred, with_timeout
from callfs.runtime.written_file import set_written_path
from callfs.storage.content.read import AllCopiesMissing, Unreadable, open_when_verified
from callfs.storage.context import StorageContext
from callfs.storage.discard import abandon, discard_all
from callfs.storage.erasure.interfaces import CodedBlob
from callfs.storage.placement.cluster import ShardTargets
from callfs.storage.shards.content import begin_coded

CHUNK_BYTES = 1 << 20


async def iter_chunks(source: IBlobReader | IPartialUpload, span: ByteRange | None = None) -> AsyncGenerator[bytes]:
    """
    Yield a range of ``source`` in chunks, by default its entire content.

    :raises callfs.errors.PeerUnavailable: the content is shorter than its size.
    """
    offset, end = (0, source.size) if span is None else (span.start, span.end)
    while offset < end:
        chunk = await source.read(offset, min(CHUNK_BYTES, end - offset))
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


class CorruptSource(Unreadable):
    """The content that was read does not match its digest, although no checksum of a chunk revealed that."""

    def __init__(self) -> None:
        super().__init__("the content does not match its digest")


async def copy_blob(
    context: StorageContext,
    path: str | None,
    blob: BlobRef,
    target: Placement,
    *,
    marked: Collection[str] = (),
    shard_targets: ShardTargets | None = None,
    written_at: int = 0,
    label_path: str | None = None,
    owner: str = "",
) -> NewContent:
    """
    Copy a blob under a new ID and verify its digest. Each chunk comes from any copy in which it is intact.

    :param path: the file's path, for logging and for the label of the copy, or ``None`` to copy a shard.
    :param marked: the IDs of the copies that are marked as damaged.
    :param shard_targets: the locations for the shards, if the target is erasure-coded.
    :param written_at: for a relocation, the time at which the content was first written.
    :param label_path: the path for the label, if it is not ``path``.
    :param owner: for a relocation, the file's owner, whom the label names instead of the user who relocates it.
    :return: the durable copy, which the caller must publish or discard. Failure or cancellation leaves nothing
        behind.
    :raises callfs.storage.content.read.AllCopiesMissing: every copy is missing or damaged.
    :raises callfs.storage.content.read.Unreadable: no copy could be read.
    :raises callfs.errors.PeerUnavailable: the target is unreachable.
    :raises callfs.errors.InsufficientStorage: the target has too little free space.
    """
    set_written_path(None if isinstance(target, ErasurePlacement) else label_path or path, written_at, owner)
    blob_id = await context.new_blob_id(target)
    with closing(await open_when_verified(context, path or "a shard", blob, marked)) as reader:
        disk = context.own_backend(target) if isinstance(target, LocalPlacement) else None
        if disk is not None and isinstance(reader, ContentReader):
            committing = partial(_store, disk, blob_id, target, reader.content)
        else:
            staged = await begin_blob(
                context, blob_id, target, blob.size, (), shard_targets, nonce=nonce_of(blob.sha256)
            )
            await _fill(context, staged, read_source(reader))
            committing = partial(_commit, context, blob_id, target, staged)
    return await _commit_verified(context, blob, committing)


async def store_copy(
    context: StorageContext, blob: BlobRef, target: Placement, chunks: AsyncIterator[bytes]
) -> BlobRef:
    """Like :func:`copy_blob`, but take the content from a stream. The caller must set the path for the label."""
    blob_id = await context.new_blob_id(target)
    staged = await begin_blob(context, blob_id, target, blob.size, nonce=nonce_of(blob.sha256))
    await _fill(context, staged, chunks)
    return (await _commit_verified(context, blob, partial(_commit, context, blob_id, target, staged))).blob


async def _fill(context: StorageContext, staged: IStagedBlob, chunks: AsyncIterator[bytes]) -> None:
    try:
        async for chunk in chunks:
            await staged.write(chunk)
    except Exception:
        await context.background.shield(staged.abort())
        raise


async def _commit_verified(
    context: StorageContext, blob: BlobRef, committing: Callable[[], Coroutine[Any, Any, NewContent]]
) -> NewContent:
    context.failpoint("copy.complete")
    copy = await release_if_cancelled(
        context.background.run(committing()),
        lambda late: context.background.run(discard_all(context, [late.blob])),
    )
    if (copy.blob.size, copy.blob.sha256) == (blob.size, blob.sha256):
        return copy
    await context.background.run(discard_all(context, [copy.blob]))
    raise CorruptSource


async def read_source(reader: IBlobReader) -> AsyncGenerator[bytes]:
    """
    Yield the entire content in chunks. Its errors differ from those of a target.

    :raises callfs.storage.content.read.Unreadable: a chunk could not be read.
    """
    try:
        async for chunk in iter_chunks(reader):
            yield chunk
    except ContentLost, BlobDamaged:
        raise AllCopiesMissing from None
    except (PeerUnavailable, InsufficientShards) as error:
        raise Unreadable(error.message) from None


def begin_blob(
    context: StorageContext,
    blob_id: str,
    placement: Placement,
    declared_size: int | None,
    hashers: Sequence[Hasher] = (),
    shard_targets: ShardTargets | None = None,
    sha256: SharedDigest | None = None,
    nonce: bytes | None = None,
) -> Deferred[IStagedBlob]:
    """
    Stage a blob in a location. If the caller is cancelled in the meantime, the staged blob is aborted.

    :param shard_targets: the locations for the shards of erasure-coded content.
    :param sha256: the digest of the content, if the caller computes it.
    :param nonce: if given, the blob gets a CRC digest instead.
    :raises callfs.errors.PeerUnavailable: the target node is not reachable within ``file_op_timeout``.
    :raises callfs.errors.InsufficientStorage: the target has too little free space.
    """
    if nonce is not None:
        sha256 = crc = CrcHasher(nonce)
        hashers = (*hashers, crc)
    if isinstance(placement, ErasurePlacement):
        assert shard_targets is not None
        staging = begin_coded(context, blob_id, placement, declared_size, shard_targets, hashers, sha256)
        return release_if_cancelled(staging, lambda late: late.abort())
    own = context.own_backend(placement)
    if own is not None:
        return release_if_cancelled(own.stage(blob_id, declared_size, hashers, sha256), lambda late: late.abort())
    return with_timeout(
        release_if_cancelled(
            _begin_remote_blob(context, blob_id, placement, declared_size, hashers, sha256),
            lambda late: late.abort(),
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
    sha256: SharedDigest | None,
) -> IStagedBlob:
    return await (await context.backend_at(placement)).stage(blob_id, declared_size, hashers, sha256)


async def _store(disk: IBlobBackend, blob_id: str, target: Placement, content: bytes) -> NewContent:
    return NewContent.committed(blob_id, target, await disk.store(blob_id, content))


async def _commit(context: StorageContext, blob_id: str, target: Placement, staged: IStagedBlob) -> NewContent:
    try:
        return NewContent.committed(blob_id, target, await staged.commit())
    except Exception as error:
        await staged.abort()
        if isinstance(error, PeerUnavailable) and isinstance(target, LocalPlacement):
            abandon(context, blob_id, target)
        raise
