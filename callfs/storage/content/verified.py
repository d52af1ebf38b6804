"""
Verification of one copy of a blob.

A blob of a single chunk is checked against its SHA-256, and a larger one against its sidecar. See
:mod:`callfs.backends.sidecars`.
"""

import hashlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress

from zope.interface import implementer

from callfs.backends.interfaces import (
    BlobDamaged,
    BlobMissing,
    ContentReader,
    DetachedSocket,
    DiskReadFailed,
    IBlobBackend,
    IBlobReader,
    ICachedReader,
    ILazyReader,
    IRangeReader,
    ISocketReader,
    ISuspendableReader,
    IVerifyingReader,
    prepare_read,
    suspend_read,
)
from callfs.backends.sidecars import Checksums, parse_sidecar
from callfs.errors import PeerUnavailable
from callfs.model import BlobRef, ByteRange
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.downloads import Suspension
from callfs.runtime.in_flight import map_in_order
from callfs.runtime.threads import JobRunner
from callfs.storage.context import StorageContext, do_nothing
from callfs.storage.sidecar_builds import Pace, compute_sidecar, store_sidecar, stored_checksums

_CONCURRENT_READS = 8
_WAIT_FRACTION = 0.5
"""The part of ``server.file_op_timeout`` for which a reader waits for a build. Another node waits for all of it."""


@implementer(ILazyReader, IRangeReader, ISocketReader, ISuspendableReader, IVerifyingReader)
class CopyReader:
    """
    A reader for one copy, which reads and verifies the whole chunks that each read touches.

    :param checksums: the copy's checksums, or ``None`` if the data needs no verification here, for example because
        a peer verifies it.
    :param on_damaged: called once, when the first damage is found.
    :param on_read_failure: called when this node's disk reports an error.
    :ivar reopen: if set, the first damage is not final. The read is repeated with the :class:`CopyReader` that this
        opens, given the range to read.
    """

    def __init__(
        self,
        reader: IBlobReader,
        checksums: Checksums | None,
        on_damaged: Callable[[], None] = do_nothing,
        on_read_failure: Callable[[], None] = do_nothing,
    ) -> None:
        self.size = reader.size
        self.checksums = checksums
        self._reader = reader
        self._read_cached = reader.read_cached if ICachedReader.providedBy(reader) else None
        self._on_damaged = on_damaged
        self._on_read_failure = on_read_failure
        # The chunks of the last read. An unaligned read continues in them, so that a stream need not go back.
        self._start, self._data = 0, b""
        self._announced: ByteRange | None = None
        self._closed = False
        self.reopen: Callable[[ByteRange | None], Awaitable[IBlobReader]] | None = None

    @returns_deferred
    async def read(self, offset: int, length: int) -> bytes:
        """See :meth:`IBlobReader.read`. Raises :class:`BlobDamaged` if a chunk in the range is damaged."""
        end = min(offset + length, self.size)
        if end <= offset:
            return b""
        try:
            if self.checksums is not None:
                return await self._read_verified(self.checksums, offset, end)
            data = await self._reader.read(offset, end - offset)
            if len(data) < end - offset:
                raise BlobDamaged
        except BlobDamaged:
            if await self._switch_reader(offset, end):
                return await self.read(offset, length)
            report, self._on_damaged = self._on_damaged, do_nothing
            report()
            raise
        except DiskReadFailed:
            self._on_read_failure()
            raise
        return data

    async def _switch_reader(self, offset: int, end: int) -> bool:
        """Continue with the result of :attr:`reopen`. Return false if there is none to try."""
        if self.reopen is None:
            return False
        other = await self.reopen(
            ByteRange(offset, max(end, self._announced.end if self._announced else self.size))
        )
        assert isinstance(other, CopyReader)
        self._reader.close()
        self._reader, self._read_cached, self._on_damaged = other._reader, other._read_cached, other._on_damaged
        self.checksums, self.reopen = other.checksums, None
        if self._closed:
            self.close()
            raise PeerUnavailable("the read was aborted")
        if self._announced is not None:
            self.announce(self._announced)
        return True

    def read_cached(self, offset: int, length: int) -> bytes | None:
        """Return a range that consists of whole chunks, if they are available immediately and intact."""
        if self._read_cached is None:
            return None
        if self.checksums is None:
            data = self._read_cached(offset, length)
            return data if len(data) == length else None
        if offset % self.checksums.chunk_bytes:
            return None
        data = self._read_cached(offset, length)
        return data if self.checksums.intact_bytes(offset, data) == length else None

    async def _read_verified(self, checksums: Checksums, offset: int, end: int) -> bytes:
        head = self._data[offset - self._start : end - self._start] if offset >= self._start else b""
        offset += len(head)
        if offset == end:
            return head
        start, stop = checksums.covering(offset, end)
        data = await self._reader.read(start, stop - start)
        if checksums.intact_bytes(start, data) != stop - start:
            raise BlobDamaged
        self._start, self._data = start, data
        return head + data[offset - start : end - start]

    @returns_deferred
    async def prepare(self, offset: int, length: int) -> None:
        """Verify the chunk at ``offset``. See :meth:`ILazyReader.prepare`."""
        if self.checksums is not None:
            await self.read(offset, 1)
        else:
            await prepare_read(self._reader, offset, length)

    def announce(self, span: ByteRange) -> None:
        """See :meth:`IRangeReader.announce`."""
        self._announced = span
        if self.checksums is not None:
            span = ByteRange(*self.checksums.covering(span.start, span.end))
        if IRangeReader.providedBy(self._reader):
            self._reader.announce(span)

    def suspend(self) -> Suspension:
        """See :meth:`ISuspendableReader.suspend`. The next read may go back to the start of its chunk."""
        self._data = b""
        return suspend_read(self._reader)

    def fileno(self) -> int | None:
        """See :meth:`IBlobReader.fileno`."""
        return self._reader.fileno()

    def detach_socket(self, offset: int, length: int) -> DetachedSocket | None:
        """See :meth:`ISocketReader.detach_socket`. Data that must be verified here cannot bypass this reader."""
        reader = self._reader
        if self.checksums is None and ISocketReader.providedBy(reader):
            return reader.detach_socket(offset, length)
        return None

    def close(self) -> None:
        """See :meth:`IBlobReader.close`."""
        self._closed, self._data = True, b""
        self._reader.close()


async def read_whole(reader: IBlobReader) -> ContentReader:
    """Read a small blob into memory, and close its reader."""
    with closing(reader):
        return ContentReader(await reader.read(0, reader.size))


async def require_checksums(context: StorageContext, backend: IBlobBackend, blob: BlobRef) -> Checksums:
    """
    Return the checksums of a blob of several chunks. Build a missing sidecar first.

    Raises the errors of :meth:`callfs.storage.sidecar_builds.SidecarBuilds.build`.
    """
    if (checksums := await stored_checksums(backend, blob)) is not None:
        return checksums
    # The read cache holds what the bucket once sent, which proves nothing about the object.
    source = (context.without_cache or context).own_backend(blob.placement) or backend
    wait_seconds = _WAIT_FRACTION * context.settings.file_op_timeout_seconds
    return await context.sidecar_builds.build(source, blob, context.jobs, context.clock, wait_seconds)


async def verify_blob(backend: IBlobBackend, jobs: JobRunner, blob: BlobRef, pace: Pace | None = None) -> bool:
    """
    Read a stored copy or shard in full, and return whether it matches its size and digest.

    If it does, a missing or wrong sidecar is replaced.

    :param pace: limits the read rate. Its exceptions propagate, which is the way to stop early.
    :raises callfs.backends.interfaces.BlobMissing: the blob does not exist.
    :raises callfs.errors.PeerUnavailable: the backend or disk failed, so the result is unknown.
    """
    try:
        with closing(await backend.open(blob.id)) as reader:
            sidecar = await compute_sidecar(reader, jobs, blob, pace)
    except BlobDamaged:
        return False
    if sidecar and await stored_checksums(backend, blob) != parse_sidecar(sidecar, blob.size, blob.sha256):
        await store_sidecar(backend, blob, sidecar)
    return True


async def check_small_blobs(
    backend: IBlobBackend, jobs: JobRunner, blobs: Sequence[BlobRef]
) -> tuple[list[BlobRef], list[BlobRef]]:
    """
    Read several blobs of a single chunk together.

    :return: those that match their SHA-256, and those that are damaged or unreadable. Missing ones are omitted.
    """
    contents: list[tuple[BlobRef, bytes | None]] = []

    @returns_deferred
    async def read(blob: BlobRef) -> None:
        try:
            with suppress(BlobMissing), closing(await backend.open(blob.id)) as reader:
                contents.append((blob, await reader.read(0, blob.size) if reader.size == blob.size else None))
        except PeerUnavailable:
            contents.append((blob, None))

    def compare() -> tuple[list[BlobRef], list[BlobRef]]:
        intact: list[BlobRef] = []
        suspect: list[BlobRef] = []
        for blob, data in contents:
            (intact if data is not None and hashlib.sha256(data).digest() == blob.sha256 else suspect).append(blob)
        return intact, suspect

    await map_in_order(blobs, read, _CONCURRENT_READS)
    return await jobs.run(compare)
