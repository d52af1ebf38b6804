"""The background job that repeats the assessment, so that the metrics and alerts follow it."""

from __future__ import annotations

from twisted.application.service import Service

from callfs.jobs.health.inspector import Inspector
from callfs.jobs.services import new_job
from callfs.storage.context import StorageContext

INTERVAL_SECONDS = 60.0


class StatusWatch(Service):
    """A service that assesses the cluster once a minute."""

    def __init__(self, context: StorageContext, inspector: Inspector) -> None:
        async def assess() -> None:
            await inspector.assess(in_background=True)

        self._job = new_job(context, "status", "status", "assessment_failed", assess, INTERVAL_SECONDS)

    def startService(self) -> None:
        """Start the job. Its first run waits for one interval, during which the cluster settles."""
        Service.startService(self)
        self._job.start()

    def stopService(self) -> None:
        """Stop the job. A run is not awaited, because it changes nothing and may be waiting for a dead node."""
        Service.stopService(self)
        self._job.stop()
