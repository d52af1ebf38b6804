"""
Finds the stranded files of :mod:`callfs.fs.history.stranded`.

They have no index. Each is an item, or an entry of a retained tree that has several owners or is out of reach.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Collection
from contextlib import aclosing, suppress

from callfs import paths
from callfs.errors import FileNotFound
from callfs.fs.history.stranded import StrandedFile, StrandedFiles, may_be_stranded
from callfs.fs.history_items import FoundItem, Position
from callfs.fs.history_sieve import Sieve
from callfs.grants import settings_of
from callfs.metadata.history.items import HIDDEN_DIRECTORIES, HISTORY_KINDS, Kind, is_version, retained_of
from callfs.metadata.history.lineage import lineage_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode, Level, Principal
from callfs.permissions import Access
from callfs.sharing import is_private

Scan = AsyncGenerator[tuple[Position, FoundItem | None], None]

_PAGE_SIZE = 500
_IN_TREE, _AROUND = "in-tree", "around"
"""They start the positions that an ordinary scan does not have."""


class StrandedSearch:
    """One principal's view of the history with their stranded files, for one request."""

    def __init__(self, metadata: IMetadataStore, principal: Principal, now: int) -> None:
        self._metadata = metadata
        self._principal = principal
        self._files = StrandedFiles(metadata, principal, now)
        self._reader = self._files.reader

    async def scan(
        self,
        path: str,
        recursive: bool,
        after: Position = (),
        kinds: Collection[Kind] = HISTORY_KINDS,
        by_time: bool = False,
    ) -> Scan:
        """
        Yield the visible items and the stranded files of a path, like ``ItemReader.scan``.

        :param kinds: the kinds of interest. Items of other kinds may be omitted.
        :param by_time: selects the order of ``ItemReader.scan_by_time``.
        """

        def if_wanted(file: FoundItem | None) -> FoundItem | None:
            is_wanted = isinstance(file, StrandedFile) and paths.is_within(file.path, path)
            return file if file and is_wanted and (recursive or file.path == path) else None

        # Within a directory that shuts the principal out, a file may have had any other path when it was deleted.
        outer = await self._outermost_unseen(path)
        if after[:1] != (_AROUND,):
            async with aclosing(self._scan(path, recursive, after, kinds, by_time)) as scan:
                async for position, item in scan:
                    if isinstance(item, StrandedFile):
                        yield position, if_wanted(item) if outer == path else None
                    else:
                        yield position, item
            after = ()
        if outer != path:
            async with aclosing(self._scan(outer, True, after[1:], (), by_time=False)) as scan:
                async for position, item in scan:
                    yield (_AROUND, *position), if_wanted(item)

    async def find(self, path: str, version: str | None) -> StrandedFile | None:
        """Return the stranded file with a path and a version, by default the newest."""
        if version is None:
            found = [item async for _, item in self.scan(path, False) if isinstance(item, StrandedFile)]
            return max(found, key=lambda each: each.version, default=None)
        with suppress(FileNotFound):
            file = await self._files.recognize(await self._reader.find(path, version))
            if file is not None and file.path == path:
                return file
        for directory in HIDDEN_DIRECTORIES if is_version(version) else ():
            async with aclosing(self._within(paths.join(directory, version), name=paths.name(path))) as files:
                async for _, file in files:
                    if file is not None and file.path == path:
                        return file
        return None

    async def _within(
        self, hidden_path: str, after: str = "", name: str | None = None
    ) -> AsyncGenerator[tuple[str, StrandedFile | None], None]:
        """
        Yield the stranded files at and below a hidden path, with their positions and some in between.

        :param name: allows skipping the files that never had this name.
        """
        if (item := await self._reader.at_hidden_path(hidden_path)) is None:
            return
        if not item.inode.is_directory:
            yield "", await self._files.recognize(item)
        elif await self._may_contain_any(item):
            user, may_be_shut_out = self._principal.user, bool(after) or not item.is_readable
            while page := await self._metadata.walk_below(item.inode.id, after, _PAGE_SIZE):
                for inode in page:
                    if inode.is_directory:
                        may_be_shut_out |= inode.owner != user and is_private(inode.mode)
                    elif may_be_shut_out and inode.owner == user and _may_have_had(inode, name):
                        entry = await self._reader.at_hidden_path(
                            hidden_path + inode.path.removeprefix(paths.ELLIPSIS)
                        )
                        yield inode.path, None if entry is None else await self._files.recognize(entry)
                yield (after := page[-1].path), None

    async def _scan(
        self, path: str, recursive: bool, after: Position, kinds: Collection[Kind], by_time: bool
    ) -> Scan:
        if after[:1] == (_IN_TREE,):
            tree, last, after = after[1], after[2], after[3:]
            async with aclosing(self._within(tree, last)) as files:
                async for last, file in files:
                    yield (_IN_TREE, tree, last, *after), file
        sieve = Sieve(self._principal, path, lambda top: self._is_of_interest(top, kinds))
        if by_time:
            items = self._reader.scan_by_time(path, sieve, after)
        else:
            items = self._reader.scan(path, recursive, after, sieve=sieve)
        async with aclosing(items):
            async for position, item in items:
                visible = item if item and item.access else None
                if item is not None and not item.inode.is_directory:
                    yield position, await self._files.recognize(item) or visible
                elif item is not None and recursive and await self._may_contain_any(item):
                    yield (_IN_TREE, item.hidden_path, "", *position), visible
                    async with aclosing(self._within(item.hidden_path)) as files:
                        async for last, file in files:
                            yield (_IN_TREE, item.hidden_path, last, *position), file
                else:
                    yield position, visible

    def _is_of_interest(self, top: Inode, kinds: Collection[Kind]) -> bool:
        retained = retained_of(top)
        is_candidate = top.is_directory or top.owner == self._principal.user
        return retained.kind in kinds or (is_candidate and may_be_stranded(self._principal.user, retained))

    async def _may_contain_any(self, tree: FoundItem) -> bool:
        principal, directories = self._principal, (*tree.place.chain, *(tree.place.origin or ()))
        if not self._files.are_possible or all(
            settings_of(each).level_of(principal) < Level.WRITE for each in directories
        ):
            return False
        if tree.inode.owner == principal.user and not tree.is_readable:
            return True
        return bool(await self._metadata.with_foreign_entries([tree.inode.id]))

    async def _outermost_unseen(self, path: str) -> str:
        """Return a path, or if the principal sees nothing there, its first ancestor that is closed or missing."""
        access = Access.along(self._principal, await self._metadata.get_chain(path))
        if not self._files.are_possible or access.inode.path == path:
            return path
        if max(access.by_grants, access.on_parent) < Level.WRITE:
            return path
        async with aclosing(self._reader.scan(path, recursive=False)) as versions:
            async for _, item in versions:
                if item is not None and item.access is not None:
                    return path
        return (*paths.ancestors(path), path)[len(access.chain) - (access.by_grants < Level.WRITE)]


def _may_have_had(file: Inode, name: str | None) -> bool:
    return name in (None, paths.name(file.path)) or lineage_of(file).stay is not None
