"""Opening of blobs. The nearest copy is tried first, with failover to the others."""

from collections.abc import Collection
from contextlib import suppress

from twisted.logger import Logger

from callfs.backends.interfaces import BeingVerified, BlobArchived, BlobDamaged, BlobMissing, IBlobReader
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.errors import NotAFile, PeerUnavailable
from callfs.metadata.storage.layout import location_of
from callfs.metadata.storage.topology import topology_of
from callfs.model import BlobRef, ByteRange, Inode, LocalPlacement, S3Placement
from callfs.runtime.deferreds import is_settled, returns_deferred, with_timeout
from callfs.storage.cluster_state import recent_root
from callfs.storage.content.failover import FailoverReader, NoCopy, first_success, peer_of
from callfs.storage.content.one_copy import open_copy as open_copy
from callfs.storage.context import StorageContext
from callfs.storage.placement.rules import read_sources

_log = Logger()


class Unreadable(Exception):
    """No known copy of a blob is readable from this node. ``reason`` is a message for the operator."""

    def __init__(self, reason: str = "no copy of the content is currently readable") -> None:
        super().__init__(reason)
        self.reason = reason


class AllCopiesMissing(Unreadable):
    """Every copy is missing or damaged. Either the file's content has just been replaced, or it is lost."""

    def __init__(self) -> None:
        super().__init__("the content is lost: every copy is missing or damaged")


class Archived(Unreadable):
    """No copy is readable, and the one in the bucket is archived."""

    def __init__(self, error: BlobArchived) -> None:
        super().__init__(error.message)
        self.error = error


class Unverified(Unreadable):
    """No copy is readable yet, because its checksums are still being built."""

    def __init__(self, error: BeingVerified) -> None:
        super().__init__(error.message)
        self.error = error


def readable_copies(context: StorageContext, blob: BlobRef) -> tuple[BlobRef, ...]:
    """Return the copies that this node can read, in order of preference."""
    return read_sources(blob, context.settings.instance_id, context.backends)


async def open_blob(
    context: StorageContext,
    path: str,
    blob: BlobRef,
    marked: Collection[str] = (),
    span: ByteRange | None = None,
    crc: str | None = None,
) -> IBlobReader:
    """
    Open the first available copy of a blob.

    :param path: the file's path, for logging.
    :param marked: the IDs of the copies that are marked as damaged. They are tried last.
    :param span: the range that will be read first, if it is known.
    :param crc: the file's stored CRC. Without it, a single chunk is verified by its SHA-256.
    :return: a reader that verifies the content, and fails over to the other copies.
    :raises AllCopiesMissing: every copy is known to be missing, or damaged as a whole.
    :raises Unreadable: no copy could be opened within ``file_op_timeout``.
    """
    timeout_seconds = context.settings.file_op_timeout_seconds
    try:
        if not blob.replicas and not _is_chunked(blob):
            return await open_copy(context, path, blob, timeout_seconds, crc=crc)
        opening = _open_any_copy(context, path, blob, marked, span, crc)
        if not is_settled(opening):
            opening = with_timeout(opening, timeout_seconds, context.clock, Unreadable)
        return await opening
    except BlobMissing, BlobDamaged:
        raise AllCopiesMissing from None
    except PeerUnavailable as error:
        raise _unreadable(error) from None
    except NoCopy as failure:
        if failure.is_lost:
            raise AllCopiesMissing from None
        raise (Unreadable() if failure.unavailable is None else _unreadable(failure.unavailable)) from None


async def open_when_verified(
    context: StorageContext, path: str, blob: BlobRef, marked: Collection[str] = ()
) -> IBlobReader:
    """Like :func:`open_blob`, but wait until missing checksums are built. Use it only in jobs."""
    while True:
        with suppress(Unverified):  # each attempt waits for the build
            return await open_blob(context, path, blob, marked)


def _unreadable(error: PeerUnavailable) -> Unreadable:
    if isinstance(error, BeingVerified):
        return Unverified(error)
    return Archived(error) if isinstance(error, BlobArchived) else Unreadable(error.message)


def _is_chunked(blob: BlobRef) -> bool:
    return blob.size > CHUNK_BYTES and isinstance(blob.placement, LocalPlacement | S3Placement)


@returns_deferred
async def _open_any_copy(
    context: StorageContext,
    path: str,
    blob: BlobRef,
    marked: Collection[str],
    span: ByteRange | None,
    crc: str | None,
) -> IBlobReader:
    copies = await _ranked_copies(context, blob, marked)
    if _is_chunked(blob):
        failover = FailoverReader(context, path, blob, copies, marked)
        await failover.open(span)
        return failover
    timeout_seconds = context.settings.file_op_timeout_seconds
    _, reader = await first_success(
        context, blob, copies, lambda copy: open_copy(context, path, copy, timeout_seconds, crc=crc)
    )
    return reader


async def _ranked_copies(context: StorageContext, blob: BlobRef, marked: Collection[str]) -> list[BlobRef]:
    """Return the readable copies: intact and responsive ones first, and among those the nearest."""
    copies, own_id = readable_copies(context, blob), context.settings.instance_id
    near = {own_id}
    if len(copies) > 1 and location_of(copies[0]) != own_id:
        topology = topology_of(await recent_root(context))
        near = {node for node, zone in topology.zones.items() if zone == topology.zone_of(own_id)}

    def rank(copy: BlobRef) -> tuple[bool, bool, bool]:
        peer = peer_of(context, copy)
        is_suspected = peer is not None and context.peers.is_suspected(peer)
        return copy.id in marked, is_suspected, location_of(copy) not in near

    return sorted(copies, key=rank)


def require_blob(inode: Inode) -> BlobRef:
    """
    Return the blob of a file.

    :raises callfs.errors.NotAFile: the inode is a directory.
    """
    if inode.blob is None:
        raise NotAFile(f"{inode.path} is a directory")
    return inode.blob


def report_unreadable(context: StorageContext, path: str, blob: BlobRef, failure: Unreadable) -> None:
    """
    Log why a file's content is unreadable. Lost content is the most severe failure and is also counted.

    :param blob: the blob, which the file must still reference.
    """
    if isinstance(failure, AllCopiesMissing):
        context.metrics.error("engine", "blob_missing")
        _log.critical(
            "the content of {path} is lost: every copy of blob {blob_id} is missing or damaged. Restore the file "
            "from a backup with 'callfs repair', or remove it with 'callfs repair --remove-lost'",
            event="blob_missing",
            path=path,
            blob_id=blob.id,
        )
    else:
        _log.warn(
            "the content of {path} (blob {blob_id}) cannot be read: {reason}",
            event="file_unreadable",
            path=path,
            blob_id=blob.id,
            reason=failure.reason,
        )
