"""Copies entries that a user has selected into a directory. An entry that cannot be copied is skipped and named."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from math import inf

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
from callfs.fs.copies.copy_tree import CopyOptions, share_of
from callfs.fs.copies.progress import Progress
from callfs.fs.read import stat
from callfs.fs.types import Replacement
from callfs.metadata.buckets.versioning import versioning_of
from callfs.model import Preconditions, Principal
from callfs.runtime.in_flight import IN_FLIGHT, in_order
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
    :param jobs: see :class:`callfs.fs.copies.copy_tree.CopyOptions`.
    :param leases: the tokens of the leases on which every change depends.
    """

    readers: Intent | None
    share: bool
    in_place: bool
    stops: bool
    jobs: int | None
    leases: tuple[str, ...] = ()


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
        jobs, progress = self.settings.jobs, self.progress
        for run in _independent_runs(entries):
            progress.current, following = run[0].destination, iter(run[1:])
            copies = in_order(self._with_shares(run), self._attempt, jobs or IN_FLIGHT, share=lambda each: each[1])
            async with aclosing(copies):
                async for entry, written, error, has_gaps in copies:
                    progress.add(written)
                    if error is not None:
                        progress.skip(entry.source, error, is_selected=True)
                    progress.copied += error is None and not has_gaps
                    if self.settings.stops and progress.skipped:
                        return
                    progress.current = next(following, entry).destination

    async def _with_shares(self, entries: Sequence[Selected]) -> AsyncIterator[tuple[Selected, float]]:
        """Yield each entry with its share of the bytes in flight. A directory runs alone, with its own entries."""
        for entry in entries:
            source = None
            if not self.settings.stops:  # otherwise no later entry may appear
                with suppress(CallFSError):  # the copy reports it
                    source = await self.context.metadata.get(entry.source)
            yield entry, inf if source is None or source.is_directory else share_of(source, self.settings.jobs)

    async def _attempt(self, sized: tuple[Selected, float]) -> tuple[Selected, Progress, CallFSError | None, bool]:
        """Return an entry, the progress that remains to be added, its error, and whether it lacks descendants."""
        (entry, share), written = sized, Progress()
        progress = self.progress if share == inf else written
        skipped = progress.skipped
        try:
            await self._copy(entry, progress)
        except BaseException as error:
            self.report(entry, error)
            if not isinstance(error, CallFSError):
                raise
            return entry, written, error, False
        self.report(entry, None)
        return entry, written, None, progress.skipped != skipped

    async def _copy(self, entry: Selected, progress: Progress) -> None:
        context, principal, path = self.context, await self.context.users.current(self.principal), entry.destination
        source, settings = await stat(context, principal, entry.source), self.settings
        inside = Preconditions(inside=self.directory_id, leases=settings.leases)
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
        in_place = settings.in_place or not may_stage
        # In place, the entries that follow an error would stay.
        jobs = settings.jobs or (1 if in_place and settings.stops else None)
        options = CopyOptions(skips=not settings.stops, jobs=jobs, progress=progress, save=self.save)
        request = Replacement(source, path, replaced, of_source=inside.only_locks(), of_destination=inside)
        await live.copy(original, principal, request, options, in_place=in_place)


def _independent_runs(entries: Sequence[Selected]) -> Iterator[list[Selected]]:
    """Split the entries wherever one reads or writes what an earlier one writes, or writes what it reads."""
    run, sources, destinations = list[Selected](), set[str](), set[str]()
    for entry in entries:
        if entry.destination in sources or not destinations.isdisjoint((entry.source, entry.destination)):
            yield run
            run, sources, destinations = [], set(), set()
        run.append(entry)
        sources.add(entry.source)
        destinations.add(entry.destination)
    if run:
        yield run
