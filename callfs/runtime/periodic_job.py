"""Background jobs that run at an interval, record when they last finished, and log when they are overdue."""

import time
from collections.abc import Awaitable, Callable

from twisted.application.service import Service
from twisted.internet.defer import Deferred, DeferredLock, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from callfs.runtime.deferreds import returns_deferred
from callfs.telemetry.metrics import Metrics

TRIGGER_DELAY_SECONDS = 0.1
"""Delay between a trigger and the run, so that a burst of changes causes only one run."""

_MIN_OVERDUE_SECONDS = 3600.0

_log = Logger()


class RunSkipped(Exception):
    """A run had nothing to do yet. It counts as progress, but not as finished."""


class HandledByAnotherNode(RunSkipped):
    """A run was skipped because another node is doing the same work on shared storage."""


class RetryPostponed(Exception):
    """A run was skipped because an expensive one has failed recently. It does not count as progress."""


class LeaseState:
    """
    Whether this node holds a lease. A node that has no competitors always does.

    :ivar is_contested: whether nodes compete for the lease, so that normally only one holds it.
    :ivar on_acquired: the functions to call when this node becomes the holder.
    :ivar published: the encoded results that this node passes to the others while it is the holder, by name.
    :ivar received: those of another holder, as of the last poll.
    :ivar on_received: the functions to call after each poll that finds another holder.
    """

    def __init__(self, is_contested: bool = False) -> None:
        self.is_contested = is_contested
        self.is_held = not is_contested
        self.on_acquired: list[Callable[[], None]] = []
        self.published: dict[str, bytes] = {}
        self.received: dict[str, bytes] = {}
        self.on_received: list[Callable[[], None]] = []

    def receive(self, results: dict[str, bytes]) -> None:
        """Record that another node holds the lease, and has published these results."""
        self.is_held, self.published, self.received = False, {}, results
        for listener in self.on_received:
            listener()

    def set_held(self, is_held: bool) -> None:
        """Record the result of an attempt to hold the lease."""
        was_held, self.is_held = self.is_held, is_held
        if is_held and not was_held:
            self.received = {}
            for listener in self.on_acquired:
                listener()


class PeriodicJob:
    """
    A job that runs at an interval and on demand, one run at a time.

    A failed run is reported and retried at the next interval. The metrics record when the last run finished. The
    job becomes overdue if no run finishes and no long run reports progress. This is logged repeatedly for as long
    as it lasts.

    :param name: the name of the job in logs and metrics.
    :param work: performs one run.
    :param interval_seconds: the time between the starts of two runs.
    :param overdue_seconds: the time without progress after which the job is overdue. Defaults to two intervals, but
        at least an hour.
    :param on_failure: logs and counts the exception of a failed run.
    :param lease: if given, the job runs only while this node holds the lease, and as soon as it acquires it. All
        nodes then export when the holder's last run finished.
    """

    def __init__(
        self,
        name: str,
        work: Callable[[], Awaitable[object]],
        *,
        interval_seconds: float,
        clock: IReactorTime,
        metrics: Metrics,
        on_failure: Callable[[Exception], None],
        overdue_seconds: float | None = None,
        lease: LeaseState | None = None,
    ) -> None:
        self._lease = lease or LeaseState()
        self._lease.on_acquired += [self.trigger, self._publish_finish]
        self._lease.on_received.append(self._receive_finish)
        self._finished_unix_seconds = 0
        self._has_lost_lease = False
        self.name = name
        self._work = work
        self._interval_seconds = interval_seconds
        self._overdue_seconds = overdue_seconds or max(2 * interval_seconds, _MIN_OVERDUE_SECONDS)
        self._clock = clock
        self._metrics = metrics
        self._on_failure = on_failure
        self._run_lock = DeferredLock()
        self._loop = LoopingCall(self.run)
        self._loop.clock = clock
        self._loop_done: Deferred[LoopingCall] = succeed(self._loop)
        self._trigger_call: IDelayedCall | None = None
        self._watchdog: IDelayedCall | None = None
        self._finished_seconds = 0.0
        self._is_overdue = False
        self._last_error = ""
        self.is_running = False

    def start(self, immediately: bool = False) -> None:
        """
        Start the job.

        :param immediately: whether to run now. Otherwise the first run starts after one interval.
        """
        self.is_running = True
        self._metrics.job_overdue(self.name, False)
        self._finished_seconds = self._clock.seconds()
        self._watchdog = self._clock.callLater(self._overdue_seconds, self._report_overdue)
        self._loop_done = self._loop.start(self._interval_seconds, now=immediately)
        self.align(self._finished_seconds % 1)  # jobs that run together share their wake-ups and round trips

    def align(self, phase_seconds: float) -> None:
        """Schedule the runs after the next one as if the job had been started ``phase_seconds`` ago."""
        self._loop.starttime = self._clock.seconds() - phase_seconds

    @returns_deferred
    async def stop(self) -> None:
        """Stop the job. The Deferred fires when the current run has ended, regardless of what started it."""
        if not self.is_running:
            return
        self.is_running = False
        for timer in (self._trigger_call, self._watchdog):
            if timer is not None:
                timer.cancel()
        self._trigger_call = self._watchdog = None
        self._loop.stop()
        await self._loop_done
        await self._run_lock.run(lambda: None)

    def trigger(self) -> None:
        """Schedule a run soon, because there may be work to do. Repeated triggers are coalesced."""
        self.trigger_after(TRIGGER_DELAY_SECONDS)

    def trigger_after(self, seconds: float) -> None:
        """Schedule an additional run, unless one is scheduled already."""
        if self.is_running and self._trigger_call is None:
            self._trigger_call = self._clock.callLater(seconds, self._run_triggered)

    def _run_triggered(self) -> None:
        self._trigger_call = None
        self.run()

    def run(self) -> Deferred[None]:
        """Run now, or after the current run. If a run is already queued, do not queue another."""
        if self._run_lock.waiting:
            return succeed(None)
        return self._run_lock.run(self._run)

    @property
    def is_busy(self) -> bool:
        """Whether a run is in progress."""
        return self._run_lock.locked

    def should_stop(self) -> bool:
        """Return whether a long run should stop. Runs call this between steps, and each call counts as progress."""
        self._reset_watchdog()
        # A run that has skipped a step must not continue if the lease returns.
        self._has_lost_lease |= not self._lease.is_held
        return not self.is_running or self._has_lost_lease

    @returns_deferred
    async def _run(self) -> None:
        if not self.is_running:
            return
        self._has_lost_lease = False
        try:
            if not self._lease.is_held:
                raise HandledByAnotherNode
            await self._work()
        except HandledByAnotherNode:
            self._reset_watchdog()
            self._is_overdue = False
            self._metrics.job_overdue(self.name, False)
        except RetryPostponed:
            pass
        except RunSkipped:
            self._reset_watchdog()
        except Exception as error:
            self._last_error = repr(error)
            if self.is_running:  # errors are expected if resources are closed while the job is stopping
                self._on_failure(error)
        else:
            if not self.should_stop():  # a run that stopped early does not count as finished
                self._finish()

    def _finish(self) -> None:
        self._reset_watchdog()
        self._finished_seconds = self._clock.seconds()
        self._last_error = ""
        self._metrics.job_finished(self.name)
        self._finished_unix_seconds = int(time.time())
        self._publish_finish()
        if self._is_overdue:
            self._is_overdue = False
            self._metrics.job_overdue(self.name, False)
            _log.info("the background job {job} has finished again", event="job_recovered", job=self.name)

    def _publish_finish(self) -> None:
        if self._lease.is_contested and self._finished_unix_seconds:
            self._lease.published[f"finished {self.name}"] = b"%d" % self._finished_unix_seconds

    def _receive_finish(self) -> None:
        if received := self._lease.received.get(f"finished {self.name}"):
            self._finished_unix_seconds = int(received)
            self._metrics.job_finished(self.name, self._finished_unix_seconds)

    def _reset_watchdog(self) -> None:
        if self._watchdog is not None:
            self._watchdog.reset(self._overdue_seconds)

    def _report_overdue(self) -> None:
        self._watchdog = self._clock.callLater(self._overdue_seconds, self._report_overdue)
        self._is_overdue = True
        self._metrics.job_overdue(self.name, True)
        reason = (
            "the current run is making no progress"
            if self._run_lock.locked
            else f"it failed with {self._last_error}"
        )
        _log.error(
            "the background job {job} is overdue: it has not finished for {seconds} s; {reason}",
            event="job_overdue",
            job=self.name,
            seconds=round(self._clock.seconds() - self._finished_seconds),
            reason=reason,
        )


class PeriodicService(Service):
    """A service that runs one periodic job, with the first run at startup."""

    def __init__(self, job: PeriodicJob) -> None:
        self.job = job

    def startService(self) -> None:
        """Start the job."""
        Service.startService(self)
        self.job.start(immediately=True)

    def stopService(self) -> Deferred[None]:
        """Stop the job. The Deferred fires when the current run has ended."""
        Service.stopService(self)
        return self.job.stop()
