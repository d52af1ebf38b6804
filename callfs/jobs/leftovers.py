"""Releases the locks and uploads of ended credentials; see :mod:`callfs.fs.leftovers`."""

from collections.abc import Awaitable, Callable

from callfs.fs.filesystem import Filesystem
from callfs.fs.leftovers import release_locks
from callfs.jobs.services import new_job
from callfs.runtime.periodic_job import PeriodicService
from callfs.storage.context import StorageContext

INTERVAL_SECONDS = 60.0


class LeftoversJob(PeriodicService):
    """The holder of the maintenance lease releases the locks. A node whose disk is low deletes its uploads."""

    def __init__(
        self, context: StorageContext, filesystem: Filesystem, is_disk_low: Callable[[], Awaitable[bool]]
    ) -> None:
        super().__init__(new_job(context, "janitor", "leftovers", "janitor_failed", self._run, INTERVAL_SECONDS))
        self._lease, self._filesystem, self._is_disk_low = context.maintenance, filesystem, is_disk_low

    async def _run(self) -> None:
        if self._lease.is_held:
            await release_locks(self._filesystem.context)
        await self._filesystem.uploads.remove_abandoned(self._is_disk_low)
