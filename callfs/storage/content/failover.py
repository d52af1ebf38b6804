"""
Reading from whichever copy of a blob responds with intact data.

All copies are identical, so a reader can switch between any two reads. Each operation starts on the copy that was
used last. If that fails or is slow, it also starts on the next copy, and the first success wins.
"""

from collections.abc import Callable, Collection, Sequence

import msgspec
from twisted.internet.defer import Deferred, DeferredLock, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from callfs.backends.interfaces import (
    BeingVerified,
    BlobDamaged,
    BlobMissing,
    DetachedSocket,
    ILazyReader,
    ISocketReader,
    ISuspendableReader,
    IVerifyingReader,
)
from callfs.backends.sidecars import CHUNK_BYTES, Checksums
from callfs.errors import CallFSError, ContentLost, PeerUnavailable
from callfs.model import BlobRef, ByteRange, LocalPlacement, S3Placement
from callfs.runtime.deferreds import Signal, is_settled, returns_deferred
from callfs.runtime.downloads import Suspension
from callfs.storage.content.one_copy import open_copy
from callfs.storage.content.verified import CopyReader
from callfs.storage.context import StorageContext
from callfs.storage.erasure.reader import HEDGE_DELAY_SECONDS, S3_HEDGE_DELAY_SECONDS
from callfs.storage.reopening import Reopening

_log = Logger()


class NoCopy(Exception):
    """
    An operation failed on every copy that this node can reach.

    :param errors: the error of each copy.
    :ivar is_lost: whether every copy is missing or damaged. A copy that is unavailable may still be intact.
    :ivar has_damage: whether any copy is damaged.
    :ivar unavailable: the error of a copy that is merely unavailable, preferably of one that will be readable soon.
    """

    def __init__(self, blob: BlobRef, errors: Sequence[BaseException]) -> None:
        super().__init__()
        outages = (
            each for each in errors if isinstance(each, PeerUnavailable) and not isinstance(each, BlobDamaged)
        )
        self.unavailable = min(outages, key=lambda each: not isinstance(each, BeingVerified), default=None)
        self.has_damage = any(isinstance(error, BlobDamaged) for error in errors)
        self.is_lost = sum(isinstance(error, BlobDamaged | BlobMissing) for error in errors) == len(blob.copies())


async def first_success[T](
    context: StorageContext, blob: BlobRef, copies: Sequence[BlobRef], start: Callable[[BlobRef], Deferred[T]]
) -> tuple[BlobRef, T]:
    """
    Start an operation on one copy after another, whenever the last one fails or is slow. Cancel the losers.

    :param copies: the copies of ``blob`` to try, in order of preference.
    :return: the first copy that succeeded, and its result.
    :raises NoCopy: the operation failed on all of them.
    """
    outcomes: list[tuple[BlobRef, T | Failure]] = []
    errors: list[BaseException] = []
    untried = list(copies)
    started: list[Deferred[T]] = []
    changed = Signal()

    def record(outcome: T | Failure, copy: BlobRef) -> None:
        outcomes.append((copy, outcome))
        changed.fire()

    try:
        while untried or len(errors) < len(started):
            if not outcomes and untried:
                copy = untried.pop(0)
                started.append(start(copy))
                started[-1].addBoth(record, copy)
            if not outcomes:
                await _wait(context, changed, _hedge_delay(copy) if untried else None)
                if not outcomes and (peer := peer_of(context, copy)) is not None:
                    context.peers.probe(peer)  # if the node is frozen, later reads try it last
            while outcomes:
                finished, outcome = outcomes.pop(0)
                if not isinstance(outcome, Failure):
                    return finished, outcome
                if not outcome.check(BlobMissing, PeerUnavailable):
                    outcome.raiseException()
                assert outcome.value is not None
                errors.append(outcome.value)
    finally:
        for attempt in started:
            if not is_settled(attempt):
                attempt.cancel()
    raise NoCopy(blob, errors)


async def _wait(context: StorageContext, signal: Signal, timeout_seconds: float | None) -> None:
    timer = None if timeout_seconds is None else context.clock.callLater(timeout_seconds, signal.fire)
    try:
        await signal.wait()
    finally:
        if timer is not None and timer.active():
            timer.cancel()


def peer_of(context: StorageContext, copy: BlobRef) -> str | None:
    """Return the ID of the node that holds a copy, unless that is this node."""
    placement = copy.placement
    if isinstance(placement, LocalPlacement) and placement.instance_id != context.settings.instance_id:
        return placement.instance_id
    return None


def _hedge_delay(copy: BlobRef) -> float:
    return S3_HEDGE_DELAY_SECONDS if isinstance(copy.placement, S3Placement) else HEDGE_DELAY_SECONDS


@implementer(ILazyReader, ISocketReader, ISuspendableReader, IVerifyingReader)
class FailoverReader:
    """
    A reader for a blob of several chunks that tries all copies for each chunk.

    Failover also covers zero-copy I/O: the caller fetches whatever that did not deliver with :meth:`read`.

    :param copies: the copies that this node can reach, in order of preference.
    :param marked: the IDs of the copies that are marked as damaged.
    """

    def __init__(
        self, context: StorageContext, path: str, blob: BlobRef, copies: Sequence[BlobRef], marked: Collection[str]
    ) -> None:
        self.size = blob.size
        self._context = context
        self._path = path
        self._blob = blob
        self._copies = list(copies)  # the first one is in use
        self._marked = set(marked)
        self._readers: dict[str, CopyReader] = {}
        self._unusable: dict[str, BlobDamaged | BlobMissing] = {}
        self._reopening = Reopening(context, blob)
        self._lock = DeferredLock()
        self._span: ByteRange | None = None  # the range that is being read, unless that is everything
        self._prepared = 0, b""
        self._closed = False

    async def open(self, span: ByteRange | None = None) -> None:
        """
        Open the first available copy. Call this first.

        :param span: the range that will be read first, if it is known.
        :raises NoCopy: no copy could be opened.
        """
        if span is not None:
            self._announce(span)
        copy, _ = await first_success(self._context, self._blob, self._copies, self._reader_of)
        self._prefer(copy)

    @returns_deferred
    async def prepare(self, offset: int, length: int) -> None:
        """Read the start of the range and cache it. See :meth:`ILazyReader.prepare`."""
        if (offset, length) == (0, self.size) and self._is_every_copy_marked:
            raise self._lost_error()
        self._announce(ByteRange(offset, offset + length))
        self._prepared = (
            offset,
            await self.read(offset, min(length, CHUNK_BYTES, self._context.memory.buffer_bytes)),
        )

    def _announce(self, span: ByteRange) -> None:
        # Players and mounts announce the whole content, but often read only its start.
        self._span = span if 0 < span.length < self.size else None
        if self._span is not None:
            for reader in self._readers.values():
                reader.announce(span)

    def read(self, offset: int, length: int) -> Deferred[bytes]:
        """
        See :meth:`IBlobReader.read`.

        :raises callfs.errors.ContentLost: a chunk in the range is damaged or missing in every copy.
        """
        # Most reads of a local file need none of the steps in _read, which cost a fifth of a download over TLS.
        start, prepared = self._prepared
        if (offset, length) == (start, len(prepared)):
            return succeed(prepared)
        if prepared and offset >= start + len(prepared):
            self._prepared = 0, b""  # a slow download would keep it for hours
        data = self._current.read_cached(offset, length)
        return self._read(offset, length) if data is None else succeed(data)

    @returns_deferred
    async def _read(self, offset: int, length: int) -> bytes:
        start, prepared = self._prepared
        end = min(offset + length, self.size)
        parts = [prepared[offset - start : end - start]] if start <= offset < start + len(prepared) else []
        offset += sum(map(len, parts))
        await self._lock.acquire()
        try:
            if offset < end:
                parts.append(await self._read_range(offset, end))
        finally:
            self._lock.release()
        return b"".join(parts)

    @property
    def checksums(self) -> Checksums | None:
        """See :class:`IVerifyingReader`."""
        return self._current.checksums

    def fileno(self) -> int | None:
        """See :meth:`IBlobReader.fileno`."""
        return self._current.fileno()

    def detach_socket(self, offset: int, length: int) -> DetachedSocket | None:
        """Detach the current copy's socket, if it supports that. See :meth:`ISocketReader.detach_socket`."""
        detached = self._current.detach_socket(offset, length)
        if detached is None or len(self._copies) - len(self._unusable) < 2:
            return detached
        return msgspec.structs.replace(detached, timeout_seconds=HEDGE_DELAY_SECONDS)

    def suspend(self) -> Suspension:
        """See :meth:`ISuspendableReader.suspend`."""
        current, *others = (copy for copy in self._copies if copy.id in self._readers)
        for copy in others:
            self._suspend_copy(copy)
        suspension = self._suspend_copy(current)
        # Another node cannot always go back.
        if peer_of(self._context, current) is None and suspension is not Suspension.REFUSED:
            self._prepared = 0, b""
        return suspension

    def _suspend_copy(self, copy: BlobRef) -> Suspension:
        if peer_of(self._context, copy) is not None:
            return Suspension.KEPT_OPEN  # only the open response keeps a deleted file readable; its buffer is small
        if isinstance(copy.placement, S3Placement) and not self._reopening.is_safe():
            return Suspension.REFUSED
        return self._readers[copy.id].suspend()

    def close(self) -> None:
        """See :meth:`IBlobReader.close`."""
        self._closed = True
        self._prepared = 0, b""
        for reader in self._readers.values():
            reader.close()

    @property
    def _current(self) -> CopyReader:
        return self._readers[self._copies[0].id]

    @property
    def _is_every_copy_marked(self) -> bool:
        return all(copy.id in self._marked for copy in self._blob.copies())

    async def _read_range(self, offset: int, end: int) -> bytes:
        if self._closed:
            raise ValueError("the reader is closed")
        try:
            copy, data = await first_success(
                self._context, self._blob, self._copies, lambda copy: self._read_copy(copy, offset, end)
            )
        except NoCopy as failure:
            boundaries = range(offset - offset % CHUNK_BYTES + CHUNK_BYTES, end, CHUNK_BYTES)
            if not (failure.has_damage and boundaries):
                raise self._error_for(failure) from None
            # Different copies may have different damaged chunks.
            chunks = zip((offset, *boundaries), (*boundaries, end), strict=True)
            return b"".join([await self._read_range(start, stop) for start, stop in chunks])
        if copy is not self._copies[0]:
            self._report_failover()
            self._prefer(copy)
        return data

    @returns_deferred
    async def _read_copy(self, copy: BlobRef, offset: int, end: int) -> bytes:
        reader = self._readers.get(copy.id) or await self._reader_of(copy)
        return await reader.read(offset, end - offset)

    @returns_deferred
    async def _reader_of(self, copy: BlobRef) -> CopyReader:
        """Open a copy, in place of its earlier reader. One that is missing or damaged as a whole is tried once."""
        if copy.id in self._unusable:
            raise self._unusable[copy.id]
        # The checksums of one copy apply to all.
        checksums = next((each.checksums for each in self._readers.values() if each.checksums), None)
        timeout_seconds = self._context.settings.file_op_timeout_seconds
        try:
            reader = await open_copy(
                self._context, self._path, copy, timeout_seconds, self._span, checksums=checksums
            )
        except (BlobDamaged, BlobMissing) as error:
            self._unusable[copy.id] = error
            raise
        assert isinstance(reader, CopyReader)
        if self._closed:
            reader.close()
            raise PeerUnavailable("the read was aborted")
        if self._span is not None:
            reader.announce(self._span)
        if copy.id in self._readers:
            self._readers[copy.id].close()
        self._readers[copy.id] = reader
        return reader

    def _prefer(self, copy: BlobRef) -> None:
        self._copies = [copy, *(each for each in self._copies if each is not copy)]

    def _report_failover(self) -> None:
        self._context.metrics.error("engine", "copy_changed")
        _log.warn(
            "reading a copy of {path} failed: {reason}; failing over to another copy",
            event="copy_changed",
            path=self._path,
            reason="it is damaged, slow or unavailable",
        )

    def _error_for(self, failure: NoCopy) -> CallFSError:
        return self._lost_error() if failure.is_lost else failure.unavailable or self._unavailable_error()

    def _lost_error(self) -> CallFSError:
        return ContentLost(f"the content of {self._path} is damaged in every copy; restore it from a backup")

    def _unavailable_error(self) -> CallFSError:
        return PeerUnavailable(f"the content of {self._path} is temporarily unavailable")
