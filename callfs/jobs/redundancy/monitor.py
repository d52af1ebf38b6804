"""The background job that exports the redundancy status as metrics, and the reconciler's backlog by node."""

from collections.abc import Callable
from dataclasses import dataclass

from twisted.logger import Logger

from callfs.cluster.interfaces import ClusterStatus
from callfs.jobs.redundancy.reconciler import Reconciler, workers_of
from callfs.jobs.redundancy.safe_stop import release_reservation
from callfs.jobs.redundancy.status import Status, read_status
from callfs.jobs.shared_results import SharedResult
from callfs.metadata.records import prefix_range
from callfs.metadata.storage.layout import Group
from callfs.metadata.storage.stored import COPIES, written_at
from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import PeriodicJob, PeriodicService
from callfs.storage.context import MICROSECONDS, StorageContext
from callfs.storage.placement.assessment import Condition

INTERVAL_SECONDS = 10.0
_REST_FACTOR = 10
"""After a slow assessment the job rests this many times as long, because counting many files loads the store."""

_log = Logger()


@dataclass
class Backlog:
    """
    The files that wait for one node's reconciler.

    :param waiting: an estimate if several nodes share the work on a group.
    :param oldest_at: since when the oldest has waited, as far as the reporting node has observed.
    """

    waiting: int
    failing: int
    oldest_at: int


@dataclass(frozen=True)
class _Gauges:
    """The metrics that describe the whole cluster."""

    lost: int
    unreadable: int
    at_risk: int
    below_target: int
    unprotected: int
    is_incomplete: bool
    repairs: int


class Monitor(PeriodicService):
    """
    A service that assesses the cluster periodically. Its first run releases this node's stop reservation.

    :param raft_status: returns this node's Raft status, or ``None`` with another metadata store.
    """

    def __init__(
        self, context: StorageContext, reconciler: Reconciler, raft_status: Callable[[], ClusterStatus | None]
    ) -> None:
        self.raft_status = raft_status
        self._context = context
        self._reconciler = reconciler
        self._pending_since: dict[str, int] = {}
        self._not_before_seconds = 0.0
        self._has_released = False
        self._gauges = SharedResult(context.diskless_audience, "redundancy", _Gauges)
        job = PeriodicJob(
            "redundancy",
            self.update,
            interval_seconds=INTERVAL_SECONDS,
            clock=context.clock,
            metrics=context.metrics,
            on_failure=self._failed,
        )
        super().__init__(job)
        reconciler.on_idle = self._refresh_backlog

    def _refresh_backlog(self) -> None:
        if self._pending_since:
            self.job.trigger()

    def _failed(self, error: Exception) -> None:
        self._context.metrics.error("redundancy", type(error).__name__)
        self._context.metrics.redundancy_incomplete(True)
        self._gauges.withdraw()
        log_failed(_log, "redundancy could not be assessed; it will be retried", error, event="assessment_failed")

    async def update(self) -> None:
        """Assess the cluster and set the metrics."""
        context, metrics, own_id = self._context, self._context.metrics, self._context.settings.instance_id
        if not self._has_released:
            await release_reservation(context, own_id)
            self._has_released = True
        if context.relies_on_holder and not self._pending_since and (gauges := self._gauges.received()):
            self._export(gauges)
            metrics.replication_backlog(0, 0, 0)
            return
        began_seconds = context.clock.seconds()
        if began_seconds < self._not_before_seconds:
            return
        status = await read_status(context.recent, self.raft_status(), skip_suspected=True)
        backlog = await self.backlog(context.recent, status)
        own = backlog.get(own_id, Backlog(0, 0, context.now()))
        self._not_before_seconds = began_seconds + _REST_FACTOR * (context.clock.seconds() - began_seconds)
        files = status.files()
        gauges = _Gauges(
            lost=files[Condition.LOST],
            unreadable=files[Condition.UNREADABLE],
            at_risk=files[Condition.AT_RISK],
            below_target=files[Condition.BELOW_TARGET],
            unprotected=files[Condition.UNPROTECTED],
            is_incomplete=bool(status.survey.gaps()),
            repairs=sum(
                count for each, count in status.counted if each.is_pending and each.group.layout.form != COPIES
            ),
        )
        self._export(gauges)
        if backlog:
            self._gauges.withdraw()  # each node measures its own share
        else:
            self._gauges.publish(gauges)
        metrics.replication_backlog(own.waiting, own.failing, max(0, context.now() - own.oldest_at) / MICROSECONDS)

    def _export(self, gauges: _Gauges) -> None:
        metrics = self._context.metrics
        metrics.lost_files(gauges.lost)
        metrics.deficient_files(
            unreadable=gauges.unreadable,
            at_risk=gauges.at_risk,
            below_target=gauges.below_target,
            unprotected=gauges.unprotected,
        )
        metrics.redundancy_incomplete(gauges.is_incomplete)
        metrics.repairs_waiting(gauges.repairs)

    async def backlog(self, context: StorageContext, status: Status) -> dict[str, Backlog]:
        """Return the backlog of each node that has one."""
        cluster, now = status.survey.cluster, context.now()
        found: dict[str, Backlog] = {}
        pending = [(verdict.group, count) for verdict, count in status.counted if verdict.is_pending]
        since = {group.prefix: self._pending_since.get(group.prefix, now) for group, _ in pending}
        self._pending_since = since
        for group, count in pending:
            oldest_at = max(since[group.prefix], await self._first_written_at(group))
            workers = sorted(workers_of(cluster, group.layout))
            for number, worker in enumerate(workers[:count]):
                backlog = found.setdefault(worker, Backlog(0, 0, oldest_at))
                share = len(range(number, count, len(workers)))
                backlog.waiting += share
                if worker == context.settings.instance_id and self._reconciler.is_blocked(cluster, group):
                    backlog.failing += share
                backlog.oldest_at = min(backlog.oldest_at, oldest_at)
        for node in cluster.nodes.values() if pending else ():
            is_own = node.id == context.settings.instance_id
            if failing := self._reconciler.failing_count if is_own else node.is_up * node.report.failing_repairs:
                backlog = found.setdefault(node.id, Backlog(0, 0, now))
                backlog.failing = max(backlog.failing, failing)
                backlog.waiting = max(backlog.waiting, backlog.failing)
        return found

    async def _first_written_at(self, group: Group) -> int:
        """Return when the group's first file was written. Steady writes can keep a group from ever being empty."""
        metadata = self._context.metadata
        for key, _ in await metadata.records(*prefix_range(group.prefix), 1):
            inode = await metadata.get_by_id(key.removeprefix(group.prefix))
            if inode is not None and inode.blob is not None:
                return written_at(inode)
        return self._context.now()
