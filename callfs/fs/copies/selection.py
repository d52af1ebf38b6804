"""Copies entries that a user has selected into a directory. An entry that cannot be copied is skipped and named."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from callfs import paths
from callfs.errors import (
    BadRequest,
    CallFSError,
    FileAlreadyExists,
)
from callfs.fs.access import access_for_write
from callfs.fs.context import FileContext
from callfs.fs.copies import live
from callfs.fs.copies.copy_file import CopyReaders
from callfs.fs.copies.copy_tree import CopyOptions
from callfs.fs.copies.progress import Progress
from callfs.fs.read import stat
from callfs.fs.types import Replacement
from callfs.metadata.buckets.versioning import versioning_of
from callfs.model import Preconditions, Principal
from callfs.sharing import Intent


@dataclass(frozen=True)
class Selected:
    """
    An entry to copy.

    :param overwrite: whether a file replaces the content of an existing file.
    """

    source: str
    destination: str
    overwrite: bool


Report = Callable[[Selected, BaseException | None], None]


@dataclass(frozen=True, kw_only=True)
class Settings:
    """
    The options of a request that apply to all of its entries.

    :param readers: with ``share``, see :class:`callfs.fs.copies.copy_file.CopyReaders`.
    :param in_place: whether directories are copied as a client would copy them, entry by entry as it sees them.
    :param stops: whether the first entry that cannot be copied ends the copy.
    :param jobs: the number of a directory's files that are copied concurrently.
    """

    readers: Intent | None
    share: bool
    in_place: bool
    stops: bool
    jobs: int


@dataclass(frozen=True)
class Selection:
    """
    The state that the selected entries of one copy share.

    :param directory_id: the directory that must still contain the destinations. It is never created again.
    :param save: stores the progress, or raises.
    :param report: receives each selected entry when it has ended, with the error if it was not copied.
    """

    context: FileContext
    principal: Principal
    directory_id: str
    settings: Settings
    progress: Progress
    save: Callable[[], Awaitable[None]]
    report: Report

    async def copy(self, entries: Sequence[Selected]) -> None:
        """Copy the entries, and add the results to the progress."""
        for entry in entries:
            await self._copy_and_report(entry)
            if self.settings.stops and self.progress.skipped:
                return

    async def _copy_and_report(self, entry: Selected) -> None:
        progress, skipped = self.progress, self.progress.skipped
        progress.current = entry.destination
        try:
            await self._copy(entry)
        except BaseException as error:
            self.report(entry, error)
            if not isinstance(error, CallFSError):
                raise
            progress.skip(entry.source, error, is_selected=True)
        else:
            self.report(entry, None)
        progress.copied += progress.skipped == skipped

    async def _copy(self, entry: Selected) -> None:
        context, principal, path = self.context, await self.context.users.current(self.principal), entry.destination
        source, inside = await stat(context, principal, entry.source), Preconditions(inside=self.directory_id)
        settings = self.settings
        readers = CopyReaders.of(source.path, settings.readers, settings.share)
        original = live.LiveEntry(context, source, readers, enters_waypoints=settings.in_place)
        await original.check(principal)
        if paths.is_within(path, source.path):
            raise BadRequest(f"{source.path} cannot be copied into itself")
        access = await access_for_write(context.metadata, principal, path, inside)
        replaced = access.inode if access.inode.path == path else None
        if replaced is not None and (not entry.overwrite or source.is_directory or replaced.is_directory):
            raise FileAlreadyExists(f"{path} already exists")
        may_stage = access.may_change_new(path) and versioning_of(access.whole_chain) is None
        options = CopyOptions(skips=not settings.stops, jobs=settings.jobs, progress=self.progress, save=self.save)
        request = Replacement(source, path, replaced, of_destination=inside)
        await live.copy(original, principal, request, options, in_place=settings.in_place or not may_stage)
