"""
Purges ordinary history before it expires, while this node's disk or the metadata store is short of space.

A periodic job keeps a margin free, so that writes rarely wait. A write that still lacks space sends a request,
which interrupts the job. Both use up garbage and expired items before they touch anything that can be restored.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Protocol, TypeVar

import msgspec
from twisted.internet.defer import DeferredLock
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.errors import CallFSError, InsufficientStorage, MetadataUnavailable, OutcomeUnknown
from callfs.fs.context import StorageContext
from callfs.fs.history.candidates import MAX_AGE_SECONDS, Candidates
from callfs.fs.history.expiry import Expiry
from callfs.fs.history.purge_pause import PurgePause
from callfs.fs.history.quota_purge import QuotaPurge
from callfs.fs.history.space_requests import Resource, SpaceRequest, Verdict
from callfs.fs.maintenance.garbage import GarbageQueue
from callfs.fs.placement.rules import LOCAL_BACKEND
from callfs.fs.users import Users
from callfs.metadata.commands import TakeApart
from callfs.metadata.features import Feature
from callfs.model import HISTORY_ID, INLINE, Inode, LocalPlacement
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import PeriodicJob, PeriodicService

INTERVAL_SECONDS = 10.0
_KEPT_FEED_ENTRIES = 10_000
_MIN_FEED_ENTRIES = 1000
"""The length of the feed if a write still lacks space after all history is gone."""

_MAX_REFUSAL_AGE_SECONDS = 5.0
"""How long a write may be refused on the basis of an earlier scan that took little time."""
_BLOCK_BYTES = 4096
_ROW_BYTES = 2048
"""A generous estimate of an inode's metadata, so that a purge rather takes another step than frees too much."""
_TREE_BATCH_SIZE = 50
_FIRST_STEP_BYTES = 2 << 20
"""The amount after which a purge first checks that the disk has gained space. It doubles with each check."""
_BLIND_STEPS = (1 << 20, 4 << 20, 16 << 20)
"""The amounts that successive refusals purge from a store whose space cannot be measured. A pause follows."""
_BLIND_RESET_SECONDS = 60.0
_RECOVERY_SECONDS = 2.0
"""How long a store may go on refusing commands after space was freed."""

_log = Logger()
T = TypeVar("T")


class LocalSpace(Protocol):
    """The disk that holds this node's blobs."""

    @property
    def min_free_bytes(self) -> int:
        """The space that writes must leave free."""

    def measure(self) -> Awaitable[tuple[int, int]]:
        """Return the free bytes that are not reserved, and a running total of all reservations."""

    def is_holding(self) -> Awaitable[bool]:
        """Return whether a backup retains the blobs that are deleted."""


class StoreSpace(NamedTuple):
    """
    The space of a metadata store, in bytes.

    :param free: the space on its disk or in its memory.
    :param reusable: the free pages in its database.
    :param low: the amount of both together below which the store is short of space.
    :param needed: the amount of either that the store needs to accept commands.
    :param is_shared: whether it is on the disk of the blobs.
    """

    free: int
    reusable: int
    low: int
    needed: int
    is_shared: bool = False


@dataclass(frozen=True, kw_only=True)
class PurgeTools:
    """
    The dependencies of the early purge.

    :param disk: ``None`` if the node has no local backend.
    :param purge_below_bytes: ``server.purge_below_bytes``.
    :param measure_store: returns ``None`` if the store's space cannot be measured.
    :param vacuum_store: makes such a store reuse the space of deleted rows.
    :param trim_feed: shortens the change feed to a number of entries.
    """

    disk: LocalSpace | None
    purge_below_bytes: int
    measure_store: Callable[[], Awaitable[StoreSpace | None]]
    vacuum_store: Callable[[], Awaitable[None]]
    trim_feed: Callable[[int], Awaitable[None]]


Missing = Callable[[], Awaitable[int]]
"""Measures how many bytes are still to be freed."""


class _Interrupted(Exception):
    """The node is stopping, or a write is waiting for the periodic job."""


def _metadata_weight(inode: Inode) -> int:
    return _ROW_BYTES + ((inode.blob and inode.blob.metadata_bytes) or 0)


def _inline_weight(inode: Inode) -> int:
    return _metadata_weight(inode) if inode.blob is not None and inode.blob.placement == INLINE else 0


class EarlyPurge(PeriodicService):
    """The service in a node's main process that frees space. It runs one purge at a time."""

    def __init__(self, context: StorageContext, users: Users, tools: PurgeTools) -> None:
        super().__init__(
            PeriodicJob(
                "early_purge",
                self._run,
                interval_seconds=INTERVAL_SECONDS,
                clock=context.clock,
                metrics=context.metrics,
                on_failure=self._failed,
            )
        )
        self._context = context
        self._tools = tools
        self._lock = DeferredLock()
        self._is_background = False
        self._has_history = False
        self._freed_store_seconds = -math.inf
        self._blind_steps = iter(_BLIND_STEPS)
        self._unchecked_bytes = self._baseline = 0
        """The amount purged from the disk since the last check of the effect, and the measurement before that."""
        self._here = LocalPlacement(context.settings.instance_id)
        self._local = Candidates(context, "disk", self._disk_weight)
        self._inline = Candidates(context, "metadata", _inline_weight)
        self._any = Candidates(context, "metadata", _metadata_weight)
        self._quotas = QuotaPurge(context, users, self.job.should_stop)
        self._disk_pause = PurgePause(context, "disk")
        self._store_pause = PurgePause(context, "metadata")
        self._garbage = None
        if tools.disk is not None:
            self._garbage = GarbageQueue(
                name=LOCAL_BACKEND,
                backend=context.backends[LOCAL_BACKEND],
                metadata=context.metadata,
                instance_id=context.settings.instance_id,
                now=context.now,
                clock=context.clock,
                metrics=context.metrics,
                stopping=self.job.should_stop,
            )

    @property
    def reclaimable_bytes(self) -> int:
        """An estimate of the space that ordinary history occupies on this node's disk."""
        return self._local.weight

    def _disk_weight(self, inode: Inode) -> int:
        pieces = () if inode.blob is None else inode.blob.stored_blobs()
        return sum(each.size + -each.size % _BLOCK_BYTES for each in pieces if each.placement == self._here)

    # Requests

    @returns_deferred
    async def handle(self, data: bytes) -> bytes:
        """Handle an encoded :class:`SpaceRequest`, and return the value of a :class:`Verdict`."""
        request, context = msgspec.msgpack.decode(data, type=SpaceRequest), self._context
        refused_seconds = context.clock.seconds()
        await self._lock.acquire()
        try:
            if context.clock.seconds() > refused_seconds + context.settings.file_op_timeout_seconds:
                return Verdict.LATER.value  # the write has given up
            verdict = await self._grant(request, refused_seconds)
            if verdict is Verdict.GRANTED:
                self.job.trigger()  # the margin is used up
            return verdict.value
        except InsufficientStorage:
            return Verdict.REFUSED.value
        except (_Interrupted, CallFSError) as error:
            if isinstance(error, CallFSError):
                self._failed(error)
            return Verdict.LATER.value if self._has_history else Verdict.REFUSED.value
        finally:
            self._release()

    async def _grant(self, request: SpaceRequest, refused_seconds: float) -> Verdict:
        self._check_interrupted()
        has_history = await self._look_for_history()
        if request.resource is Resource.DISK:
            assert self._tools.disk is not None
            return await self._free_disk(self._tools.disk, self._tools.disk.min_free_bytes + request.size)
        if not has_history:
            return Verdict.REFUSED
        if (space := await self._tools.measure_store()) is None:
            is_inline = request.resource is Resource.INLINE
            return Verdict.REFUSED if is_inline else await self._free_blindly(refused_seconds)
        needed = space.needed + request.size
        if request.resource is Resource.INLINE:
            # Every small write asks while the disk is low, so the usual refusal must be quick.
            self._inline.refresh()
            if not await self._inline.suffice(1):
                return Verdict.GRANTED if space.reusable >= needed else Verdict.REFUSED
            return await self._free_store(self._inline, self._store_lacks(lambda now: needed - now.reusable))
        missing = self._store_lacks(lambda now: needed - max(now.free, now.reusable))
        if await missing() <= 0:
            # If it keeps refusing although it has space, the store has a problem that a purge cannot solve.
            is_recovering = self._context.clock.seconds() < self._freed_store_seconds + _RECOVERY_SECONDS
            return Verdict.GRANTED if is_recovering or not request.is_repeated else Verdict.REFUSED
        if space.is_shared and self._tools.disk is not None:
            verdict = await self._free_disk(self._tools.disk, needed)
            if verdict is Verdict.LATER:
                return verdict
        # Even less than the target may be enough for this command.
        freed_before = self._freed_store_seconds
        if (
            await self._free_store(self._any, missing) is Verdict.REFUSED
            and self._freed_store_seconds == freed_before
        ):
            return Verdict.REFUSED
        self._freed_store_seconds = self._context.clock.seconds()
        return Verdict.GRANTED

    # The periodic job

    async def _run(self) -> None:
        if not await self._look_for_history():
            return
        await self._in_background(self._keep_margins)
        await self._quotas.run()
        if self._tools.disk is not None:
            await self._in_background(self._count)

    async def _in_background(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run work that gives way to requests, and resumes after them."""
        while not self.job.should_stop():
            await self._lock.acquire()
            self._is_background = True
            try:
                await work()
                return
            except _Interrupted:
                pass
            finally:
                self._release()

    async def _keep_margins(self) -> None:
        tools, verdict = self._tools, Verdict.GRANTED
        await self._store_pause.check()
        if tools.disk is not None:
            if self._disk_pause.is_alerting:
                await self._disk_pause.check(await self._is_backup_running(tools.disk))
            verdict = await self._free_disk(tools.disk, tools.purge_below_bytes)
        if (space := await tools.measure_store()) is None:
            return
        low = space.low
        if space.is_shared and tools.disk is not None:
            # Blobs may fill the disk up to min_free_bytes, which leaves the store plenty. Purging the files of
            # other nodes would then gain nothing.
            await self._free_store(self._inline, self._below(space.low, space))
            low = min(low, tools.disk.min_free_bytes // 2)
            if verdict is Verdict.LATER:
                return
        await self._free_store(self._any, self._below(low, space))

    async def _count(self) -> None:
        self._local.refresh()
        while not await self._paced(self._local.count):
            pass

    # Purging

    async def _free_disk(self, disk: LocalSpace, free_bytes: int) -> Verdict:
        """Purge until the disk has this much free. A request purges nothing if that cannot be reached."""

        async def missing() -> int:
            return free_bytes - (await disk.measure())[0]

        if (lacking := await self._collect(missing)) <= 0:
            if self._is_background:
                self._unchecked_bytes = 0
            return Verdict.GRANTED
        if not self._has_history:
            return Verdict.REFUSED
        self._local.refresh(MAX_AGE_SECONDS if self._is_background else _MAX_REFUSAL_AGE_SECONDS)
        if await self._local.suffice(1 if self._is_background else lacking):
            verdict = await self._purge_disk(disk, missing)
            self._unchecked_bytes = 0  # an interrupted run keeps them
            if verdict is not Verdict.REFUSED:
                return verdict
        # Another job or node may have turned the history into garbage meanwhile.
        return Verdict.REFUSED if await self._collect(missing) > 0 else Verdict.GRANTED

    async def _purge_disk(self, disk: LocalSpace, missing: Missing) -> Verdict:
        """Purge in growing steps while bytes are missing, and check after each that the disk has gained space."""

        async def gain_since(baseline: int) -> int:
            # The reservations are added so that concurrent uploads do not hide the gain.
            return sum(await disk.measure()) - baseline

        step = _FIRST_STEP_BYTES
        while (lacking := await self._collect(missing)) > 0:
            if self._unchecked_bytes >= step:
                if not await self._disk_pause.expect(partial(gain_since, self._baseline), self._unchecked_bytes):
                    return Verdict.LATER
                step, self._unchecked_bytes = 2 * step, 0
                continue
            if await self._disk_pause.check(await self._is_backup_running(disk)):
                return Verdict.LATER
            if not self._unchecked_bytes:
                self._baseline = await gain_since(0)
            wanted = min(lacking, step - self._unchecked_bytes)
            if (weight := await self._paced(partial(self._local.purge, wanted))) is None:
                return Verdict.REFUSED
            self._unchecked_bytes += weight
        return Verdict.GRANTED

    async def _is_backup_running(self, disk: LocalSpace) -> bool:
        return await disk.is_holding() or (self._garbage is not None and await self._garbage.is_paused())

    async def _free_store(self, candidates: Candidates, missing: Missing) -> Verdict:
        if await missing() <= 0:
            return Verdict.GRANTED
        if candidates is self._any:
            await self._trim_feed(_KEPT_FEED_ENTRIES)
        candidates.refresh()
        while (lacking := await self._collect(missing)) > 0:
            if await self._paced(partial(candidates.purge, lacking)) is None:
                if candidates is self._any and not self._is_background:
                    await self._trim_feed(_MIN_FEED_ENTRIES)
                return Verdict.REFUSED if await missing() > 0 else Verdict.GRANTED
            self._freed_store_seconds = self._context.clock.seconds()
        return Verdict.GRANTED

    async def _free_blindly(self, refused_seconds: float) -> Verdict:
        """Purge a fixed amount from a store whose space cannot be measured. Only a retry shows the effect."""
        if refused_seconds < self._freed_store_seconds:
            return Verdict.GRANTED  # by the purge for another write
        self._any.refresh()
        if not await self._any.suffice(1):
            return Verdict.REFUSED
        if await self._store_pause.check():
            return Verdict.LATER
        if refused_seconds > self._freed_store_seconds + _BLIND_RESET_SECONDS:
            self._blind_steps = iter(_BLIND_STEPS)
        if (wanted := next(self._blind_steps, 0)) == 0:
            self._store_pause.begin()
            return Verdict.LATER
        await self._tools.vacuum_store()  # the purge itself writes rows
        await self._trim_feed(_KEPT_FEED_ENTRIES)
        while await self._paced(self._collect_some):
            pass
        purged = await self._paced(partial(self._any.purge, wanted)) or 0
        with suppress(InsufficientStorage):  # a part may be enough
            while purged < wanted and (weight := await self._paced(partial(self._any.purge, wanted - purged))):
                purged += weight
        await self._tools.vacuum_store()
        self._freed_store_seconds = self._context.clock.seconds()
        return Verdict.GRANTED

    def _store_lacks(self, lack: Callable[[StoreSpace], int]) -> Missing:
        async def missing() -> int:
            space = await self._tools.measure_store()
            return 0 if space is None else lack(space)

        return missing

    def _below(self, low: int, before: StoreSpace) -> Missing:
        # A purge grows the write-ahead log until its next checkpoint, and must not chase that.
        return self._store_lacks(lambda now: low - max(now.free, before.free) - now.reusable)

    async def _collect(self, missing: Missing) -> int:
        """Delete what cannot be restored anyway while bytes are missing, and return how many still are."""
        while await missing() > 0 and await self._paced(self._collect_some):
            pass
        return await missing()  # the janitor may have deleted the last blobs meanwhile

    async def _collect_some(self) -> bool:
        """Delete some garbage, entries of removed trees or expired items, and return whether more may remain."""
        context, at = self._context, self._context.now()
        due_at = context.garbage_not_before(at) if self._has_history else at
        if self._garbage is not None and await self._garbage.delete_batch(due_at):
            return True
        if not self._has_history:
            return False
        command = TakeApart(at=at, garbage_not_before_at=context.garbage_not_before(at), limit=_TREE_BATCH_SIZE)
        if (await context.metadata.apply(command)).count or await self._purge_expired():
            return True
        # The janitor may have queued the last garbage meanwhile.
        return self._garbage is not None and await self._garbage.delete_batch(due_at)

    async def _purge_expired(self) -> bool:
        """Purge one batch of expired items, and return whether there was one."""
        context, batches = self._context, list[None]()
        expiry = Expiry(
            context.metadata,
            context.now,
            context.clock,
            garbage_delay=0,
            on_purged=lambda: batches.append(None),
            stopping=lambda: bool(batches) or self._is_interrupted(),
        )
        with suppress(InsufficientStorage):  # a store with no space for its records may still accept a purge
            await expiry.run()
        self._check_interrupted()
        return bool(batches)

    async def _trim_feed(self, max_entries: int) -> None:
        with suppress(InsufficientStorage):
            await self._tools.trim_feed(max_entries)

    async def _paced(self, step: Callable[[], Awaitable[T]]) -> T:
        """Take a step. The periodic job then pauses for as long as the step took, unless a write is waiting."""
        self._check_interrupted()
        clock = self._context.clock
        began_seconds = clock.seconds()
        result = await step()
        is_idle = self._is_background and not self._lock.waiting
        await deferLater(clock, min(clock.seconds() - began_seconds, 0.1) if is_idle else 0)
        return result

    def _is_interrupted(self) -> bool:
        return self.job.should_stop() or (self._is_background and bool(self._lock.waiting))

    def _check_interrupted(self) -> None:
        if self._is_interrupted():
            raise _Interrupted

    async def _look_for_history(self) -> bool:
        """Return whether a policy has ever kept history. If not, nothing is deleted sooner than usual."""
        metadata = self._context.metadata
        if not self._has_history and metadata.supports(Feature.FORMAT_3):
            self._has_history = await metadata.get_by_id(HISTORY_ID) is not None
        return self._has_history

    def _release(self) -> None:
        for candidates in (self._local, self._inline, self._any):
            candidates.report()
        self._is_background = False
        # Not directly, because a long queue of requests that never wait would overflow the stack.
        self._context.clock.callLater(0, self._lock.release)

    def _failed(self, error: Exception) -> None:
        self._context.metrics.error("early_purge", type(error).__name__)
        # The store and the disk watch log their own faults.
        if not isinstance(error, MetadataUnavailable | OutcomeUnknown | InsufficientStorage | OSError):
            log_failed(_log, "cannot purge history to free space", error, event="early_purge_failed")
