"""
Bounds the space of traces, which count against no quota.

A user's oldest traces are merged into one *summary* per existing directory. A rollback that needed them finds the
summary instead, and fails. Rollbacks of other directories and to later times are not affected.

Traces have no index by user, so counting and merging each read all of them. A write therefore uses the last count
if it can, and leaves the rest of a merge to background work. Nodes may do both concurrently: they choose the same
oldest traces, and a second summary of a directory is merged like any other trace.

The traces of a directory that no longer exists go to its nearest ancestor. If the store is short of space, the
users with the most traces give up half at a time, before any history is purged. A shortage spares the
moves that do not give way.

The traces within ``limits.protect_history_for`` are neither counted nor merged.
"""

from collections import Counter, defaultdict
from typing import NamedTuple

from twisted.logger import Logger

from callfs.fs.history_protection import purgeable_until
from callfs.ids import new_inode_id
from callfs.jobs.purge.pacing import Pacer
from callfs.jobs.purge.rules import PurgeRules
from callfs.metadata.commands import WriteRecords
from callfs.metadata.history.items import retained_of
from callfs.metadata.history.policy import SECOND
from callfs.metadata.history.traces import TRACES, Cause, Trace, replace_traces, summarize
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
"""A count that took less is always repeated."""

_log = Logger()


def _weight(record: Stored[Trace]) -> int:
    return 2 * len(record.key.encode()) + len(record.data)  # the index by expiry repeats the key


class _Holder(NamedTuple):
    """Some of a user's traces: either the moves that a shortage must spare, or all others."""

    user: str
    is_kept: bool


async def _holder_of(rules: PurgeRules, trace: Trace) -> _Holder:
    is_kept = trace.cause is Cause.MOVED and not await rules.gives_way(trace.entry, trace.entry)
    return _Holder(retained_of(trace.entry).user, is_kept)


class TracePurge:
    """
    The purge for traces. Its methods must run under the pacer's lock.

    :ivar protected_bytes: how much more could be merged without the protection, as of the last count.
    """

    def __init__(self, context: StorageContext, pacer: Pacer) -> None:
        self._context = context
        self._pacer = pacer
        self._rules = PurgeRules(context)
        self.protected_bytes = 0
        self._weights = defaultdict[_Holder, Counter[int]](Counter)
        """The bytes of each holder's traces by the second of their creation, as of the last finished count."""
        self._counting = defaultdict[_Holder, Counter[int]](Counter)
        self._after: str | None = None
        """The position of an unfinished count, which fills ``_counting``."""
        self._merge: _Merge | None = None
        """An unfinished merge. Its traces are still part of the weights."""
        self._busy_seconds = self._counted_seconds = 0.0
        self._slow_seconds = 0.0
        """By how much the last finished count exceeded ``_QUICK_SECONDS``."""

    async def keep_limit(self) -> None:
        """Finish the current merge, and bring every user's traces within their limit."""
        await self._count(is_needed=False)
        while self._has_merge(MAX_USER_BYTES, includes_kept=True):
            await self._pacer.step(self._merge_page)

    async def spare_bytes(self, is_decisive: bool = True) -> int:
        """
        Return at most how much :meth:`merge` can free.

        :param is_decisive: whether items are purged if the result is 0, which then needs a recent count.
        """
        await self._count(is_needed=is_decisive and not self._spare())
        return self._spare()

    async def merge(self, wanted: int) -> int:
        """
        Halve the largest users' traces until about ``wanted`` bytes are freed, and return the gain.

        The gain is less only if a recent count shows nothing more to merge.
        """
        gain = await self._halve(wanted)
        if gain < wanted:
            await self._count(is_needed=True)
            gain += await self._halve(wanted - gain)
        return gain

    async def _halve(self, wanted: int) -> int:
        gain = 0
        while gain < wanted and (self._merge or self._has_merge(max(self._largest() // 2, _MIN_USER_BYTES))):
            gain += await self._pacer.step(self._merge_page)
        return gain

    def _by_user(self, includes_kept: bool = False) -> dict[str, Counter[int]]:
        found = defaultdict[str, Counter[int]](Counter)
        for holder, weights in self._weights.items():
            if includes_kept or not holder.is_kept:
                found[holder.user].update(weights)
        return found

    def _largest(self) -> int:
        return max((each.total() for each in self._by_user().values()), default=0)

    def _spare(self, includes_kept: bool = False) -> int:
        return sum(max(0, each.total() - _MIN_USER_BYTES) for each in self._by_user(includes_kept).values())

    async def _count(self, is_needed: bool) -> None:
        if self._spare(includes_kept=True) and await self._rules.have_changed():
            is_needed = True
        if self._slow_seconds and not (is_needed or self._pacer.is_background):
            return
        if self._after is None:
            idle_seconds = self._seconds() - self._counted_seconds
            if idle_seconds < self._slow_seconds * (1 if is_needed else _IDLE_PER_BUSY_SECOND):
                return
            self._after, self._busy_seconds = "", 0.0
            self._rules.forget()
        while await self._pacer.step(self._count_page):
            pass
        self._weights, self._counting = self._counting, defaultdict(Counter)
        self._slow_seconds = max(0.0, self._busy_seconds - _QUICK_SECONDS)
        await self._omit_protected()

    async def _omit_protected(self) -> None:
        if spare := self._spare(includes_kept=True):
            await self._rules.have_changed()  # only a later change needs another count
            last = await purgeable_until(self._context) // SECOND
            for holder, weights in self._weights.items():
                self._weights[holder] = Counter({at: size for at, size in weights.items() if at <= last})
        self.protected_bytes = spare - self._spare()

    async def _count_page(self) -> bool:
        began_seconds = self._seconds()
        page = await TRACES.read_page(self._context.metadata, "", self._after, _PAGE_SIZE)
        for record in page:
            self._counting[await _holder_of(self._rules, record.value)][record.value.at // SECOND] += _weight(
                record
            )
        self._after = page[-1].name if len(page) == _PAGE_SIZE else None
        self._counted_seconds = self._seconds()
        self._busy_seconds += self._counted_seconds - began_seconds
        return self._after is not None

    def _seconds(self) -> float:
        return self._context.clock.seconds()

    def _has_merge(self, limit: int, includes_kept: bool = False) -> bool:
        """Return whether a merge is unfinished. If none is, first begin one for the users who exceed a limit."""
        if self._merge is None:
            due = dict[_Holder, int]()
            for user, weights in self._by_user(includes_kept).items():
                excess = weights.total() - limit
                for second in sorted(weights):
                    if excess <= 0:
                        break
                    due |= {_Holder(user, is_kept): second for is_kept in (False, includes_kept)}
                    excess -= weights[second]
            self._merge = _Merge(self._context, self._rules, due) if due else None
        return self._merge is not None

    async def _merge_page(self) -> int:
        """Continue the merge, and return the gain."""
        merge, self._merge = self._merge, None  # a merge cannot be resumed after an error
        assert merge is not None
        began_seconds, earlier_gain = self._seconds(), merge.gain
        if await merge.step():
            self._merge = merge
        else:
            for holder, last in merge.due.items():
                weights = self._weights[holder]
                self._weights[holder] = Counter({at: size for at, size in weights.items() if at > last})
        if merge.gain and not earlier_gain:
            text = "merged the oldest records of moves and purges by {users}; rollbacks that need them will fail"
            _log.warn(
                text, event="history_records_merged", users=", ".join(sorted({each.user for each in merge.due}))
            )
        # This is not idle time, or each futile merge would justify the next count.
        self._counted_seconds += self._seconds() - began_seconds
        return merge.gain - earlier_gain


class _Merge:
    """
    One pass over the traces.

    :param due: the last second whose traces are to be merged, by holder.
    :ivar gain: the bytes freed so far, roughly.
    """

    def __init__(self, context: StorageContext, rules: PurgeRules, due: dict[_Holder, int]) -> None:
        self._rules = rules
        self.gain = 0
        self._context = context
        self.due = due
        self._after = ""
        self._remaining: dict[str, Trace] = {}
        """The summary of each directory by its ID, or its only due trace, which a summary would not shorten."""

    async def step(self) -> bool:
        """Merge a page of traces, and return whether more may follow."""
        context, exists = self._context, {ROOT_INODE_ID: True}
        page = await TRACES.read_page(context.metadata, "", self._after, _PAGE_SIZE)
        groups = defaultdict[str, list[Stored[Trace]]](list)
        until_at = await purgeable_until(context)
        self._rules.forget()  # a policy may have changed since the count
        for record in page:
            retained, holder = retained_of(record.value.entry), await _holder_of(self._rules, record.value)
            if record.value.at <= until_at and record.value.at // SECOND <= self.due.get(holder, -1):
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
