"""The service that holds all background jobs of a node, and the factory for their periodic work."""

from collections.abc import Awaitable, Callable, Sequence

from twisted.application.service import MultiService, Service
from twisted.logger import Logger

from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import PeriodicJob
from callfs.storage.context import StorageContext
from callfs.storage.placement.cluster import responsible_node

_log = Logger()


class BackgroundJobs(MultiService):
    """
    The background jobs of a node.

    They start in the order in which they were added, once the node is registered and its clock is checked. They
    stop together after the last request has ended, and before the store and the backends close.

    :ivar stopping_first: the jobs that stop as soon as a shutdown begins.
    """

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.stopping_first: list[Service] = []

    def add(self, name: str, job: Service, stops_first: bool = False) -> None:
        """Add a job. The name appears in the log if the job does not stop in time."""
        job.setName(name)
        job.setServiceParent(self)
        if stops_first:
            self.stopping_first.append(job)

    def startService(self) -> None:
        """Start the jobs, except for those that the startup needed earlier."""
        Service.startService(self)
        for job in self:
            if not job.running:
                job.startService()


def is_responsible(context: StorageContext, key: str, live: Sequence[str]) -> bool:
    """Return whether some shared work is this node's. Without a maintenance lease, the live nodes divide it."""
    if context.maintenance.is_contested:
        return context.maintenance.is_held
    return responsible_node(key, live) == context.settings.instance_id


def new_job(
    context: StorageContext,
    component: str,
    name: str,
    event: str,
    work: Callable[[], Awaitable[None]],
    seconds: float,
    overdue_seconds: float | None = None,
    is_shared: bool = False,
) -> PeriodicJob:
    """
    Return a job that runs every ``seconds``. A failure is counted for ``component`` and logged as ``event``.

    :param is_shared: whether the job works on shared state, and therefore needs the maintenance lease.
    """

    def failed(error: Exception) -> None:
        context.metrics.error(component, type(error).__name__)
        log_failed(_log, "the background job {work} failed; it will be retried", error, event=event, work=name)

    return PeriodicJob(
        name,
        work,
        interval_seconds=seconds,
        overdue_seconds=overdue_seconds,
        clock=context.clock,
        metrics=context.metrics,
        on_failure=failed,
        lease=context.maintenance if is_shared else None,
    )
