"""The main process's part of :mod:`callfs.backends.read_cache`: it decides which files the cache may have."""

import errno
import math
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from itertools import batched

import msgspec
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.backends.read_cache.interfaces import (
    DirectoryRefused,
    ICacheDirectory,
    ICacheThreads,
    NewFile,
    Report,
    blob_id_of,
)
from callfs.errors import CallFSError, StartupError
from callfs.ids import key_number
from callfs.jobs.read_cache_sources import SourceTracker
from callfs.jobs.services import new_job
from callfs.runtime.deferreds import Mutex, returns_deferred, shielded, with_timeout
from callfs.runtime.periodic_job import PeriodicService, RetryPostponed
from callfs.storage.context import StorageContext

INTERVAL_SECONDS = 30.0

_PAGE_SIZE = 1000
_MAX_BLOBS_PER_RUN = 10_000
_RUNS_PER_PASS = 10
"""A cache with more blobs is checked in this many runs, which spreads the load on the metadata store."""
_STARTUP_SECONDS = 2.0
"""How long the startup waits for the index. Cached blocks are served without it, but no new ones are kept."""
_STARTUP_REMOVAL_SECONDS = 300.0
"""How long it waits for the index if the cache may have erased content."""
_INDEX_POLL_SECONDS = 0.1
_WARNING_INTERVAL_SECONDS = 86400.0

_log = Logger()


class CacheKeeper(PeriodicService):
    """
    The service that handles the reports of the node's processes, and removes deleted content from the cache.

    :param thread: the single thread in which ``directory`` is used.
    """

    def __init__(self, context: StorageContext, directory: ICacheDirectory, thread: ICacheThreads) -> None:
        super().__init__(new_job(context, "s3_cache", "s3_cache", "janitor_failed", self._run, INTERVAL_SECONDS))
        self._context = context
        self.directory = directory
        self._thread = thread
        self._sources = SourceTracker(context.metadata, directory, thread)
        self._lock = Mutex()
        """Held from the check of a blob to the creation of its file, so that a removal sees every checked file."""
        self._in_use: set[str] = set()
        """The blobs that have been read since the last run."""
        self._run_count = 0
        self._warned_seconds = -math.inf
        self._is_closed = False

    @property
    def bytes_on_data_disk(self) -> int:
        """The space that the cache takes from the node's blobs. It counts as free, because it gives way."""
        return self.directory.used_bytes if self.directory.disk.has_blobs else 0

    async def open(self) -> None:
        """
        Lock the directory and start indexing it. A disk that fails only causes a warning.

        :raises StartupError: the directory has other content, or another node is using it.
        """
        opening = shielded(self._open())
        with suppress(TimeoutError):
            await with_timeout(opening, _STARTUP_SECONDS, self._context.clock, TimeoutError)

    @returns_deferred
    async def _open(self) -> None:
        try:
            await self._call(self.directory.shrink, 0)
        except DirectoryRefused as error:
            raise StartupError(f"{error}; choose an empty directory for backend.s3_cache_path") from None
        except OSError as error:
            self._warn_about(error)

    async def close(self) -> bool:
        """
        Create no further files, and return whether the cache is known to be empty.

        A temporary cache is emptied, because no later run of this node could report that it is gone.
        """
        self._is_closed = True
        if self.directory.is_indexing:
            return False
        try:
            if self.directory.disk.is_temporary:
                await self._remove(set(await self._blob_ids()))
            return not await self._blob_ids()
        except OSError as error:
            self._warn_about(error)
            return False

    async def _call[**P, T](self, method: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a method of the directory, once its index is up to date."""

        def call() -> T:
            self.directory.refresh()
            return method(*args, **kwargs)

        return await self._thread.run(call)

    # Reports

    @returns_deferred
    async def handle(self, data: bytes) -> bytes:
        """Handle an encoded :class:`Report`. This never fails."""
        report = msgspec.msgpack.decode(data, type=Report)
        if report.error:
            self._warn(report.error)
        self._in_use.update(map(blob_id_of, report.read))
        created: list[str] | None = None
        try:
            async with self._lock:
                report.new = await self._allowed_files(report)
                created = await self._call(self._apply, report)
        except FileNotFoundError:
            created = []  # the directory is being deleted, and the next report creates it again
        except OSError as error:
            self._warn_about(error)
        return msgspec.msgpack.encode(created)

    async def _allowed_files(self, report: Report) -> list[NewFile]:
        """Return the new files whose blobs still exist. A download can outlast the erasure of its file."""
        if self._is_closed:
            return []
        try:
            unwanted = await self._unwanted(self._context, sorted({blob_id_of(file.name) for file in report.new}))
        except CallFSError:
            return []
        return [file for file in report.new if blob_id_of(file.name) not in unwanted]

    def _apply(self, report: Report) -> list[str]:
        directory = self.directory
        # A block that stays is rejected again by its next reader.
        directory.delete([*report.damaged, *(directory.files_of(report.discarded) if report.discarded else ())])
        directory.mark_read(report.read)
        directory.promote(report.reread)  # before they can be evicted
        created = directory.create(report.new) if report.new else []
        directory.promote(report.reread.intersection(created))
        return created

    def _warn_about(self, error: OSError) -> None:
        if not (error.errno == errno.ETIMEDOUT and self.directory.is_indexing):
            self._context.metrics.error("s3_cache", "failed")
            self._warn(str(error))

    def _warn(self, reason: str) -> None:
        if (seconds := self._context.clock.seconds()) >= self._warned_seconds + _WARNING_INTERVAL_SECONDS:
            self._warned_seconds = seconds
            _log.warn(
                "the cache in backend.s3_cache_path failed: {reason}. Downloads use the bucket instead. Check its "
                "disk, and that the daemon's user and sandbox may write there. Further failures within a day are "
                "only counted in callfs_errors_total",
                event="s3_cache_failed",
                reason=reason,
            )

    # Removal

    async def release_space(self, wanted_bytes: int) -> bool:
        """
        Give way for a write of some bytes to the node's disk.

        :return: whether that has freed space, or may do so once the index is built. The write should then retry.
        """
        if not self.directory.disk.is_shared:
            return False
        try:
            return self.directory.is_indexing or await self._call(self.directory.shrink, wanted_bytes)
        except OSError as error:
            self._warn_about(error)
            return False

    async def remove_deleted(self) -> None:
        """
        Remove the content of all destroyed files, even if it is being downloaded.

        :raises RetryPostponed: the disk has failed, so some may remain.
        :raises callfs.errors.CallFSError: the metadata store has failed.
        """
        try:
            await self._sources.catch_up()
            async with self._lock:
                names = await self._thread.run(self.directory.without_source)
            unwanted = await self._unwanted(self._context, list(set(map(blob_id_of, names))))
            await self._delete([name for name in names if blob_id_of(name) in unwanted])
        except OSError as error:
            self._warn_about(error)
            raise RetryPostponed from None

    async def remove_deleted_at_startup(self, should_stop: Callable[[], bool]) -> None:
        """
        Wait for the index, and then do :meth:`remove_deleted`.

        A disk that fails only causes a warning. No request can reach what stays, because no file references it.
        """
        clock = self._context.clock
        deadline = clock.seconds() + _STARTUP_REMOVAL_SECONDS
        while self.directory.is_indexing and not should_stop():
            if clock.seconds() >= deadline:
                self._warn("its index is not ready, so erased content stays for now")
                return
            await deferLater(clock, _INDEX_POLL_SECONDS)
        if not should_stop():
            with suppress(RetryPostponed):
                await self.remove_deleted()

    async def remove_plaintext(self) -> None:
        """Remove the plaintext blobs if encryption is enabled. After a failure, the next run tries again."""
        try:
            if (await self._context.encryption()).active:
                await self._remove({each for each in await self._blob_ids() if not key_number(each)})
        except OSError as error:
            self._warn_about(error)

    async def _run(self) -> None:
        in_use, self._in_use = self._in_use, set()
        self._run_count += 1
        try:
            await self._call(self.directory.shrink, 0)
            blob_ids = await self._blob_ids()
            if len(blob_ids) > _MAX_BLOBS_PER_RUN:
                blob_ids = [each for each in blob_ids if (hash(each) + self._run_count) % _RUNS_PER_PASS == 0]
            # A running download may be the last chance to get content that the bucket has deleted.
            idle = [each for each in blob_ids if each not in in_use and each not in self._in_use]
            await self._remove(await self._unwanted(self._context.recent, idle))
            await self._sources.look_up(self.job.should_stop)
        except OSError as error:
            self._warn_about(error)

    async def _blob_ids(self) -> list[str]:
        async with self._lock:
            return await self._thread.run(self.directory.blob_ids)

    async def _remove(self, blob_ids: Collection[str]) -> None:
        if blob_ids:
            await self._delete(await self._call(self.directory.files_of, blob_ids))

    async def _delete(self, names: Sequence[str]) -> None:
        errors = []
        for batch in batched(names, _PAGE_SIZE, strict=False):
            errors += await self._call(self.directory.delete, batch)
        if errors:
            raise errors[0]

    async def _unwanted(self, context: StorageContext, blob_ids: Sequence[str]) -> set[str]:
        """Return the blobs that no file references, and with encryption also those that are plaintext."""
        unwanted = set[str]()
        for page in batched(blob_ids, _PAGE_SIZE, strict=False):
            unwanted |= set(page) - await context.metadata.named_blobs(page, with_garbage=False)
        if blob_ids and (await self._context.encryption()).active:
            unwanted.update(each for each in blob_ids if not key_number(each))
        return unwanted
