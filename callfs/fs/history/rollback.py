"""
Returns a directory to its state at an earlier time, by restoring what has been deleted or overwritten since.

The first pass visits the history, parents first, and restores each item that was in place at that time. If a
deleted directory's path has been reused, its entries are restored one by one. The second pass visits the live
files, and reports those that have changed and have no version from that time.

Each step is one restore, which retains what it replaces. A rollback can therefore be repeated, resumed and undone.
It neither undoes renames nor deletes newer files.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from callfs import paths
from callfs.errors import BadRequest, Conflict, FileNotFound, PermissionDenied, QuotaExceeded, ResourceLocked
from callfs.fs.access import access_to
from callfs.fs.context import FileContext
from callfs.fs.history.cursors import Position
from callfs.fs.history.items import Item, ItemReader
from callfs.fs.listing import list_page
from callfs.fs.namespace import restore
from callfs.metadata.history.periods import NEVER, end_of_period, was_changed_since
from callfs.metadata.history.policy import SECOND, rule_of
from callfs.model import Inode, Level, Principal

_PAGE_SIZE = 500
_HISTORY, _LIVE = "history", "live"
_NO_VERSION = "it was changed later, and no version from that time is available under this path"
_PARTIAL = "some of its entries have been purged"


@dataclass(frozen=True)
class Step:
    """
    The result for one path, or in a dry run the plan.

    :param version: the version from that time, if there is one.
    :param problem: why the path is not as it was at that time, or ``None`` if it was restored.
    """

    path: str
    is_directory: bool
    version: str | None = None
    problem: str | None = None


class Rollback:
    """
    One request's part of a rollback.

    :ivar steps: the steps so far.
    :ivar newer: the number of files so far that were created after the time.
    """

    def __init__(
        self, context: FileContext, principal: Principal, reader: ItemReader, path: str, to: int, dry_run: bool
    ) -> None:
        self._context = context
        self._principal = principal
        self._reader = reader
        self._path = path
        self._to = to
        self._dry_run = dry_run
        self.steps: list[Step] = []
        self.newer = 0

    async def check(self) -> list[str]:
        """Check the request, and return the reasons why the history may lack something that was deleted."""
        path, now = self._path, self._context.now()
        if self._to > now:
            raise BadRequest("the time to roll back to is in the future")
        access, warnings = await access_to(self._context.metadata, self._principal, path), []
        if access.inode.path != path:
            if not await self._reader.versions_since(path, self._to):
                raise FileNotFound(f"{path} does not exist, and the history has nothing for it since that time")
        elif access.level < (Level.APPEND if access.inode.is_directory else Level.WRITE):
            raise access.refusal(Level.WRITE, path, f"{path} belongs to another user")
        elif access.level < Level.WRITE:
            warnings.append(f"you have no write permission for {path}, so only your own entries are rolled back")
        keep = rule_of(access.chain, now).keep
        if not keep:
            warnings.append(f"{path} keeps no history, so files that were deleted there can't be detected")
        elif self._to < now - keep * SECOND and self._to >= access.inode.created_at:
            warnings.append(f"the history of {path} does not reach back that far, so deleted files may be missing")
        return warnings

    async def run(self, after: Position) -> AsyncGenerator[Position, None]:
        """Take the steps that follow a position, and yield each position that is reached."""
        part, *rest = after or (_HISTORY, "", "")
        if part == _HISTORY:
            async with aclosing(self._restore_items(rest[0], rest[1], tuple(rest[2:]))) as positions:
                async for position in positions:
                    yield (_HISTORY, *position)
        async with aclosing(self._check_live_files(rest[0] if part == _LIVE else "")) as checked:
            async for path in checked:
                yield _LIVE, path

    async def _restore_items(self, version: str, entry: str, after: Position) -> AsyncGenerator[Position, None]:
        """
        Run the first pass.

        :param version: the tree whose entries were being restored, and ``entry`` the last of them.
        :param after: the position in the history before that tree.
        """
        async with aclosing(self._reader.scan(self._path, True, after)) as scan:
            async for position, item in scan:
                if item is not None and item.retained.at > self._to and await self._consider(item):
                    last = entry if item.version == version else ""
                    if item.retained.is_partial and not last:
                        self.steps.append(Step(item.path, True, item.version, _PARTIAL))
                    while page := await self._context.metadata.walk_below(item.inode.id, last, _PAGE_SIZE):
                        for last in (inode.path for inode in page):
                            path = item.path + last.removeprefix(paths.ELLIPSIS)
                            if (inside := await self._reader.inside(item, path)) is not None:
                                await self._consider(inside, needs_parent=True)
                            yield (item.version, last, *after)
                after = position
                yield ("", "", *after)

    async def _consider(self, item: Item, needs_parent: bool = False) -> bool:
        """
        Restore an item if it was in place, and return whether its entries must be restored individually instead.

        :param needs_parent: whether to skip it if its parent is missing, because the parent's step covers it.
        """
        path, inode = item.path, item.inode
        if end_of_period(inode, item.retained.at, self._to) is None and not was_changed_since(inode, self._to):
            return False
        chain = await self._context.metadata.get_chain(path)
        live = chain[-1] if chain[-1].path == path else None
        if needs_parent and live is None and (chain[-1].path != paths.parent(path) or not chain[-1].is_directory):
            return False
        versions = await self._reader.versions_since(path, self._to)
        in_place = self._in_place(versions, live)
        if in_place is None:
            changed = [each.inode for each in versions if was_changed_since(each.inode, self._to)]
            # Report a path once. The second pass reports a live file.
            if changed and changed[0].id == inode.id and not (live and was_changed_since(live, self._to)):
                self.steps.append(Step(path, False, None, _NO_VERSION))
        elif in_place.id == inode.id and in_place is not live:
            if live is not None and live.is_directory and inode.is_directory:
                return True
            self.steps.append(Step(path, inode.is_directory, item.version, await self._restore(item, live)))
        return False

    def _in_place(self, versions: Sequence[Item], live: Inode | None) -> Inode | None:
        """Return the inode that was at a path at the time."""
        candidates = [(each.inode, each.retained.at) for each in versions] + ([(live, NEVER)] if live else [])
        ends = [(end_of_period(inode, ended_at, self._to), inode) for inode, ended_at in candidates]
        return min(((end, inode) for end, inode in ends if end), key=lambda each: each[0], default=(0, None))[1]

    async def _restore(self, item: Item, live: Inode | None) -> str | None:
        """Restore an item, and return the problem if there is one."""
        if live is not None and live.type is not item.inode.type:
            return (
                f"another entry is in the way, and it is not a {item.inode.type.value}; move it, and run this again"
            )
        try:
            if not self._dry_run:
                await restore(self._context, self._principal, item, None, overwrite=not item.inode.is_directory)
        except (BadRequest, Conflict, FileNotFound, PermissionDenied, QuotaExceeded, ResourceLocked) as error:
            return error.message
        return _PARTIAL if item.retained.is_partial and item.inode.is_directory else None

    async def _check_live_files(self, after: str | None) -> AsyncGenerator[str, None]:
        """Run the second pass."""
        context, principal, path = self._context, self._principal, self._path
        access = await access_to(context.metadata, principal, path)
        if not access.level_at(path):
            return
        if not access.inode.is_directory:
            await self._check_live_file(access.inode)
            return
        while after is not None:
            page = await list_page(context, principal, path, True, None, after, _PAGE_SIZE)
            for inode in page.entries:
                if not inode.is_directory:
                    await self._check_live_file(inode)
                yield inode.path
            after = page.after

    async def _check_live_file(self, file: Inode) -> None:
        if end_of_period(file, NEVER, self._to) is not None:
            return
        if self._in_place(await self._reader.versions_since(file.path, self._to), None) is not None:
            return  # the first pass has reported it
        if was_changed_since(file, self._to):
            self.steps.append(Step(file.path, False, None, _NO_VERSION))
        else:
            self.newer += 1
