"""Uploads the parts of a multipart upload concurrently."""

from collections.abc import Callable, Iterable, Sequence

from twisted.internet.defer import CancelledError, Deferred, DeferredLock

from callfs.backends.interfaces import Hasher
from callfs.backends.s3.labels import ObjectLabel
from callfs.backends.s3.multipart_requests import S3Multipart
from callfs.backends.s3.request import Chunks, content_of
from callfs.backends.s3.xml import UploadedPart
from callfs.runtime.deferreds import Signal, returns_deferred, shielded
from callfs.runtime.threads import ThreadRunner


class HashQueue:
    """
    Updates hashers in threads, in the order in which the content is submitted.

    :param hashers: the hash objects. They must not be used elsewhere until the last chunk has been hashed.
    """

    def __init__(self, hashers: Sequence[Hasher], jobs: ThreadRunner) -> None:
        self._hashers = hashers
        self._jobs = jobs
        self._order = DeferredLock()

    @returns_deferred
    async def feed(self, chunks: Chunks) -> None:
        """Hash more content. The caller need not wait for one call to finish before making the next."""
        if not self._hashers:
            return
        await self._order.acquire()
        try:
            await self._jobs.run(_update, self._hashers, chunks)
        finally:
            self._order.release()

    async def finish(self) -> None:
        """Wait until all submitted content has been hashed."""
        await self._order.acquire()
        self._order.release()


class PartUploader:
    """
    Uploads each part as soon as it is submitted, and tracks the memory that in-flight parts use.

    :param hashing: the hash queue for the whole blob.
    :ivar bytes_in_flight: the total size of the unfinished parts.
    :ivar failure: the first error. Once it is set, the upload cannot succeed.
    """

    def __init__(
        self, key: str, label: ObjectLabel, *, multipart: S3Multipart, hashing: HashQueue, jobs: ThreadRunner
    ) -> None:
        self.bytes_in_flight = 0
        self.failure: Exception | None = None
        self._key = key
        self._label = label
        self._multipart = multipart
        self._hashing = hashing
        self._jobs = jobs
        self._in_flight: set[Deferred[None]] = set()
        self._done: list[UploadedPart] = []
        self._upload_id: str | None = None
        self._creation_failure: Exception | None = None
        self._creating = DeferredLock()
        self._part_done = Signal()

    def send(self, number: int, chunks: Chunks, release: Callable[[], None]) -> None:
        """
        Start uploading a part.

        :param number: the part number, starting at 1.
        :param release: called when the part is no longer in flight.
        """
        size = sum(len(chunk) for chunk in chunks)
        self.bytes_in_flight += size
        sending = self._send_part(number, chunks)
        self._in_flight.add(sending)

        def on_done(_: object) -> None:
            self._in_flight.discard(sending)
            self.bytes_in_flight -= size
            release()
            self._part_done.fire()

        sending.addBoth(on_done)

    async def wait_for_capacity(self, max_bytes: int) -> None:
        """
        Wait until at most ``max_bytes`` are in flight.

        :raises Exception: :attr:`failure`, if it is set.
        """
        while self.failure is None and self.bytes_in_flight > max_bytes:
            await self._part_done.wait()
        if self.failure is not None:
            raise self.failure

    async def finish(self, size: int) -> None:
        """
        Wait for all parts, and assemble them into an object.

        :param size: the total size of all parts.
        :raises Exception: :attr:`failure`, or the error of the completion request.
        """
        await self.wait_for_capacity(0)
        assert self._upload_id is not None
        await self._multipart.complete(self._key, self._upload_id, self._done, size)

    async def abort(self) -> None:
        """Cancel the in-flight parts, and abort the upload."""
        for sending in list(self._in_flight):
            sending.cancel()
        while self._in_flight:
            await self._part_done.wait()
        # Cancelling stopped only the wait for S3. Threads may still be hashing the content of those parts.
        await self._hashing.finish()
        # Wait for an in-flight creation. Without its ID, the upload could not be aborted.
        await self._creating.acquire()
        try:
            if self._upload_id is not None:
                await self._multipart.abort(self._key, self._upload_id)
                self._upload_id = None
        finally:
            self._creating.release()

    @returns_deferred
    async def _send_part(self, number: int, chunks: Chunks) -> None:
        try:
            # Each part is hashed twice: in order for the whole blob, and on its own for the checksum that S3
            # verifies.
            hashed = self._hashing.feed(chunks)
            content = await self._jobs.run(content_of, chunks)
            upload_id = await shielded(self._create_once())
            self._done.append(await self._multipart.send(self._key, upload_id, number, content))
            await hashed
        except CancelledError:
            raise
        except Exception as error:
            if self.failure is None:
                self.failure = error

    @returns_deferred
    async def _create_once(self) -> str:
        """Return the upload ID. The first part that needs it creates the upload."""
        await self._creating.acquire()
        try:
            if self._creation_failure is not None:
                # Fail fast. Otherwise every part would wait just as long for an unresponsive server.
                raise self._creation_failure
            if self._upload_id is None:
                self._upload_id = await self._multipart.create(self._key, label=self._label)
            return self._upload_id
        except Exception as error:
            self._creation_failure = error
            raise
        finally:
            self._creating.release()


def _update(hashers: Iterable[Hasher], chunks: Chunks) -> None:
    for hasher in hashers:
        for chunk in chunks:
            hasher.update(chunk)  # type: ignore[arg-type]
