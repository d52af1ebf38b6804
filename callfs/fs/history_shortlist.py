"""
Narrows the history down to the few items that a list can show.

A *shortlist* includes every item that the list shows, and maybe others. The caller still locates each one and
checks its permissions. Three indexes give shortlists: by path, by owner and by kind. The first that has few enough
items is used. If none has, the result is ``None``, and the list scans the history.

The index of paths may have missed the moves of an item that has no credential. Such *unmarked* items are therefore
on each shortlist that relies on that index.
"""

from collections.abc import AsyncGenerator, Collection, Iterable, Sequence
from contextlib import aclosing
from itertools import takewhile

from callfs import paths
from callfs.fs.history_items import ItemReader
from callfs.grants import settings_of, subjects_of
from callfs.metadata.decisions.namespace.grants import SHARED
from callfs.metadata.history.items import HIDDEN_DIRECTORIES, Kind, retained_of
from callfs.metadata.history.lineage import may_have_forgotten
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import SEPARATOR
from callfs.metadata.selections import Selection
from callfs.model import ROOT_USER, Inode, Level, Principal
from callfs.runtime.in_flight import map_in_order

MAX_ITEMS = 2000
"""The number of items above which an index is given up. Each page of a long list reads that many in vain."""

_MAX_GRANTS = 100
_PAGE_SIZE = 200
_EVERYTHING = Principal(ROOT_USER, is_admin=True)


class Shortlists:
    """The shortlists of one request. They can have duplicates, and the items in them can be outdated."""

    def __init__(self, metadata: IMetadataStore, now: int) -> None:
        self._metadata = metadata
        self._reader = ItemReader(metadata, _EVERYTHING, now)
        self._selected: dict[tuple[Selection, str | None], Sequence[Inode] | None] = {}
        self._has_many_unmarked = False

    async def for_listing(
        self, principal: Principal, path: str, kinds: Collection[Kind], by_time: bool
    ) -> Sequence[Inode] | None:
        """Return the items of some kinds at and below a path that a principal may see, or has stranded files in."""
        if path != paths.ROOT:
            # In the order of paths, the scan itself reads this index, and needs no other items.
            found = await self.of_path(path) if by_time else await _few(self._indexed([path]))
            if found is not None:
                return found
        found = await self._of_user(principal, kinds)
        if found is None and Kind.OVERWRITTEN not in kinds:
            # A version that the principal owns can be stranded, and is then listed as deleted.
            own = () if _sees_all(principal) else await self._select(Selection.VERSIONS, principal.user)
            found = None if own is None else _joined(own, await self._select(Selection.TRASH))
        if found is not None and by_time:
            # An entry in a deleted ancestor can have another owner than that item.
            found = _joined(found, await _few(self._reader.indexed_at(path)))
        return found

    async def of_path(self, path: str) -> Sequence[Inode] | None:
        """Return the items that are or contain entries at and below a path."""
        return None if path == paths.ROOT else await self._of_chains({path: await self._metadata.get_chain(path)})

    async def closed_directories(self, user: str) -> list[str] | None:
        """Return the actual paths of other users' private directories, or ``None`` if they are unknown."""
        found = await self._select(Selection.PRIVATE_DIRECTORIES)
        if found is None or not all(paths.is_addressable(each.path) for each in found):
            return None
        return [each.path for each in found if each.owner != user]

    async def _of_user(self, principal: Principal, kinds: Collection[Kind]) -> Sequence[Inode] | None:
        """Return the items that a user owns, or that were in a directory with a grant of ``write`` for them."""
        if _sees_all(principal):
            return None
        own = await self._select(Selection.TRASH, principal.user)
        if own is not None and Kind.OVERWRITTEN in kinds:
            own = _joined(own, await self._select(Selection.VERSIONS, principal.user))
        if own is None or (chains := await self._writable(principal)) is None:
            return None
        return _joined(own, await self._of_chains(chains)) if chains else own

    async def _writable(self, principal: Principal) -> dict[str, Sequence[Inode]] | None:
        """Return the chains to the directories with a grant of ``write``, as if none of them were deleted."""
        metadata, ids = self._metadata, set[str]()
        for subject in subjects_of(principal):
            records = await SHARED.read_page(metadata, subject + SEPARATOR, limit=_MAX_GRANTS + 1)
            ids.update(each.name.rpartition(SEPARATOR)[2] for each in records)
            if len(ids) > _MAX_GRANTS:
                return None
        chains: dict[str, Sequence[Inode]] = {}
        for directory in await map_in_order(sorted(ids), metadata.get_by_id):
            if directory is None or settings_of(directory).level_of(principal) < Level.WRITE:
                continue
            if not paths.is_addressable(directory.path):
                return None
            if not paths.is_hidden(directory.path):
                chain = await metadata.get_chain(directory.path)
            elif (
                (item := await self._reader.at_hidden_path(directory.path))
                and item.is_top
                and not item.place.origin
            ):
                chain = item.place.chain
            else:
                return None  # the index of paths may not lead from it to the items that it once contained
            if chain[-1].id != directory.id or chain[-1].path == paths.ROOT:
                return None
            chains[chain[-1].path] = (*chains.get(chain[-1].path, ()), *chain)
        return chains

    async def _of_chains(self, chains: dict[str, Sequence[Inode]]) -> Sequence[Inode] | None:
        """Return the items at and below some paths, given the existing inodes along each."""
        if self._has_many_unmarked or any(may_have_forgotten(each) for chain in chains.values() for each in chain):
            return None
        if (unmarked := await _few(self._unmarked())) is None:
            self._has_many_unmarked = True
            return None
        return _joined(unmarked, await _few(self._indexed(chains)))

    async def _indexed(self, directories: Iterable[str]) -> AsyncGenerator[Inode]:
        for path in directories:
            async with aclosing(self._reader.indexed_at(path)) as tops:
                async for top in tops:
                    yield top
            async with aclosing(self._reader.indexed_below(path)) as below:
                async for _, top in below:
                    yield top

    async def _unmarked(self) -> AsyncGenerator[Inode]:
        """Yield the items that precede the first one with a credential in their directory."""
        for directory_id in HIDDEN_DIRECTORIES.values():
            after, limit = "", 1
            while page := await self._metadata.list_children(directory_id, after, limit):
                unmarked = list(takewhile(lambda each: not retained_of(each).credential, page))
                for item in unmarked:
                    yield item
                if len(unmarked) < limit:
                    break
                after, limit = paths.name(page[-1].path), _PAGE_SIZE

    async def _select(self, selection: Selection, owner: str | None = None) -> Sequence[Inode] | None:
        if (selection, owner) not in self._selected:
            self._selected[selection, owner] = await self._metadata.select(selection, owner, MAX_ITEMS)
        return self._selected[selection, owner]


def _sees_all(principal: Principal) -> bool:
    return principal.is_admin or principal.is_limited_admin


def _joined(first: Sequence[Inode], second: Sequence[Inode] | None) -> Sequence[Inode] | None:
    return None if second is None else [*first, *second]


async def _few(items: AsyncGenerator[Inode]) -> list[Inode] | None:
    """Return all items, or ``None`` as soon as they are too many."""
    found: list[Inode] = []
    async with aclosing(items):
        async for item in items:
            if len(found) == MAX_ITEMS:
                return None
            found.append(item)
    return found
