"""
Commits staged files: makes each durable under its final name.

Bytes are durable before they get their name, and the name is before anything refers to it: a crash leaves a staged
file, or the whole blob. Many files take each step together, and then one synchronisation does for all of them.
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
"""So many files share a commit, which has all of them open."""

_LARGEST_BYTES = 64 * 1024
"""Larger ones are written and hashed side by side, on several cores."""

_FEW_FOLDERS = 2
"""So many folders are synchronised one by one: what comes within an eighth of a second has one in common."""


def commit(file: StagedFile, chunks: Sequence[bytes]) -> CommittedBlob:
    """
    Write the last bytes of a file, and commit it; it blocks.

    :raises Exception: whatever went wrong; nothing is left of the file.
    """
    (outcome,) = _Commit([file], None).outcomes([chunks])
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome


class _Commit:
    """
    Commits some files at once. What goes wrong with one of them leaves nothing of it, and doesn't touch the others.

    :param whole: synchronises for several files; ``None``: each for itself.
    """

    def __init__(self, files: Sequence[StagedFile], whole: WholeSync | None) -> None:
        self._files = files
        self._whole = whole
        self._faults: dict[StagedFile, BaseException] = {}

    def outcomes(self, chunks: Sequence[Sequence[bytes]]) -> list[CommittedBlob | BaseException]:
        """
        Carry it out; it blocks.

        :param chunks: the last bytes of each file.
        :return: for each file what it is now, or what went wrong.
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
        """Take a step that synchronises; one file has to take it in any case, see :meth:`WholeSync.sync`."""
        files = self._alive
        is_whole = self._whole is not None and len(files) > 1 and self._whole.sync(files[0].fd)
        if not (is_whole and self._succeeds(sync, files[-1])):
            self._each(sync)

    def _sync_names(self) -> None:
        """Make the names durable: as a rule they are in one folder, whose fsync takes less than all that waits."""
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
    Commits small files together: those that come while others are on their way to the disk go next.

    :param reactor: on whose thread all methods are called.
    """

    def __init__(self, reactor: IReactorFromThreads, jobs: ThreadRunner, whole: WholeSync) -> None:
        self._jobs = jobs
        self._whole = whole
        self._waiting: deque[_Waiting] = deque()
        self._gathering = Gathering(reactor, self._waiting, self._begin)
        self._is_under_way = False

    def commit(self, file: StagedFile, chunks: Sequence[bytes]) -> Deferred[CommittedBlob]:
        """
        Write the last bytes of a file, and commit it.

        :raises Exception: whatever went wrong; nothing is left of the file.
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
            # Each in a thread: what is fsynced at the same time the kernel brings to the disk together.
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
