"""
File lookup and reading. The nearest copy is tried first, with failover to the others.

All copies of a blob are identical, so a reader can fail over between any two reads.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import assert_never

from twisted.internet.defer import Deferred, DeferredLock
from twisted.logger import Logger
from zope.interface import implementer

from callfs.backends.interfaces import BlobMissing, ContentReader, DetachedSocket, IBlobReader, ISocketReader
from callfs.errors import ContentLost, FileNotFound, NotADirectory, NotAFile, PeerUnavailable, PermissionDenied
from callfs.fs.content.inline import open_inline_content
from callfs.fs.context import FileContext, StorageContext
from callfs.fs.erasure.content import open_coded
from callfs.fs.placement.rules import backend_type, read_sources
from callfs.fs.types import OpenFile
from callfs.metadata.interfaces import StoredFile
from callfs.model import (
    BlobRef,
    ErasurePlacement,
    InlinePlacement,
    Inode,
    LocalPlacement,
    Principal,
    S3Placement,
)
from callfs.permissions import may_read
from callfs.runtime.deferreds import is_settled, release_if_cancelled, returns_deferred, with_timeout

_log = Logger()


class Unreadable(Exception):
    """No known copy of a blob is readable from this node. ``reason`` is a message for the operator."""

    def __init__(self, reason: str = "no copy of the content is currently readable") -> None:
        super().__init__(reason)
        self.reason = reason


class AllCopiesMissing(Unreadable):
    """Every copy is missing. Either the file's content has just been replaced, or it is lost."""

    def __init__(self) -> None:
        super().__init__("the content is lost: every copy is missing")


def readable_copies(context: StorageContext, blob: BlobRef) -> tuple[BlobRef, ...]:
    """Return the copies that this node can read, in order of preference."""
    return read_sources(blob, context.settings.instance_id, context.backends)


async def open_blob(context: StorageContext, path: str, blob: BlobRef) -> IBlobReader:
    """
    Open the first available copy of a blob.

    :param path: the file's path, for logging.
    :return: a reader that fails over to the remaining copies, if there are any.
    :raises AllCopiesMissing: every copy is known to be missing.
    :raises Unreadable: no copy could be opened within a total of ``file_op_timeout``.
    """
    if not blob.replicas:
        try:
            return await open_copy(context, path, blob, context.settings.file_op_timeout_seconds)
        except BlobMissing:
            raise AllCopiesMissing from None
        except PeerUnavailable as error:
            raise Unreadable(error.message) from None
    copies = _UntriedCopies(context, path, readable_copies(context, blob))
    reader = await copies.next_reader()
    if reader is None:
        # A copy that this node cannot reach may still exist, so the blob is lost only if all copies are missing.
        raise AllCopiesMissing if copies.missing == len(blob.copies()) else Unreadable
    return FailoverReader(reader, copies) if copies.remaining else reader


class _UntriedCopies:
    """The copies of a blob that have not been tried yet."""

    def __init__(self, context: StorageContext, path: str, copies: Sequence[BlobRef]) -> None:
        self._context = context
        self._path = path
        self.remaining = list(copies)
        self.missing = 0

    async def next_reader(self) -> IBlobReader | None:
        """
        Open the next available copy, or return ``None`` if none remains.

        The timeout is divided among the remaining copies, so that an unresponsive node leaves time for the others.
        """
        clock = self._context.clock
        deadline = clock.seconds() + self._context.settings.file_op_timeout_seconds
        while self.remaining:
            share = max(deadline - clock.seconds(), 0.0) / len(self.remaining)
            copy = self.remaining.pop(0)
            try:
                return await open_copy(self._context, self._path, copy, share)
            except BlobMissing:
                self.missing += 1
            except PeerUnavailable as error:
                _log.debug("{path}: a copy can't be opened: {reason}", path=self._path, reason=error.message)
        return None

    def with_read_timeout(self, reading: Deferred[bytes]) -> Deferred[bytes]:
        """Apply a timeout to a read if there is another copy to fail over to."""
        if reading.called or not self.remaining:
            return reading
        seconds, clock = self._context.settings.file_op_timeout_seconds, self._context.clock
        return with_timeout(reading, seconds, clock, lambda: PeerUnavailable("the read timed out"))

    def report_failover(self, error: PeerUnavailable) -> None:
        """Log and count a failover to another copy."""
        self._context.metrics.error("engine", "copy_changed")
        _log.warn(
            "reading a copy of {path} failed: {reason}; failing over to another copy",
            event="copy_changed",
            path=self._path,
            reason=error.message,
        )


@implementer(ISocketReader)
class FailoverReader:
    """
    A reader that fails over to another copy for as long as copies remain.

    Failover also covers a detached socket: the caller fetches whatever the socket did not deliver with
    :meth:`read`, which uses any available copy.

    Failed readers are only closed at the end, with the others, because reads on them may still be in flight.
    """

    def __init__(self, reader: IBlobReader, copies: _UntriedCopies) -> None:
        self.size = reader.size
        self._reader = reader
        self._opened = [reader]
        self._copies = copies
        self._failover_lock = DeferredLock()
        self._closed = False

    @returns_deferred
    async def read(self, offset: int, length: int) -> bytes:
        while True:
            reader = self._reader
            try:
                return await self._copies.with_read_timeout(reader.read(offset, length))
            except PeerUnavailable as error:
                await self._failover_lock.run(self._fail_over, reader, error)

    def fileno(self) -> int | None:
        return self._reader.fileno()

    def detach_socket(self, offset: int, length: int) -> DetachedSocket | None:
        """Detach the current copy's socket, if it supports that. See :meth:`ISocketReader.detach_socket`."""
        reader = self._reader
        return reader.detach_socket(offset, length) if ISocketReader.providedBy(reader) else None

    def close(self) -> None:
        self._closed = True
        opened, self._opened = self._opened, []
        for reader in opened:
            reader.close()

    @returns_deferred
    async def _fail_over(self, failed: IBlobReader, error: PeerUnavailable) -> None:
        """Fail over to another copy, unless a concurrent read has already done so."""
        if self._reader is not failed:
            return
        reader = None if self._closed else await self._copies.next_reader()
        if reader is None:
            raise error
        if self._closed:
            reader.close()
            raise error
        self._copies.report_failover(error)
        self._opened.append(reader)
        self._reader = reader


async def open_copy(context: StorageContext, path: str, copy: BlobRef, timeout_seconds: float) -> IBlobReader:
    """
    Open one copy of a blob.

    :param path: the file's path, for logging.
    :param timeout_seconds: how long to wait for the backend or node that holds the copy.
    :raises callfs.backends.interfaces.BlobMissing: the copy does not exist.
    :raises callfs.errors.PeerUnavailable: the backend did not respond in time, or the copy has the wrong size.
    """
    opening = _start_open(context, path, copy)
    if not is_settled(opening):
        claim = release_if_cancelled(opening, lambda reader: reader.close())
        opening = with_timeout(
            claim, timeout_seconds, context.clock, lambda: PeerUnavailable("the backend is not responding")
        )
    reader = await opening
    if reader.size == copy.size:
        return reader
    reader.close()
    context.metrics.error("engine", "blob_size_mismatch")
    _log.critical(
        "blob {blob_id} of {path} has {found} bytes instead of {expected}",
        event="blob_size_mismatch",
        path=path,
        blob_id=copy.id,
        found=reader.size,
        expected=copy.size,
    )
    raise PeerUnavailable(f"the content of {path} is corrupt")


def _start_open(context: StorageContext, path: str, copy: BlobRef) -> Deferred[IBlobReader]:
    match copy.placement:
        case InlinePlacement():
            return open_inline_content(context.metadata, copy.id)
        case ErasurePlacement():
            return open_coded(context, path, copy)
        case LocalPlacement() | S3Placement():
            own = context.own_backend(copy.placement)
            return _open_remote(context, copy) if own is None else own.open(copy.id)
        case _:
            assert_never(copy.placement)


@returns_deferred
async def _open_remote(context: StorageContext, copy: BlobRef) -> IBlobReader:
    return await (await context.backend_at(copy.placement)).open(copy.id)


MAX_LOOKUP_ATTEMPTS = 8
"""Maximum number of consecutive times that a file may change between looking up its inode and opening its blob."""


async def stat(context: FileContext, principal: Principal, path: str, directory_expected: bool = False) -> Inode:
    """
    Return the inode at ``path``.

    :raises callfs.errors.FileNotFound: the path does not exist.
    :raises callfs.errors.NotADirectory: ``directory_expected`` is true and the path is a file.
    """
    inode = await context.metadata.get(path, principal)
    if inode is None:
        raise FileNotFound(f"{path} does not exist")
    _check_readable(context, principal, inode, directory_expected)
    return inode


def _check_readable(context: FileContext, principal: Principal, inode: Inode, directory_expected: bool) -> None:
    if context.metadata.enforces_mode and not may_read(principal, inode):
        raise PermissionDenied(f"{principal.user} is not allowed to read {inode.path}")
    if directory_expected and not inode.is_directory:
        raise NotADirectory(f"{inode.path} is a file, but a trailing slash indicates a directory")


async def open_file(
    context: FileContext, principal: Principal, path: str, directory_expected: bool = False
) -> OpenFile:
    """Open a file for reading. See :meth:`callfs.fs.filesystem.Filesystem.open`."""

    async def find() -> StoredFile:
        found = await context.metadata.get_with_content(path, principal)
        if found is None:
            raise FileNotFound(f"{path} does not exist")
        _check_readable(context, principal, found.inode, directory_expected)
        return found

    opened = await open_with_retry(context, find)
    context.metrics.file_operation("read", backend_type(opened.inode))
    return opened


async def open_with_retry(context: FileContext, find: Callable[[], Awaitable[StoredFile]]) -> OpenFile:
    """
    Open the file that ``find`` returns. Repeat the lookup if its copies change before the first byte is read.

    :param find: a function that looks up the inode and may also return its inline content. Its errors propagate.
    :raises callfs.errors.NotAFile: the inode is a directory.
    :raises callfs.errors.PeerUnavailable: the content is temporarily unreadable. This is never reported as "not
        found", because the file exists.
    :raises callfs.errors.ContentLost: every holder of the content reports it missing.
    """
    found = await find()
    for _ in range(MAX_LOOKUP_ATTEMPTS):
        inode, blob = found.inode, require_blob(found.inode)
        if found.content is not None and len(found.content) == blob.size:
            return OpenFile(inode, ContentReader(found.content))
        try:
            return OpenFile(inode, await open_blob(context, inode.path, blob))
        except Unreadable as unreadable:
            failure = unreadable
        found = await find()
        if found.inode.blob == blob:
            report_unreadable(context, found.inode.path, blob, failure)
            if isinstance(failure, AllCopiesMissing):
                raise ContentLost(f"the content of {found.inode.path} is lost")
            raise PeerUnavailable(f"the content of {found.inode.path} is temporarily unavailable")
    raise PeerUnavailable(f"{found.inode.path} is being replaced faster than it can be opened")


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
            "the content of {path} is lost: every copy of blob {blob_id} is missing. Restore the file from a "
            "backup, or remove it; 'callfs fsck --remove-lost' finds all such files",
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
