"""
Commits staged files, which makes each one durable under its final name.

The content is on the disk before the file is renamed, and both are durable before anything refers to them. A crash
therefore leaves either a staged file or a complete blob. On ext4 without a journal, it can also leave a truncated
orphan. Small files go through each step as a batch, so that one sync covers all of them.

On ext4 and XFS, one ``syncfs`` covers a batch if there is little other dirty data. One fsync follows, to flush the
disk's cache and to detect a failed file system.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorFromThreads
from twisted.python.failure import Failure

from callfs.backends.interfaces import CommittedBlob
from callfs.backends.localfs.disk import ReservationRefused
from callfs.backends.localfs.staged_file import StagedFile, reserve_batch
from callfs.backends.localfs.syncfs import SyncfsFlusher
from callfs.runtime.batching import Batcher
from callfs.runtime.threads import ThreadRunner

_MAX_BATCH_FILES = 64
"""Maximum number of files in one batch. All of them are open during the commit."""

_MAX_BATCHED_FILE_BYTES = 256 * 1024
"""Maximum size of a batched file. Larger files are written and hashed in parallel, on several cores."""

_MAX_DIRECTORY_FSYNCS = 2
"""
Maximum number of directories that a batch syncs individually.

Blobs created within the same eighth of a second share a directory.
"""


def commit(file: StagedFile, chunks: Sequence[bytes], flusher: SyncfsFlusher) -> CommittedBlob:
    """
    Write the final chunks of a file and commit it. This call blocks.

    :raises ReservationRefused: the file is unchanged. Repeat the commit, or discard the file.
    :raises Exception: the commit failed, and the file has been removed.
    """
    (outcome,) = _BatchCommit([file], flusher).run([chunks])
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome


class _BatchCommit:
    """
    The commit of a batch of files. A file that fails is removed without affecting the others.

    :param flusher: syncs several files with one call.
    """

    def __init__(self, files: Sequence[StagedFile], flusher: SyncfsFlusher) -> None:
        self._files = files
        self._flusher = flusher
        self._errors: dict[StagedFile, BaseException] = {}

    def run(self, chunks: Sequence[Sequence[bytes]]) -> list[CommittedBlob | BaseException]:
        """
        Commit the files. This call blocks.

        :param chunks: the final chunks of each file.
        :return: the committed blob or the exception, for each file.
        """
        final_chunks = dict(zip(self._files, chunks, strict=True))
        if len(final_chunks) > 1:
            reserve_batch(final_chunks)
        self._for_each(lambda file: file.complete(final_chunks[file]))
        if len(final_chunks) == 1 and self._flusher.is_supported:
            # ext4 and XFS flush written data before they commit a later rename to the journal. One journal commit
            # can therefore cover both, which leaves the directory's fsync almost nothing to do.
            self._for_each(StagedFile.write_back)
            self._for_each(StagedFile.publish)
            self._for_each(StagedFile.sync)
        else:
            self._sync_all(StagedFile.sync)
            self._for_each(StagedFile.publish)
        self._sync_names()
        return [self._errors[file] if file in self._errors else file.finish() for file in self._files]

    @property
    def _remaining(self) -> Sequence[StagedFile]:
        return [file for file in self._files if file not in self._errors] if self._errors else self._files

    def _for_each(self, step: Callable[[StagedFile], None]) -> None:
        for file in self._remaining:
            self._try_step(step, file)

    def _sync_all(self, sync: Callable[[StagedFile], None]) -> None:
        """
        Run a sync step for the whole batch. One file always runs it individually; see :meth:`SyncfsFlusher.sync`.
        """
        files = self._remaining
        is_flushed = len(files) > 1 and self._flusher.sync(files[0].fd)
        if not (is_flushed and self._try_step(sync, files[-1])):
            self._for_each(sync)

    def _sync_names(self) -> None:
        """Make the names durable. They are usually in one directory, whose fsync is faster than a ``syncfs``."""
        directories: dict[str, list[StagedFile]] = {}
        for file in self._remaining:
            directories.setdefault(file.directory, []).append(file)
        if len(directories) > _MAX_DIRECTORY_FSYNCS:
            self._sync_all(StagedFile.sync_name)
            return
        for first, *others in directories.values():
            if not self._try_step(StagedFile.sync_name, first):
                for file in others:
                    self._fail(file, self._errors[first])

    def _try_step(self, step: Callable[[StagedFile], None], file: StagedFile) -> bool:
        try:
            step(file)
        except BaseException as error:
            self._fail(file, error)
            return False
        return True

    def _fail(self, file: StagedFile, error: BaseException) -> None:
        self._errors[file] = error
        if not isinstance(error, ReservationRefused):
            with contextlib.suppress(OSError):
                file.discard()


_PendingCommit = tuple[StagedFile, Sequence[bytes], Deferred[CommittedBlob]]


class GroupCommitter:
    """
    Group commit for small files. Files that arrive during a commit form the next batch.

    :param reactor: the reactor on whose thread all methods must be called.
    """

    def __init__(self, reactor: IReactorFromThreads, jobs: ThreadRunner, flusher: SyncfsFlusher) -> None:
        self._jobs = jobs
        self._flusher = flusher
        self._pending: deque[_PendingCommit] = deque()
        self._batcher = Batcher(reactor, self._pending, self._start_batch)
        self._is_committing = False

    def commit(self, file: StagedFile, chunks: Sequence[bytes]) -> Deferred[CommittedBlob]:
        """
        Write the final chunks of a file and commit it.

        :raises ReservationRefused: the file is unchanged. Repeat the commit, or discard the file.
        :raises Exception: the commit failed, and the file has been removed.
        """
        is_small = not file.is_created and sum(map(len, chunks)) <= _MAX_BATCHED_FILE_BYTES
        if not is_small or not self._flusher.is_supported:
            return self._jobs.run(commit, file, chunks, self._flusher)
        committed: Deferred[CommittedBlob] = Deferred()
        self._pending.append((file, chunks, committed))
        if not self._is_committing:
            self._batcher.schedule()
        return committed

    def _start_batch(self) -> None:
        if not self._flusher.is_fast():
            # Commit each file in its own thread. The kernel combines concurrent fsyncs.
            while self._pending:
                file, chunks, committed = self._pending.popleft()
                self._jobs.run(commit, file, chunks, self._flusher).chainDeferred(committed)
            return
        batch = [self._pending.popleft() for _ in range(min(len(self._pending), _MAX_BATCH_FILES))]
        self._is_committing = True
        work = _BatchCommit([file for file, _, _ in batch], self._flusher)
        self._jobs.run(work.run, [chunks for _, chunks, _ in batch]).addBoth(self._finish_batch, batch)

    def _finish_batch(self, outcomes: Any, batch: Sequence[_PendingCommit]) -> None:
        self._is_committing = False
        if self._pending:
            self._batcher.schedule()
        if isinstance(outcomes, Failure):
            outcomes = [outcomes for _ in batch]
        for (_, _, committed), outcome in zip(batch, outcomes, strict=True):
            if isinstance(outcome, CommittedBlob):
                committed.callback(outcome)
            else:
                committed.errback(outcome)
