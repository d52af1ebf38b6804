"""Trims the change feed, merges traces and purges ordinary history while the metadata store is short of space."""

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Protocol

from callfs.errors import InsufficientStorage
from callfs.fs.feed_entries import Cursor
from callfs.fs.usage.records import STATE_NAME, STATES
from callfs.jobs.health.refusals import report_room
from callfs.jobs.purge.candidates import MAX_REFUSAL_AGE_SECONDS, Candidates
from callfs.jobs.purge.collector import Collector, Missing
from callfs.jobs.purge.disk_purge import DiskPurge
from callfs.jobs.purge.pacing import Pacer
from callfs.jobs.purge.purge_pause import PurgePause
from callfs.jobs.purge.space_requests import SpaceRequest, Verdict
from callfs.jobs.purge.trace_purge import TracePurge
from callfs.model import INLINE, Inode
from callfs.storage.context import StorageContext

_KEPT_FEED_ENTRIES = 10_000
_MIN_FEED_ENTRIES = 1000
"""The length of the feed if a write still lacks space after all history is gone."""
_ROW_BYTES = 2048
"""A generous estimate of an inode's metadata, so that a purge rather takes another step than frees too much."""
_SAFETY_FACTOR = 2
"""Because of that estimate, the background purge needs this many times the missing bytes in the history."""
_BLIND_STEPS = (1 << 20, 4 << 20, 16 << 20)
"""The amounts that successive refusals purge from a store whose space cannot be measured. A pause follows."""
_BLIND_RESET_SECONDS = 60.0
_MAX_HEADROOM_BYTES = 512 << 20
_WATCHED_MARGINS = 3
"""The history of a store with this many times its margin free is not counted for a warning."""
_REFILL_SECONDS = 300.0
_PERIOD_PER_VACUUM_SECOND = 10
_RECOVERY_SECONDS = 2.0
"""How long a store may go on refusing commands after space was freed."""


class StoreSpace(NamedTuple):
    """
    The space of a metadata store, in bytes.

    :param free: the space on its disk or in its memory.
    :param reusable: the free pages in its database.
    :param low: the amount of both together below which the store is short of space.
    :param needed: the amount of either that the store needs to accept commands.
    :param is_shared: whether it is on the disk of the blobs.
    :param has_log: whether commands go to a Raft log first, which cannot use the free pages.
    """

    free: int
    reusable: int
    low: int
    needed: int
    is_shared: bool = False
    has_log: bool = False

    @property
    def usable(self) -> int:
        """The space by which the store decides whether to accept commands."""
        return self.free if self.has_log else max(self.free, self.reusable)


class StoreReserve(Protocol):
    """The space that a store sets aside because its headroom cannot be measured."""

    def refill_reserve(self) -> Awaitable[None]:
        """Take the space, as far as it is free."""

    def release_reserve(self) -> Awaitable[bool]:
        """Give up a part of it, and return whether there was one."""


@dataclass(frozen=True, kw_only=True)
class StoreTools:
    """
    The operations on the store's space.

    :param measure: returns ``None`` if the space cannot be measured.
    :param vacuum: makes such a store reuse the space of deleted rows.
    :param trim_feed: shortens the change feed to a number of entries, but keeps the entries from a position on.
    """

    measure: Callable[[], Awaitable[StoreSpace | None]]
    vacuum: Callable[[], Awaitable[None]]
    trim_feed: Callable[[int, int | None], Awaitable[None]]
    reserve: StoreReserve | None = None


def _metadata_weight(inode: Inode) -> int:
    return _ROW_BYTES + ((inode.blob and inode.blob.metadata_bytes) or 0)


def _inline_weight(inode: Inode) -> int:
    return _metadata_weight(inode) if inode.blob is not None and inode.blob.placement == INLINE else 0


class StorePurge:
    """
    The purge for the metadata store. Its methods must run under the pacer's lock.

    :param disk: the purge for the blobs, whose disk the store may share.
    """

    def __init__(
        self,
        context: StorageContext,
        tools: StoreTools,
        disk: DiskPurge | None,
        traces: TracePurge,
        pacer: Pacer,
        collector: Collector,
    ) -> None:
        self._context = context
        self._tools = tools
        self._disk = disk
        self._traces = traces
        self._pacer = pacer
        self._collector = collector
        self._inline = Candidates(context, "metadata", _inline_weight, waited_seconds=pacer.waited_seconds)
        self._any = Candidates(context, "metadata", _metadata_weight, waited_seconds=pacer.waited_seconds)
        self.pause = PurgePause(context, "metadata")
        self._freed_seconds = self._next_vacuum_seconds = self._next_refill_seconds = -math.inf
        self._unmergeable_seconds = -math.inf
        """When a store that cannot be measured last had only traces that no merge shortens."""
        self._blind_steps = iter(_BLIND_STEPS)

    def report(self) -> None:
        """Log what has been purged since the last report."""
        self._inline.report()
        self._any.report()

    async def free(self, request: SpaceRequest, refused_seconds: float) -> Verdict:
        """Free space for a command that the store has refused."""
        if (space := await self._tools.measure()) is None:
            verdict = await self._free_blindly(refused_seconds)
            return await self._free_without_purge(request) if verdict is Verdict.REFUSED else verdict
        needed = space.needed + request.size
        missing = self._lacks(lambda now: needed - now.usable)
        if await missing() <= 0:
            # If it keeps refusing although it has space, the store has a problem that a purge cannot solve.
            is_recovering = self._context.clock.seconds() < self._freed_seconds + _RECOVERY_SECONDS
            return Verdict.GRANTED if is_recovering or not request.is_repeated else Verdict.REFUSED
        if space.is_shared and self._disk is not None and await self._disk.free(needed) is Verdict.LATER:
            return Verdict.LATER
        freed_before = self._freed_seconds
        if not space.has_log and await missing() > 0:
            await self._trim_feed(_KEPT_FEED_ENTRIES)
            if await self._merge_traces(missing) > 0 and not await self._purge(self._any, missing):
                await self._trim_feed(_MIN_FEED_ENTRIES)
        # Even less than the target may be enough for this command.
        if await missing() > 0 and self._freed_seconds == freed_before:
            return await self._refusal(await missing(), space)
        self._freed_seconds = self._context.clock.seconds()
        return Verdict.GRANTED

    async def has_headroom(self) -> bool:
        """Return whether the store has the space that is kept for recoveries. This needs no lock."""
        try:
            return await self._lacks(self._missing_headroom)() <= 0
        except OSError:
            return True  # the store reports the faults of its disk

    async def free_headroom(self) -> Verdict:
        """Restore the headroom, if the history that is not protected suffices."""
        missing = self._lacks(self._missing_headroom)
        if (space := await self._tools.measure()) is None:
            return Verdict.GRANTED
        if space.is_shared and self._disk is not None:
            verdict = await self._disk.free(space.free + self._missing_headroom(space))
            # Files must not be purged for their rows while a few blobs would do after a pause.
            if verdict is Verdict.LATER or await self._disk.is_backup_running():
                return Verdict.LATER
        self._any.refresh(MAX_REFUSAL_AGE_SECONDS)
        await self._reach(self._any, self._headroom(space), space)
        return Verdict.GRANTED if (lacking := await missing()) <= 0 else await self._refusal(lacking, space)

    async def keep_reserve(self) -> None:
        """Refill the reserve at times. This needs no lock."""
        reserve, seconds = self._tools.reserve, self._context.clock.seconds()
        if reserve is not None and seconds >= self._next_refill_seconds:
            self._next_refill_seconds = seconds + _REFILL_SECONDS
            await reserve.refill_reserve()

    async def release_reserve(self) -> Verdict:
        """Give up a part of the reserve. This needs no lock."""
        if self._tools.reserve is None or not await self._tools.reserve.release_reserve():
            return Verdict.REFUSED
        self._next_refill_seconds = self._context.clock.seconds() + _REFILL_SECONDS
        return Verdict.GRANTED

    def _headroom(self, space: StoreSpace) -> int:
        if space.is_shared and self._disk is not None:
            return self._disk.min_free_bytes // 2
        return min(space.low // 2, _MAX_HEADROOM_BYTES)

    def _missing_headroom(self, space: StoreSpace) -> int:
        return self._headroom(space) - space.free - space.reusable

    async def _refusal(self, lacking: int, space: StoreSpace | None) -> Verdict:
        """Blame the protection only if the history that it keeps would cover the missing bytes."""
        is_protected = 0 < lacking <= self._traces.protected_bytes or await self._any.is_held_back(lacking)
        if not is_protected and space is not None and space.is_shared and self._disk is not None:
            is_protected = await self._disk.candidates.is_held_back(lacking)
        return Verdict.PROTECTED if is_protected else Verdict.REFUSED

    async def _free_without_purge(self, request: SpaceRequest) -> Verdict:
        """Give a command one more attempt with the space of deleted rows, if all history is protected."""
        if (verdict := await self._refusal(1, None)) is Verdict.REFUSED or request.is_repeated:
            return verdict
        if self._context.clock.seconds() >= self._next_vacuum_seconds:
            began_seconds = self._context.clock.seconds()
            await self._trim_feed(_MIN_FEED_ENTRIES)
            with suppress(InsufficientStorage):
                while await self._pacer.step(self._collector.collect_some):
                    pass
            await self._tools.vacuum()
            busy_seconds = self._context.clock.seconds() - began_seconds
            self._next_vacuum_seconds = began_seconds + _PERIOD_PER_VACUUM_SECOND * busy_seconds
        return Verdict.GRANTED

    async def free_pages(self) -> bool:
        """Free database pages for a small file whose blob would go to the same disk. Return whether it fits."""
        if (space := await self._tools.measure()) is None or not space.is_shared:
            return False
        missing = self._lacks(lambda now: now.needed - now.reusable)
        if (lacking := await self._collector.collect(missing)) <= 0:
            return True
        self._inline.refresh()
        if (lacking := await self._merge_if_enough(self._inline, missing, lacking)) <= 0:
            return True
        return await self._inline.suffice(lacking) and await self._purge(self._inline, missing)

    async def check_room(self) -> None:
        """Warn if the history that does not give way will soon cause refusals."""
        space, protected, available = await self._tools.measure(), 0, 0
        if space is not None and space.free + space.reusable < _WATCHED_MARGINS * space.low:
            self._any.refresh()
            while (counted := await self._pacer.step(self._any.count_protected)) is None:
                pass
            protected, available = counted, self._any.weight - self._missing_headroom(space)
        report_room(self._context, "metadata", protected, available)

    async def keep_margin(self, disk_verdict: Verdict) -> None:
        """
        Purge until the store has its margin, if the history is large enough for that.

        :param disk_verdict: the result of :meth:`DiskPurge.keep_margin`.
        """
        if (space := await self._tools.measure()) is None:
            return
        low = space.low
        if space.is_shared and self._disk is not None:
            if disk_verdict is Verdict.LATER or await self._disk.is_backup_running():
                return
            await self._reach(self._inline, low, space)
            # Blobs may fill the disk up to min_free_bytes, which leaves the store plenty. Purging the files of
            # other nodes would then gain nothing.
            low = min(low, self._disk.min_free_bytes // 2)
        await self._reach(self._any, low, space)

    async def _reach(self, candidates: Candidates, low: int, before: StoreSpace) -> None:
        # A purge grows the write-ahead log until its next checkpoint, and must not chase that.
        missing = self._lacks(lambda now: low - max(now.free, before.free) - now.reusable)
        if (lacking := await self._collector.collect(missing)) <= 0:
            return
        candidates.refresh()
        while not await self._pacer.step(candidates.count):
            pass
        lacking = await self._merge_if_enough(candidates, missing, lacking, _SAFETY_FACTOR)
        if lacking > 0 and await candidates.suffice(_SAFETY_FACTOR * lacking):
            if candidates is self._any:
                await self._trim_feed(_KEPT_FEED_ENTRIES)
            await self._purge(candidates, missing)

    async def _merge_if_enough(
        self, candidates: Candidates, missing: Missing, lacking: int, factor: int = 1
    ) -> int:
        """Merge traces if they and the candidates suffice, and return how many bytes are still missing."""
        spare = await self._traces.spare_bytes(is_decisive=await candidates.suffice(factor * lacking))
        if spare and await candidates.suffice(factor * (lacking - spare)):
            return await self._merge_traces(missing)
        return lacking

    async def _merge_traces(self, missing: Missing) -> int:
        """Merge traces while bytes are missing, and return how many still are."""
        if await self._collector.collect(missing) > 0 and await self._traces.spare_bytes():
            while await missing() > 0 and await self._traces.merge(1):
                self._freed_seconds = self._context.clock.seconds()
        return await missing()

    async def _purge(self, candidates: Candidates, missing: Missing) -> bool:
        """Purge while bytes are missing, and return whether the candidates sufficed."""
        candidates.refresh()
        while (lacking := await self._collector.collect(missing)) > 0:
            if (weight := await self._pacer.step(partial(candidates.purge, lacking))) is None:
                return await missing() <= 0
            if weight:
                self._freed_seconds = self._context.clock.seconds()
        return True

    async def _free_blindly(self, refused_seconds: float) -> Verdict:
        """Purge a fixed amount from a store whose space cannot be measured. Only a retry shows the effect."""
        if refused_seconds < self._freed_seconds:
            return Verdict.GRANTED  # by the purge for another write
        self._any.refresh()
        has_items = await self._any.suffice(1)
        if not has_items and refused_seconds < self._unmergeable_seconds + _BLIND_RESET_SECONDS:
            return Verdict.REFUSED
        if not await self._traces.spare_bytes() and not has_items:
            return Verdict.REFUSED
        if await self.pause.check():
            return Verdict.LATER
        if refused_seconds > self._freed_seconds + _BLIND_RESET_SECONDS:
            self._blind_steps = iter(_BLIND_STEPS)
        if (wanted := next(self._blind_steps, 0)) == 0:
            self.pause.begin()
            return Verdict.LATER
        step = self._pacer.step
        await self._tools.vacuum()  # the purge itself writes rows
        await self._trim_feed(_KEPT_FEED_ENTRIES)
        while await step(self._collector.collect_some):
            pass
        if not (purged := await self._traces.merge(wanted)):
            if not has_items:
                self._unmergeable_seconds = self._context.clock.seconds()
                return Verdict.REFUSED
            purged += await step(partial(self._any.purge, wanted)) or 0
        with suppress(InsufficientStorage):  # a part may be enough
            while purged < wanted and (weight := await step(partial(self._any.purge, wanted - purged))) is not None:
                purged += weight
        await self._tools.vacuum()
        self._freed_seconds = self._context.clock.seconds()
        return Verdict.GRANTED

    def _lacks(self, lack: Callable[[StoreSpace], int]) -> Missing:
        async def missing() -> int:
            space = await self._tools.measure()
            return 0 if space is None else lack(space)

        return missing

    async def _trim_feed(self, max_entries: int) -> None:
        # Without the entries after its cursor, the usage job would start a recount, which needs space.
        usage = await STATES.read(self._context.metadata, STATE_NAME)
        position = None if usage is None else Cursor.parse(usage.value.cursor).position
        with suppress(InsufficientStorage):
            await self._tools.trim_feed(max_entries, position)
