"""The periodic jobs of the reconciler and the scrubber, which report their failures in the same way."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from twisted.logger import Logger

from callfs.runtime.failure_log import log_failed
from callfs.runtime.periodic_job import PeriodicJob
from callfs.storage.context import StorageContext

_log = Logger()


def new_job(
    context: StorageContext,
    component: str,
    name: str,
    event: str,
    work: Callable[[], Awaitable[None]],
    seconds: float,
    overdue_seconds: float | None = None,
) -> PeriodicJob:
    """Return a job that runs every ``seconds``. A failure is counted for ``component`` and logged as ``event``."""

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
    )
