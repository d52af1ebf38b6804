"""Buffers a staged blob's data on the reactor thread, and writes it to the file in worker threads."""

import os
from collections.abc import Awaitable, Callable

from twisted.internet.defer import Deferred, succeed
from twisted.logger import Logger
from zope.interface import implementer

from callfs.backends.interfaces import CommittedBlob, IStagedFile, Reservation
from callfs.backends.localfs.commits import GroupCommitter
from callfs.backends.localfs.disk import ReservationRefused
from callfs.backends.localfs.kernel_copy import copy_step
from callfs.backends.localfs.staged_file import StagedFile
from callfs.backends.sidecars import Checksums
from callfs.runtime import copy_progress
from callfs.runtime.deferreds import Signal, returns_deferred, shielded
from callfs.runtime.hash_queue import HashQueue
from callfs.runtime.threads import ThreadRunner

FLUSH_BYTES = 1024 * 1024


@implementer(IStagedFile)
class LocalStagedBlob:
    """
    A staged blob that buffers new data while a thread writes the previous buffer. A small blob needs only one job.

    It holds two buffers, each of which can exceed the flush threshold by one write. A blob that is staged alone is
    hashed by ``hashing``, which holds a few more. With concurrent uploads, that would only add thread switches.

    :param on_done: called once, when the blob has been committed or discarded.
    :param flush_bytes: returns the amount of data to buffer before a write starts, at most :data:`FLUSH_BYTES`.
    :param is_alone: returns whether this is the backend's only staged blob.
    """

    _log = Logger()

    def __init__(
        self,
        blob_id: str,
        file: StagedFile,
        jobs: ThreadRunner,
        hashing: HashQueue,
        commits: GroupCommitter,
        on_done: Callable[[], None],
        flush_bytes: Callable[[], int],
        is_alone: Callable[[], bool],
    ) -> None:
        self._is_alone = is_alone
        self._flush_bytes = flush_bytes
        self._blob_id = blob_id
        self._file = file
        self._jobs = jobs
        self._hashing = hashing
        self._commits = commits
        self._on_done = on_done
        self._chunks: list[bytes] = []
        self._buffered_bytes = 0
        self._busy = False
        self._idle = Signal()
        self._failure: Exception | None = None
        self._closed = False
        self._finished = False
        self._can_copy = not file.hashers

    def write(self, data: bytes) -> Deferred[None]:
        """See :meth:`IStagedBlob.write`. A write error is reported by the next call."""
        if self._buffered_bytes + len(data) < self._threshold() and self._failure is None and not self._closed:
            self._buffer(data)
            return succeed(None)
        return self._write(data)

    def _threshold(self) -> int:
        """Return the amount of buffered data at which a job starts to write."""
        flush_bytes = self._flush_bytes()
        if 0 < self._file.declared_size <= FLUSH_BYTES <= 2 * flush_bytes:
            return FLUSH_BYTES + 1  # the blob fits in the memory of its two buffers, so the commit writes all of it
        return flush_bytes

    @returns_deferred
    async def append_file(
        self, descriptor: int, checksums: Checksums, sha256: bytes | None = None, base: int = 0
    ) -> int:
        """
        See :meth:`IStagedFile.append_file`.

        :param base: the offset of the blob in its file.
        """
        self._check_usable()
        if self._chunks:
            await self._write(b"")
        await self._hashing.drain()
        if self._busy:
            await self._idle.wait()
        self._check_usable()
        file, copied = self._file, 0
        assert sha256 is None or not file.size
        while self._can_copy and copied < checksums.size:
            step = self._run_job("copy", self._copy_step, descriptor, checksums, copied, sha256 is None, base)
            count = await shielded(step)
            self._check_usable()
            copied += count
            copy_progress.report(count)
            self._can_copy = count > 0
        if sha256 is None or not copied:
            return copied
        if copied < checksums.size:  # the rest cannot be added to a hash that was never started
            await shielded(self._run_job("copy", self._jobs.run, file.truncate, 0))
            return 0
        file.known = sha256, checksums
        return copied

    async def _copy_step(self, descriptor: int, checksums: Checksums, start: int, is_part: bool, base: int) -> int:
        source = os.dup(descriptor)  # the step outlives a cancelled caller
        try:
            return await copy_step(self._file, self._jobs, source, checksums, start, is_part, base)
        finally:
            os.close(source)

    def commit(self) -> Deferred[CommittedBlob]:
        """See :meth:`IStagedBlob.commit`. This implementation shields itself from cancellation."""
        return shielded(self._commit())

    def abort(self) -> Deferred[None]:
        """See :meth:`IStagedBlob.abort`. Waits for any job that is using the file."""
        return shielded(self._abort())

    def run_job[T](self, function: Callable[[], T]) -> Deferred[T]:
        """Run a function that uses the file in a thread. No write may be in flight, and an abort waits for it."""
        self._check_usable()
        return self._run_job("copy", self._jobs.run, function)

    def prepare(self) -> Deferred[None]:
        """
        Create the file now instead of on the first write.

        :raises callfs.errors.InsufficientStorage: there is not enough free space.
        """
        return self._prepare()

    @returns_deferred
    async def _prepare(self) -> None:
        def create(reservation: Reservation) -> Deferred[None]:
            return self._jobs.run(self._file.prepare, reservation)

        try:
            await self._run_job("create", self._file.space.admit, self._file.declared_size, create)
        except Exception:
            await self._abort()
            raise

    @returns_deferred
    async def _write(self, data: bytes) -> None:
        self._check_usable()
        self._buffer(data)
        is_alone = self._is_alone()
        await (self._hashing.wait_for_room() if is_alone else self._hashing.drain())
        if self._busy:
            await self._idle.wait()
        self._check_usable()
        chunks, self._chunks, self._buffered_bytes = self._chunks, [], 0
        is_queued = is_alone and self._hashing.add(chunks)
        append = self._file.write if is_queued else self._file.append
        self._run_job("append", self._jobs.run, append, chunks).addErrback(lambda failure: None)

    @returns_deferred
    async def _commit(self) -> CommittedBlob:
        try:
            self._check_usable()
            self._closed = True
            if self._busy:
                await self._idle.wait()
            if self._failure is not None:
                raise self._failure
            committed = await self._run_job("commit", self._commit_file)
        except Exception:
            await self._abort()
            raise
        self._finish()
        return committed

    async def _commit_file(self) -> CommittedBlob:
        await self._hashing.drain()  # as part of the job, so that an abort waits for the commit
        return await self._commits.commit(self._file, self._chunks)

    @returns_deferred
    async def _abort(self) -> None:
        self._closed = True
        while self._busy:
            await self._idle.wait()
        if self._finished:
            return
        self._finish()
        try:
            await self._jobs.run(self._file.discard)
        except Exception as error:
            self._log.warn(
                "could not remove the staged file {path}; it stays until the next start: {error}",
                event="staged_file_left",
                path=self._file.path,
                blob_id=self._blob_id,
                error=str(error),
            )

    def _buffer(self, data: bytes) -> None:
        self._chunks.append(data)
        self._buffered_bytes += len(data)

    def _finish(self) -> None:
        if not self._finished:
            self._finished = True
            self._hashing.close()
            self._chunks = []
            self._on_done()

    def _check_usable(self) -> None:
        if self._failure is not None:
            raise self._failure
        if self._closed:
            raise ValueError("this blob was committed or aborted")

    @returns_deferred
    async def _run_job[T](self, operation: str, start: Callable[..., Awaitable[T]], *args: object) -> T:
        """Run a job on the file, and record any failure for the next call."""
        self._busy = True
        try:
            try:
                return await start(*args)
            except ReservationRefused as refusal:
                return await self._file.space.retry(refusal, lambda: start(*args))
        except OSError as error:
            self._failure = self._file.translate_error(error, operation)
            raise self._failure from error
        except Exception as error:
            self._failure = error
            raise
        finally:
            self._busy = False
            self._idle.fire()
