"""
Bounds the space of traces, which count against no quota.

A user's oldest traces are merged into one *summary* per existing directory. A rollback that needed them finds the
summary instead, and fails. Rollbacks of other directories and to later times are not affected.

Traces have no index by user, so counting and merging each read all of them. Nodes may do both concurrently: they
choose the same oldest traces, and a second summary of a directory is merged like any other trace.
"""

from __future__ import annotations

from collections import Counter, defaultdict

from twisted.logger import Logger

from callfs.ids import new_inode_id
from callfs.jobs.purge.pacing import Pacer
from callfs.metadata.commands import WriteRecords
from callfs.metadata.history.items import retained_of
from callfs.metadata.history.policy import SECOND
from callfs.metadata.history.traces import TRACES, Trace, replace_traces, summarize
from callfs.metadata.records import DropRecords, SetRecord, Stored
from callfs.model import ROOT_INODE_ID
from callfs.storage.context import StorageContext

MAX_USER_BYTES = 256 << 20
_MIN_USER_BYTES = 1 << 20
"""What each user keeps even if the store is full."""
_PAGE_SIZE = 100
_IDLE_PER_BUSY_SECOND = 100
"""Background work counts many traces less often."""
_QUICK_SECONDS = 0.1
"""A count that took less is always repeated for a write."""

_log = Logger()


def _weight(record: Stored[Trace]) -> int:
    return 2 * len(record.key.encode()) + len(record.data)  # the index by expiry repeats the key


class TracePurge:
    """The purge for traces. Its methods must run under the pacer's lock."""

    def __init__(self, context: StorageContext, pacer: Pacer) -> None:
        self._context = context
        self._pacer = pacer
        self._weights = defaultdict[str, Counter[int]](Counter)
        """The bytes of each user's traces, by the second in which they were added."""
        self._after: str | None = None
        """The position of an unfinished count."""
        self._busy_seconds = self._counted_seconds = 0.0

    async def keep_limit(self) -> None:
        """Bring every user's traces within their limit."""
        await self._count()
        await self._shrink(MAX_USER_BYTES)

    async def spare_bytes(self) -> int:
        """Return at most how much :meth:`halve` can free if it is repeated."""
        await self._count()
        return sum(max(0, each.total() - _MIN_USER_BYTES) for each in self._weights.values())

    async def halve(self) -> int | None:
        """Limit all users to half of the largest one's traces, as of :meth:`spare_bytes`. See :meth:`_shrink`."""
        largest = max((each.total() for each in self._weights.values()), default=0)
        return await self._shrink(max(largest // 2, _MIN_USER_BYTES))

    async def _count(self) -> None:
        if self._after is None:
            busy, idle = self._busy_seconds, self._seconds() - self._counted_seconds
            if idle < (busy * _IDLE_PER_BUSY_SECOND if self._pacer.is_background else busy - _QUICK_SECONDS):
                return
            self._weights.clear()
            self._after, self._busy_seconds = "", 0.0
        while self._after is not None:
            await self._pacer.step(self._count_page)

    async def _count_page(self) -> None:
        began_seconds = self._seconds()
        page = await TRACES.read_page(self._context.metadata, "", self._after, _PAGE_SIZE)
        for record in page:
            self._weights[retained_of(record.value.entry).user][record.value.at // SECOND] += _weight(record)
        self._after = page[-1].name if len(page) == _PAGE_SIZE else None
        self._counted_seconds = self._seconds()
        self._busy_seconds += self._counted_seconds - began_seconds

    def _seconds(self) -> float:
        return self._context.clock.seconds()

    async def _shrink(self, limit: int) -> int | None:
        """Merge the oldest traces of the users who exceed a limit. Return the gain, or ``None`` if nobody does."""
        due, kept = dict[str, int](), self._weights.copy()
        for user, weights in self._weights.items():
            if (excess := weights.total() - limit) > 0:
                kept[user] = weights.copy()
                for second in sorted(weights):
                    due[user] = second
                    if (excess := excess - kept[user].pop(second)) <= 0:
                        break
        if not due:
            return None
        merge = _Merge(self._context, due)
        while await self._pacer.step(merge.step):
            pass
        self._weights = kept
        if merge.gain:
            text = "merged the oldest records of moves and purges by {users}; rollbacks that need them will fail"
            _log.warn(text, event="history_records_merged", users=", ".join(sorted(due)), bytes=merge.gain)
        return merge.gain


class _Merge:
    """
    One pass over the traces.

    :param due: the last second whose traces are to be merged, by user.
    :ivar gain: the bytes freed so far, roughly.
    """

    def __init__(self, context: StorageContext, due: dict[str, int]) -> None:
        self.gain = 0
        self._context = context
        self._due = due
        self._after = ""
        self._remaining: dict[str, Trace] = {}
        """The summary of each directory by its ID, or its only due trace, which a summary would not shorten."""

    async def step(self) -> bool:
        """Merge a page of traces, and return whether more may follow."""
        context, exists = self._context, {ROOT_INODE_ID: True}
        page = await TRACES.read_page(context.metadata, "", self._after, _PAGE_SIZE)
        groups = defaultdict[str, list[Stored[Trace]]](list)
        for record in page:
            retained = retained_of(record.value.entry)
            if record.value.at // SECOND <= self._due.get(retained.user, -1):
                for directory in reversed((ROOT_INODE_ID, *retained.ancestor_ids)):
                    if directory not in exists:
                        exists[directory] = await context.metadata.get_by_id(directory) is not None
                    if exists[directory]:
                        groups[directory].append(record)
                        break
        writes = list[DropRecords | SetRecord]()
        for directory, records in groups.items():
            first = self._remaining.setdefault(directory, records[0].value)
            # The pass also comes across the summaries that it has written.
            if others := [each for each in records if each.value != first]:
                traces = [first, *(each.value for each in others)]
                summary = summarize(traces, directory, new_inode_id(context.now(), context.token_bytes))
                writes += replace_traces(traces, summary)
                self._remaining[directory] = summary
                self.gain += sum(map(_weight, others))
        if writes:
            await context.metadata.apply(WriteRecords(at=context.now(), lock="traces", writes=tuple(writes)))
        self._after = page[-1].name if page else ""
        return len(page) == _PAGE_SIZE
