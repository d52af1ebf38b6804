"""The backend that stores blobs as files on the local disk."""

import contextlib
import itertools
import os
import stat
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorFromThreads
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from callfs.backends.interfaces import (
    BlobMissing,
    BlobStat,
    CommittedBlob,
    ContentReader,
    Hasher,
    IBlobBackend,
    IBlobReader,
    IJoiningDisk,
    ISidecarBackend,
    IStagedBlob,
    ISyncingBackend,
    Joining,
)
from callfs.backends.labels import ILabelingBackend, ShardLabel
from callfs.backends.localfs import slots
from callfs.backends.localfs.backup_hold import hold_for_backup
from callfs.backends.localfs.commits import GroupCommitter
from callfs.backends.localfs.disk import FreeSpace, Reclaimer, ReservationRefused, translate_read_error
from callfs.backends.localfs.fsync import DirectoryFsync
from callfs.backends.localfs.joining import Join
from callfs.backends.localfs.labels import replace_path, write_shard_label
from callfs.backends.localfs.layout import BlobLayout
from callfs.backends.localfs.partial_uploads import LocalPartialUploadStore
from callfs.backends.localfs.reader import LocalBlobReader, read_cached_start
from callfs.backends.localfs.sidecar_files import delete_sidecar, read_sidecar, write_sidecar
from callfs.backends.localfs.staged_file import Disk, StagedFile
from callfs.backends.localfs.syncfs import SyncfsFlusher
from callfs.backends.localfs.system_calls import READ_FLAGS, Allocator, CachedOpener
from callfs.backends.localfs.upload import FLUSH_BYTES, LocalStagedBlob
from callfs.backends.shared_digest import SharedDigest
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.encryption.keys import Keyring
from callfs.errors import CallFSError
from callfs.ids import content_range, is_blob_id, key_number, slot_of
from callfs.runtime.deferreds import release_if_cancelled, returns_deferred, shielded
from callfs.runtime.durable_files import sync_path
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.file_status import lexists
from callfs.runtime.hash_queue import HashQueue
from callfs.runtime.threads import ThreadRunner
from callfs.runtime.unadmitted import AdmissionRequired, may_reclaim

_REMOVE_BATCH_SIZE = 1000

_TOTAL_BUFFER_BYTES = 8 * 1024 * 1024
"""Approximate limit on buffered data across all staged blobs. The threads can hold the same amount again."""
_MAX_PRELOADED_BYTES = CHUNK_BYTES
"""The maximum size of a blob that is read when it is opened, if it is in the page cache."""
_MIN_FLUSH_BYTES = 128 * 1024


@implementer(ILabelingBackend, IJoiningDisk)
@implementer(IBlobBackend, ISidecarBackend, ISyncingBackend)
class LocalBackend:
    """
    A backend that stores blobs in a data directory locked by :class:`callfs.backends.localfs.root.DataDirectory`.

    :param root: the data directory. It must exist, and only this process may write to it.
    :param pool: the thread pool for blocking calls. Its owner starts and stops it.
    :param now: returns the current timestamp in microseconds.
    :param min_free_bytes: uploads fail before the disk's free space falls below this value.
    :param reclaimer: frees space for an upload that lacks it.
    :param failpoint: called at each step of a write, in the thread that performs it.
    :param linux_calls: whether to use Linux-specific system calls if the kernel and file system support them.
    :param keys: the keys for labels. Content is encrypted by :mod:`callfs.backends.encrypted`.
    :param run: see :class:`callfs.backends.localfs.layout.BlobLayout`.
    :ivar space: the free space accounting for the disk.
    :ivar partial_uploads: the storage for resumable uploads, on the same disk.
    :ivar staged_elsewhere: returns the IDs of the blobs that other processes of this node are writing.
    """

    name = "localfs"

    def __init__(
        self,
        root: Path,
        *,
        reactor: IReactorFromThreads,
        pool: ThreadPool,
        now: Callable[[], int],
        min_free_bytes: int,
        reclaimer: Reclaimer,
        failpoint: Failpoint = no_failpoint,
        linux_calls: bool = True,
        keys: Keyring | None = None,
        run: str = "",
    ) -> None:
        directory_sync = DirectoryFsync()
        self._now = now
        self._reactor = reactor
        self._jobs = ThreadRunner(reactor, pool)
        self._directory_sync = directory_sync
        self._layout = BlobLayout(root, directory_sync, run)
        self.space = FreeSpace(str(root), min_free_bytes, reclaimer)
        self.blob_path = self._layout.blob_path
        self._disk = Disk(self._layout, directory_sync, self.space, Allocator(linux_calls), failpoint, now, keys)
        self._commits = GroupCommitter(reactor, self._jobs, SyncfsFlusher(str(root), linux_calls))
        self._opener = CachedOpener(linux_calls)
        self._linux_calls = linux_calls
        self._staged: dict[str, LocalStagedBlob] = {}
        self.partial_uploads = LocalPartialUploadStore(self._disk, self._jobs)
        self.staged_elsewhere: Callable[[], Deferred[Collection[str]]] = lambda: succeed(())

    def stage(
        self,
        blob_id: str,
        declared_size: int | None = None,
        hashers: Sequence[Hasher] = (),
        sha256: SharedDigest | None = None,
    ) -> Deferred[IStagedBlob]:
        """See :meth:`IBlobBackend.stage`. The file of a small blob is not created until the commit."""
        if not is_blob_id(blob_id) or blob_id in self._staged:
            return fail(ValueError(f"invalid or duplicate ID for a new blob: {blob_id!r}"))
        staged = self._register(blob_id, StagedFile(self._disk, blob_id, declared_size, hashers, sha256))
        if (declared_size or 0) <= FLUSH_BYTES and self.space.has_ample_space(declared_size or 0):
            return succeed(staged)
        return release_if_cancelled(self._prepare(staged), lambda late: late.abort())

    def _register(self, blob_id: str, file: StagedFile) -> LocalStagedBlob:
        staged = LocalStagedBlob(
            blob_id,
            file,
            self._jobs,
            HashQueue(file.hash, self._reactor),
            self._commits,
            lambda: self._unregister(blob_id),
            self._flush_bytes,
            lambda: len(self._staged) == 1,
        )
        self._staged[blob_id] = staged
        return staged

    def join_parts(self, blob_id: str, joining: Joining) -> Deferred[CommittedBlob | None]:
        """See :meth:`IJoiningDisk.join_parts`. This implementation shields itself from cancellation."""
        ids = (blob_id, *(part.id for part in joining.parts))
        if not all(map(is_blob_id, ids)) or any(map(key_number, ids)) or blob_id in self._staged:
            return fail(ValueError(f"invalid or duplicate ID for a joined blob or its parts: {blob_id!r}"))
        join = Join(self._disk, self._jobs, blob_id, joining)
        return shielded(join.run(self._register(blob_id, join.file)))

    def store(self, blob_id: str, data: bytes, sha256: SharedDigest | None = None) -> Deferred[CommittedBlob]:
        """See :meth:`IBlobBackend.store`."""
        if not is_blob_id(blob_id) or blob_id in self._staged:
            return fail(ValueError(f"invalid or duplicate ID for a new blob: {blob_id!r}"))
        file = StagedFile(self._disk, blob_id, len(data), (), sha256)
        return self._commits.commit(file, [data]).addErrback(self._store_failed, file, data, may_reclaim())

    @returns_deferred
    async def _store_failed(self, failure: Failure, file: StagedFile, data: bytes, reclaims: bool) -> CommittedBlob:
        """Retry if only space was lacking, and translate a disk error into the one that the caller sees."""
        try:
            if not isinstance(failure.value, ReservationRefused):
                failure.raiseException()
            if not reclaims:
                raise AdmissionRequired(failure.value.message)
            return await self.space.retry(failure.value, lambda: self._commits.commit(file, [data]))
        except OSError as error:
            raise file.translate_error(error, "store") from error

    def open(self, blob_id: str) -> Deferred[IBlobReader]:
        if not is_blob_id(blob_id):
            return fail(BlobMissing(blob_id))
        path = self._layout.blob_path(blob_id)
        try:
            fd = None if slot_of(blob_id) else self._opener.open(path)
            if fd is not None:
                return succeed(self._reader(path, fd))
        except FileNotFoundError:
            pass  # a thread checks whether the whole directory is missing
        except CallFSError as error:
            return fail(error)
        return release_if_cancelled(self._open(path), lambda reader: reader.close())

    def read_cached(self, blob_id: str) -> bytes | None:
        """Return the cached start of a small blob's file, or ``None``. The caller verifies that it is complete."""
        try:
            fd = self._opener.open(self._layout.blob_path(blob_id)) if is_blob_id(blob_id) else None
            if fd is None:
                return None
            try:
                return read_cached_start(fd)
            finally:
                os.close(fd)
        except OSError:
            return None

    def read_sidecar(self, blob_id: str) -> Deferred[bytes | None]:
        """See :meth:`ISidecarBackend.read_sidecar`. A sidecar in the page cache is returned immediately."""
        if not is_blob_id(blob_id):
            return succeed(None)
        path = self._layout.sidecar_path(blob_id)
        with contextlib.suppress(OSError):
            if (fd := self._opener.open(path)) is not None:
                reader = LocalBlobReader(path, fd, os.fstat(fd).st_size, self._jobs, self._linux_calls)
                with contextlib.closing(reader):
                    if (sidecar := reader.cached()) is not None:
                        return succeed(sidecar)
        return self._jobs.run(read_sidecar, self._layout, blob_id)

    def write_sidecar(self, blob_id: str, sidecar: bytes) -> Deferred[None]:
        """See :meth:`ISidecarBackend.write_sidecar`."""
        if not is_blob_id(blob_id):
            return succeed(None)
        return self._jobs.run(write_sidecar, self._layout, blob_id, sidecar)

    def sync(self, blob_id: str) -> Deferred[None]:
        """See :meth:`ISyncingBackend.sync`."""
        return self._change("sync", self._layout.blob_path, blob_id, self._sync)

    def delete(self, blob_id: str, size: int | None = None) -> Deferred[None]:
        return self._change("delete", self._layout.blob_path, blob_id, self._delete)

    def set_aside(self, blob_id: str) -> Deferred[None]:
        """See :meth:`IBlobBackend.set_aside`. A missing blob is not an error."""
        return self._change("set_aside", self._layout.blob_path, blob_id, self._set_aside)

    def list_set_aside(self, after: str = "", limit: int = 1000) -> Deferred[list[BlobStat]]:
        """See :meth:`IBlobBackend.list_set_aside`. Blobs are ordered by ID."""
        return self._read_job(
            "list_set_aside", self._layout.quarantine, self._layout.list_quarantined, after, limit
        )

    def put_back(self, blob_id: str) -> Deferred[None]:
        return self._change("put_back", self._layout.quarantine_path, blob_id, self._put_back)

    def purge_set_aside(self, before_at: int) -> Deferred[int]:
        directory = self._layout.quarantine
        return shielded(self._remove_old("purge_set_aside", directory, before_at))

    def label_shard(self, blob_id: str, label: ShardLabel) -> Deferred[None]:
        if not is_blob_id(blob_id):
            return fail(BlobMissing(blob_id))
        path = self._layout.blob_path(blob_id)
        return self._read_job("label", path, write_shard_label, path, blob_id, self._disk.keys, label)

    def relabel(self, blob_id: str, path: str) -> Deferred[None]:
        if not is_blob_id(blob_id):
            return fail(BlobMissing(blob_id))
        file = self._layout.blob_path(blob_id)
        return self._read_job("label", file, replace_path, file, self._disk.keys, path)

    def stat(self, blob_id: str) -> Deferred[BlobStat]:
        if not is_blob_id(blob_id):
            return fail(BlobMissing(blob_id))
        return self._read_job("stat", self._layout.blob_path(blob_id), self._layout.stat, blob_id)

    def list_blobs(self, after: str = "", limit: int = 1000) -> Deferred[list[BlobStat]]:
        """
        See :meth:`IBlobBackend.list_blobs`. Blobs are ordered by the last two characters of the ID, then by ID.
        """
        return self._read_job("list_blobs", self._layout.blobs, self._layout.list_blobs, after, limit)

    @property
    def staged(self) -> Collection[str]:
        """The IDs of the blobs that this process is writing."""
        return self._staged.keys()

    @returns_deferred
    async def remove_stale_staged(self, before_at: int) -> int:
        """See :meth:`IBlobBackend.remove_stale_staged`."""
        active = frozenset(await self.staged_elsewhere())
        directory = self._layout.staging
        removed = await shielded(self._remove_old("remove_stale_staged", directory, before_at, active))
        await shielded(self._jobs.run(slots.tidy_all, self._layout, self._disk.allocator, self._now()))
        return removed

    @returns_deferred
    async def close(self) -> None:
        """See :meth:`IBlobBackend.close`. In-flight commits finish first."""
        while self._staged:
            for staged in list(self._staged.values()):
                await staged.abort()

    def _flush_bytes(self) -> int:
        """
        Return the flush threshold for each staged blob, which shrinks as more blobs are staged.

        An erasure-coded upload stages one blob for each of its shards on this node.
        """
        return min(max(_TOTAL_BUFFER_BYTES // max(len(self._staged), 1), _MIN_FLUSH_BYTES), FLUSH_BYTES)

    def _unregister(self, blob_id: str) -> None:
        self._staged.pop(blob_id, None)

    def _reader(self, path: str, fd: int) -> IBlobReader:
        """Return a reader that takes ownership of ``fd``."""
        status = os.fstat(fd)
        if not stat.S_ISREG(status.st_mode):
            os.close(fd)
            raise translate_read_error(OSError("not a regular file"), "open", path)
        start, size = content_range(os.path.basename(path), status.st_size)
        reader = LocalBlobReader(path, fd, size, self._jobs, self._linux_calls, start)
        if size > _MAX_PRELOADED_BYTES or (content := reader.cached()) is None:
            return reader
        reader.close()
        return ContentReader(content)

    @returns_deferred
    async def _prepare(self, staged: LocalStagedBlob) -> IStagedBlob:
        await staged.prepare()
        return staged

    @returns_deferred
    async def _open(self, path: str) -> IBlobReader:
        fd = await self._read_job("open", path, slots.open_content, path)
        return self._reader(path, fd)

    @returns_deferred
    async def _read_job[T](self, operation: str, path: str, function: Callable[..., T], *args: object) -> T:
        """Run a read-only job on a file or directory, and translate its errors."""
        try:
            return await self._jobs.run(function, *args)
        except FileNotFoundError as error:
            if await self._jobs.run(self._layout.is_missing):
                raise translate_read_error(error, operation, path) from error
            raise BlobMissing(os.path.basename(path)) from error
        except OSError as error:
            raise translate_read_error(error, operation, path) from error

    def _change(
        self, operation: str, path: Callable[[str], str], blob_id: str, function: Callable[[str], None]
    ) -> Deferred[None]:
        """Run a job that modifies a committed blob. The job is shielded from cancellation."""
        if not is_blob_id(blob_id):
            return succeed(None)
        return shielded(self._write_job(operation, path(blob_id), function, blob_id))

    @returns_deferred
    async def _write_job[T](self, operation: str, path: str, function: Callable[..., T], *args: object) -> T:
        try:
            return await self._jobs.run(function, *args)
        except OSError as error:
            raise self.space.translate_write_error(error, operation, path) from error

    def _sync(self, blob_id: str) -> None:
        blob = Path(self._layout.blob_path(blob_id))
        sync_path(blob)
        sync_path(blob.parent)
        blob.stat()  # a commit removes the blob if one of its own syncs fails

    def _delete(self, blob_id: str) -> None:
        path = self._layout.blob_path(blob_id)
        is_held = hold_for_backup(self._layout.root, path)
        with slots.freeing(self._layout, self._disk.allocator, blob_id) as free_slot:
            try:
                if not is_held:
                    os.unlink(path)
            except FileNotFoundError:
                return
            finally:
                delete_sidecar(self._layout, blob_id)
            self._directory_sync.sync(self._layout.shard_path(blob_id))
            free_slot()

    def _set_aside(self, blob_id: str) -> None:
        """
        Move a blob into quarantine.

        The new modification time is made durable before the rename. Otherwise a crash between the two steps would
        make the blob look as if it had been quarantined long ago.
        """
        path = self._layout.blob_path(blob_id)
        try:
            self._set_time(path, self._now())
            os.rename(path, self._layout.quarantine_path(blob_id))
        except FileNotFoundError:
            return
        self._directory_sync.sync(self._layout.quarantine)
        self._directory_sync.sync(self._layout.shard_path(blob_id))

    def _set_time(self, path: str, at: int) -> None:
        fd = os.open(path, READ_FLAGS)
        try:
            os.utime(fd, ns=(at * 1000, at * 1000))
            os.fsync(fd)
        finally:
            os.close(fd)

    def _put_back(self, blob_id: str) -> None:
        if not lexists(self._layout.quarantine_path(blob_id)):
            return
        self._layout.publish(self._layout.quarantine_path(blob_id), blob_id)
        self._directory_sync.sync(self._layout.shard_path(blob_id))
        self._directory_sync.sync(self._layout.quarantine)

    @returns_deferred
    async def _remove_old(
        self, operation: str, directory: str, before_at: int, active: Collection[str] = frozenset()
    ) -> int:
        """Remove old files in batches, so that no thread is occupied for long."""
        removed = 0
        while count := await self._write_job(
            operation, directory, self._remove_batch, directory, before_at, active
        ):
            removed += count
        return removed

    def _remove_batch(self, directory: str, before_at: int, active: Collection[str]) -> int:
        """Unlink one batch of old files, skipping blobs that are still being written. Runs in a thread."""
        found = self._layout.old_files(directory, before_at)
        abandoned = (name for name in found if name not in self._staged and name not in active)
        old = list(itertools.islice(abandoned, _REMOVE_BATCH_SIZE))
        for blob_id in old:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(f"{directory}/{blob_id}")
                if directory == self._layout.quarantine:
                    delete_sidecar(self._layout, blob_id)
        if old:
            self._directory_sync.sync(directory)
        return len(old)
