"""Storage for resumable uploads on the local disk. See :class:`IPartialUploadStore`."""

import contextlib
import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from twisted.internet.defer import Deferred, DeferredLock, succeed
from twisted.logger import Logger
from zope.interface import implementer

from callfs.backends.interfaces import (
    CommittedBlob,
    Hasher,
    IPartialUpload,
    IPartialUploadStore,
    Reservation,
    WriteNext,
)
from callfs.backends.localfs.disk import ReservationRefused
from callfs.backends.localfs.labels import current_file
from callfs.backends.localfs.partial_file import PartialFile
from callfs.backends.localfs.staged_file import Disk
from callfs.errors import BadRequest
from callfs.ids import is_blob_id, key_number
from callfs.runtime.deferreds import returns_deferred, shielded
from callfs.runtime.durable_files import make_directory, replace_durably
from callfs.runtime.file_status import exists
from callfs.runtime.threads import ThreadRunner

_LOG_SUFFIX = ".log"


_LOGGED_NAMES = {
    "checkpoint": "keep",
    "rollback": "drop",
    "set_note": "describe",
    "record_append": "grew",
    "reserve_ahead": "make_room",
}
"""The published values of the ``operation`` field in ``disk_fault`` events, if they differ from the method name."""


@implementer(IPartialUploadStore)
class LocalPartialUploadStore:
    """
    Stores unfinished uploads in ``uploads`` and their results in ``uploads/results``, in the data directory.

    :param jobs: runs all blocking calls.
    """

    _log = Logger()

    def __init__(self, disk: Disk, jobs: ThreadRunner) -> None:
        self._disk = disk
        self._jobs = jobs
        self._directory = disk.layout.uploads
        self._results = f"{self._directory}/results"
        self._has_directories = False

    @returns_deferred
    async def create(self, content_id: str, note: bytes, size: int | None) -> IPartialUpload:
        """See :meth:`IPartialUploadStore.create`."""
        file = PartialFile(self._disk, self._directory, content_id)
        content = LocalPartialUpload(content_id, file, self._jobs, self._results)
        await file.space.admit(size or 0, partial(content.run, self._create, file, note, size))
        return content

    def _create(self, file: PartialFile, note: bytes, size: int | None, reservation: Reservation) -> None:
        self._create_directories()
        file.create(note, size, reservation)

    def _create_directories(self) -> None:
        self._disk.layout.create()
        for directory in (self._directory, self._results):
            if make_directory(directory):
                self._disk.directory_sync.sync(os.path.dirname(directory))
        self._has_directories = True

    @returns_deferred
    async def create_transient(self, content_id: str) -> IPartialUpload:
        """See :meth:`IPartialUploadStore.create_transient`."""
        file = PartialFile(self._disk, self._directory, content_id)
        file.changed_at = self._disk.now()
        content = LocalPartialUpload(content_id, file, self._jobs, self._results)
        if not self._has_directories:
            await content.run(self._create_directories)
        return content

    def prepare_staging(self) -> Deferred[None]:
        """See :meth:`IPartialUploadStore.prepare_staging`."""
        return self._jobs.run(self._disk.layout.create)

    @returns_deferred
    async def adopt(self, blob_id: str) -> IPartialUpload:
        """See :meth:`IPartialUploadStore.adopt`."""
        file = PartialFile(self._disk, self._disk.layout.staging, blob_id)
        content = LocalPartialUpload(blob_id, file, self._jobs, self._results)
        if not is_blob_id(blob_id) or key_number(blob_id) or not await content.run(file.adopt):
            raise BadRequest("the staging directory has no such clone; check that the node uses this configuration")
        return content

    @returns_deferred
    async def load_unfinished(self) -> list[IPartialUpload]:
        """See :meth:`IPartialUploadStore.load_unfinished`."""
        files = await self._jobs.run(self._load)
        return [LocalPartialUpload(content_id, file, self._jobs, self._results) for content_id, file in files]

    def _load(self) -> list[tuple[str, PartialFile]]:
        """Load the uploads that have a valid log. Remove the others, and those that already have a result."""
        found = []
        for name in _list_directory(self._directory):
            content_id = name.removesuffix(_LOG_SUFFIX)
            has_log = name != content_id or exists(f"{self._directory}/{name}{_LOG_SUFFIX}")
            if not is_blob_id(content_id) or (has_log and name == content_id):
                continue
            file = PartialFile(self._disk, self._directory, content_id)
            try:
                is_usable = not exists(f"{self._results}/{content_id}") and file.load()
            except FileNotFoundError, ValueError:
                is_usable = False
            except OSError as error:
                # A transient read error is no reason to remove the upload. The next startup retries it.
                self._log.error(
                    "upload {id} can't be read: {reason}",
                    event="upload_unreadable",
                    id=content_id,
                    reason=str(error),
                )
                continue
            if is_usable:
                found.append((content_id, file))
                continue
            with contextlib.suppress(OSError):
                file.remove()
        return found

    @returns_deferred
    async def result(self, content_id: str) -> bytes | None:
        """See :meth:`IPartialUploadStore.result`."""
        if not is_blob_id(content_id):
            return None
        try:
            return await self._jobs.run(Path(f"{self._results}/{content_id}").read_bytes)
        except FileNotFoundError:
            return None

    def purge_results(self, before_at: int) -> Deferred[int]:
        """See :meth:`IPartialUploadStore.purge_results`."""
        return shielded(self._jobs.run(self._purge, before_at))

    def _purge(self, before_at: int) -> int:
        count = 0
        for name in _list_directory(self._results):
            with contextlib.suppress(OSError):
                is_ours = is_blob_id(name.removesuffix(".new"))
                if is_ours and os.stat(f"{self._results}/{name}").st_mtime_ns // 1000 < before_at:
                    os.unlink(f"{self._results}/{name}")
                    count += 1
        return count


def _list_directory(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except FileNotFoundError:
        return []


@implementer(IPartialUpload)
class LocalPartialUpload:
    """
    The content of one resumable upload on the local disk.

    :param file: the underlying file. Its methods run in threads, one at a time.
    :param results: the directory that stores the results of finished uploads.
    """

    def __init__(self, content_id: str, file: PartialFile, jobs: ThreadRunner, results: str) -> None:
        self.id = content_id
        self._file = file
        self._jobs = jobs
        self._results = results
        self._lock = DeferredLock()
        self._appending = DeferredLock()
        self._hashing: Deferred[None] | None = None

    @property
    def note(self) -> bytes:
        """See :class:`IPartialUpload`."""
        return self._file.note

    @property
    def size(self) -> int:
        """See :class:`IPartialUpload`."""
        return self._file.durable_bytes

    @property
    def written_bytes(self) -> int:
        """See :class:`IPartialUpload`."""
        return self._file.written_bytes

    @property
    def changed_at(self) -> int:
        """See :class:`IPartialUpload`."""
        return self._file.changed_at

    def run[T](self, function: Callable[..., T], *args: object) -> Deferred[T]:
        """Run a job on the file after all earlier jobs have finished."""
        return shielded(self._run(function, *args))

    @returns_deferred
    async def _run[T](self, function: Callable[..., T], *args: object) -> T:
        await self._lock.acquire()
        try:
            try:
                return await self._jobs.run(function, *args)
            except ReservationRefused as refusal:
                return await self._file.space.retry(refusal, lambda: self._jobs.run(function, *args))
        except OSError as error:
            raise self._file.translate_error(
                error, _LOGGED_NAMES.get(function.__name__, function.__name__)
            ) from error
        finally:
            self._lock.release()

    def open(self) -> Deferred[None]:
        """See :meth:`IPartialUpload.open`."""
        return succeed(None)

    def write(self, data: bytes, hashers: Sequence[Hasher] = ()) -> Deferred[None]:
        """See :meth:`IPartialUpload.write`."""
        return self.run(self._file.append, data, hashers)

    @returns_deferred
    async def append_from(self, write_next: WriteNext, max_bytes: int) -> int:
        """See :meth:`IPartialUpload.append_from`."""
        await self._appending.acquire()
        try:
            return await self._append_from(write_next, max_bytes)
        finally:
            self._appending.release()

    async def _append_from(self, write_next: WriteNext, max_bytes: int) -> int:
        has_space = not self._file.reserves_in_steps or await self.run(self._file.reserve_ahead)
        # With a limit of 0 the chunk is returned, so that space can be reserved for its exact size.
        written = await write_next(self._file.path, self._file.written_bytes, max_bytes if has_space else 0)
        if isinstance(written, int):
            await self.run(self._file.record_append, written)
            self.start_hashing()
            return written
        if len(written) <= max_bytes:
            await self.write(written)
        return len(written)

    def set_note(self, note: bytes) -> Deferred[None]:
        """See :meth:`IPartialUpload.set_note`."""
        return self.run(self._file.set_note, note)

    def checkpoint(self) -> Deferred[int]:
        """See :meth:`IPartialUpload.checkpoint`."""
        if not self._lock.locked and self._file.is_at_checkpoint:
            return succeed(self.size)
        return self.run(self._file.checkpoint)

    def rollback(self) -> Deferred[None]:
        """See :meth:`IPartialUpload.rollback`."""
        return self.run(self._file.rollback)

    def release_space(self) -> Deferred[None]:
        """See :meth:`IPartialUpload.release_space`."""
        # Truncating the file while another process appends to it would lose data.
        return self._appending.run(self.run, self._file.release_space)

    def read(self, offset: int, length: int) -> Deferred[bytes]:
        """See :meth:`IPartialUpload.read`."""
        return self.run(self._file.read, offset, length)

    def start_hashing(self) -> None:
        """See :meth:`IPartialUpload.start_hashing`."""
        if self._hashing is None and self._file.written_bytes:
            self._hashing = self._hash()

            def on_done(_result: object) -> None:
                self._hashing = None  # any error resurfaces when the digest is requested

            self._hashing.addBoth(on_done)

    @returns_deferred
    async def _hash(self) -> None:
        """
        Hash in steps, so that no thread is occupied for long. This bypasses the lock so that writes can continue.
        """
        while await self._jobs.run(self._file.hash_some):
            pass

    @returns_deferred
    async def sha256(self) -> bytes | None:
        """See :meth:`IPartialUpload.sha256`."""
        await self._hash()
        return await self.run(self._file.sha256)

    @returns_deferred
    async def as_blob(self, blob_id: str) -> CommittedBlob | None:
        """See :meth:`IPartialUpload.as_blob`."""
        if key_number(self.id) or key_number(blob_id):
            return None  # the data is not a message for this ID
        await self._hash()
        return await self.run(self._file.link, blob_id, current_file())

    def finish(self, result: bytes) -> Deferred[None]:
        """See :meth:`IPartialUpload.finish`."""
        return self.run(self._finish, result)

    def _finish(self, result: bytes) -> None:
        replace_durably(Path(f"{self._results}/{self.id}"), result)
        self._file.remove()

    def remove(self) -> Deferred[None]:
        """See :meth:`IPartialUpload.remove`."""
        return self.run(self._file.remove)
