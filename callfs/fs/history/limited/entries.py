"""Looks up entries by ID, whether they are live or deleted, and follows their moves back in time."""

from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass

from callfs import paths
from callfs.fs.access import access_to
from callfs.fs.context import FileContext
from callfs.fs.history_items import FoundItem, ItemReader
from callfs.fs.listing import PAGE_ENTRIES, list_page
from callfs.metadata.history.authors import LastMove, is_supplanted, last_move, origin_of
from callfs.metadata.history.items import ITEM_DEPTH, Kind
from callfs.metadata.history.lineage import FATES, document_id, known_paths
from callfs.metadata.history.traces import TRACES
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode, Principal


@dataclass(frozen=True)
class Entry:
    """
    A file or directory.

    :param inode: the inode as it is stored, with a hidden path if it is deleted.
    :param chain: the inodes that lead to it, or that would if it were still in place.
    :param item: set if it is in the history, by itself or inside a tree.
    """

    inode: Inode
    chain: Sequence[Inode]
    item: FoundItem | None = None

    @property
    def path(self) -> str:
        """The path at the end of ``chain``."""
        return self.chain[-1].path


def is_earlier_content(item: FoundItem) -> bool:
    """Return whether an item's file has lived on with other content, instead of making way for another file."""
    if item.retained.kind is not Kind.OVERWRITTEN:
        return False
    return item.inode.id != item.retained.file_id or not is_supplanted(item.inode)


class Entries:
    """The lookups of one request. They also find what the principal may not see."""

    def __init__(self, metadata: IMetadataStore, reader: ItemReader) -> None:
        self._metadata = metadata
        self.reader = reader
        self._moves: dict[tuple[LastMove | None, int], list[tuple[LastMove, FoundItem]]] = {}

    def forget(self, trees: bool) -> None:
        """Empty the caches after a change; see :meth:`callfs.fs.history_items.ItemReader.forget`."""
        self.reader.forget(trees)
        self._moves.clear()

    async def get(self, inode_id: str) -> Entry | None:
        """Return an entry, unless it has been destroyed or has expired."""
        inode = await self._metadata.get_by_id(inode_id)
        entry = await self.at(inode.path) if inode and inode.path.startswith(paths.ROOT) else None
        return entry if entry and entry.inode.id == inode_id else None

    async def at(self, path: str) -> Entry | None:
        """Return the entry that is stored at a path, which may be hidden."""
        chain = await self._metadata.get_chain(path)
        if chain[-1].path != path:
            return None
        if not paths.is_hidden(path):
            return Entry(chain[-1], chain)
        item = await self.reader.locate(chain[ITEM_DEPTH], path.removeprefix(chain[ITEM_DEPTH].path))
        return None if item is None else Entry(chain[-1], item.place.slot, item)

    async def after_move(self, departure: FoundItem) -> Entry | None:
        """Return what the entry of a trace has become. An editor's save gives a file another ID."""
        entry = await self.get(departure.inode.id)
        if entry is not None and not (entry.item and is_earlier_content(entry.item)):
            return entry
        file = entry.item if entry and entry.item else departure
        fate = await FATES.read(self._metadata, document_id(file.inode, file.retained.file_id))
        newest = None if fate is None else await self.get(fate.value.inode_id)
        if newest is not None and newest.item and is_earlier_content(newest.item):
            successor = await self.reader.newest_file(file)
            newest = None if successor is None else await self.get(successor.id)
        origin = origin_of(departure.inode)
        if newest is not None and origin_of(newest.inode) != origin:
            return await self._supplanted(newest, origin, departure.retained.at) or newest
        return newest

    async def _supplanted(self, heir: Entry, origin: int, after: int) -> Entry | None:
        """Return the file with an origin, if another was moved over it and has taken over its versions."""
        async for item in self.reader.versions_since(heir.path, after, known_paths(heir.chain, heir.path)):
            if is_supplanted(item.inode) and origin_of(item.inode) == origin:
                return await self.get(item.inode.id)
        return None

    async def moves(self, inode: Inode, after: int) -> list[tuple[LastMove, FoundItem]]:
        """Return an inode's moves after a time with the entries of their traces, newest first."""
        key = last_move(inode), after
        if key not in self._moves:
            self._moves[key] = await self._read_moves(inode, after)
        return self._moves[key]

    async def _read_moves(self, inode: Inode, after: int) -> list[tuple[LastMove, FoundItem]]:
        found: dict[str, tuple[LastMove, FoundItem]] = {}
        while (move := last_move(inode)) and move.at > after and move.trace not in found:
            trace = await TRACES.read(self._metadata, move.trace)
            if trace is None or (departure := await self.reader.locate(trace.value.entry)) is None:
                break
            found[move.trace], inode = (move, departure), trace.value.entry
        return list(found.values())


async def walk_live(context: FileContext, principal: Principal, path: str, start: str) -> AsyncGenerator[Inode]:
    """Yield the visible entries at and below a path that follow the path ``start``."""
    top = (await access_to(context.metadata, principal, path)).whole_chain[-1]
    if not start:
        yield top
    after: str | None = "" if start == path else start
    while top.is_directory and after is not None:
        page = await list_page(context, principal, path, True, None, after, PAGE_ENTRIES)
        for inode in page.entries:
            yield inode
        after = page.after
