"""
The delivery of webhooks. The node that holds the lease runs one loop per webhook.

The holder stops delivering shortly before another node may take over.

A loop sends one message, retries it until it is accepted, and then stores the message's cursor. A crash between
the last two steps repeats that message. Each write asserts the webhook and its previous progress, so a node that
has lost the lease cannot move the cursor back, and a removed webhook leaves no record.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus

from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.errors import CallFSError, CursorExpired, MetadataUnavailable, OutcomeUnknown
from callfs.fs.changes.feed import ChangeFeed
from callfs.fs.feed_entries import Cursor, latest_cursor
from callfs.fs.webhooks.records import HOOKS, PROGRESS, READER, Hook, Progress, write
from callfs.fs.webhooks.sender import Outcome, Sender
from callfs.jobs.leases import Lease
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import Stored
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import PeriodicJob, PeriodicService
from callfs.telemetry.metrics import Metrics

LEASE_SECONDS = 15.0
_MARGIN_SECONDS = 1.0
_INTERVAL_SECONDS = 1.0
_IDLE_SECONDS = 5.0
"""The interval between checks while there are no webhooks."""

_log = Logger()

FIRST_RETRY_SECONDS = 1.0
MAX_RETRY_SECONDS = 3600.0
_RETRY_FACTOR = 1.5

_CHECKPOINT_SECONDS = 10.0
"""How long a webhook waits for a change before it stores its progress past unrelated ones."""


@dataclass(frozen=True, kw_only=True)
class DeliveryContext:
    """
    The dependencies that all delivery loops share.

    :param recent_metadata: a view that may be a few seconds old, in which the dispatcher looks for webhooks.
    :param relies_on_holder: returns whether this node leaves polling to the holder of the maintenance lease.
    """

    instance_id: str
    metadata: IMetadataStore
    feed: ChangeFeed
    sender: Sender
    now: Callable[[], int]
    clock: IReactorTime
    metrics: Metrics
    recent_metadata: IMetadataStore | None = None
    relies_on_holder: Callable[[], bool] = lambda: False


class Delivery:
    """
    A running delivery loop. It ends when it is stopped or the webhook's record changes.

    :ivar backlog: the number of undelivered messages that are known so far.
    :ivar oldest_at: the time of the message that is being delivered. It is meaningless without a backlog.
    """

    def __init__(self, context: DeliveryContext, hook: Stored[Hook]) -> None:
        self.hook = hook
        self.backlog = 0
        self.oldest_at = 0
        self._context = context
        self._progress: Stored[Progress] | None = None
        self._counted: Cursor | None = None
        """The cursor up to which ``backlog`` counts."""
        self._is_stopped = False
        self._running = Deferred.fromCoroutine(self._run())

    def stop(self) -> None:
        """End the loop, and abort its request."""
        self._is_stopped = True
        self._running.cancel()

    async def count_backlog(self) -> None:
        """Add the next page of changes to the backlog, if the loop is behind."""
        start, hook = self._counted, self.hook.value
        if self.backlog and start is not None:
            with suppress(CursorExpired):
                page = await self._context.feed.read(READER, hook.path, start, only=hook.only)
                if self._counted is start:
                    self.backlog, self._counted = self.backlog + len(page.events), page.cursor

    async def _run(self) -> None:
        with suppress(CancelledError):
            while True:
                try:
                    await self._follow()
                except CancelledError:
                    return
                except CallFSError:
                    pass  # the store is unavailable or a record has changed, so start again from the records
                except Exception:
                    _log.failure("webhook {webhook} failed", event="webhook_crashed", webhook=self.hook.name)
                if self._is_stopped:
                    return
                await deferLater(self._context.clock, FIRST_RETRY_SECONDS)

    async def _follow(self) -> None:
        context, hook = self._context, self.hook.value
        self._counted = None
        self._progress = await PROGRESS.read(context.metadata, hook.id)
        progress = await self._begin_reset() if self._progress is None else self._progress.value
        cursor = Cursor.parse(progress.cursor)
        while not self._is_stopped:
            if progress.reset_at is not None:
                self.backlog, self._counted = 1, cursor
                send = partial(context.sender.send_notice, hook, "reset", progress.reset_at)
                progress = await self._deliver(send, progress.reset_at, cursor)
            try:
                page = await context.feed.poll(
                    lambda: succeed(READER), hook.path, cursor, _CHECKPOINT_SECONDS, only=hook.only
                )
            except CursorExpired:
                progress = await self._begin_reset()
                cursor = Cursor.parse(progress.cursor)
                continue
            cursor = page.cursor
            if self._counted is None or cursor.position >= self._counted.position:
                self.backlog, self._counted = len(page.events), cursor
            for event in page.events:
                progress = await self._deliver(
                    partial(context.sender.send_change, hook, event), event.change.at, event.cursor
                )
            if not page.events and str(cursor) != progress.cursor:
                progress = await self._save(progress.advanced_to(str(cursor)))

    async def _begin_reset(self) -> Progress:
        # Take the cursor before the receiver lists the directory, so that no change falls between the two.
        cursor = await latest_cursor(self._context.metadata)
        previous = Progress(str(cursor)) if self._progress is None else self._progress.value
        progress = await self._save(replace(previous.advanced_to(str(cursor)), reset_at=self._context.now()))
        _log.warn(
            "webhook {webhook} may have missed changes, so its receiver gets a reset message",
            event="webhook_reset",
            webhook=self.hook.name,
        )
        return progress

    async def _deliver(self, send: Callable[[], Awaitable[Outcome]], at: int, cursor: Cursor) -> Progress:
        """Send a message until it is accepted, and then store ``cursor``."""
        context, name = self._context, self.hook.name
        self.oldest_at, delay = at, FIRST_RETRY_SECONDS
        while True:
            # Another node may have removed the webhook since the dispatcher last looked.
            if await HOOKS.read(context.metadata, name) != self.hook or self._is_stopped:
                raise CancelledError
            outcome = await send()
            context.metrics.webhook_attempted(outcome.error is None)
            assert self._progress is not None
            progress = self._progress.value
            if outcome.error is None:
                break
            # A test can succeed on another node, whose settings or network differ.
            error = f"{outcome.error} (sent by {context.instance_id})"
            failed = replace(progress, error=error, failing_since=progress.failing_since or context.now())
            if outcome.status == HTTPStatus.GONE:
                await self._save(failed, disable=True)
                _log.warn("webhook {webhook} was disabled by its receiver", event="webhook_disabled", webhook=name)
                raise CancelledError
            if failed != progress:
                await self._save(failed)
                _log.warn(
                    "webhook {webhook} failed and will be retried: {reason}",
                    event="webhook_failed",
                    webhook=name,
                    reason=outcome.error,
                )
            await deferLater(context.clock, max(delay, outcome.retry_after_seconds))
            delay = min(delay * _RETRY_FACTOR, MAX_RETRY_SECONDS)
        if progress.error is not None:
            _log.info("webhook {webhook} works again", event="webhook_recovered", webhook=name)
        self.backlog -= 1
        return await self._save(Progress(str(cursor), delivered_at=context.now()))

    async def _save(self, progress: Progress, disable: bool = False) -> Progress:
        hook, name = self.hook, self.hook.name
        change = PROGRESS.create(name, progress) if self._progress is None else self._progress.replace(progress)
        guard = hook.replace(replace(hook.value, is_disabled=disable))
        await self._context.metadata.apply(write(self._context.now(), name, guard, change))
        assert change.new is not None
        self._progress = Stored(change.key, name, progress, change.new)
        return progress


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
        self._is_kicked = False
        self._expiry: IDelayedCall | None = None
        """Ends the deliveries when the lease runs out. It is ``None`` unless this node holds the lease."""

    def kick(self) -> None:
        """Read the webhooks soon, because they have changed."""
        self._idle_until, self._is_kicked = 0.0, True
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
        is_kicked, self._is_kicked = self._is_kicked, False
        if context.relies_on_holder() and self._expiry is None and not is_kicked:
            return
        if context.clock.seconds() < self._idle_until:
            return
        # Set this before the read, so that a kick during the read is not lost.
        self._idle_until = context.clock.seconds() + _IDLE_SECONDS * (not self._deliveries)
        hooks = await HOOKS.read_page(context.recent_metadata or context.metadata)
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
