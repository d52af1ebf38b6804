"""Releases the locks and uploads of ended credentials; see :mod:`callfs.fs.accounts.leftovers`."""

from __future__ import annotations

from callfs.fs.accounts.leftovers import release_leftovers
from callfs.fs.filesystem import Filesystem
from callfs.jobs.services import new_job
from callfs.runtime.periodic_job import PeriodicService
from callfs.storage.context import StorageContext

INTERVAL_SECONDS = 60.0


class LeftoversJob(PeriodicService):
    """The job with which each node checks its own uploads. The holder of the maintenance lease checks the store."""

    def __init__(self, context: StorageContext, filesystem: Filesystem) -> None:
        super().__init__(new_job(context, "janitor", "leftovers", "janitor_failed", self._run, INTERVAL_SECONDS))
        self._lease, self._filesystem = context.maintenance, filesystem

    async def _run(self) -> None:
        if self._lease.is_held:
            await release_leftovers(self._filesystem.context)
        await self._filesystem.uploads.remove_abandoned()
