"""
Purges the ordinary history that has a copy or shard on this node's disk, while that disk is short of space.

It acts only if a write or repair needs this disk, or if the other nodes have no room for new files. It skips
content that a hard link, a clone or a btrfs snapshot also holds.
"""

import math
from collections.abc import Awaitable, Mapping, Sequence
from functools import partial
from typing import Protocol

from callfs.jobs.health.refusals import NEARLY_FULL, report_room
from callfs.jobs.purge.candidates import MAX_REFUSAL_AGE_SECONDS, Candidates
from callfs.jobs.purge.collector import Collector, Missing
from callfs.jobs.purge.evacuation import Evacuation
from callfs.jobs.purge.pacing import Pacer
from callfs.jobs.purge.purge_pause import SETTLE_SECONDS, PurgePause
from callfs.jobs.purge.space_requests import Verdict
from callfs.model import Inode, LocalPlacement
from callfs.storage.context import StorageContext

_BLOCK_BYTES = 4096
FIRST_STEP_BYTES = 2 << 20
"""The amount after which a purge first checks that the disk has gained space. It doubles with each check."""


class LocalSpace(Protocol):
    """The disk that holds this node's blobs."""

    @property
    def min_free_bytes(self) -> int:
        """The space that writes must leave free."""

    @property
    def cached_bytes(self) -> int:
        """The part of the free space that the read cache occupies until it is needed."""

    def low_bytes(self) -> Awaitable[int]:
        """Return the space that the background purge keeps free."""

    def total_bytes(self) -> Awaitable[int]:
        """Return the size of the disk."""

    def measure(self) -> Awaitable[tuple[int, int]]:
        """Return the free bytes that are not reserved, and a running total of the space that uploads took."""

    def shared_bytes(self, files: Sequence[Mapping[str, int]]) -> Awaitable[Sequence[int]]:
        """Return the space that deleting each file would not free. A file is given as the sizes of its blobs."""

    def is_holding(self) -> Awaitable[bool]:
        """Return whether a backup retains the blobs that are deleted."""


def local_blobs(context: StorageContext, inode: Inode) -> dict[str, int]:
    """Return the space that each of a file's blobs takes on this node's disk."""
    here = LocalPlacement(context.settings.instance_id)
    pieces = () if inode.blob is None else inode.blob.stored_blobs()
    return {each.id: each.size + -each.size % _BLOCK_BYTES for each in pieces if each.placement == here}


class DiskPurge:
    """
    The purge for this node's disk. Its methods must run under the pacer's lock.

    :ivar is_sparing: whether the disk is left without its margin, because new files can go to other nodes.
    """

    def __init__(self, context: StorageContext, disk: LocalSpace, pacer: Pacer, collector: Collector) -> None:
        self.candidates = Candidates(
            context,
            "disk",
            lambda inode: sum(local_blobs(context, inode).values()),
            self._find_shared,
            waited_seconds=pacer.waited_seconds,
        )
        self.is_sparing = False
        self._evacuation = Evacuation(context, pacer)
        self.min_free_bytes = disk.min_free_bytes
        self._context = context
        self._disk = disk
        self._pacer = pacer
        self._collector = collector
        self._pause = PurgePause(context, "disk")
        self._unchecked_bytes = self._baseline = 0
        """The amount purged since the last check of the effect, and the measurement before that."""
        self._purged_seconds = -math.inf

    async def _find_shared(self, inodes: Sequence[Inode]) -> Sequence[int]:
        files = [local_blobs(self._context, inode) for inode in inodes]
        return await self._disk.shared_bytes(files) if any(files) else [0] * len(files)

    async def free(self, free_bytes: int) -> Verdict:
        """Purge until the disk has this much free, or purge nothing if that cannot be reached."""
        missing = partial(self._missing, free_bytes)
        if (verdict := await self._assess(missing)) is not Verdict.GRANTED:
            return verdict
        lacking = await self._collector.collect(missing, is_urgent=True)
        if not self._collector.has_history:
            return Verdict.GRANTED if lacking <= 0 else Verdict.REFUSED
        if lacking > 0:
            await self._evacuate(lacking)
        verdict = await self._purge(missing)
        # Another job or node may have turned the history into garbage meanwhile.
        if verdict is Verdict.REFUSED and await self._collector.collect(missing, is_urgent=True) <= 0:
            return Verdict.GRANTED
        if verdict is Verdict.REFUSED and await self.candidates.is_held_back(await missing()):
            return Verdict.PROTECTED
        return verdict

    async def judge_declared(self, declared_bytes: int) -> Verdict:
        """Grant an upload that can fit, if reserving its whole size now would displace anything."""
        missing = partial(self._missing, self.min_free_bytes + declared_bytes)
        if (verdict := await self._assess(missing)) is not Verdict.GRANTED:
            return verdict
        is_displacing = self.candidates.weight > 0 or self._disk.cached_bytes > 0 or await missing() > 0
        return Verdict.GRANTED if is_displacing else Verdict.UNNEEDED

    async def keep_margin(self, is_tiering: bool) -> Verdict:
        """
        Purge until the disk has its margin, or will have it once the delayed garbage is due.

        :param is_tiering: whether the early tiering can be expected to restore the margin.
        """
        if self._pause.is_alerting:
            await self._pause.check(await self.is_backup_running())
        low, began_at = await self._disk.low_bytes(), self._context.now()
        if (lacking := await self._collector.collect(partial(self._missing, low))) <= 0:
            self.is_sparing = False
            return Verdict.GRANTED
        if is_tiering or (delayed := await self._collector.delayed_bytes(began_at, lacking)) >= lacking:
            return Verdict.LATER
        self.is_sparing = await self._evacuation.can_write_elsewhere(await self._margin())
        self.candidates.refresh(MAX_REFUSAL_AGE_SECONDS)
        if await self._evacuate(lacking - delayed) or self.is_sparing:
            return Verdict.LATER
        await self.count()
        # Space below min_free_bytes is of no use to a write.
        if not await self._suffices(max(0, lacking - delayed - (low - self.min_free_bytes)) + 1):
            return Verdict.REFUSED
        return await self._purge(partial(self._missing, low - delayed))

    async def delayed_bytes(self) -> int:
        """Return the size of the delayed garbage. It is counted at least until the disk has twice its margin."""
        wanted = await self._missing(2 * await self._disk.low_bytes())
        return await self._collector.delayed_bytes(self._context.now(), wanted)

    async def count(self) -> None:
        """Update the weight of the candidates, and warn if the other history will soon cause refusals."""
        self.candidates.refresh()
        while not await self._pacer.step(self.candidates.count):
            pass
        protected: int | None = 0
        # With more room than this, not even a disk full of history would cause the warning.
        if not self.is_sparing and await self._available() < (1 - NEARLY_FULL) * await self._disk.total_bytes():
            while (protected := await self._pacer.step(self.candidates.count_protected)) is None:
                pass
        report_room(self._context, "disk", protected or 0, await self._available())

    async def _available(self) -> int:
        return self.candidates.weight - await self._missing(self.min_free_bytes)

    async def is_backup_running(self) -> bool:
        """Return whether deleting blobs frees no space because of a backup."""
        return await self._disk.is_holding() or await self._collector.is_paused()

    async def _margin(self) -> int:
        return max(0, await self._disk.low_bytes() - self.min_free_bytes)

    async def _evacuate(self, wanted: int) -> int:
        if await self.is_backup_running():
            return 0
        return await self._evacuation.move(self.candidates, wanted, await self._margin())

    async def _suffices(self, wanted: int) -> bool:
        if await self.candidates.suffice(wanted):
            return True
        if self.candidates.weight + self.candidates.shared >= wanted:
            self._pause.report_futile()
        return False

    async def _missing(self, free_bytes: int) -> int:
        return free_bytes - (await self._disk.measure())[0]

    async def _assess(self, missing: Missing) -> Verdict:
        """Return whether the missing bytes can be freed. Protected history helps only if other nodes take it."""
        if await self._is_reachable(missing):
            return Verdict.GRANTED
        if not self._collector.has_history:
            return Verdict.REFUSED
        if (lacking := await self._history_needed(missing)) <= 0:
            return Verdict.GRANTED
        if not await self.candidates.is_held_back(lacking):
            return Verdict.REFUSED
        if await self._evacuate(lacking) and await self._is_reachable(missing):
            return Verdict.GRANTED
        return Verdict.PROTECTED

    async def _is_reachable(self, missing: Missing) -> bool:
        """Return whether the garbage and the history cover the missing bytes."""
        if (lacking := await self._history_needed(missing)) <= 0 or not self._collector.has_history:
            return lacking <= 0
        self.candidates.refresh(MAX_REFUSAL_AGE_SECONDS)
        # Another job or node may turn the history into garbage during the scan.
        return await self._suffices(lacking) or await self._history_needed(missing) <= 0

    async def _history_needed(self, missing: Missing) -> int:
        """Collect what is due, and return the missing bytes that the delayed garbage does not cover."""
        began_at = self._context.now()
        if (lacking := await self._collector.collect(missing)) <= 0:
            return lacking
        delayed = await self._collector.delayed_bytes(began_at, lacking)
        return await missing() - delayed

    async def _purge(self, missing: Missing) -> Verdict:
        """Purge in growing steps while bytes are missing, and check after each that the disk has gained space."""
        # An interrupted run is continued, so that frequent interruptions do not prevent the check. After a longer
        # time, other programs may have used up the gain.
        if self._context.clock.seconds() > self._purged_seconds + SETTLE_SECONDS:
            self._unchecked_bytes = 0
        step, verdict = FIRST_STEP_BYTES, Verdict.GRANTED
        while (lacking := await self._collector.collect(missing, is_urgent=not self._pacer.is_background)) > 0:
            if self._unchecked_bytes >= step:
                if not await self._pause.expect(partial(self._gain_since, self._baseline), self._unchecked_bytes):
                    verdict = Verdict.LATER
                    break
                step, self._unchecked_bytes = 2 * step, 0
                continue
            if await self._pause.check(await self.is_backup_running()):
                verdict = Verdict.LATER
                break
            if not self._unchecked_bytes:
                self._baseline = await self._gain_since(0)
            wanted = min(lacking, step - self._unchecked_bytes)
            if (weight := await self._pacer.step(partial(self.candidates.purge, wanted))) is None:
                verdict = Verdict.REFUSED
                break
            self._unchecked_bytes += weight
            self._purged_seconds = self._context.clock.seconds()
        if self._unchecked_bytes >= step and verdict is Verdict.GRANTED:  # the space may have come from elsewhere
            await self._pause.expect(partial(self._gain_since, self._baseline), self._unchecked_bytes)
        self._unchecked_bytes = 0  # an interrupted run keeps them
        return verdict

    async def _gain_since(self, baseline: int) -> int:
        # Concurrent uploads must not hide the gain, and aborted ones must not fake it.
        return sum(await self._disk.measure()) - baseline
