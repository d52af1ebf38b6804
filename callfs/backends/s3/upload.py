"""Uploads a blob in one request if it is small, and in concurrent parts otherwise."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from twisted.internet.defer import Deferred, succeed
from zope.interface import implementer

from callfs.backends.interfaces import CommittedBlob, Hasher, IStagedBlob
from callfs.backends.s3.errors import S3Fault
from callfs.backends.s3.labels import ObjectLabel
from callfs.backends.s3.multipart_requests import S3Multipart
from callfs.backends.s3.objects import S3Objects
from callfs.backends.s3.part_collector import PartCollector
from callfs.backends.s3.part_uploader import HashQueue, PartUploader
from callfs.backends.s3.parts import MAX_PARTS, large_budget_bytes, memory_bytes, part_bytes
from callfs.backends.s3.request import content_of
from callfs.backends.shared_digest import SharedDigest, new_sha256
from callfs.backends.sidecars import ChunkHasher
from callfs.errors import PayloadTooLarge
from callfs.runtime.deferreds import Signal, returns_deferred, shielded
from callfs.runtime.threads import ThreadRunner


@implementer(IStagedBlob)
class S3StagedBlob:
    """
    A staged blob that buffers one part while the previous parts are being uploaded.

    Content that fits into one part is sent in a single request at the commit.

    :param translate: logs an S3 error and returns the error to raise to the caller.
    :param store_sidecar: stores the sidecar of the committed blob. It must not fail.
    :param on_done: called once, when the blob has been committed or discarded.
    :param is_ciphertext: whether the content needs neither a digest nor a sidecar.
    """

    def __init__(
        self,
        key: str,
        declared_size: int | None,
        hashers: Sequence[Hasher],
        *,
        label: ObjectLabel,
        collector: PartCollector,
        objects: S3Objects,
        multipart: S3Multipart,
        jobs: ThreadRunner,
        translate: Callable[[S3Fault], Exception],
        store_sidecar: Callable[[bytes | None], Awaitable[None]],
        on_done: Callable[[], None],
        is_ciphertext: bool = False,
        sha256: SharedDigest | None = None,
    ) -> None:
        self._key = key
        self._label = label
        self._declared_size = declared_size
        self.large_budget_bytes = large_budget_bytes(declared_size)
        self._shared = sha256
        self._sha256 = new_sha256(sha256)
        self._chunk_hasher = ChunkHasher()
        self._extra_hashers = () if is_ciphertext else (self._chunk_hasher, *hashers)
        self._store_sidecar = store_sidecar
        self._objects = objects
        self._jobs = jobs
        self._translate = translate
        self._on_done = on_done
        self._buffer = collector
        self._parts = 0
        self._bytes_in_parts = 0
        hashing = HashQueue(() if is_ciphertext else (self._sha256, *self._extra_hashers), jobs)
        self._uploader = PartUploader(key, label, multipart=multipart, hashing=hashing, jobs=jobs)
        self._part_bytes = part_bytes(1, 0, declared_size)
        self._failure: Exception | None = None
        self._closed = False
        self._finishing = False
        self._finished = False
        self._finished_signal = Signal()

    def write(self, data: bytes) -> Deferred[None]:
        """See :meth:`IStagedBlob.write`. An upload error is reported by the next call."""
        if (
            len(data) <= min(self._part_bytes - self._buffer.size, self._buffer.room)
            and not self._closed
            and self._uploader.failure is None
            and self._buffer.failure is None
        ):
            self._buffer.add(data)
            return succeed(None)
        return self._write(data)

    def commit(self) -> Deferred[CommittedBlob]:
        """See :meth:`IStagedBlob.commit`. This implementation shields itself from cancellation."""
        return shielded(self._commit())

    def abort(self) -> Deferred[None]:
        """See :meth:`IStagedBlob.abort`. Cancels in-flight parts, but waits for an in-flight commit."""
        return shielded(self._abort())

    @returns_deferred
    async def _write(self, data: bytes) -> None:
        self._check_usable()
        rest = memoryview(data)
        while rest:
            if self._buffer.size >= self._part_bytes:
                await self._send_part()
            await self._buffer.make_room(self._missing_bytes())
            self._check_usable()
            count = min(self._part_bytes - self._buffer.size, self._buffer.room)
            self._buffer.add(rest[:count])
            rest = rest[count:]

    def _missing_bytes(self) -> int:
        """Return the most that the current part is expected to receive."""
        declared_rest = (self._declared_size or 0) - self._bytes_in_parts - self._buffer.size
        part_rest = self._part_bytes - self._buffer.size
        return min(declared_rest, part_rest) if declared_rest > 0 else part_rest

    async def _send_part(self) -> None:
        """Upload the buffered part, and wait until the memory budget allows buffering another."""
        try:
            await self._send_buffer()
            with self._buffer.excused():
                await self._uploader.wait_for_capacity(memory_bytes(self._part_bytes) - self._part_bytes)
        except S3Fault as error:
            raise self._translate_once(error) from error
        self._check_usable()

    async def _send_buffer(self) -> None:
        if self._parts == MAX_PARTS:
            raise PayloadTooLarge("The content exceeds the maximum size of an S3 object.")
        size = self._buffer.size
        part = await self._buffer.take()
        self._parts += 1
        self._bytes_in_parts += size
        self._uploader.send(self._parts, part.chunks, part.release)
        self._part_bytes = part_bytes(self._parts + 1, self._bytes_in_parts, self._declared_size)

    @returns_deferred
    async def _commit(self) -> CommittedBlob:
        if self._closed:
            raise ValueError("this blob was committed or aborted")
        self._closed = self._finishing = True
        try:
            self._raise_if_failed()
            committed = await (self._complete_multipart() if self._parts else self._put())
            await self._store_sidecar(self._chunk_hasher.sidecar(committed.sha256))
        except S3Fault as error:
            await self._discard()
            if error.is_transient:
                await self._delete_unconfirmed()
            raise self._translate_once(error) from error
        except BaseException:
            await self._discard()
            raise
        finally:
            self._mark_finished()
        return committed

    async def _put(self) -> CommittedBlob:
        """Upload the whole blob in one request."""
        chunks, release = await self._buffer.take()
        try:
            hashed = HashQueue(self._extra_hashers, self._jobs).feed(chunks)
            content = await self._jobs.run(content_of, chunks)
            await self._objects.put(self._key, content, label=self._label)
            await hashed
        finally:
            release()
        return CommittedBlob(size=content.size, sha256=content.sha256 if self._shared is None else self._shared())

    async def _complete_multipart(self) -> CommittedBlob:
        if self._buffer.size:
            await self._send_buffer()
        await self._uploader.finish(self._bytes_in_parts)
        return CommittedBlob(size=self._bytes_in_parts, sha256=self._sha256.digest())

    async def _delete_unconfirmed(self) -> None:
        """Delete the object, which the last request may have created even though its response was lost."""
        # If this fails too, the orphan sweep removes the object.
        with suppress(S3Fault):
            await self._objects.delete(self._key, self._objects.client.cleanup_policy)

    @returns_deferred
    async def _abort(self) -> None:
        self._closed = True
        if self._finished:
            return
        if self._finishing:
            await self._finished_signal.wait()
            return
        self._finishing = True
        try:
            await self._discard()
        finally:
            # Finish only now, so that a concurrent close of the backend waits until the parts are deleted.
            self._mark_finished()

    async def _discard(self) -> None:
        discarded = self._buffer.discard()
        await self._uploader.abort()
        await discarded

    def _mark_finished(self) -> None:
        if not self._finished:
            self._finished = True
            self._on_done()
        self._finished_signal.fire()

    def _raise_if_failed(self) -> None:
        failure = self._uploader.failure or self._buffer.failure
        if failure is not None:
            raise self._translate_once(failure) if isinstance(failure, S3Fault) else failure

    def _check_usable(self) -> None:
        self._raise_if_failed()
        if self._closed:
            raise ValueError("this blob was committed or aborted")

    def _translate_once(self, error: S3Fault) -> Exception:
        """Return the error to raise to the caller. Only the first error is logged."""
        if self._failure is None:
            self._failure = self._translate(error)
        return self._failure
