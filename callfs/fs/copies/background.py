"""
Copies that continue after their request has ended.

A copy runs in the process that started it, and saves its progress in a record every few seconds, so any node can
report it. A record that is no longer saved belongs to a process that has died. Deleting the record stops the copy.
The record outlives the copy, so that the user learns of a failure even if they were not watching.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Literal

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import LoopingCall
from twisted.python.failure import Failure

from callfs import paths
from callfs.errors import CallFSError, Conflict, NotADirectory, NotFound, PermissionDenied
from callfs.fs.access import access_to, checked
from callfs.fs.context import FileContext
from callfs.fs.copies.progress import Progress
from callfs.fs.copies.selection import Report, Selected, Selection, Settings
from callfs.metadata.commands import WriteRecords
from callfs.metadata.records import DropRecords, RecordKind, SetRecord, Stored, key_range, prefix_range
from callfs.model import Level, Principal
from callfs.permissions import is_in_scope
from callfs.runtime import requesters
from callfs.runtime.deferreds import Mutex, TaskGroup, returns_deferred
from callfs.storage.context import microseconds
from callfs.telemetry import waits

SAVE_INTERVAL_SECONDS = 1.0
SILENCE_SECONDS = 60.0
"""The time without saved progress after which a copy counts as interrupted."""
MAX_RUNNING = 10
MAX_KEPT = 100
"""The number of copies per user above which the records of finished ones are deleted."""

State = Literal["running", "done", "failed", "interrupted"]


class BackgroundCopy(msgspec.Struct, frozen=True):
    """
    The record of a copy.

    :param id: sorts by the time of the start.
    :param name: the name of the first selected entry.
    :param count: the number of selected entries.
    :param scope: the path of the key that started the copy. A narrower key must not learn the names in the record.
    :param level: the level of that key. A lower key must not stop the copy, or hide its failure.
    """

    id: str
    directory: str
    name: str
    count: int
    scope: str
    saved_at: int
    progress: Progress
    state: State = "running"
    level: Level = Level.MANAGE


_COPIES = RecordKind("job/copy", BackgroundCopy)
"""Named by the user, a slash and the ID."""
_LATEST = RecordKind("job/latest-copy", str)
"""The ID of each user's latest copy. Every start replaces it, so concurrent ones cannot exceed the limits."""


async def _write(context: FileContext, user: str, *writes: SetRecord | DropRecords) -> None:
    await context.metadata.apply(WriteRecords(at=context.now(), lock=f"copies {user}", writes=writes))


def _drop(record: Stored[BackgroundCopy]) -> DropRecords:
    return DropRecords(*key_range(record.key))


class BackgroundCopies:
    """The copies of all users. A principal sees only those of their own user."""

    def __init__(self, context: FileContext) -> None:
        self._context = context
        self._tasks = TaskGroup()

    async def start(
        self, principal: Principal, directory: str, entries: Sequence[Selected], settings: Settings, report: Report
    ) -> BackgroundCopy:
        """
        Start to copy entries into an existing directory. Raises the errors of :func:`callfs.fs.access.checked`.

        :raises Conflict: the user has too many copies in progress.
        """
        context, user = self._context, principal.user
        target = checked(await access_to(context.metadata, principal, directory), directory, Level.READ)
        if not target.is_directory:
            raise NotADirectory(f"{directory} is a file; give the directory that is to contain the copies")
        _check_key(principal)
        copy_id, first = f"{context.now():014x}{context.token_bytes(5).hex()}", entries[0]
        progress, name = Progress(first.destination), paths.name(first.source)
        copy = BackgroundCopy(
            copy_id, directory, name, len(entries), principal.scope, context.now(), progress, level=principal.level
        )
        while not await self._register(principal, copy):
            pass  # another start has succeeded, which can happen only MAX_RUNNING times at once
        run = _Run(context, user, copy)
        selection = Selection(context, principal, target.id, settings, progress, run.save, report)
        work = self._tasks.run(_copy_detached(selection, entries))
        # Canceling only the wait makes the background tasks log an unexpected error.
        context.background.run(run.follow(work)).addErrback(Failure.trap, CancelledError).cancel()
        return copy

    async def _register(self, principal: Principal, copy: BackgroundCopy) -> bool:
        """Store the record of a new copy. Return false if another one was stored meanwhile."""
        context, user = self._context, principal.user
        latest = await _LATEST.read(context.metadata, user)
        records = await _COPIES.read_page(context.metadata, f"{user}/")
        ended = [each for each in records if self._current(each).state != "running"]
        if len(records) - len(ended) >= MAX_RUNNING:
            raise Conflict(f"{user} already has {MAX_RUNNING} copies in progress; wait until one has finished")
        # Reports of failures are the last to go, and those of higher keys the very last.
        ended.sort(key=lambda each: (each.value.state != "done", not _may_remove(principal, each.value)))
        excess = map(_drop, ended[: max(0, len(records) + 1 - MAX_KEPT)])
        guard = _LATEST.create(user, copy.id) if latest is None else latest.replace(copy.id)
        try:
            await _write(context, user, guard, *excess, _COPIES.create(f"{user}/{copy.id}", copy))
        except Conflict:
            return False
        return True

    async def list(self, principal: Principal) -> Sequence[BackgroundCopy]:
        """Return the user's copies that the key covers, oldest first."""
        records = await _COPIES.read_page(self._context.metadata, f"{principal.user}/")
        return [self._current(each) for each in records if is_in_scope(principal, each.value.scope)]

    async def remove(self, principal: Principal, copy_id: str) -> None:
        """
        Forget a copy, and stop it if it is running. The entries that it has finished stay.

        :raises NotFound: :meth:`list` does not have it.
        """
        copy = next((each for each in await self.list(principal) if each.id == copy_id), None)
        if copy is None:
            raise NotFound("there is no such copy; GET /v1/copies lists yours")
        if not _may_remove(principal, copy):
            raise PermissionDenied("another key has started this copy; removing it requires a write key")
        key = f"{_COPIES.prefix}{principal.user}/{copy_id}"
        await _write(self._context, principal.user, DropRecords(*key_range(key)))

    async def remove_all(self, user: str) -> None:
        """Stop and forget the copies of a user, so that a new user with that name does not see them."""
        if await _COPIES.read_page(self._context.metadata, f"{user}/", limit=1):
            await _write(self._context, user, DropRecords(*prefix_range(f"{_COPIES.prefix}{user}/")))

    def stop(self) -> None:
        """Interrupt the copies of this process. They clean up and record that as background tasks."""
        self._tasks.stop()

    def _current(self, record: Stored[BackgroundCopy]) -> BackgroundCopy:
        copy = record.value
        is_silent = copy.saved_at + microseconds(SILENCE_SECONDS) < self._context.now()
        return replace(copy, state="interrupted") if copy.state == "running" and is_silent else copy


async def _copy_detached(selection: Selection, entries: Sequence[Selected]) -> None:
    requesters.detach()
    waits.detach()
    await selection.copy(entries)


def _may_remove(principal: Principal, copy: BackgroundCopy) -> bool:
    return principal.level >= min(copy.level, Level.WRITE)


def _check_key(principal: Principal) -> None:
    if principal.level < Level.APPEND:
        raise PermissionDenied(f"this key allows only {principal.level.label}, and copies need append")


class _Run:
    """Keeps the record of a running copy up to date."""

    def __init__(self, context: FileContext, user: str, copy: BackgroundCopy) -> None:
        self._context = context
        self._user = user
        self._copy = copy
        self._lock = Mutex()

    async def save(self) -> None:
        """
        Store the progress.

        :raises NotFound: the record has been deleted.
        """
        async with self._lock:
            record = await _COPIES.read(self._context.metadata, f"{self._user}/{self._copy.id}")
            if record is None:
                raise NotFound("the copy was canceled")
            copy = replace(self._copy, saved_at=self._context.now())
            await _write(self._context, self._user, record.replace(copy))

    async def follow(self, work: Deferred[None]) -> None:
        """Save the progress until the work has ended, and then its result."""
        saving = LoopingCall(self._save_or_cancel, work)
        saving.clock = self._context.clock
        stopped = saving.start(SAVE_INTERVAL_SECONDS, now=False)
        state: State = "interrupted"
        try:
            with suppress(CancelledError):
                await work
                state = "failed" if self._copy.progress.skipped else "done"
        finally:
            saving.stop()
            await stopped
            self._copy = replace(self._copy, state=state)
            with suppress(CallFSError):  # the copy then counts as interrupted
                await self.save()

    @returns_deferred
    async def _save_or_cancel(self, work: Deferred[Any]) -> None:
        try:
            await self.save()
        except NotFound:
            work.cancel()
        except CallFSError:
            pass  # the next attempt follows soon
