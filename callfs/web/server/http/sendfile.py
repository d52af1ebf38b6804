"""
Zero-copy transfer from the page cache to a TCP connection with sendfile(2), bypassing the transport.

Twisted supports neither ``sendfile`` nor ``splice``. Once the transport's buffer is empty, a :class:`Sender` writes
to a duplicate of the transport's socket. The duplicate is needed because the transport can close its descriptor at
any time, after which the number may refer to another file.

Slices are sent from a thread pool because disk reads block. Long waits happen in the reactor. A :class:`Flow`
supplies the data: a file in this module, or a socket in :mod:`callfs.web.server.http.splice`.
"""

import enum
import mmap
import os
import select
import socket
import threading
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import (
    IReactorFDSet,
    IReadDescriptor,
    ISSLTransport,
    ITCPTransport,
    IWriteDescriptor,
)
from twisted.internet.threads import deferToThreadPool
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from callfs.backends.sidecars import Checksums
from callfs.runtime.deferreds import with_timeout


@implementer(IReadDescriptor, IWriteDescriptor)
class _ReadinessWatcher:
    """A one-shot watcher that fires when a descriptor is ready and then removes itself from the reactor."""

    def __init__(self, descriptor: int, unregister: Callable[[_ReadinessWatcher], None]) -> None:
        self._descriptor = descriptor
        self._unregister = unregister
        self.fired: Deferred[None] = Deferred(lambda _: unregister(self))

    def fileno(self) -> int:
        """Return the descriptor for the reactor to watch."""
        return self._descriptor

    def logPrefix(self) -> str:
        """Return the prefix for the reactor's log messages."""
        return "readiness"

    def doRead(self) -> None:
        """Fire because the descriptor is readable."""
        self._ready()

    def doWrite(self) -> None:
        """Fire because the descriptor is writable."""
        self._ready()

    def connectionLost(self, reason: Failure) -> None:
        """Fire because the reactor dropped the descriptor. The next operation on it reports the error."""
        self._ready()

    def _ready(self) -> None:
        self._unregister(self)
        if not self.fired.called:
            self.fired.callback(None)


def writable(reactor: IReactorFDSet, descriptor: int) -> Deferred[None]:
    """
    Return a Deferred that fires when a descriptor is writable or has failed. The next write reveals which.

    :param descriptor: must stay open until the Deferred fires or is canceled.
    """
    readiness = _ReadinessWatcher(descriptor, reactor.removeWriter)
    reactor.addWriter(readiness)
    return readiness.fired


def readable(reactor: IReactorFDSet, descriptor: int) -> Deferred[None]:
    """
    Return a Deferred that fires when a descriptor has data or is at end of file. The next read reveals which.

    :param descriptor: must stay open until the Deferred fires or is canceled.
    """
    readiness = _ReadinessWatcher(descriptor, reactor.removeReader)
    reactor.addReader(readiness)
    return readiness.fired


class DuplicatedFds:
    """
    Duplicated file descriptors that are closed once they are released and no job is using them.

    :param originals: the descriptors to duplicate. Their owners may close them at any time afterward.
    :raises OSError: the process has run out of file descriptors.
    """

    def __init__(self, originals: Sequence[int]) -> None:
        self._lock = threading.Lock()
        self._in_use = False
        self.is_released = False
        self.descriptors: list[int] = []
        try:
            for original in originals:
                self.descriptors.append(os.dup(original))
        except OSError:
            self._close()
            raise

    def add(self, descriptors: Sequence[int]) -> None:
        """Take ownership of more descriptors without duplicating them. Call this before the first job."""
        self.descriptors += descriptors

    def use[T](self, job: Callable[[], T], otherwise: T) -> T:
        """Run a job, or return ``otherwise`` if already released. Call this from one pool thread at a time."""
        with self._lock:
            if self.is_released:
                return otherwise
            self._in_use = True
        try:
            return job()
        finally:
            self._job_ended()

    def _job_ended(self) -> None:
        with self._lock:
            self._in_use = False
            if self.is_released:
                self._close()

    def release(self) -> None:
        """Close the descriptors now, or when the running job finishes."""
        with self._lock:
            self.is_released = True
            if not self._in_use:
                self._close()

    def _close(self) -> None:
        while self.descriptors:
            os.close(self.descriptors.pop())


SLICE_BYTES = 1024 * 1024
"""The maximum number of bytes moved by one system call."""

_JOB_BYTES = 16 * SLICE_BYTES
"""A job returns after moving this many bytes, so that other jobs get a pool thread."""

_VERIFIED_SECONDS = 1.0
"""How long verified data is trusted. Later, the kernel may evict it and read it from the disk again."""

_POLL_TIMEOUT_MILLISECONDS = {select.POLLIN: 8, select.POLLOUT: 2}
"""
How long a pool thread polls each end before falling back to the reactor. The wait is shorter for the client, which
can be slow for a long time, than for a peer node.
"""


class StopReason(enum.Enum):
    """The reason a job returned."""

    LIMIT_REACHED = enum.auto()
    SOURCE_EMPTY = enum.auto()
    TARGET_FULL = enum.auto()
    SOURCE_ENDED = enum.auto()


class _SourceTimeout(Exception):
    """The source sent nothing within the timeout."""


class Flow(Protocol):
    """
    A transfer from one descriptor to another.

    ``fds`` owns ``source``, ``target`` and any intermediate descriptors.

    :ivar offered: the bytes written to the target so far, plus those of a system call in progress.
    """

    fds: DuplicatedFds
    target: int
    source: int
    offered: int

    def move(self, length: int) -> tuple[int, StopReason]:
        """
        Move up to ``length`` bytes while both ends are ready. This runs in a pool thread.

        :return: the number of bytes written to the target, and the reason for stopping.
        :raises OSError: the target is closed, or the source cannot be read.
        """


def offer(flow: Flow, length: int, write: Callable[[int], int]) -> int:
    """Write up to ``length`` bytes to a flow's target, and return their number. This maintains ``flow.offered``."""
    before, count = flow.offered, 0
    flow.offered = before + length
    try:
        count = write(length)
    finally:
        flow.offered = before + count
    return count


def poll_briefly(descriptor: int, event: int) -> bool:
    """Wait briefly for a descriptor and return whether it became ready. This runs in a pool thread."""
    poll = select.poll()
    poll.register(descriptor, event)
    return bool(poll.poll(_POLL_TIMEOUT_MILLISECONDS[event]))


def plain_tcp_socket(transport: Any) -> socket.socket | None:
    """Return the socket of a plain TCP transport, or ``None`` for other transports, which cannot be bypassed."""
    is_plain_tcp = ITCPTransport.providedBy(transport) and not ISSLTransport.providedBy(transport)
    handle = transport.getHandle() if is_plain_tcp else None
    return handle if isinstance(handle, socket.socket) else None


Pace = Callable[[Awaitable[None] | None], Awaitable[None]]
"""
A function that takes a wait for the client, and returns when the transfer may continue. Given ``None``, it waits
for the transport, if that has paused its producer.
"""


class Sender:
    """
    The driver that runs a :class:`Flow` to completion.

    :param reactor: the reactor that watches the descriptors and receives the pool's results.
    :param on_sent: called with the number of bytes each time some are sent.
    :param on_waiting: called with true when the sender starts waiting for the client, and with false when it stops.
    """

    def __init__(
        self,
        reactor: Any,
        pool: ThreadPool,
        on_sent: Callable[[int], object],
        on_waiting: Callable[[bool], object],
        pace: Pace,
    ) -> None:
        self._pace = pace
        self._reactor = reactor
        self._pool = pool
        self._on_sent = on_sent
        self._on_waiting = on_waiting

    async def send(self, flow: Flow, length: int, timeout_seconds: float = 0.0) -> int:
        """
        Send the next ``length`` bytes of a flow. The flow's descriptors are always released afterward.

        :param timeout_seconds: how long to wait for data from the source. A file source never waits.
        :return: the number of bytes sent, which is less than ``length`` if the source ended or timed out.
        :raises OSError: see :meth:`Flow.move`.
        """
        total = 0
        try:
            while total < length:
                count, stop = await self._run_job(flow, min(length - total, _JOB_BYTES))
                total += count
                self._on_sent(count)
                if stop is StopReason.SOURCE_ENDED or not await self._wait_until_ready(flow, stop, timeout_seconds):
                    break
        except BaseException:
            # A failed or canceled job has no result, but the client may have received its bytes.
            self._on_sent(flow.offered - total)
            raise
        finally:
            flow.fds.release()
        return total

    def _run_job(self, flow: Flow, length: int) -> Deferred[tuple[int, StopReason]]:
        job = partial(flow.move, length)
        return deferToThreadPool(self._reactor, self._pool, flow.fds.use, job, (0, StopReason.SOURCE_ENDED))

    async def _wait_until_ready(self, flow: Flow, stop: StopReason, timeout_seconds: float) -> bool:
        """Wait until the end that blocked the job is ready. Return false if the source timed out."""
        if stop is StopReason.TARGET_FULL:
            await self._pace(self._wait_for_client(flow))
        elif stop is StopReason.SOURCE_EMPTY:
            source_ready = readable(self._reactor, flow.source)
            try:
                await with_timeout(source_ready, timeout_seconds, self._reactor, _SourceTimeout)
            except _SourceTimeout:
                return False
        return True

    async def _wait_for_client(self, flow: Flow) -> None:
        self._on_waiting(True)
        try:
            await writable(self._reactor, flow.target)
        finally:
            self._on_waiting(False)


async def send_file(
    sender: Sender, target: int, source: int, start: int, length: int, checksums: Checksums | None = None
) -> int:
    """
    Send one range of a file.

    :param target: a non-blocking socket with no other writers. Both it and ``source`` are duplicated immediately,
        so the caller may close them at any time.
    :param start: the byte offset of the range.
    :param checksums: the checksums that each chunk must match before any of it is sent.
    :return: the number of bytes sent, which is less than ``length`` if the file ends early or a chunk is damaged.
    :raises OSError: the connection is closed, the file cannot be read, or file descriptors have run out.
    """
    return await sender.send(FileFlow(target, source, start, checksums), length)


class FileFlow:
    """
    A transfer from a file, starting at an offset, to a socket. It ends before the first damaged chunk.

    :param now_seconds: a monotonic clock.
    :raises OSError: the process has run out of file descriptors.
    """

    def __init__(
        self,
        target: int,
        source: int,
        start: int,
        checksums: Checksums | None = None,
        now_seconds: Callable[[], float] = time.monotonic,
    ) -> None:
        self.fds = DuplicatedFds((target, source))
        self.target, self.source = self.fds.descriptors
        self._offset = start
        self._checksums = checksums
        self._now_seconds = now_seconds
        self._verified_end = 0
        self._verified_until_seconds = 0.0
        self.offered = 0

    def move(self, length: int) -> tuple[int, StopReason]:
        """Send until the socket buffer stays full for a brief poll. Only disk reads can block for longer."""
        sent = 0
        while sent < length:
            intact = self._verify(min(SLICE_BYTES, length - sent))
            try:
                count = intact and offer(self, intact, self._send)
            except BlockingIOError:
                if not poll_briefly(self.target, select.POLLOUT):
                    return sent, StopReason.TARGET_FULL
                continue
            if count == 0:
                return sent, StopReason.SOURCE_ENDED
            sent += count
        return sent, StopReason.LIMIT_REACHED

    def _verify(self, length: int) -> int:
        """Return how many of the next ``length`` bytes are known to be intact, verifying more if necessary."""
        checksums = self._checksums
        if checksums is None:
            return length
        if self._offset >= self._verified_end or self._now_seconds() > self._verified_until_seconds:
            self._verified_end = self._offset + len(read_intact(self.source, self._offset, length, checksums))
            self._verified_until_seconds = self._now_seconds() + _VERIFIED_SECONDS
        return max(0, min(length, self._verified_end - self._offset))

    def _send(self, length: int) -> int:
        count = os.sendfile(self.target, self.source, self._offset, length)
        self._offset += count
        return count


def read_intact(descriptor: int, offset: int, length: int, checksums: Checksums | None) -> memoryview:
    """
    Read and verify a range of a file. The result is valid until this thread's next call.

    :return: the content from ``offset`` to the end of the range's last chunk. It is shorter if the file ends early,
        is damaged or cannot be read. The caller then uses the file's reader, which tries other copies.
    """
    start, end = (offset, offset + length) if checksums is None else checksums.covering(offset, offset + length)
    try:
        data = _read_into_buffer(descriptor, start, end - start)
    except OSError:
        return memoryview(b"")
    if checksums is None:
        return data
    return data[offset - start : checksums.intact_bytes(start, data)]


class _ThreadBuffer(threading.local):
    view = memoryview(bytearray())


_buffer = _ThreadBuffer()


def _read_into_buffer(descriptor: int, start: int, length: int) -> memoryview:
    """Read a range of a file into this thread's buffer. Reusing the buffer saves an allocation per read."""
    if len(_buffer.view) < length:
        # A bytearray starts a few bytes into a page, which made this copy five times slower on an AMD EPYC.
        _buffer.view = memoryview(mmap.mmap(-1, length, mmap.MAP_PRIVATE))
    return _buffer.view[: os.preadv(descriptor, [_buffer.view[:length]], start)]
