"""Upgrades the administrators' links from before format 4, so that they end when their target becomes private."""

from callfs.fs.links.shared import SharedLinks
from callfs.jobs.services import new_job
from callfs.runtime.periodic_job import PeriodicService
from callfs.storage.context import StorageContext

_CHECK_SECONDS = 5.0
_REPEAT_SECONDS = 3600.0
"""The time between passes. A later pass finds the links whose targets have been restored from the trash."""


class OlderLinksJob(PeriodicService):
    """The job that upgrades the links as soon as the whole cluster is upgraded. All nodes may run it at once."""

    def __init__(self, context: StorageContext, links: SharedLinks) -> None:
        super().__init__(
            new_job(context, "janitor", "older_links", "janitor_failed", self._run, _CHECK_SECONDS, is_shared=True)
        )
        self._links, self._clock = links, context.clock
        self._due_seconds = 0.0

    async def _run(self) -> None:
        if self._clock.seconds() >= self._due_seconds and await self._links.record_privacy(self.job.should_stop):
            self._due_seconds = self._clock.seconds() + _REPEAT_SECONDS
