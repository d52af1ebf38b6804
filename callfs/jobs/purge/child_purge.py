"""
Purges the oldest unprotected history of each *child*, a subdirectory under a child quota, beyond its quota.

For example, a child with a quota of 10 MB keeps up to 10 MB of ordinary history, however large its live files are.
A new or lower limit counts as none for a day.

One scan of the history adds up each child's items. Its totals include items that have since expired or been
restored, so they only select the children to examine. The index by path then gives the exact items of such a child,
in a time that does not depend on the others.

A child is identified by its present path. Its history therefore follows a rename, and deleting and recreating it
does not give it a second allowance.
"""

import heapq
from bisect import bisect_right
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from twisted.internet.task import deferLater

from callfs import paths
from callfs.errors import Conflict, InsufficientStorage
from callfs.fs.prefetch import Prefetched
from callfs.fs.usage.reader import Accuracy, UsageReader
from callfs.jobs.purge.candidates import Candidates
from callfs.metadata.commands import WriteRecords
from callfs.metadata.history.early_purges import CHILD_QUOTA
from callfs.metadata.history.items import BY_PATH, index_name, retained_of
from callfs.metadata.history.places import slot_of
from callfs.metadata.quotas import (
    CHILD_QUOTAS,
    NO_QUOTA,
    NOTHING,
    Totals,
    child_quota,
    has_child_quota,
    has_new_limit,
    limits_of,
    quota_in,
)
from callfs.metadata.records import truncated
from callfs.model import HISTORY_ID, ROOT_INODE_ID, Inode, Quota
from callfs.storage.context import StorageContext

_MAX_SCAN_AGE_SECONDS = 300.0
_IDLE_PER_BUSY_SECOND = 20
"""Scanning again, and examining a child again, each take at most about a twentieth of the time."""
_RUN_SECONDS = 10.0
"""The time after which counting, and purging, each give way to the other work of the job."""
_MAX_CACHED = 5000
_MAX_PURGED_ITEMS = 5000
"""The number of a child's oldest items that one examination keeps in memory."""


class _Child(NamedTuple):
    """
    A child that an item came from.

    :param quota: its quota. That of a deleted child is the one that it has in the history.
    :param source: the path that the child had, at or below which the item is indexed.
    """

    path: str
    quota: Quota
    source: str


class _Examined(NamedTuple):
    """
    The exact history of a child.

    :param excess: the amounts beyond the quota, by unit.
    :param oldest: the oldest items, in order.
    """

    totals: Totals
    excess: dict[str, int]
    oldest: list[Inode]


class _Origins:
    """A cache of the children that items came from. There are several if child quotas are nested."""

    def __init__(self, context: StorageContext) -> None:
        self._facts = Prefetched(context.metadata)
        self._at = context.earliest()
        self._found: dict[tuple[object, ...], Sequence[_Child]] = {}

    async def of(self, item: Inode) -> Sequence[_Child]:
        """Return the children that contained an item, or the one that it is."""
        retained = retained_of(item)
        directory = retained.path if item.is_directory else paths.parent(retained.path)
        key = directory, retained.ancestor_ids, item.is_directory and item.id
        if key not in self._found:
            if len(self._found) >= _MAX_CACHED:
                self._found.clear()
                self._facts.forget()
            self._found[key] = await self._facts.run(partial(self._find, item))
        return self._found[key]

    def _find(self, item: Inode) -> Sequence[_Child]:
        retained, slot = retained_of(item), slot_of(self._facts, item)
        former_ids = (ROOT_INODE_ID, *retained.ancestor_ids)
        if item.is_directory and len(former_ids) == paths.depth(retained.path):
            former_ids += (item.id,)
        by_path, found = {each.path: each for each in slot if each.id}, []
        for parent in slot:
            # A directory that is moved in must not bring its earlier history under the quota.
            if not has_child_quota(parent) or parent.id not in former_ids[:-1]:
                continue
            depth = former_ids.index(parent.id) + 1
            path = _ancestor_at(slot[-1].path, paths.depth(parent.path) + 1)
            child = by_path.get(path)
            if child is not None and child.id != former_ids[depth]:
                continue  # a move has taken it to another child
            child = child or self._facts.chain(path)[-1]  # if it is gone, its successor
            quota = quota_in(parent, child) if child.path == path and child.is_directory else child_quota(parent)
            if has_new_limit(parent, self._at) or has_new_limit(child, self._at):
                quota = NO_QUOTA
            found.append(_Child(path, quota, _ancestor_at(retained.path, depth)))
        return found


def _ancestor_at(path: str, depth: int) -> str:
    """Return the first ``depth`` segments of a path."""
    return "/".join(path.split("/")[: depth + 1])


def _weight(unit: str, inode: Inode) -> int:
    if inode.is_directory:
        return 0
    return inode.size if unit == "bytes" else 1


def _excess(totals: Totals, quotas: Collection[Quota]) -> dict[str, int]:
    """Return the amounts beyond the most generous of some quotas, by unit."""
    limits = [limits_of(quota) for quota in quotas]
    excess = {}
    for unit in Totals.__struct_fields__:
        if limits and all(unit in each for each in limits):
            excess[unit] = getattr(totals, unit) - max(each[unit] for each in limits)
    return {unit: amount for unit, amount in excess.items() if amount > 0}


async def _page_of(items: Sequence[Inode], after: str, limit: int) -> Sequence[Inode]:
    start = bisect_right(items, after, key=lambda item: paths.name(item.path))
    return items[start : start + limit]


class ChildPurge:
    """
    The purge for child quotas. Without one, it reads only their index.

    :param may_purge: returns whether this node may go on purging.
    """

    def __init__(
        self,
        context: StorageContext,
        usage: UsageReader,
        should_stop: Callable[[], bool],
        may_purge: Callable[[], Awaitable[bool]],
    ) -> None:
        self._context = context
        self._usage = usage
        self._should_stop = should_stop
        self._may_purge = may_purge
        self._policies: dict[str, Quota] = {}
        """The child quotas at the start of the scan, by directory ID."""
        self._start_over()

    def _start_over(self) -> None:
        self._scan = Candidates(self._context, "quota", lambda inode: inode.size)
        self._started_seconds = self._context.clock.seconds()
        self._busy_seconds = 0.0
        """The time that the scan took to reach the end of the history for the first time."""
        self._has_reached_end = False
        self._totals: dict[str, Totals] = {}
        self._other_sources: dict[str, set[str]] = {}
        """The former paths of the children that have been moved."""
        self._exceeded: dict[str, None] = {}
        """The children to examine, in the order of their turns."""
        self._not_before: dict[str, float] = {}
        """The earliest time of the next examination of each child that was beyond its quota."""

    async def run(self) -> None:
        """Count the new items, and purge for the children whose history may exceed their quota."""
        clock, policies = self._context.clock, await self._read_policies()
        max_age_seconds = max(_MAX_SCAN_AGE_SECONDS, _IDLE_PER_BUSY_SECOND * self._busy_seconds)
        is_old = self._has_reached_end and clock.seconds() - self._started_seconds >= max_age_seconds
        if is_old or policies != self._policies:
            self._policies = policies
            self._start_over()
        if not policies:
            return
        await self._count()
        deadline, waiting = clock.seconds() + _RUN_SECONDS, set[str]()
        # An outer child waits for those inside it. Otherwise, one's excess would cost the others their history.
        outer = {each for path in self._exceeded for each in paths.ancestors(path)}
        for path in sorted(self._exceeded, key=lambda path: (path in outer, path in outer and -paths.depth(path))):
            if path not in waiting and self._not_before.get(path, 0) <= clock.seconds():
                if clock.seconds() >= deadline or not await self._may_purge():
                    return
                may_have_more = await self._purge(path, deadline)
                del self._exceeded[path]
                if not may_have_more:
                    continue
                self._exceeded[path] = None
            waiting.update(paths.ancestors(path))

    async def _read_policies(self) -> dict[str, Quota]:
        """Return the index of the child quotas, and remove the entries whose directories are gone."""
        metadata, found = self._context.metadata, {}
        async for stored in CHILD_QUOTAS.read_all(self._context.recent.metadata):
            if await metadata.get_by_id(stored.name) is not None:
                found[stored.name] = stored.value
                continue
            with suppress(Conflict, InsufficientStorage):  # the next run tries again
                await metadata.apply(WriteRecords(at=self._context.now(), lock="quota", writes=(stored.delete(),)))
        return found

    async def _count(self) -> None:
        clock, origins = self._context.clock, _Origins(self._context)
        began_seconds, is_first_pass = clock.seconds(), not self._has_reached_end
        try:
            async for item, inode, weight in self._scan.unoffered():
                for child in await origins.of(item) if weight or not inode.is_directory else ():
                    totals = self._totals[child.path] = self._totals.get(child.path, NOTHING) + Totals(1, weight)
                    if child.source != child.path:
                        self._other_sources.setdefault(child.path, set()).add(child.source)
                    if _excess(totals, [child.quota]):
                        self._exceeded.setdefault(child.path)
                if self._should_stop() or clock.seconds() >= began_seconds + _RUN_SECONDS:
                    return
            self._has_reached_end = True
        finally:
            if is_first_pass:
                self._busy_seconds += clock.seconds() - began_seconds

    async def _purge(self, path: str, deadline: float) -> bool:
        """Examine a child, purge its excess, and return whether to examine it again."""
        context = self._context
        began_seconds = context.clock.seconds()
        if (found := await self._examine(path)) is None:
            return True
        busy_seconds = context.clock.seconds() - began_seconds
        self._totals[path] = found.totals
        if not found.excess:
            self._not_before.pop(path, None)
            return False
        # What goes for one unit also counts for the other, so the other waits for the next examination.
        unit, excess = min(found.excess.items())
        weigh, list_items = partial(_weight, unit), partial(_page_of, found.oldest)
        candidates = Candidates(context, "quota", weigh, list_items=list_items, shortage=CHILD_QUOTA)
        try:
            while excess > 0 and await self._may_purge():
                began_seconds = context.clock.seconds()
                if (weight := await candidates.purge_oldest(excess)) is None:
                    break
                excess -= weight
                if weight and context.clock.seconds() >= deadline:
                    break
                await deferLater(context.clock, context.clock.seconds() - began_seconds)
        finally:
            candidates.report(directory=path)
        self._not_before[path] = context.clock.seconds() + _IDLE_PER_BUSY_SECOND * busy_seconds
        if excess == found.excess[unit]:
            return False  # all is protected, so a new item or the next scan selects the child
        return excess > 0 or len(found.excess) > 1

    async def _examine(self, path: str) -> _Examined | None:
        """Read a child's history and quota anew. Return ``None`` if the size of a tree is not known exactly."""
        context, origins = self._context, _Origins(self._context)
        totals, quotas, oldest = NOTHING, set[Quota](), list[Inode]()
        async for item in self._indexed_at({path, *self._other_sources.get(path, ())}):
            if item.parent_id != HISTORY_ID or retained_of(item).expires_at <= context.now():
                continue
            if (child := next((each for each in await origins.of(item) if each.path == path), None)) is None:
                continue
            size = Totals(1, item.size)
            if item.is_directory:
                reading = await self._usage.read(context.metadata, context.clock, context.now(), [item.id])
                if reading.accuracy is not Accuracy.CURRENT:
                    return None
                size = reading.totals[item.id]
            totals += size
            quotas.add(child.quota)
            oldest.append(item)
            if len(oldest) == 2 * _MAX_PURGED_ITEMS:
                oldest = _oldest(oldest)
        return _Examined(totals, _excess(totals, quotas), _oldest(oldest))

    async def _indexed_at(self, directories: Collection[str]) -> AsyncIterator[Inode]:
        """Yield the items that were at or below some directories, and perhaps others, once each."""
        prefixes = {index_name(each) for each in directories}
        prefixes |= {truncated(paths.subtree_start(each)) for each in directories}
        covering = None
        for prefix in sorted(prefixes):
            if covering is None or not prefix.startswith(covering):
                covering = prefix
                async for record in BY_PATH.read_all(self._context.metadata, prefix):
                    yield record.value


def _oldest(items: Sequence[Inode]) -> list[Inode]:
    return heapq.nsmallest(_MAX_PURGED_ITEMS, items, key=lambda item: item.path)
