"""
Purges the history that gives way, while this node's disk, the metadata store or a quota is short of space.

A periodic job keeps a margin free, so that writes rarely wait. A write that still lacks space sends a request,
which interrupts the job. Both use up garbage and expired items before they touch anything that can be restored.

The purge first checks that the history suffices, and moves what it can to other nodes. It then proceeds in growing
steps, each of which must show up as free space.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import msgspec
from twisted.logger import Logger

from callfs.errors import (
    CallFSError,
    Conflict,
    InsufficientStorage,
    MetadataUnavailable,
    OutcomeUnknown,
    ServiceUnavailable,
)
from callfs.fs.history_protection import announce_period
from callfs.fs.users import Users
from callfs.jobs.health.refusals import report_refusal, store_pending_refusals
from callfs.jobs.purge.collector import Collector
from callfs.jobs.purge.disk_purge import DiskPurge, LocalSpace
from callfs.jobs.purge.pacing import Interrupted, Pacer
from callfs.jobs.purge.quota_purge import QuotaPurge
from callfs.jobs.purge.space_requests import MAX_WAIT_FRACTION, Resource, SpaceRequest, Verdict
from callfs.jobs.purge.store_purge import StorePurge, StoreTools
from callfs.jobs.purge.trace_purge import TracePurge
from callfs.metadata.quotas import Shortfall
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import HandledByAnotherNode, PeriodicJob, PeriodicService
from callfs.storage.context import StorageContext

INTERVAL_SECONDS = 10.0

_log = Logger()


class EarlyPurge(PeriodicService):
    """
    The service in a node's main process that frees space.

    :param disk: ``None`` if the node has no local backend.
    :param shrink_read_cache: see :meth:`callfs.jobs.read_cache.CacheKeeper.release_space`.
    :param release_caches: frees the space of the other caches before any history is purged. Its argument says
        whether a write has been refused.
    :param is_tiering: returns whether the early tiering can be expected to restore the disk's margin.
    """

    def __init__(
        self,
        context: StorageContext,
        users: Users,
        disk: LocalSpace | None,
        store: StoreTools,
        shrink_read_cache: Callable[[int], Awaitable[bool]],
        release_caches: Callable[[bool], Awaitable[None]],
        is_tiering: Callable[[], bool],
    ) -> None:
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
        self._space = disk
        self._is_tiering = is_tiering
        self._delayed_bytes = 0
        self._may_have_record = True
        self._shrink_read_cache = shrink_read_cache
        self._release_caches = release_caches
        self._pacer = Pacer(context.clock, self.job.should_stop)
        self._allowance_pacer = Pacer(context.clock, self.job.should_stop)
        self._collector = Collector(context, self._pacer)
        self._disk = None if disk is None else DiskPurge(context, disk, self._pacer, self._collector)
        self._traces = TracePurge(context, self._pacer)
        self._store = StorePurge(context, store, self._disk, self._traces, self._pacer, self._collector)
        self._quotas = QuotaPurge(context, users, self.job.should_stop)

    @property
    def reclaimable_bytes(self) -> int:
        """An estimate of the space on this node's disk that ordinary history and replaced blobs would give up."""
        history = 0 if self._disk is None or self._disk.is_sparing else self._disk.candidates.weight
        return history + self._delayed_bytes

    @property
    def cached_bytes(self) -> int:
        """The space on this node's disk that the read cache would give up."""
        return 0 if self._space is None else self._space.cached_bytes

    async def is_disk_low(self) -> bool:
        """Return whether this node's disk has less free space than the background purge aims for."""
        return self._space is not None and (await self._space.measure())[0] < await self._space.low_bytes()

    @returns_deferred
    async def handle(self, data: bytes) -> bytes:
        """Handle an encoded :class:`SpaceRequest`, and return the value of a :class:`Verdict`."""
        request = msgspec.msgpack.decode(data, type=SpaceRequest)
        try:
            if (verdict := await self._grant_without_lock(request)) is not None:
                return verdict.value
            verdict = await self._locked(partial(self._grant, request, self._context.clock.seconds()))
            if verdict is Verdict.PROTECTED:
                await report_refusal(self._context, "disk" if request.resource.is_disk else "metadata")
        except InsufficientStorage:
            return Verdict.REFUSED.value
        except (Interrupted, CallFSError) as error:
            if isinstance(error, CallFSError):
                self._failed(error)
            return Verdict.LATER.value if self._collector.has_history else Verdict.REFUSED.value
        if verdict is Verdict.GRANTED and request.resource is not Resource.DECLARED:
            self.job.trigger()  # the margin is used up
        return verdict.value

    async def _grant_without_lock(self, request: SpaceRequest) -> Verdict | None:
        """Handle a request that need not take turns with the purges for the disk and the store."""
        if request.shortfall is not None:
            free = partial(self._free_allowance, request.shortfall, self._context.clock.seconds())
            return await self._allowance_pacer.run(free)
        if request.resource is Resource.RESERVE:
            return await self._store.release_reserve()
        if request.resource is Resource.HEADROOM_CHECK:
            return Verdict.GRANTED if await self._store.has_headroom() else Verdict.REFUSED
        return None

    async def _grant(self, request: SpaceRequest, refused_seconds: float) -> Verdict:
        context = self._context
        if context.clock.seconds() > refused_seconds + MAX_WAIT_FRACTION * context.settings.file_op_timeout_seconds:
            return Verdict.LATER  # the write has given up
        self._pacer.check()
        if await self._shrink_read_cache(0 if request.resource is Resource.DECLARED else request.size):
            return Verdict.GRANTED  # a write that still lacks space asks again
        if request.resource in (Resource.DISK, Resource.METADATA):
            await self._release_caches(True)
        has_history = await self._collector.look_for_history()
        if request.resource is Resource.METADATA:
            return await self._store.free(request, refused_seconds) if has_history else Verdict.REFUSED
        if request.resource is Resource.HEADROOM:
            return await self._store.free_headroom() if has_history else Verdict.REFUSED
        if request.resource is Resource.INLINE:
            return Verdict.GRANTED if has_history and await self._store.free_pages() else Verdict.REFUSED
        if self._disk is None:  # the request is for scratch space
            return Verdict.REFUSED
        if request.resource is Resource.DECLARED:
            return await self._disk.judge_declared(request.size)
        return await self._disk.free(self._disk.min_free_bytes + request.size)

    async def _free_allowance(self, shortfall: Shortfall, refused_seconds: float) -> Verdict:
        try:
            if await self._quotas.make_room(shortfall, self._context.clock.seconds() - refused_seconds):
                return Verdict.GRANTED
        except Interrupted:
            return Verdict.LATER
        await report_refusal(self._context, "quota", shortfall.user)
        return Verdict.REFUSED

    async def _announce_period(self) -> None:
        context, seconds = self._context, self._context.quotas.protected_seconds
        # A node with a period keeps checking, because a restore or a failover can lose its record.
        if seconds or self._may_have_record:
            self._may_have_record = True
            with suppress(Conflict, InsufficientStorage, ServiceUnavailable):  # the next run tries again
                await announce_period(context)
                self._may_have_record = bool(seconds)

    async def _run(self) -> None:
        await self._announce_period()
        await store_pending_refusals(self._context)
        await self._store.pause.check()  # a refused write can begin the pause on any node
        if self._context.relies_on_holder:
            raise HandledByAnotherNode
        if self._disk is not None and self._context.metadata.may_rewind:
            self._delayed_bytes = await self._disk.delayed_bytes()
        if not await self._collector.look_for_history(is_polling=True):
            return
        await self._store.keep_reserve()
        await self._in_background(self._keep_margins)
        await self._quotas.run()
        if self._disk is not None:
            await self._in_background(self._disk.count)
        await self._in_background(self._store.check_room)
        await self._in_background(self._traces.keep_limit)

    async def _keep_margins(self) -> None:
        if await self._shrink_read_cache(0):
            return  # the next run sees the effect
        await self._release_caches(False)
        verdict = Verdict.GRANTED if self._disk is None else await self._disk.keep_margin(self._is_tiering())
        await self._store.keep_margin(verdict)

    async def _in_background(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run work that gives way to requests, and resumes after them."""
        while not self.job.should_stop():
            with suppress(Interrupted):
                await self._locked(work, is_background=True)
                return

    async def _locked[T](self, work: Callable[[], Awaitable[T]], is_background: bool = False) -> T:
        try:
            return await self._pacer.run(work, is_background)
        finally:
            self._store.report()
            if self._disk is not None:
                self._disk.candidates.report()

    def _failed(self, error: Exception) -> None:
        self._context.metrics.error("early_purge", type(error).__name__)
        # The store and the disk watch log their own faults.
        if not isinstance(error, MetadataUnavailable | OutcomeUnknown | InsufficientStorage | OSError):
            log_failed(_log, "cannot purge history to free space", error, event="early_purge_failed")
