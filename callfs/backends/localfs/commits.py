"""
Commits staged files, which makes each one durable under its final name.

The content is durable before the file is renamed, and the name is durable before anything refers to it. A crash
therefore leaves either a staged file or a complete blob. Small files go through each step as a batch, so that one
sync covers all of them.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorFromThreads
from twisted.python.failure import Failure

from callfs.backends.interfaces import CommittedBlob
from callfs.backends.localfs.staged_file import StagedFile, reserve_together
from callfs.backends.localfs.whole_sync import WholeSync
from callfs.runtime.gathering import Gathering
from callfs.runtime.threads import ThreadRunner

_MOST_TOGETHER = 64
"""Maximum number of files in one batch. All of them are open during the commit."""

_LARGEST_BYTES = 64 * 1024
"""Maximum size of a batched file. Larger files are written and hashed in parallel, on several cores."""

_FEW_FOLDERS = 2
"""
Maximum number of directories that a batch syncs individually.

Blobs created within the same eighth of a second share a directory.
"""


def commit(file: StagedFile, chunks: Sequence[bytes]) -> CommittedBlob:
    """
    Write the final chunks of a file and commit it. This call blocks.

    :raises Exception: the commit failed, and the file has been removed.
    """
    (outcome,) = _Commit([file], None).outcomes([chunks])
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome


class _Commit:
    """
    The commit of a batch of files. A file that fails is removed without affecting the others.

    :param flusher: syncs several files with one call. If ``None``, each file is synced individually.
    """

    def __init__(self, files: Sequence[StagedFile], whole: WholeSync | None) -> None:
        self._files = files
        self._whole = whole
        self._faults: dict[StagedFile, BaseException] = {}

    def outcomes(self, chunks: Sequence[Sequence[bytes]]) -> list[CommittedBlob | BaseException]:
        """
        Commit the files. This call blocks.

        :param chunks: the final chunks of each file.
        :return: the committed blob or the exception, for each file.
        """
        last = dict(zip(self._files, chunks, strict=True))
        if len(last) > 1:
            reserve_together(last)
        self._each(lambda file: file.complete(last[file]))
        self._durably(StagedFile.sync)
        self._each(StagedFile.publish)
        self._sync_names()
        return [self._faults[file] if file in self._faults else file.end() for file in self._files]

    @property
    def _alive(self) -> Sequence[StagedFile]:
        return [file for file in self._files if file not in self._faults] if self._faults else self._files

    def _each(self, step: Callable[[StagedFile], None]) -> None:
        for file in self._alive:
            self._succeeds(step, file)

    def _durably(self, sync: Callable[[StagedFile], None]) -> None:
        """
        Run a sync step for the whole batch. One file always runs it individually; see :meth:`SyncfsFlusher.sync`.
        """
        files = self._alive
        is_whole = self._whole is not None and len(files) > 1 and self._whole.sync(files[0].fd)
        if not (is_whole and self._succeeds(sync, files[-1])):
            self._each(sync)

    def _sync_names(self) -> None:
        """Make the names durable. They are usually in one directory, whose fsync is faster than a ``syncfs``."""
        folders: dict[str, list[StagedFile]] = {}
        for file in self._alive:
            folders.setdefault(file.folder, []).append(file)
        if len(folders) > _FEW_FOLDERS:
            self._durably(StagedFile.sync_name)
            return
        for first, *others in folders.values():
            if not self._succeeds(StagedFile.sync_name, first):
                for file in others:
                    self._fail(file, self._faults[first])

    def _succeeds(self, step: Callable[[StagedFile], None], file: StagedFile) -> bool:
        try:
            step(file)
        except BaseException as fault:
            self._fail(file, fault)
            return False
        return True

    def _fail(self, file: StagedFile, fault: BaseException) -> None:
        self._faults[file] = fault
        with contextlib.suppress(OSError):
            file.discard()


_Waiting = tuple[StagedFile, Sequence[bytes], Deferred[CommittedBlob]]


class Commits:
    """
    Group commit for small files. Files that arrive during a commit form the next batch.

    :param reactor: the reactor on whose thread all methods must be called.
    """

    def __init__(self, reactor: IReactorFromThreads, jobs: ThreadRunner, whole: WholeSync) -> None:
        self._jobs = jobs
        self._whole = whole
        self._waiting: deque[_Waiting] = deque()
        self._gathering = Gathering(reactor, self._waiting, self._begin)
        self._is_under_way = False

    def commit(self, file: StagedFile, chunks: Sequence[bytes]) -> Deferred[CommittedBlob]:
        """
        Write the final chunks of a file and commit it.

        :raises Exception: the commit failed, and the file has been removed.
        """
        is_small = not file.is_made and sum(map(len, chunks)) <= _LARGEST_BYTES
        if not is_small or not self._whole.is_possible:
            return self._jobs.run(commit, file, chunks)
        committed: Deferred[CommittedBlob] = Deferred()
        self._waiting.append((file, chunks, committed))
        if not self._is_under_way:
            self._gathering.begin()
        return committed

    def _begin(self) -> None:
        if not self._whole.is_quick():
            # Commit each file in its own thread. The kernel combines concurrent fsyncs.
            while self._waiting:
                file, chunks, committed = self._waiting.popleft()
                self._jobs.run(commit, file, chunks).chainDeferred(committed)
            return
        batch = [self._waiting.popleft() for _ in range(min(len(self._waiting), _MOST_TOGETHER))]
        self._is_under_way = True
        work = _Commit([file for file, _, _ in batch], self._whole)
        self._jobs.run(work.outcomes, [chunks for _, chunks, _ in batch]).addBoth(self._end, batch)

    def _end(self, outcomes: Any, batch: Sequence[_Waiting]) -> None:
        self._is_under_way = False
        if self._waiting:
            self._gathering.begin()
        if isinstance(outcomes, Failure):
            outcomes = [outcomes for _ in batch]
        for (_, _, committed), outcome in zip(batch, outcomes, strict=True):
            if isinstance(outcome, CommittedBlob):
                committed.callback(outcome)
            else:
                committed.errback(outcome)
