"""
Finds the surplus versions of bursts, which an early purge takes before other history, even if they are protected.

A *burst* is a series of versions of one document by one credential, each under ten minutes after the last. A
version with content is *surplus* if its burst has an earlier and a later one with content. An empty version is
surplus unless it is the last. The version before a burst is the last of an earlier one, and therefore stays.

Each version is judged by a few of its neighbors, whose edits show that no other credential came in between. The
trace of a purged neighbor serves as well as its item, so the result does not depend on earlier purges. Missing
evidence always keeps a version. All times are the server's.
"""

import enum
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable
from contextlib import aclosing
from functools import partial
from typing import NamedTuple

from callfs.fs.history_order import newest_first
from callfs.fs.prefetch import Prefetched
from callfs.metadata.commands import MAX_PURGE_PATHS
from callfs.metadata.history.authors import CONFIGURED, UNKNOWN, Edit, edits_of
from callfs.metadata.history.items import BY_PATH, Kind, index_name, retained_of, version_of
from callfs.metadata.history.lineage import known_paths, lineage_of
from callfs.metadata.history.periods import current_since, first_since
from callfs.metadata.history.places import current_chain, newest_file
from callfs.metadata.history.policy import SECOND
from callfs.metadata.history.traces import TRACES, Cause
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import prefix_range
from callfs.model import HISTORY_ID, Inode
from callfs.paths import name
from callfs.storage.context import StorageContext

_GAP = 600 * SECOND
_AMBIGUOUS = (UNKNOWN, "link", "job")
"""The recorded credentials that can stand for several."""
_NEIGHBORS = 8
"""The number of items and of traces that are read on each side of a version."""
_SETTLED = 2 * SECOND
"""Commands can commit out of order, so the items younger than this are listed again."""
_PAGE_SIZE = 200
_SHORT_SCAN = 10_000
_LONG_SCAN_SECONDS = 6 * 3600.0
_MAX_FOUND = 100_000
_MAX_UNDECIDED = 100


class _Verdict(enum.Enum):
    KEEP = enum.auto()
    SURPLUS = enum.auto()
    UNDECIDED = enum.auto()
    """It has the burst's last content so far, as when a program has truncated the file and not yet refilled it."""


class _Version(NamedTuple):
    at: int
    size: int


def _brief_edit(item: Inode, single_key_users: frozenset[str]) -> Edit | None:
    """Return the write of an item, if the same key replaced its content within ten minutes."""
    edits, retained = edits_of(item), retained_of(item)
    if retained.kind is not Kind.OVERWRITTEN or len(edits) != 1:
        return None
    edit, written_at = edits[0], first_since(item)
    if edit.actor.credential in _AMBIGUOUS or edit.actor != retained.actor:
        return None
    if edit.actor.credential == CONFIGURED and edit.actor.user not in single_key_users:
        return None
    # Older content that was restored, or moved into the document, may be an original.
    if current_since(item) != written_at or abs(edit.at - written_at) >= _GAP:
        return None
    return edit if -SECOND < retained.at - edit.at < _GAP else None


def _run_of(edit: Edit) -> object:
    """Return what the consecutive edits of one document by one credential have in common."""
    return edit.actor, edit.origin, edit.at - edit.run


def _reaches_content(at: int, versions: Iterable[_Version]) -> bool:
    """Return whether the versions on one side of a time include one with content before the first long gap."""
    for version in sorted(versions, key=lambda each: abs(each.at - at)):
        if abs(version.at - at) >= _GAP:
            return False
        if version.size:
            return True
        at = version.at
    return False


async def _judge(metadata: IMetadataStore, item: Inode, edit: Edit) -> _Verdict:
    if not item.size:
        return _Verdict.SURPLUS
    if not edit.run:
        return _Verdict.KEEP
    earlier, later = list[_Version](), list[_Version]()
    async for inode, size in _neighbors(metadata, item):
        for other in edits_of(inode)[:1]:
            if _run_of(other) == _run_of(edit) and other.at != edit.at:
                (earlier if other.at < edit.at else later).append(_Version(other.at, size))
        if _reaches_content(edit.at, earlier) and _reaches_content(edit.at, later):
            return _Verdict.SURPLUS
    return _Verdict.UNDECIDED if _reaches_content(edit.at, earlier) else _Verdict.KEEP


async def _neighbors(metadata: IMetadataStore, item: Inode) -> AsyncIterator[tuple[Inode, int]]:
    """Yield the entries that may be the versions next to an item, with their sizes, the likeliest first."""
    retained, facts = retained_of(item), Prefetched(metadata)
    async for each in _indexed_near(metadata, retained.path, name(item.path)):
        yield each
    other_paths = [*lineage_of(item).paths]
    if (newest := await facts.run(partial(newest_file, facts, item, retained.file_id))) is not None:
        yield newest, newest.size
        if chain := await facts.run(partial(current_chain, facts, newest)):
            other_paths += known_paths(chain, chain[-1].path)
    for path in dict.fromkeys(reversed(other_paths)):
        if path != retained.path:
            async for each in _indexed_near(metadata, path, name(item.path)):
                yield each


async def _indexed_near(metadata: IMetadataStore, path: str, version: str) -> AsyncIterator[tuple[Inode, int]]:
    for kind in (BY_PATH, TRACES):
        start, end = prefix_range(kind.prefix + index_name(path))
        key = kind.prefix + index_name(path, version)
        older = await metadata.records(key, end, _NEIGHBORS)
        newer = await metadata.records(start, key, _NEIGHBORS, reverse=True)
        for record in kind.decode([*older, *newer]):
            if isinstance(value := record.value, Inode):
                yield value, value.size
            elif value.cause is Cause.PURGED:
                yield value.entry, value.size


class _Found(NamedTuple):
    path: str
    retained_at: int
    weight: int
    gives_way: bool

    def is_protected(self, at: int) -> bool:
        """Return whether only thinning can purge it, if the items after a time are protected."""
        return self.retained_at > at or not self.gives_way


class SurplusVersions:
    """
    One scan of the ordinary history, which proceeds only as far as surplus is needed. Each call resumes it.

    It starts with the oldest item. If that takes too long for a waiting write, it skips to the present and works
    backward through the *gap*, because the burst that has used up the space is probably recent.

    :param weigh: returns how much of the short resource the purge of an item would free.
    :param gives_way: returns whether a shortage may purge an item even if it is no surplus.
    :ivar is_cut_short: whether the last search ran out of time, so that more surplus may exist.
    """

    def __init__(
        self,
        context: StorageContext,
        weigh: Callable[[Inode], Awaitable[int]],
        gives_way: Callable[[Inode], Awaitable[bool]],
    ) -> None:
        self._context = context
        self._weigh = weigh
        self._gives_way = gives_way
        self.start_over()

    def start_over(self) -> None:
        """Begin a new scan, which finds what has changed behind the last one."""
        self._started_seconds = self._context.clock.seconds()
        self._visited = 0
        self._after = ""
        self._unsettled: set[str] = set()
        """The visited versions that follow ``_after``."""
        self._gap: tuple[str, str] | None = None
        """The versions between which the scan has skipped items."""
        self.is_cut_short = self._was_cut_short = False
        self._found = deque[_Found]()
        self._undecided = deque[Inode](maxlen=_MAX_UNDECIDED)

    def start_over_if_cheap(self) -> None:
        """Begin a new scan, but rarely after a long one, because writes wait for it."""
        age_seconds = self._context.clock.seconds() - self._started_seconds
        # A slow upload must find the surplus for which it was admitted, without another search that may time out.
        is_slow = self.is_cut_short or (self._was_cut_short and self._found)
        is_short = self._visited <= _SHORT_SCAN and not is_slow
        if is_short or age_seconds >= _LONG_SCAN_SECONDS:
            self.start_over()

    async def _drop_missing(self, at: int, wanted: int) -> None:
        """Forget the items that are gone, among the first that make up ``wanted``."""
        checked = list[_Found]()
        while self._found and wanted > 0:
            found = self._found.popleft()
            if not found.is_protected(at):
                checked.append(found)
            elif await self._context.metadata.get(found.path) is not None:
                checked.append(found)
                wanted -= found.weight
        self._found.extendleft(reversed(checked))

    def _known_weight(self, at: int) -> int:
        return sum(each.weight for each in self._found if each.is_protected(at))

    async def weight_after(self, at: int, wanted: int, seconds: float) -> int:
        """
        Return the weight of the surplus that is protected, or newer than a time. It may stop at ``wanted``.

        :param seconds: the time after which the search pauses. The result then omits what later calls will find.
        """
        began_seconds = self._context.clock.seconds()
        if self._known_weight(at) >= wanted:
            await self._drop_missing(at, wanted)
        if not (is_finished := await self._search_until(at, wanted, began_seconds + seconds / 2)):
            self._skip_to_present()
            is_finished = await self._search_until(at, wanted, began_seconds + seconds)
        self.is_cut_short = not is_finished
        self._was_cut_short |= self.is_cut_short
        return self._known_weight(at)

    async def _search_until(self, at: int, wanted: int, deadline: float) -> bool:
        """Search until the weight after a time reaches ``wanted``. Return false if the deadline came first."""
        weight = self._known_weight(at)
        if weight >= wanted or len(self._found) >= _MAX_FOUND:
            return True
        async with aclosing(self._search()) as search:
            async for found in search:
                if found is not None and found.is_protected(at):
                    weight += found.weight
                if weight >= wanted or len(self._found) >= _MAX_FOUND:
                    break
                if self._context.clock.seconds() >= deadline:
                    return False
        return True

    def _skip_to_present(self) -> None:
        settled = version_of("0" * 10, self._context.now() - _SETTLED)
        if self._gap is None and self._after < settled:
            self._gap, self._after = (self._after, settled), settled

    async def take(self, wanted: int, max_visited: int) -> list[tuple[Inode, int]] | None:
        """
        Return the items for one purge, with their weights, or ``None`` if there is no more surplus.

        :param max_visited: the number of items after which the search pauses. The list may then be empty.
        """
        batch, weight, search = list[tuple[Inode, int]](), 0, self._search()
        while weight < wanted and len(batch) < MAX_PURGE_PATHS and max_visited:
            if self._found:
                found = self._found.popleft()
                if (item := await self._context.metadata.get(found.path)) is not None:
                    batch.append((item, found.weight))
                    weight += found.weight
                continue
            try:
                await anext(search)
            except StopAsyncIteration:
                return batch or None
            max_visited -= 1
        return batch

    async def _search(self) -> AsyncGenerator[_Found | None]:
        """Visit the undecided items, the new ones and the gap. Yield each result, which is also in ``_found``."""
        context, after = self._context, self._after
        for _ in range(len(self._undecided)):
            if (found := await self._visit(self._undecided.popleft())) is not None:
                yield found
        settled = version_of("", context.now() - _SETTLED)
        while page := await context.metadata.list_children(HISTORY_ID, after, _PAGE_SIZE):
            for item in page:
                after = name(item.path)
                is_new = after not in self._unsettled
                if after < settled:
                    self._after = after
                    self._unsettled.discard(after)
                else:
                    self._unsettled.add(after)
                if is_new:
                    self._visited += 1
                    yield await self._visit(item)
        if self._gap is not None:
            start, end = self._gap
            async with aclosing(newest_first(context.metadata, context.now(), end)) as items:
                async for item in items:
                    if (version := name(item.path)) <= start:
                        break
                    self._gap = start, version
                    is_new = item.parent_id == HISTORY_ID and version not in self._unsettled
                    self._visited += is_new
                    yield await self._visit(item) if is_new else None
            self._gap = None
        self.is_cut_short = False

    async def _visit(self, item: Inode) -> _Found | None:
        edit = _brief_edit(item, self._context.quotas.single_key_users)
        if edit is None or not (weight := await self._weigh(item)):
            return None
        verdict, retained_at = await _judge(self._context.metadata, item, edit), retained_of(item).at
        if verdict is _Verdict.UNDECIDED and self._context.now() < retained_at + _GAP:
            self._undecided.append(item)
        if verdict is not _Verdict.SURPLUS:
            return None
        self._found.append(_Found(item.path, retained_at, weight, await self._gives_way(item)))
        return self._found[-1]
