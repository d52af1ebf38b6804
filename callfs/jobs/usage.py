"""The job that stores the usage totals. Its lease only avoids duplicate work; see :mod:`callfs.fs.usage.steps`."""

from collections.abc import Callable
from contextlib import suppress

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger

from callfs.errors import (
    Conflict,
    CursorExpired,
    InsufficientStorage,
    MetadataUnavailable,
    OutcomeUnknown,
    ServiceUnavailable,
)
from callfs.fs.feed_entries import Cursor, read_after
from callfs.fs.usage.ledger import Ledger
from callfs.fs.usage.records import STATE_NAME, STATES, VERSION, UsageState
from callfs.fs.usage.steps import take_step
from callfs.jobs.leases import LeaseWatch
from callfs.jobs.shared_results import SharedResult
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import Stored
from callfs.model import FIRM_ID, HISTORY_ID
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import HandledByAnotherNode, LeaseState, PeriodicJob, PeriodicService
from callfs.telemetry.metrics import Metrics

INTERVAL_SECONDS = 5.0
"""Readers apply the rest of the feed themselves, so this affects only how much they have to apply."""
_MIN_PAUSE_SECONDS = 0.05

LEASE_SECONDS = 9.0
"""How long the holder may leave work undone before another node takes over."""

_log = Logger()


class UsageJob(PeriodicService):
    """The job that applies the change feed to the stored totals. It writes nothing while the feed is unchanged."""

    def __init__(
        self,
        instance_id: str,
        metadata: IMetadataStore,
        now: Callable[[], int],
        clock: IReactorTime,
        metrics: Metrics,
        recent_metadata: IMetadataStore | None = None,
        lease: LeaseState | None = None,
    ) -> None:
        super().__init__(
            PeriodicJob(
                "usage",
                self._run,
                interval_seconds=INTERVAL_SECONDS,
                clock=clock,
                metrics=metrics,
                on_failure=self._failed,
                lease=lease,
            )
        )
        self._instance_id = instance_id
        self._metadata = metadata
        self._recent = metadata if recent_metadata is None else recent_metadata
        self._now = now
        self._clock = clock
        self._metrics = metrics
        self._leases = LeaseWatch(clock, LEASE_SECONDS)
        self._measured_step = -1
        """The step whose totals the gauge of the history shows."""
        self._lease = lease = lease or LeaseState()
        self._history_size = SharedResult(
            lease, "history", tuple[int, int], lambda sizes: metrics.history_size(*sizes)
        )
        self._progress = SharedResult(
            lease, "usage", tuple[float, bool], lambda state: metrics.usage_progress(*state)
        )
        lease.on_acquired.append(self._measure_again)
        self._pause_seconds = INTERVAL_SECONDS

    def _measure_again(self) -> None:
        self._measured_step = -1

    async def _run(self) -> None:
        """
        Catch up, and run again early if that took several steps.

        After each step, readers apply the whole rest of the feed anew. With writes to many directories, a long rest
        needs many steps, so that work would grow with the square of the pause.
        """
        steps = await self._catch_up()
        pause_seconds = self._pause_seconds / steps if steps > 1 else self._pause_seconds * 1.25
        self._pause_seconds = min(max(pause_seconds, _MIN_PAUSE_SECONDS), INTERVAL_SECONDS)
        if self._pause_seconds < INTERVAL_SECONDS:
            self.job.trigger_after(self._pause_seconds)

    async def _catch_up(self) -> int:
        """Take steps until the stored totals are current, and return their number."""
        metadata, steps = self._metadata, 0
        while not self.job.should_stop():
            stored = await STATES.read(self._recent, STATE_NAME)
            if stored is not None:
                await self._measure_history(stored.value)
            if stored is not None and not await self._has_work(stored.value):
                break
            if stored is not None and self._is_leased_to_another(stored):
                raise HandledByAnotherNode
            steps += 1
            with suppress(Conflict):
                if await take_step(metadata, self._now(), stored, self._instance_id):
                    self._progress.publish((0.0, False))
                    break
        return steps

    async def _measure_history(self, state: UsageState) -> None:
        if state.step != self._measured_step and state.recount_started_at is None:
            totals = await Ledger(self._metadata, state).totals([HISTORY_ID, FIRM_ID])
            self._history_size.publish((totals[HISTORY_ID].bytes, totals[FIRM_ID].bytes))
            self._measured_step = state.step

    async def _has_work(self, state: UsageState) -> bool:
        """Return whether a step would change anything, and update the metrics."""
        try:
            entries = await read_after(self._recent, Cursor.parse(state.cursor), 1)
        except CursorExpired:
            self._progress.publish((0.0, True))
            return True
        is_recounting = state.recount_started_at is not None
        lag = max(0, self._now() - entries[0].value.at) if entries else 0
        self._progress.publish((lag / 1e6, is_recounting))
        if self._lease.is_contested and state.holder not in ("", self._instance_id):
            return True  # that node may be gone, and only the recorded holder purges for quotas
        return bool(entries or is_recounting or state.has_moved or state.carries or state.version != VERSION)

    def _is_leased_to_another(self, stored: Stored[UsageState]) -> bool:
        if stored.value.holder in ("", self._instance_id):
            return False
        return not self._leases.expired([stored], self._clock.seconds())

    def _failed(self, error: Exception) -> None:
        self._metrics.error("usage", type(error).__name__)
        # The store logs its own outages, and a full disk.
        if not isinstance(error, MetadataUnavailable | OutcomeUnknown | InsufficientStorage | ServiceUnavailable):
            log_failed(_log, "cannot update the usage totals", error, event="usage_update_failed")
