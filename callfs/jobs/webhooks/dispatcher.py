"""
Holds the delivery lease, and runs one delivery loop per webhook.

The holder stops delivering shortly before another node may take over.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from callfs.errors import CallFSError, MetadataUnavailable, OutcomeUnknown
from callfs.fs.webhooks.records import HOOKS, Hook
from callfs.jobs.leases import Lease
from callfs.jobs.webhooks.delivery import Delivery, DeliveryContext
from callfs.metadata.records import Stored
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import PeriodicJob, PeriodicService

LEASE_SECONDS = 15.0
_MARGIN_SECONDS = 1.0
_INTERVAL_SECONDS = 1.0
_IDLE_SECONDS = 5.0
"""The interval between checks while there are no webhooks."""

_log = Logger()


class Dispatcher(PeriodicService):
    """The job that delivers webhooks while this node holds the lease. It runs in a node's main process."""

    def __init__(self, context: DeliveryContext) -> None:
        super().__init__(
            PeriodicJob(
                "webhooks",
                self._check,
                interval_seconds=_INTERVAL_SECONDS,
                clock=context.clock,
                metrics=context.metrics,
                on_failure=self._failed,
            )
        )
        self._context = context
        self._lease = Lease(
            context.metadata,
            context.instance_id,
            context.now,
            context.clock,
            name="webhooks",
            lock="webhook webhooks",
            seconds=LEASE_SECONDS,
        )
        self._deliveries: dict[str, Delivery] = {}
        self._idle_until = 0.0
        self._expiry: IDelayedCall | None = None
        """Ends the deliveries when the lease runs out. It is ``None`` unless this node holds the lease."""

    def kick(self) -> None:
        """Read the webhooks soon, because they have changed."""
        self._idle_until = 0.0
        self.job.trigger()

    def stopService(self) -> Deferred[None]:
        """Abort the deliveries immediately, and then release the lease so that another node need not wait."""
        self._run_only(())
        return Deferred.fromCoroutine(self._stop(super().stopService()))

    async def _stop(self, job_stopped: Deferred[None]) -> None:
        await job_stopped
        with suppress(CallFSError):
            await self._release()

    async def _check(self) -> None:
        context = self._context
        if context.clock.seconds() < self._idle_until:
            return
        # Set this before the read, so that a kick during the read is not lost.
        self._idle_until = context.clock.seconds() + _IDLE_SECONDS * (not self._deliveries)
        hooks = await HOOKS.read_page(context.metadata)
        if not hooks:
            await self._release()
            return
        self._idle_until = 0.0
        if not await self._hold_lease():
            self._resign()
        elif self.running:
            self._run_only([each for each in hooks if not each.value.is_disabled])
            await self._report(sum(each.value.is_disabled for each in hooks))

    async def _hold_lease(self) -> bool:
        """Acquire or renew the lease if necessary, and return whether this node holds it."""
        if not await self._lease.hold():
            return False
        clock = self._context.clock
        if (remaining := self._lease.until_seconds - _MARGIN_SECONDS - clock.seconds()) <= 0:
            return False
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry = clock.callLater(remaining, self._resign)
        return True

    def _resign(self) -> None:
        """Stop acting as the holder of the lease."""
        expiry, self._expiry = self._expiry, None
        if expiry is not None and expiry.active():
            expiry.cancel()
        self._run_only(())
        self._context.metrics.webhook_backlog(0, 0, 0)

    async def _release(self) -> None:
        if self._expiry is None:
            return
        self._resign()
        await self._lease.release()

    def _run_only(self, hooks: Sequence[Stored[Hook]]) -> None:
        """Stop and start delivery loops, so that exactly these versions of the webhooks have one."""
        wanted = {each.name: each for each in hooks}
        for name, delivery in list(self._deliveries.items()):
            if wanted.get(name) != delivery.hook:
                self._deliveries.pop(name).stop()
        for name in wanted.keys() - self._deliveries.keys():
            self._deliveries[name] = Delivery(self._context, wanted[name])

    async def _report(self, disabled: int) -> None:
        for delivery in list(self._deliveries.values()):
            if self._lease.needs_renewal:
                break  # the lease matters more than an exact count
            await delivery.count_backlog()
        now = self._context.now()
        behind = [each for each in self._deliveries.values() if each.backlog]
        age = max((now - each.oldest_at for each in behind), default=0)
        self._context.metrics.webhook_backlog(sum(each.backlog for each in behind), max(0, age) / 1e6, disabled)

    def _failed(self, error: Exception) -> None:
        self._context.metrics.error("webhooks", type(error).__name__)
        if not isinstance(error, MetadataUnavailable | OutcomeUnknown):  # the store logs its own outages
            log_failed(_log, "cannot check the webhooks", error, event="webhook_check_failed")
