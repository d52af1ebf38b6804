"""
Returns a directory to its state at an earlier time, by restoring what has been deleted or overwritten since.

The first pass visits the history, parents first, and restores each item that was in place at that time. If a
deleted directory is newer, or its path has been reused, its entries are considered one by one. The second pass
visits the live files, and reports those that have changed and have no version from that time.

Each step is one restore, which retains what it replaces. A rollback can therefore be repeated, resumed and undone.
It neither undoes renames nor deletes newer files.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from callfs import paths
from callfs.errors import BadRequest, Conflict, FileNotFound, PermissionDenied, QuotaExceeded, ResourceLocked
from callfs.fs.access import access_to
from callfs.fs.context import FileContext
from callfs.fs.history_items import Item, ItemReader, Position
from callfs.fs.listing import list_page
from callfs.fs.namespace import restore
from callfs.metadata.buckets.versioning import VERSIONS
from callfs.metadata.decisions.history.protection import check_not_versioned
from callfs.metadata.history.items import HISTORY_PATH
from callfs.metadata.history.periods import (
    NEVER,
    end_of_period,
    was_changed_since,
    was_in_history,
    with_inherited_gaps,
)
from callfs.metadata.history.policy import SECOND, firm_keep, own_history, rule_of
from callfs.model import Inode, Level, Principal

_PAGE_SIZE = 500
_HISTORY, _LIVE = "history", "live"
_NO_VERSION = "it was changed later, and no version from that time is available under this path"
_SHORT_KEEP = "its own history does not reach back that far, so deleted files may be missing"
_VERSIONED = "it can't be rolled back; restore its object versions through S3"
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
        self._settled = self._whole = ""
        """A digest of the last path that was settled, and the version that was restored there."""
        self.steps: list[Step] = []
        self.newer = 0

    async def check(self) -> list[str]:
        """Check the request, and return the reasons why the history may lack something that was deleted."""
        path, now = self._path, self._context.now()
        if self._to > now:
            raise BadRequest("the time to roll back to is in the future")
        access, warnings = await access_to(self._context.metadata, self._principal, path), []
        if access.inode.path != path:
            async with aclosing(self._reader.versions_since(path, self._to)) as versions:
                is_known = await anext(versions, None) is not None
            if not is_known:
                raise FileNotFound(f"{path} does not exist, and the history has nothing for it since that time")
        elif access.level < (Level.APPEND if access.inode.is_directory else Level.WRITE):
            raise access.refusal(Level.WRITE, path, f"{path} belongs to another user")
        elif access.level < Level.WRITE:
            warnings.append(f"you have no write permission for {path}, so only your own entries are rolled back")
        check_not_versioned(access.chain, _VERSIONED)
        if path == paths.ROOT and await VERSIONS.read_page(self._context.metadata, limit=1):
            warnings.append("the object versions of buckets with S3 versioning are not rolled back")
        rule, began = rule_of(access.chain, now), await self._context.metadata.get(HISTORY_PATH)
        if began is None or not rule.keep:
            warnings.append(f"{path} keeps no history, so files that were deleted there can't be detected")
        # Before any history was kept, only a directory that already existed can have lost files.
        elif access.inode.created_at <= self._to if self._to < began.created_at else not self._reaches(rule.keep):
            warnings.append(f"the history of {path} does not reach back that far, so deleted files may be missing")
        return warnings

    def _reaches(self, keep: int) -> bool:
        return self._to > self._context.now() - keep * SECOND

    async def run(self, after: Position) -> AsyncGenerator[Position, None]:
        """Take the steps that follow a position, and yield each position that is reached."""
        part, *rest = after or (_HISTORY, "", "", "", "")
        if part == _HISTORY:
            self._settled, self._whole, version, entry, *scanned = rest
            async with aclosing(self._restore_items(version, entry, tuple(scanned))) as positions:
                async for position in positions:
                    yield (_HISTORY, self._settled, self._whole, *position)
        async with aclosing(self._check_live_entries(rest[0] if part == _LIVE else "")) as checked:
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
                if item is not None and item.retained.at > self._to:
                    await self._visit_path(item.path)
                    last = entry if item.version == version else ""
                    has_entries_left = item.inode.is_directory and item.version != self._whole
                    while has_entries_left:
                        page = await self._context.metadata.walk_below(item.inode.id, last, _PAGE_SIZE)
                        for inode in page:
                            last = inode.path
                            await self._visit_entry(item, inode)
                            yield (item.version, last, *after)
                        has_entries_left = len(page) == _PAGE_SIZE
                after = position
                yield ("", "", *after)

    async def _visit_path(self, path: str) -> None:
        """Settle a path at its first item. A directory is then back before any entries are restored into it."""
        if (digest := hashlib.sha256(path.encode()).hexdigest()) != self._settled:
            live, versions = await self._inodes_at(path)
            # The entries of deleted ancestors are visited with their trees, unless those are outside the rollback.
            own = [each for each in versions if path in (self._path, each.retained.path)]
            self._settled, self._whole = digest, await self._settle(own, live, versions)

    async def _visit_entry(self, tree: Item, inode: Inode) -> None:
        """Settle the path of an entry of a tree, unless the step for its parent includes it."""
        path, retained_at = tree.path + inode.path.removeprefix(paths.ELLIPSIS), tree.retained.at
        if end_of_period(inode, retained_at, self._to) is None and not was_changed_since(inode, self._to):
            return
        live_parent = await self._context.metadata.get(paths.parent(path))
        if live_parent is None or not live_parent.is_directory:
            parent = await self._reader.inside(tree, paths.parent(path))
            if parent is not None and end_of_period(parent.inode, retained_at, self._to):
                return
        live, versions = await self._inodes_at(path)
        await self._settle([each for each in versions if each.version == tree.version], live, versions)

    async def _inodes_at(self, path: str) -> tuple[Inode | None, list[Item]]:
        """Return the live inode at a path, and its versions since the time."""
        chain = await self._context.metadata.get_chain(path)
        live = with_inherited_gaps(chain[-1], chain[:-1]) if chain[-1].path == path else None
        return live, await self._versions(path)

    async def _versions(self, path: str) -> list[Item]:
        """Return the versions of a path that tell something about the time. There may be very many others."""
        found, has_changed = [], False
        async for item in self._reader.versions_since(path, self._to):
            inode, is_changed = item.inode, was_changed_since(item.inode, self._to)
            is_relevant = end_of_period(inode, item.retained.at, self._to) or was_in_history(inode, self._to)
            if is_relevant or (is_changed and not has_changed):
                found.append(item)
            has_changed |= is_changed
        return found

    async def _settle(self, candidates: Sequence[Item], live: Inode | None, versions: Sequence[Item]) -> str:
        """
        Take the step for a path, if it concerns one of the candidates. Each path thus gets only one step.

        :return: the version that the step restores as a whole, or an empty string.
        """
        in_place = self._in_place(versions, live)
        decisive = in_place or self._witness_of_loss(versions, live)
        item = next((each for each in candidates if each.inode is decisive), None)
        if item is None:
            return ""
        is_directory = item.inode.is_directory
        if in_place is None:
            self.steps.append(Step(item.path, is_directory, None, _NO_VERSION))
            return ""
        is_merged = is_directory and live is not None and live.is_directory
        problem = None if is_merged else await self._restore(item, live)
        if is_directory and item.retained.is_partial and item.path in (self._path, item.retained.path):
            problem = problem or _PARTIAL
        if problem is not None or not is_merged:
            self.steps.append(Step(item.path, is_directory, item.version, problem))
        return "" if is_merged else item.version

    def _in_place(self, versions: Sequence[Item], live: Inode | None) -> Inode | None:
        """Return the inode that was at a path at the time."""
        candidates = [(each.inode, each.retained.at) for each in versions] + ([(live, NEVER)] if live else [])
        ends = [(end_of_period(inode, ended_at, self._to), inode) for inode, ended_at in candidates]
        return min(((end, inode) for end, inode in ends if end), key=lambda each: each[0], default=(0, None))[1]

    def _witness_of_loss(self, versions: Sequence[Item], live: Inode | None) -> Inode | None:
        """Return the newest sign that a path had a file at the time, although no inode was in place."""
        inodes = ([live] if live else []) + [each.inode for each in versions]
        if any(was_in_history(inode, self._to) for inode in inodes):
            return None  # the file had been deleted
        return next((inode for inode in inodes if was_changed_since(inode, self._to)), None)

    async def _restore(self, item: Item, live: Inode | None) -> str | None:
        """Restore an item, and return the problem if there is one."""
        if live is not None and live.type is not item.inode.type:
            return (
                f"another entry is in the way, and it is not a {item.inode.type.value}; move it, and run this again"
            )
        try:
            if self._path == paths.ROOT:
                check_not_versioned(await self._context.metadata.get_chain(item.path), _VERSIONED)
            if not self._dry_run:
                await restore(self._context, self._principal, item, None, overwrite=not item.inode.is_directory)
        except (BadRequest, Conflict, FileNotFound, PermissionDenied, QuotaExceeded, ResourceLocked) as error:
            return error.message
        return None

    async def _check_live_entries(self, after: str | None) -> AsyncGenerator[str, None]:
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
                elif (keep := own_history(inode).keep) is not None and not self._reaches(keep):
                    await self._check_short_keep(inode)
                yield inode.path
            after = page.after

    async def _check_short_keep(self, directory: Inode) -> None:
        chain = await self._context.metadata.get_chain(directory.path)
        if directory.created_at <= self._to and not firm_keep(chain, self._context.now()):
            self.steps.append(Step(directory.path, True, None, _SHORT_KEEP))

    async def _check_live_file(self, file: Inode) -> None:
        if end_of_period(file, NEVER, self._to) is not None:
            return
        versions = await self._versions(file.path)
        if self._in_place(versions, None) is not None:
            return  # the first pass has reported it
        if self._witness_of_loss(versions, file) is file:
            self.steps.append(Step(file.path, False, None, _NO_VERSION))
        else:
            self.newer += 1
