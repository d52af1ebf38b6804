"""Opening of one copy of a blob, wherever it is stored. All reads of content are verified here."""

import hashlib
from collections.abc import Awaitable, Callable
from functools import partial

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger

from callfs.backends.interfaces import (
    BlobDamaged,
    BlobMissing,
    ContentReader,
    DiskReadFailed,
    IBatchingBackend,
    IBlobBackend,
    IBlobReader,
    IRangeBackend,
    IVerifyingBackend,
)
from callfs.backends.sidecars import CHUNK_BYTES, Checksums
from callfs.encryption.inline import from_stored
from callfs.errors import KeyUnavailable, PeerUnavailable
from callfs.ids import key_number
from callfs.model import BlobRef, ByteRange, ErasurePlacement, InlinePlacement, LocalPlacement, S3Placement
from callfs.runtime.deferreds import is_settled, release_if_cancelled, returns_deferred, with_timeout
from callfs.storage.content.inline import decrypt_inline
from callfs.storage.content.inline_repair import recover
from callfs.storage.content.stored_crc import matches_crc
from callfs.storage.content.verified import CopyReader, read_whole, require_checksums
from callfs.storage.context import StorageContext, do_nothing
from callfs.storage.marks import log_corrupt, report_damaged, report_read_failure
from callfs.storage.shards.content import open_coded

_log = Logger()


def open_copy(
    context: StorageContext,
    path: str,
    copy: BlobRef,
    timeout_seconds: float,
    span: ByteRange | None = None,
    crc: str | None = None,
    checksums: Checksums | None = None,
) -> Deferred[IBlobReader]:
    """
    Open one copy of a blob. Any damage that is found, now or by the reader, is logged and reported.

    :param path: the file's path, for logging.
    :param timeout_seconds: how long to wait for the backend or node that holds the copy.
    :param span: the range that will be read first, if it is only a part of the blob.
    :param crc: the file's stored CRC. Without it, a single chunk is verified by its SHA-256.
    :param checksums: those of another copy, which make the intact chunks of this one readable without its own.
    :return: a reader of erasure-coded content, a ``ContentReader`` if the content is inline or a single chunk, and
        a :class:`CopyReader` otherwise.
    :raises callfs.backends.interfaces.BlobMissing: the copy does not exist.
    :raises callfs.backends.interfaces.BlobDamaged: the copy has the wrong size or digest.
    :raises callfs.backends.interfaces.BeingVerified: the copy's checksums are still being built.
    :raises callfs.errors.PeerUnavailable: the backend did not respond in time.
    """
    own = context.own_backend(copy.placement) if copy.size <= CHUNK_BYTES and _is_stored(copy) else None
    started = None if own is None else own.open(copy.id)
    if started is not None and is_settled(started) and _is_intact(context, started.result, copy, crc):
        return started  # the hot path of small files, where a coroutine would cost more than the verification
    opening = _open(context, path, copy, started, span, crc, checksums)
    if is_settled(opening):
        return opening
    claim = release_if_cancelled(opening, lambda reader: reader.close())
    return with_timeout(
        claim, timeout_seconds, context.clock, lambda: PeerUnavailable("the backend is not responding")
    )


@returns_deferred
async def _open(
    context: StorageContext,
    path: str,
    copy: BlobRef,
    started: Deferred[IBlobReader] | None,
    span: ByteRange | None,
    crc: str | None,
    checksums: Checksums | None,
) -> IBlobReader:
    """Open and verify a copy. ``started`` is the backend's open call, if it has already been made."""
    if isinstance(copy.placement, ErasurePlacement):
        return await open_coded(context, path, copy)
    if isinstance(copy.placement, InlinePlacement):
        return await _open_inline(context, path, copy, crc)
    if not _is_cached(context, copy):
        return await _open_stored(context, path, copy, started, span, crc, checksums)

    # The cache holds what the bucket once sent. Only a new response can show that the object is damaged.
    def refetch(span: ByteRange | None) -> Awaitable[IBlobReader]:
        assert context.without_cache is not None
        assert context.read_cache is not None
        context.read_cache.stored.discard([copy.id])
        return _open_stored(context.without_cache, path, copy, None, span, crc, checksums)

    try:
        reader = await _open_stored(context, path, copy, started, span, crc, checksums)
    except BlobDamaged:
        return await refetch(span)
    if isinstance(reader, CopyReader):
        reader.reopen = refetch
    return reader


def _is_cached(context: StorageContext, copy: BlobRef) -> bool:
    return context.without_cache is not None and isinstance(copy.placement, S3Placement)


def _damage_reporter(context: StorageContext, path: str, copy: BlobRef) -> Callable[[], None]:
    return do_nothing if _is_cached(context, copy) else partial(report_corrupt, context, path, copy)


async def _open_stored(
    context: StorageContext,
    path: str,
    copy: BlobRef,
    started: Deferred[IBlobReader] | None,
    span: ByteRange | None,
    crc: str | None,
    checksums: Checksums | None,
) -> IBlobReader:
    backend = context.own_backend(copy.placement) or await context.backend_at(copy.placement)
    on_damaged = _damage_reporter(context, path, copy)
    try:
        if copy.size > CHUNK_BYTES:
            return await _open_chunked(context, path, copy, backend, span, checksums)
        content = None
        if IBatchingBackend.providedBy(backend):
            content = await IBatchingBackend(backend).read_batched(copy.id, copy.size)
        opening = (started or backend.open(copy.id)) if content is None else succeed(ContentReader(content))
        reader = await _reporting(on_damaged, opening)
        _check_size(context, path, copy, reader)
        whole = reader if isinstance(reader, ContentReader) else await _reporting(on_damaged, read_whole(reader))
    except BlobMissing:
        report_damaged(context, [copy.id])
        raise
    except DiskReadFailed:
        report_read_failure(context, copy.id)
        raise
    if not _is_intact(context, whole, copy, crc):
        on_damaged()
        raise BlobDamaged
    return whole


async def _reporting[T](on_damaged: Callable[[], None], work: Awaitable[T]) -> T:
    """Wait for a backend, and report the damage that decryption finds."""
    try:
        return await work
    except BlobDamaged:
        on_damaged()
        raise


async def _open_inline(context: StorageContext, path: str, blob: BlobRef, crc: str | None) -> IBlobReader:
    if (own := await context.metadata.get_content(blob.id)) is not None:
        content = await decrypt_inline(context.keys, blob.id, own)
        if content is not None and is_intact_content(context, content, blob, crc):
            return ContentReader(content)
        log_corrupt(context.metrics, path, blob)
    if (content := await decrypt_inline(context.keys, blob.id, await recover(context, blob))) is None:
        raise BlobMissing(blob.id) if own is None else BlobDamaged
    return ContentReader(content)


def _is_stored(copy: BlobRef) -> bool:
    return isinstance(copy.placement, (LocalPlacement, S3Placement))


def _is_intact(context: StorageContext, opened: object, copy: BlobRef, crc: str | None) -> bool:
    return isinstance(opened, ContentReader) and is_intact_content(context, opened.content, copy, crc)


def intact_inline(context: StorageContext, stored: bytes, blob: BlobRef, crc: str | None) -> bytes | None:
    """Return inline content that was read with its inode, or ``None`` if it needs :func:`open_copy`."""
    try:
        content = from_stored(context.keys, blob.id, stored)
    except KeyUnavailable:
        return None
    is_authenticated = content is not stored
    return content if is_authenticated or is_intact_content(context, stored, blob, crc) else None


def is_intact_content(context: StorageContext, content: bytes, blob: BlobRef, crc: str | None) -> bool:
    """Return whether ``content`` matches a blob's CRC or digest, or only its size if verification is off."""
    if context.settings.verify_reads:
        return matches_crc(content, blob, crc) or hashlib.sha256(content).digest() == blob.sha256
    return len(content) == blob.size


async def _open_chunked(
    context: StorageContext,
    path: str,
    copy: BlobRef,
    backend: IBlobBackend,
    span: ByteRange | None,
    checksums: Checksums | None,
) -> CopyReader:
    on_damaged = _damage_reporter(context, path, copy)
    if context.settings.verify_reads and checksums is None and IVerifyingBackend.providedBy(backend):
        reader, is_trusted = await backend.open_verified(copy.id, copy.size, copy.sha256), True
    else:
        is_trusted = not context.settings.verify_reads or bool(key_number(copy.id))  # decryption verifies
        if span is not None and not is_trusted:  # a sidecar verifies only whole chunks
            span = ByteRange(*Checksums(copy.size, b"").covering(span.start, span.end))
        reader = await _reporting(on_damaged, _open_range(backend, copy, span))
    _check_size(context, path, copy, reader)
    try:
        checksums = None if is_trusted else checksums or await require_checksums(context, backend, copy)
    except BaseException as error:
        reader.close()
        if isinstance(error, BlobDamaged):
            on_damaged()
        raise
    return CopyReader(reader, checksums, on_damaged, partial(report_read_failure, context, copy.id))


def _open_range(backend: IBlobBackend, copy: BlobRef, span: ByteRange | None) -> Deferred[IBlobReader]:
    if span is None or not IRangeBackend.providedBy(backend):
        return backend.open(copy.id)
    return IRangeBackend(backend).open_range(copy.id, span)


def _check_size(context: StorageContext, path: str, copy: BlobRef, reader: IBlobReader) -> None:
    """Close the reader and raise :class:`BlobDamaged` if the copy has the wrong size."""
    if reader.size == copy.size:
        return
    reader.close()
    if _is_cached(context, copy):
        raise BlobDamaged
    context.metrics.error("engine", "blob_size_mismatch")
    _log.critical(
        "blob {blob_id} of {path} has {found} bytes instead of {expected}",
        event="blob_size_mismatch",
        path=path,
        blob_id=copy.id,
        found=reader.size,
        expected=copy.size,
    )
    report_damaged(context, [copy.id])
    raise BlobDamaged


def report_corrupt(context: StorageContext, path: str, copy: BlobRef) -> None:
    """Log, count and mark a copy whose content does not match its checksums."""
    log_corrupt(context.metrics, path, copy)
    report_damaged(context, [copy.id])
