"""Free space accounting and error translation for the local disk."""

import errno
import os
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from twisted.internet.defer import succeed
from twisted.logger import Logger

from callfs.backends.interfaces import DiskReadFailed, OutOfResources, ReadDenied, Reservation
from callfs.backends.localfs.reservations import ReservationTable
from callfs.errors import CallFSError, InsufficientStorage, InternalError, PayloadTooLarge, PeerUnavailable
from callfs.runtime.disk_space import describe_free_space, free_bytes, is_disk_full_error
from callfs.runtime.mounts import is_sandboxed

_AMPLE_MARGIN_BYTES = 256 * 1024 * 1024
_SMALL_DECLARATION_BYTES = 1024 * 1024
"""Declared sizes up to this are reserved even below ``low_bytes``, so that small uploads need no request."""

_NO_SPACE_MESSAGE = "There is not enough free space to store this content."

_EFSCORRUPTED = 117
"""The error of ext4 and XFS for a damaged inode."""

_log = Logger()


class ReservationRefused(InsufficientStorage):
    """Space could not be reserved. Nothing was written, so the step can be repeated."""

    def __init__(self, wanted_bytes: int) -> None:
        super().__init__(_NO_SPACE_MESSAGE)
        self.wanted_bytes = wanted_bytes


class _DeclarationRefused(InsufficientStorage):
    """A declared size could not be reserved. No space is reclaimed for it."""


def no_space_error() -> InsufficientStorage:
    """Return the error that a client receives when the disk is full."""
    return InsufficientStorage(_NO_SPACE_MESSAGE)


@dataclass(frozen=True, kw_only=True)
class Reclaimer:
    """
    The functions through which a disk gets space back from the history.

    :param attempts: frees space for a number of bytes, and yields each time that they should fit. It ends if they
        cannot fit.
    :param ways_to_reserve: returns the reservations to try for a declared size that would use up the margin.
    :param low_bytes: returns the free space below which history is purged, given the size of the file system.
    :param reclaimable_bytes: returns the space that the read cache and the ordinary history give up for a write.
    """

    attempts: Callable[[int], AsyncIterator[object]]
    ways_to_reserve: Callable[[int], Awaitable[Sequence[Reservation]]]
    low_bytes: Callable[[int], int]
    reclaimable_bytes: Callable[[], Awaitable[tuple[int, int]]]


async def _no_attempts(_wanted_bytes: int) -> AsyncIterator[None]:
    for _ in range(0):  # an empty generator
        yield


NO_RECLAIMER = Reclaimer(
    attempts=_no_attempts,
    ways_to_reserve=lambda _: succeed([Reservation.IN_FULL]),
    low_bytes=lambda _: 0,
    reclaimable_bytes=lambda: succeed((0, 0)),
)
"""The reclaimer of offline commands and temporary directories, which purge nothing."""


class FreeSpace:
    """
    Thread-safe accounting of the free space on a file system.

    *Reserved* bytes are bytes that in-flight uploads may still write and that the file system does not yet count as
    used. Reservations prevent two uploads from relying on the same free space, even in different processes.

    :param directory: any directory on the file system.
    :param min_free_bytes: the space that is kept free for the operator and the metadata.
    :ivar refused: whether a write failed because the disk was full or read-only, and that may still be the case.
    """

    def __init__(self, directory: str, min_free_bytes: int, reclaimer: Reclaimer) -> None:
        self.directory = directory
        self.min_free_bytes = min_free_bytes
        self.refused = False
        self.reclaimer = reclaimer
        self._lock = threading.Lock()
        self._table = ReservationTable()
        self._last_available_bytes = 0

    def share(self, table: ReservationTable) -> None:
        """Count reservations together with the node's other processes. Call this before serving uploads."""
        with self._lock:
            table.reserve(self._table.held_since(self._table.mark()))
            self._table = table

    def has_ample_space(self, wanted_bytes: int) -> bool:
        """
        Return whether ``wanted_bytes`` fit with a wide margin. Uses the last measurement, without a system call.
        """
        reserved = self._table.held_since(self._table.mark())
        return self._last_available_bytes - reserved - wanted_bytes > _AMPLE_MARGIN_BYTES

    def reserve(self, wanted_bytes: int, keep_margin: bool = False) -> None:
        """
        Reserve space until :meth:`release` is called.

        :param keep_margin: whether to leave :attr:`Reclaimer.low_bytes` free too.
        :raises ReservationRefused: the reservation would leave less than ``min_free_bytes``.
        """
        # Space that is released during the measurement may have been written too late to show up in it.
        table = self._table
        mark = table.mark()
        status = os.statvfs(self.directory)
        available = self._last_available_bytes = status.f_bavail * status.f_frsize - self.min_free_bytes
        if keep_margin:
            available -= max(0, self.reclaimer.low_bytes(status.f_blocks * status.f_frsize) - self.min_free_bytes)
        with self._lock:
            if table.held_since(mark) + wanted_bytes > available:
                raise ReservationRefused(wanted_bytes)
            self._table.reserve(wanted_bytes)
        # Another process may have passed the first check at the same time. At least one of the two notices here.
        if table.held_since(mark) > available:
            self.refund(wanted_bytes)
            self.release(wanted_bytes)
            raise ReservationRefused(wanted_bytes)

    def reserve_declared(self, declared_bytes: int, reservation: Reservation) -> int:
        """Reserve space for content that has not arrived, and return the amount. Call this within :meth:`admit`."""
        if reservation is Reservation.IN_STEPS:
            return 0
        keep_margin = reservation is Reservation.IF_HARMLESS and declared_bytes > _SMALL_DECLARATION_BYTES
        try:
            self.reserve(declared_bytes, keep_margin)
        except ReservationRefused:
            raise _DeclarationRefused(_NO_SPACE_MESSAGE) from None
        return declared_bytes

    async def admit(self, declared_bytes: int, create: Callable[[Reservation], Awaitable[None]]) -> None:
        """
        Create the file of an upload. A declared size costs a client nothing, so it must not displace history.

        :raises callfs.errors.InsufficientStorage: the content cannot fit.
        """
        with suppress(_DeclarationRefused):
            return await create(Reservation.IF_HARMLESS)
        for reservation in await self.reclaimer.ways_to_reserve(declared_bytes):
            with suppress(_DeclarationRefused):
                return await create(reservation)
        raise no_space_error()

    async def retry[T](self, refusal: ReservationRefused, step: Callable[[], Awaitable[T]]) -> T:
        """
        Reclaim space and repeat a step whose reservation was refused. Call this on the reactor thread.

        The wait occupies no thread, because the deletions that end it need the same threads.

        :raises callfs.errors.InsufficientStorage: not enough space can be reclaimed.
        :raises callfs.errors.RetryableError: the space is still being reclaimed.
        """
        async for _ in self.reclaimer.attempts(refusal.wanted_bytes):
            with suppress(ReservationRefused):
                return await step()
        raise no_space_error() from None

    def measure(self) -> tuple[int, int]:
        """Return the unreserved free bytes, and a running total of the space that uploads took. This blocks."""
        mark = self._table.mark()
        free = free_bytes(Path(self.directory))
        held = self._table.held_since(mark)
        return free - held, mark + held - self._table.refunded()

    def refund(self, count: int) -> None:
        """Record that an upload is about to give back space, which the early purge must not take for its gain."""
        if count:
            with self._lock:
                self._table.refund(count)

    def release(self, reserved_bytes: int) -> None:
        """Release reserved space, because it is now written or allocated, or is no longer needed."""
        with self._lock:
            self._table.release(reserved_bytes)

    def translate_write_error(self, error: OSError, operation: str, path: str) -> CallFSError:
        """
        Log a failed write, and return the error to raise to the caller.

        :param path: the path of the file, for the log only. Clients see neither the path nor the cause.
        :return: ``InsufficientStorage`` if the disk is full or read-only, ``PayloadTooLarge`` if the file exceeds a
            size limit of the file system or the process, and ``InternalError`` otherwise.
        """
        is_full = is_disk_full_error(error)
        _log_error(error, operation, path, f"; {describe_free_space(Path(self.directory))}" if is_full else "")
        if is_full or error.errno == errno.EROFS:
            self.refused = True
            if not is_full and is_sandboxed(self.directory):
                return InsufficientStorage("The server's sandbox makes its data directory read-only.")
            return (
                no_space_error()
                if is_full
                else InsufficientStorage("The disk that stores this content is not writable.")
            )
        if error.errno == errno.EFBIG:
            return PayloadTooLarge("The content exceeds the maximum file size on this node's disk.")
        return InternalError("The content could not be stored.")


def translate_read_error(error: OSError, operation: str, path: str) -> CallFSError:
    """Log a failed read, and return the error to raise to the caller."""
    _log_error(error, operation, path)
    message = "The content is temporarily unreadable."
    if error.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM):
        return OutOfResources(message)
    if error.errno in (errno.EACCES, errno.EPERM):
        return ReadDenied(message)
    if error.errno in (errno.EIO, errno.EBADMSG, _EFSCORRUPTED):
        return DiskReadFailed(message)
    return PeerUnavailable(message)


def _log_error(error: OSError, operation: str, path: str, more: str = "") -> None:
    _log.error(
        "{operation} of {path} failed: {error}{more}",
        event="disk_fault",
        operation=operation,
        path=path,
        blob_id=os.path.basename(path),
        error=error.strerror or str(error),
        more=more,
    )
