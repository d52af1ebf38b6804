"""
Sends a file over TLS from a thread pool, which reads, verifies, encrypts and writes it with reused buffers.

A download is a series of short jobs. Each borrows the connection's record layer and writes to a duplicate of the
socket, until the socket stays full. The records that the socket has not taken then go to the transport, which waits
for the client as it does for any output. Between two jobs, a download therefore has no thread and no buffer of its
own, and its connection handles input and timeouts as usual.
"""

import os
import select
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from OpenSSL import SSL
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from callfs.backends.sidecars import CHUNK_BYTES, Checksums
from callfs.runtime.tcp import pause_if_buffered
from callfs.runtime.tls_records import RecordLayer
from callfs.runtime.tls_transport import TLSTransport
from callfs.runtime.transfer_memory import TransferMemory
from callfs.web.server.http.sendfile import DuplicatedFds, Pace, poll_briefly, read_intact

MIN_BYTES = 2 * 1024 * 1024
"""The smallest range that is worth a job. For less, handing it to a thread costs more time than it saves."""

_MAX_WRITE_BYTES = 64 * 1024
"""The most content in one write. Larger writes are no faster, and a paused download would keep more."""

_JOB_SECONDS = 0.1
"""A job returns after this time, so that other jobs get a pool thread and the connection's input is handled."""


@dataclass(frozen=True)
class TLSFileSender:
    """
    The sender of files on one TLS connection.

    :param memory: limits the size of a write, and with it the records that a paused download keeps.
    :param on_sent: called with the number of bytes of content each time some are sent.
    """

    reactor: Any
    pool: ThreadPool
    memory: TransferMemory
    transport: TLSTransport
    on_sent: Callable[[int], object]

    async def send(self, source: int, start: int, length: int, checksums: Checksums | None, pace: Pace) -> int:
        """
        Send one range of a file. If a job fails or is canceled, the connection is aborted.

        :param source: the file, which is duplicated immediately, so the caller may close it at any time.
        :param checksums: the checksums that each chunk must match before any of it is sent.
        :return: the number of bytes sent. The caller writes any rest to the transport, as after a damaged chunk.
        :raises ConnectionError: the connection has failed.
        """
        try:
            fds = DuplicatedFds((self.transport.transport.fileno(), source))
        except OSError:
            return 0  # writing to the transport needs no descriptors
        file = _FileRange(fds, start, start + length, checksums)
        try:
            while file.position < file.end:
                pause_if_buffered(self.transport)
                await pace(None)
                if not await self._run_job(file):
                    break
        finally:
            fds.release()
        return file.position - start

    async def _run_job(self, file: _FileRange) -> bool:
        """Lend the record layer to one job. Return false if the transport cannot lend it."""
        if (records := self.transport.lend()) is None:
            return False
        before = file.position
        job = partial(file.send_some, records, min(self.memory.buffer_bytes, _MAX_WRITE_BYTES))
        try:
            unsent = await deferToThreadPool(self.reactor, self.pool, file.fds.use, job, b"")
        except BaseException:
            file.fds.release()  # a job that is still running then sends nothing beyond what is counted below
            self.transport.abortConnection()
            raise
        finally:
            self.on_sent(file.position - before)
        self.transport.take_back(unsent)
        return True


class _FileRange:
    """
    The progress of one range. The methods run in a pool thread.

    :param fds: the socket and the file.
    :ivar position: the offset up to which the content has been encrypted.
    :ivar end: the offset at which to stop. It moves to the start of a chunk that is damaged or cannot be read.
    """

    def __init__(self, fds: DuplicatedFds, position: int, end: int, checksums: Checksums | None) -> None:
        self.position, self.end = position, end
        self.fds = fds
        self._target, self._source = fds.descriptors
        self._checksums = checksums

    def send_some(self, records: RecordLayer, write_bytes: int) -> bytes:
        """Send until the range ends, the socket stays full or the time is over. Return the unsent records."""
        deadline = time.monotonic() + _JOB_SECONDS
        while self.position < self.end:
            length = min(CHUNK_BYTES - self.position % CHUNK_BYTES, self.end - self.position)
            chunk = read_intact(self._source, self.position, length, self._checksums)[:length]
            if not chunk:
                self.end = self.position
            while chunk:
                chunk = chunk[self._encrypt(records, chunk[:write_bytes]) :]
                if unsent := self._write(records.take_output(), deadline):
                    return unsent
            if time.monotonic() > deadline:
                break
        return b""

    def _encrypt(self, records: RecordLayer, data: memoryview) -> int:
        try:
            count = records.encrypt(data)
        except SSL.Error as error:
            raise ConnectionAbortedError from error
        self.position += count
        return count

    def _write(self, output: memoryview, deadline: float) -> bytes:
        """Write records to the socket, and return a copy of those that it does not take in time."""
        while output:
            if self.fds.is_released:
                raise ConnectionAbortedError
            try:
                output = output[os.write(self._target, output) :]
            except BlockingIOError:
                pass
            except OSError as error:
                raise ConnectionAbortedError from error  # such as EHOSTUNREACH, which is no ConnectionError
            if output and (time.monotonic() > deadline or not poll_briefly(self._target, select.POLLOUT)):
                break
        return bytes(output)
