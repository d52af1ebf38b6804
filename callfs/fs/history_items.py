"""Finds the unexpired items and traces of the history that a principal may see."""

import dataclasses
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from itertools import islice, pairwise

from msgspec.structs import replace

from callfs import paths
from callfs.errors import FileNotFound
from callfs.fs.history_order import newest_first, sorted_by_path, sorted_by_time
from callfs.fs.history_sieve import Sieve
from callfs.fs.prefetch import Prefetched
from callfs.metadata.history.access import ItemAccess, access_to_item
from callfs.metadata.history.items import (
    BY_PATH,
    FIRM_PATH,
    HIDDEN_DIRECTORIES,
    HISTORY_KINDS,
    ITEM_DEPTH,
    MAX_ANCESTORS,
    Kind,
    Retained,
    index_name,
    is_version,
    item_path,
    retained_of,
)
from callfs.metadata.history.lineage import (
    ARRIVALS,
    MAX_FORMER_PATHS,
    known_paths,
    stay_of,
    was_in_place,
)
from callfs.metadata.history.periods import with_inherited_gaps
from callfs.metadata.history.places import Place, locate, newest_file
from callfs.metadata.history.traces import NO_NAME, SUMMARY_NAME, TRACES, Cause, Trace
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import RecordKind, Stored, truncated
from callfs.model import Inode, Level, Principal
from callfs.permissions import Access

Position = tuple[str, ...]

_PAGE_SIZE = 200
_MAX_FACTS = 2000
"""The size at which a reader empties its cache, which would otherwise grow with each file of a tree."""
_AT, _BELOW = "at", "below"


@dataclass(frozen=True)
class Item:
    """
    A retained file or tree, or an entry inside a retained tree.

    :param inode: the inode, with the path under which it was found.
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
        """The path under which it was found. That is its current place, unless a former path was requested."""
        return self.inode.path

    @property
    def version(self) -> str:
        """The identifier, which the entries of a tree share with it. Later versions sort after earlier ones."""
        return paths.name(item_path(self.hidden_path))

    @property
    def is_firm(self) -> bool:
        """Whether nobody may purge it before it expires."""
        return paths.is_within(self.hidden_path, FIRM_PATH)

    @property
    def is_top(self) -> bool:
        """Whether it is a whole item, and not an entry in one."""
        return paths.depth(self.hidden_path) == ITEM_DEPTH


@dataclass(frozen=True)
class FoundItem(Item):
    """
    An item with its place.

    :param access: the principal's access, or ``None`` if they may not see it.
    """

    place: Place
    access: ItemAccess | None

    @property
    def is_readable(self) -> bool:
        """Whether the principal may read it, and not only see it."""
        return self.access is not None and self.access.level >= Level.WRITE

    def at(self, path: str) -> FoundItem:
        """Return the item under another of its paths."""
        return FoundItem(replace(self.inode, path=path), self.hidden_path, self.retained, self.place, self.access)


class ItemReader:
    """
    One principal's view of the history. It caches the tree and its permissions, so it serves only one request.

    An item is found under its current path, and under the one that it had when it was retained.

    :param yields_hidden: whether items count as visible even without ``access``. The caller must then check that.
    """

    def __init__(
        self, metadata: IMetadataStore, principal: Principal, now: int, yields_hidden: bool = False
    ) -> None:
        self._yields_hidden = yields_hidden
        self._metadata = metadata
        self._principal = principal
        self._now = now
        self._facts = Prefetched(metadata)
        self._first_pages: dict[str, list[Inode]] = {}
        self._prefixes: dict[str, list[str]] = {}

    def forget(self, trees: bool = True) -> None:
        """
        Empty the caches after a change.

        :param trees: false if no directory has entered or left the history.
        """
        self._facts.forget()
        if trees:
            self._first_pages.clear()
            self._prefixes.clear()

    async def read_chain(self, path: str) -> Sequence[Inode]:
        """Read the existing inodes along a path afresh, and keep them for the search for its versions."""
        chain, _ = await self._metadata.get_likely_chain(path, False)
        if not self._facts.has_chain(path):
            self._facts.add_chain(path, chain)
        return chain

    async def find(self, path: str, version: str) -> FoundItem:
        """
        Return a version of a path as it is stored now.

        :raises callfs.errors.FileNotFound: there is none that the principal may see.
        """
        for directory in HIDDEN_DIRECTORIES if is_version(version) else ():
            top = await self._metadata.get(paths.join(directory, version))
            if top is None or (whole := await self._entry(top, "")) is None:
                continue
            for base in dict.fromkeys(self._paths_of(whole)):
                item = await self._entry(top, path[len(base) :]) if paths.is_within(path, base) else None
                if item is not None and self._is_visible(item):
                    return item.at(path)
        raise FileNotFound(f"the history of {path} has no version {version[:32]!r}; it may have expired")

    async def at_hidden_path(self, hidden_path: str) -> FoundItem | None:
        """Return the item or the entry of a retained tree that has a hidden path, if it is visible."""
        top = await self._metadata.get(item_path(hidden_path))
        item = None if top is None else await self._entry(top, hidden_path[len(top.path) :])
        return item if item and self._is_visible(item) else None

    def _is_visible(self, item: FoundItem) -> bool:
        return item.access is not None or self._yields_hidden

    async def locate(self, top: Inode, relative: str = "") -> FoundItem | None:
        """Return an unexpired item or trace's entry, or an entry below it, even if the principal may not see it."""
        return await self._entry(top, relative)

    async def newest_file(self, item: Item) -> Inode | None:
        """Return the newest file of an item's document, with its actual path, unless it is gone."""
        return await self._facts.run(partial(newest_file, self._facts, item.inode, item.retained.file_id))

    async def scan(
        self,
        path: str,
        recursive: bool,
        after: Position = (),
        with_hidden: bool = False,
        sieve: Sieve | None = None,
        shortlist: Sequence[Inode] | None = None,
    ) -> AsyncGenerator[tuple[Position, FoundItem | None]]:
        """
        Yield each position with its item, if that is visible.

        The path's own versions come first, newest first. With ``recursive``, those of the paths below it follow, in
        the order of the paths that they had when they were retained.

        :param with_hidden: whether to include the items below the path that the principal may not see.
        :param sieve: omits some of the items below the path.
        :param shortlist: the only items below the path to examine; see :mod:`callfs.fs.history_shortlist`.
        """
        part, last = after or (_AT, "")
        if part == _AT:
            async with aclosing(self._tops(path, (), last)) as tops:
                async for top, relative in tops:
                    yield (_AT, paths.name(top.path)), await self._version_of(path, top, relative)
            last = ""
        if not recursive:
            return
        below = self.indexed_below(path, last) if shortlist is None else sorted_by_path(shortlist, last)
        async with aclosing(below):
            async for name, top in below:
                item = await self._below(path, top, sieve)
                yield (_BELOW, name), item if item and (with_hidden or self._is_visible(item)) else None

    async def scan_by_time(
        self, path: str, sieve: Sieve, after: Position = (), shortlist: Sequence[Inode] | None = None
    ) -> AsyncGenerator[tuple[Position, FoundItem | None]]:
        """Like a recursive :meth:`scan`, but newest first. Without a shortlist, it examines all paths' items."""
        last = after[0] if after else ""
        tops = (
            newest_first(self._metadata, self._now, last) if shortlist is None else sorted_by_time(shortlist, last)
        )
        async with aclosing(tops):
            async for top in tops:
                item = await self._within(path, top, sieve)
                yield (paths.name(top.path),), item if item and self._is_visible(item) else None

    async def indexed_at(self, path: str) -> AsyncGenerator[Inode]:
        """Yield the items that can be or contain a version of a path. No permissions are checked."""
        async with aclosing(self._tops(path, (), "")) as tops:
            async for top, _ in tops:
                yield top

    async def indexed_below(self, path: str, after: str = "") -> AsyncGenerator[tuple[str, Inode]]:
        """Yield the items that can belong below a path, with their positions. No permissions are checked."""
        async with aclosing(self._records(BY_PATH, await self._prefixes_below(path), after)) as records:
            async for record in records:
                yield record.name, record.value

    async def index_prefixes(self, path: str, recursive: bool) -> set[str]:
        """Return the parts of the index that can have the earlier versions at a path, or also below it."""
        own = map(index_name, await self._known_paths(path, (), {}))
        return {*own, *(await self._prefixes_below(path) if recursive else ())}

    async def indexed_versions(self, prefixes: Iterable[str]) -> AsyncGenerator[FoundItem]:
        """Yield the unexpired earlier versions in some parts of the index. No permissions are checked."""
        async with aclosing(self._records(BY_PATH, prefixes, "")) as records:
            async for record in records:
                is_earlier = retained_of(record.value).kind is Kind.OVERWRITTEN
                if is_earlier and (item := await self._entry(record.value, "")) is not None:
                    yield item

    def is_listed(self, item: FoundItem, path: str, recursive: bool) -> bool:
        """Return whether a file is in the history of a path, or also in that of a path below it."""
        return any(paths.is_within(each, path) if recursive else each == path for each in self._paths_of(item))

    async def _within(self, path: str, top: Inode, sieve: Sieve) -> FoundItem | None:
        """Return an item if it is below a path, or else the version of the path that it is or contains."""
        if not sieve.may_be_listed(top) or (whole := await self._entry(top, "")) is None:
            return None
        for base in dict.fromkeys(self._paths_of(whole)):
            if paths.is_within(path, base) and (item := await self._version_of(path, top, path[len(base) :])):
                return item
        return self._placed_below(path, top, whole, sieve)

    async def traces(
        self,
        path: str,
        recursive: bool,
        after: str = "",
        since: int = -1,
        with_hidden: bool = False,
        cause: Cause | None = None,
        only_losses: bool = False,
    ) -> AsyncGenerator[tuple[str, tuple[Trace, FoundItem] | None]]:
        """
        Yield the position of each trace at or below a path, with the trace and its entry if that is visible.

        :param since: the time after which an entry must have left its path.
        :param cause: the only cause of interest.
        :param only_losses: see :attr:`callfs.metadata.history.traces.Trace.is_loss`.
        """
        prefixes = [index_name(each) for each in known_paths(await self._chain(path), path)]
        prefixes += await self._prefixes_below(path) if recursive else ()
        async with aclosing(self._records(TRACES, prefixes, after)) as records:
            async for record in records:
                is_wanted = cause in (None, record.value.cause) and (record.value.is_loss or not only_losses)
                if retained_of(entry := record.value.entry).at <= since or not is_wanted:
                    yield record.name, None
                    continue
                item = await self._below(path, entry) if recursive else None
                if item is None and (item := await self._entry(entry, "")) is not None:
                    item = item.at(path) if path in self._paths_of(item) else None
                yield record.name, (record.value, item) if item and (item.access or with_hidden) else None

    async def nameless_losses(self, path: str) -> list[tuple[Trace, FoundItem]]:
        """Return the traces and summaries in a path's ancestors that may stand for early purges of that path."""
        chain = await self._chain(path)
        directories = {each.path: each for each in chain[: MAX_ANCESTORS + 1] if each.is_directory}
        below: dict[str, str] = {}
        for known in reversed(known_paths(chain, path)):
            for parent, child in islice(pairwise((*paths.ancestors(known), known)), MAX_ANCESTORS + 1):
                below[parent] = child if below.get(parent, child) == child else ""
        names = [paths.join(each, SUMMARY_NAME) for each in below]
        if chain[-1].path != path or not chain[-1].is_directory:
            names.append(paths.join(paths.parent(path), NO_NAME))
        may_read = Access.along(self._principal, chain).level_at(chain[-1].path) > Level.NONE
        found: dict[str, tuple[Trace, FoundItem]] = {}
        for name in names:
            parent = paths.parent(name)
            # A summary does not have the permissions of its traces.
            with_hidden = may_read and paths.name(name) == SUMMARY_NAME and paths.is_within(path, parent)
            directory = directories.get(below.get(parent, ""))
            async for _, each in self.traces(name, False, with_hidden=with_hidden, only_losses=True):
                # The traces of a directory are merged into its parent only if they predate the current one.
                if each and not (directory and was_in_place(directory, each[1].inode.created_at)):
                    trace, item = each
                    at = min(item.retained.at, stay_of(directory).since) if directory else item.retained.at
                    item = dataclasses.replace(item, retained=replace(item.retained, at=at))
                    found.setdefault(item.hidden_path, (trace, item))
        return list(found.values())

    async def versions_since(self, path: str, at: int, also: Sequence[str] = ()) -> AsyncGenerator[FoundItem]:
        """
        Yield the versions of a path that were retained after a time, newest first.

        :param also: further paths under which some of them are known to be indexed.
        """
        async with aclosing(self._tops(path, also, "")) as tops:
            async for top, relative in tops:
                if retained_of(top).at <= at:
                    return
                if (item := await self._version_of(path, top, relative)) is not None:
                    yield item

    async def _version_of(self, path: str, top: Inode, relative: str) -> FoundItem | None:
        item = await self._entry(top, relative)
        return item.at(path) if item and self._is_visible(item) and path in self._paths_of(item) else None

    async def _below(self, directory: str, top: Inode, sieve: Sieve | None = None) -> FoundItem | None:
        """Return an item under its best path within a directory, unless it is a version of the directory's path."""
        item = await self._entry(top, "") if sieve is None or sieve.may_be_listed(top) else None
        return None if item is None else self._placed_below(directory, top, item, sieve)

    def _placed_below(self, directory: str, top: Inode, item: FoundItem, sieve: Sieve | None) -> FoundItem | None:
        if directory in (known := self._paths_of(item)):
            return None
        placed = next((item.at(each) for each in known if paths.is_within(each, directory)), None)
        if sieve is not None and (placed is None or placed.access is None):
            sieve.note_unlisted(top, item.place)
        return placed

    def _paths_of(self, item: FoundItem) -> Sequence[str]:
        place = item.place
        # The former directory of a file may have moved to where the principal must not learn its name.
        if place.path != place.slot_path and not Access.along(self._principal, place.slot).level_at(
            place.slot_path
        ):
            return place.path, *place.former_paths
        return place.all_paths

    async def _entry(self, top: Inode, relative: str) -> FoundItem | None:
        """Return an unexpired item, or its entry at a relative path, whether or not the principal may see it."""
        retained = retained_of(top)
        if retained.kind not in HISTORY_KINDS or retained.expires_at <= self._now:
            return None
        hidden: Sequence[Inode] = (top,)
        if relative:
            hidden = (await self._metadata.get_chain(top.path + relative))[ITEM_DEPTH:] if top.is_directory else ()
        if not hidden or hidden[-1].path != top.path + relative:
            return None
        if self._facts.count > _MAX_FACTS:
            self._facts.forget()
        place = await self._facts.run(partial(locate, self._facts, hidden))
        inode = with_inherited_gaps(place.chain[-1], hidden[:-1])
        return FoundItem(inode, hidden[-1].path, retained, place, access_to_item(self._principal, place))

    async def _chain(self, path: str) -> Sequence[Inode]:
        return await self._facts.run(partial(self._facts.chain, path))

    async def _known_paths(self, path: str, also: Sequence[str], pages: dict[str, list[Inode]]) -> list[str]:
        """Return the paths under which a path's history can be indexed, and add their first pages to ``pages``."""
        found = list(dict.fromkeys((*known_paths(await self._chain(path), path), *also)))
        for known in found:
            for each in _with_ancestors(known):
                if each not in pages:
                    pages[each] = await self._page(each, "", may_cache=each != known)
                for top in pages[each] if len(found) < 2 * MAX_FORMER_PATHS else ():
                    if retained_of(top).kind is not Kind.OVERWRITTEN:
                        found += [
                            old for old in await self._former_paths(top, known[len(each) :]) if old not in found
                        ]
        return found

    async def _former_paths(self, top: Inode, relative: str) -> list[str]:
        """Return the former paths that a deleted item, and the entries along a relative path in it, remember."""
        chain = [top]
        if relative and top.is_directory:
            chain += (await self._metadata.get_chain(top.path + relative))[ITEM_DEPTH + 1 :]
        return known_paths(chain, top.path + relative)[:-1]

    async def _tops(self, path: str, also: Sequence[str], before_version: str) -> AsyncGenerator[tuple[Inode, str]]:
        """Yield the items that can be or contain a version of a path, newest first, with its path inside them."""
        pages: dict[str, list[Inode]] = {}
        inner = {
            (each, known[len(each) :])
            for known in await self._known_paths(path, also, pages)
            for each in _with_ancestors(known)
        }
        while True:
            if before_version:
                pages = {each: await self._page(each, before_version, may_cache=False) for each in pages}
            # A full page ends the part of the merged sequence that is known.
            last = max(
                (paths.name(page[-1].path) for page in pages.values() if len(page) == _PAGE_SIZE), default=""
            )
            tops = [(top, relative) for each, relative in sorted(inner) for top in pages[each]]
            for top, relative in sorted(tops, key=lambda each: paths.name(each[0].path), reverse=True):
                if paths.name(top.path) >= last:
                    yield top, relative
            if not (before_version := last):
                return

    async def _page(self, path: str, before_version: str, may_cache: bool) -> list[Inode]:
        if may_cache and path in self._first_pages:
            return self._first_pages[path]
        after = index_name(path, before_version) if before_version else None
        page = [each.value for each in await BY_PATH.read_page(self._metadata, index_name(path), after, _PAGE_SIZE)]
        if may_cache:
            self._first_pages[path] = page
        return page

    async def _prefixes_below(self, directory: str) -> list[str]:
        """Return the prefixes of the indexes that can hold the history below a directory."""
        if directory in self._prefixes:
            return self._prefixes[directory]
        trees, prefixes = set[str](), list[str]()
        pending = [directory] if directory == paths.ROOT else await self._known_paths(directory, (), {})
        while pending:
            if not trees.isdisjoint((*paths.ancestors(tree := pending.pop()), tree)):
                continue
            trees.add(tree)
            prefixes.append(prefix := truncated(paths.subtree_start(tree)))
            if tree != paths.ROOT:
                sources = [record.value[0] async for record in ARRIVALS.read_all(self._metadata, prefix)]
                prefixes += map(index_name, sources)
                pending += sources
        self._prefixes[directory] = prefixes
        return prefixes

    async def _records[V](
        self, kind: RecordKind[V], prefixes: Iterable[str], after: str
    ) -> AsyncGenerator[Stored[V]]:
        """Yield the records that have one of some prefixes, in order and only once each."""
        covering = None
        for prefix in sorted(prefixes):
            if (covering is None or not prefix.startswith(covering)) and after[: len(prefix)] <= prefix:
                covering = prefix
                while page := await kind.read_page(self._metadata, prefix, after or None, _PAGE_SIZE):
                    for record in page:
                        yield record
                    after = page[-1].name
                    if len(page) < _PAGE_SIZE:
                        break


def _with_ancestors(path: str) -> list[str]:
    """Return a path and its ancestors, without the root, which is never retained."""
    return [each for each in (*paths.ancestors(path), path) if each != paths.ROOT]
