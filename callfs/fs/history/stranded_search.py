"""
Finds the stranded files of :mod:`callfs.fs.history.stranded`.

They have no index. Each is an item, or an entry of a retained tree that has several owners or is out of reach.
"""

from collections.abc import AsyncGenerator, Collection
from contextlib import aclosing, suppress
from itertools import islice

from callfs import paths
from callfs.errors import FileNotFound
from callfs.fs.history.stranded import StrandedFile, StrandedFiles, may_be_stranded
from callfs.fs.history_items import FoundItem, Position
from callfs.fs.history_shortlist import Shortlists
from callfs.fs.history_sieve import Sieve
from callfs.grants import settings_of
from callfs.metadata.history.items import (
    HIDDEN_DIRECTORIES,
    HISTORY_KINDS,
    Kind,
    index_name,
    is_version,
    retained_of,
)
from callfs.metadata.history.lineage import known_paths, lineage_of
from callfs.metadata.history.traces import TRACES
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode, Level, Principal
from callfs.permissions import Access
from callfs.sharing import is_private

Scan = AsyncGenerator[tuple[Position, FoundItem | None]]

_PAGE_SIZE = 500
_MAX_FOLLOWED = 16
"""The number of former paths, and of traces for each, after which a lookup walks the tree instead."""
_IN_TREE, _AROUND = "in-tree", "around"
"""They start the positions that an ordinary scan does not have."""


class StrandedSearch:
    """One principal's view of the history with their stranded files, for one request."""

    def __init__(self, metadata: IMetadataStore, principal: Principal, now: int) -> None:
        self._metadata = metadata
        self._principal = principal
        self._files = StrandedFiles(metadata, principal, now)
        self._reader = self._files.reader
        self._shortlists = Shortlists(metadata, now)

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
            if (file := await self._find_by_traces(paths.join(directory, version), path)) is not None:
                return file
            async with aclosing(self._within(paths.join(directory, version), name=paths.name(path))) as files:
                async for _, file in files:
                    if file is not None and file.path == path:
                        return file
        return None

    async def _find_by_traces(self, hidden_path: str, path: str) -> StrandedFile | None:
        """Try to find a stranded file in a tree without a walk, by following the moves of it and its ancestors."""
        metadata = self._metadata
        if not self._files.are_possible or (top := await metadata.get(hidden_path)) is None:
            return None
        known = known_paths(await metadata.get_chain(path), path)
        if (tree := await self._reader.locate(top)) is None:
            return None
        if paths.is_within(path, tree.path):
            known += [each + path.removeprefix(tree.path) for each in (*lineage_of(top).paths, tree.retained.path)]
        known, tried = list(dict.fromkeys(known)), set[str]()
        # The list grows with each move that is found.
        for former in islice(known, _MAX_FOLLOWED):
            for moved in (former, *reversed(list(paths.ancestors(former))[1:])):
                for record in await TRACES.read_page(metadata, index_name(moved), limit=_MAX_FOLLOWED):
                    inode = await metadata.get_by_id(record.value.entry.id)
                    if inode is None or not paths.is_within(inode.path, hidden_path):
                        continue
                    if (candidate := inode.path + former.removeprefix(moved)) in tried:
                        continue
                    tried.add(candidate)
                    entry = await self._reader.at_hidden_path(candidate)
                    file = None if entry is None else await self._files.recognize(entry)
                    if file is not None and file.path == path:
                        return file
                    known.append(tree.retained.path + candidate.removeprefix(hidden_path))
        return None

    async def _within(
        self, hidden_path: str, after: str = "", name: str | None = None
    ) -> AsyncGenerator[tuple[str, StrandedFile | None]]:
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
                if len(page) == _PAGE_SIZE and item.is_readable:
                    if (start := await self._next_closed_part(hidden_path, after)) is None:
                        return
                    after, may_be_shut_out = start, may_be_shut_out or start != after

    async def _next_closed_part(self, hidden_path: str, after: str) -> str | None:
        """
        Return where the walk of a readable tree continues, or ``None`` if the rest is open to the principal.

        That is the next private directory of another user, or ``after`` if it is inside one or they are unknown.
        """
        if (closed := await self._shortlists.closed_directories(self._principal.user)) is None:
            return after
        start = paths.subtree_start(hidden_path)
        inside = [paths.ELLIPSIS + each.removeprefix(hidden_path) for each in closed if each.startswith(start)]
        return min((max(after, each) for each in inside if after < each or after.startswith(each)), default=None)

    async def _scan(
        self, path: str, recursive: bool, after: Position, kinds: Collection[Kind], by_time: bool
    ) -> Scan:
        if after[:1] == (_IN_TREE,):
            tree, last, after = after[1], after[2], after[3:]
            async with aclosing(self._within(tree, last)) as files:
                async for last, file in files:
                    yield (_IN_TREE, tree, last, *after), file
        sieve = Sieve(self._principal, path, lambda top: self._is_of_interest(top, kinds))
        shortlist = await self._shortlists.for_listing(self._principal, path, kinds, by_time) if recursive else None
        if by_time:
            items = self._reader.scan_by_time(path, sieve, after, shortlist)
        else:
            items = self._reader.scan(path, recursive, after, sieve=sieve, shortlist=shortlist)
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
