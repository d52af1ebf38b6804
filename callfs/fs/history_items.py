"""Finds the unexpired items of the history that a principal may see."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from msgspec.structs import replace

from callfs import paths
from callfs.errors import FileNotFound
from callfs.metadata.history.access import access_to_item, former_chain
from callfs.metadata.history.items import (
    BY_PATH,
    FIRM_PATH,
    HIDDEN_DIRECTORIES,
    HISTORY_KINDS,
    ITEM_DEPTH,
    Retained,
    index_name,
    is_version,
    item_path,
    retained_of,
)
from callfs.metadata.history.periods import with_inherited_gaps
from callfs.metadata.history.traces import TRACES, Trace
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import truncated
from callfs.model import ROOT_INODE, Inode, Principal
from callfs.permissions import Access

Position = tuple[str, ...]

_PAGE_SIZE = 200
_AT, _BELOW = "at", "below"


@dataclass(frozen=True)
class Item:
    """
    A retained file or tree, or an entry inside a retained tree.

    :param inode: the inode, with its former path.
    :param retained: how it, or the tree around it, was retained.
    """

    inode: Inode
    hidden_path: str
    retained: Retained

    @classmethod
    def of(cls, item: Inode) -> Item:
        """Return the item for an entry of a hidden directory."""
        retained = retained_of(item)
        return cls(replace(item, path=retained.path), item.path, retained)

    @property
    def path(self) -> str:
        """The former path."""
        return self.inode.path

    @property
    def version(self) -> str:
        """The identifier, which the entries of a tree share with it. Later versions sort after earlier ones."""
        return paths.name(item_path(self.hidden_path))

    @property
    def is_firm(self) -> bool:
        """Whether nobody may purge it before it expires."""
        return paths.is_within(self.hidden_path, FIRM_PATH)


class ItemReader:
    """One principal's view of the history. It caches permissions, so it serves only one request."""

    def __init__(self, metadata: IMetadataStore, principal: Principal, now: int) -> None:
        self._metadata = metadata
        self._principal = principal
        self._now = now
        self._chains: dict[str, Sequence[Inode]] = {}
        self._first_pages: dict[str, list[Inode]] = {}

    async def find(self, path: str, version: str) -> tuple[Item, Access]:
        """
        Return a version of a path as it is stored now, and the access to it.

        :raises callfs.errors.FileNotFound: there is none that the principal may see.
        """
        for directory in HIDDEN_DIRECTORIES if is_version(version) else ():
            top = await self._metadata.get(paths.join(directory, version))
            if top is not None and (found := await self._judge(top, path)) is not None:
                return found
        raise FileNotFound(f"the history of {path} has no version {version[:32]!r}; it may have expired")

    async def inside(self, item: Item, path: str) -> Item | None:
        """Return the entry of a retained tree that had a path."""
        top = await self._metadata.get(item_path(item.hidden_path))
        return None if top is None else await self._visible(top, path)

    async def scan(
        self, path: str, recursive: bool, after: Position = ()
    ) -> AsyncGenerator[tuple[Position, Item | None], None]:
        """
        Yield each position with its item, if that is visible.

        The path's own versions come first, newest first. With ``recursive``, those of the paths below it follow, in
        the same form and with each directory before its entries.
        """
        part, last = after or (_AT, "")
        if part == _AT:
            async with aclosing(self._tops(path, last)) as tops:
                async for top in tops:
                    yield (_AT, paths.name(top.path)), await self._visible(top, path)
            last = ""
        prefix = truncated(paths.subtree_start(path))
        while recursive and (page := await BY_PATH.read_page(self._metadata, prefix, last or None, _PAGE_SIZE)):
            for record in page:
                former, last = retained_of(record.value).path, record.name
                is_below = former != path and paths.is_within(former, path)  # long paths share their prefix
                yield (_BELOW, last), await self._visible(record.value, former) if is_below else None

    async def traces(
        self, path: str, recursive: bool, after: str = ""
    ) -> AsyncGenerator[tuple[str, tuple[Trace, Item] | None], None]:
        """Yield the position of each trace at or below a path, with the trace and its entry if that is visible."""
        async for record in TRACES.read_all(self._metadata, truncated(path)):
            former = retained_of(record.value.entry).path
            if record.name > after and (former == path or (recursive and paths.is_within(former, path))):
                item = await self._visible(record.value.entry, former)
                yield record.name, None if item is None else (record.value, item)

    async def versions_since(self, path: str, at: int) -> AsyncGenerator[Item, None]:
        """Yield the versions of a path that were retained after a time, newest first."""
        async with aclosing(self._tops(path, "")) as tops:
            async for top in tops:
                if retained_of(top).at <= at:
                    return
                if (item := await self._visible(top, path)) is not None:
                    yield item

    async def _tops(self, path: str, before_version: str) -> AsyncGenerator[Inode, None]:
        """Yield the items at a path and at its ancestors, newest first."""
        while True:
            pages = [
                await self._page(each, before_version, each != path) for each in (*paths.ancestors(path), path)
            ]
            # A full page ends the part of the merged sequence that is known.
            last = max((paths.name(page[-1].path) for page in pages if len(page) == _PAGE_SIZE), default="")
            for top in sorted((top for page in pages for top in page), key=_version_of, reverse=True):
                if _version_of(top) >= last:
                    yield top
            if not (before_version := last):
                return

    async def _page(self, path: str, before_version: str, may_cache: bool) -> list[Inode]:
        if path == paths.ROOT:
            return []
        may_cache = may_cache and not before_version
        if may_cache and path in self._first_pages:
            return self._first_pages[path]
        after = index_name(path, before_version) if before_version else None
        page = [each.value for each in await BY_PATH.read_page(self._metadata, index_name(path), after, _PAGE_SIZE)]
        if may_cache:
            self._first_pages[path] = page
        return page

    async def _visible(self, top: Inode, path: str) -> Item | None:
        found = await self._judge(top, path)
        return None if found is None else found[0]

    async def _judge(self, top: Inode, path: str) -> tuple[Item, Access] | None:
        """Return the item itself, or its entry that had a path, if the principal may see it."""
        retained = retained_of(top)
        is_available = retained.kind in HISTORY_KINDS and retained.expires_at > self._now
        if not is_available or not paths.is_within(path, retained.path):
            return None
        hidden: Sequence[Inode] = (top,)
        hidden_path = top.path + path.removeprefix(retained.path)
        if hidden_path != top.path:
            hidden = (await self._metadata.get_chain(hidden_path))[ITEM_DEPTH:] if top.is_directory else ()
        if not hidden or hidden[-1].path != hidden_path:
            return None
        access = access_to_item(
            self._principal, former_chain(await self._live(paths.parent(retained.path)), hidden)
        )
        if access is None:
            return None
        return Item(with_inherited_gaps(access.inode, hidden[:-1]), hidden_path, retained), access

    async def _live(self, directory: str) -> Sequence[Inode]:
        if self._principal.is_admin:
            return (ROOT_INODE,)
        if directory not in self._chains:
            self._chains[directory] = await self._metadata.get_chain(directory)
        return self._chains[directory]


def _version_of(top: Inode) -> str:
    return paths.name(top.path)
