"""Charges the files of moved trees to their movers; see :mod:`callfs.metadata.decisions.tree.charges`."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from twisted.internet.task import deferLater

from callfs import paths
from callfs.errors import Conflict
from callfs.jobs.services import new_job
from callfs.metadata.commands import ChargeFiles, WriteRecords
from callfs.metadata.decisions.tree.charges import TAKEOVERS, Takeover
from callfs.metadata.quotas import charged_user
from callfs.runtime.periodic_job import PeriodicService
from callfs.storage.context import StorageContext

_INTERVAL_SECONDS = 5.0
_PAGE_SIZE = 50


class ChargeJob(PeriodicService):
    """The job that finishes takeovers. All nodes may do so concurrently."""

    def __init__(self, context: StorageContext) -> None:
        work = partial(charge_moved_trees, context, lambda: self.job.should_stop())
        super().__init__(
            new_job(context, "usage", "charges", "usage_update_failed", work, _INTERVAL_SECONDS, is_shared=True)
        )


async def charge_moved_trees(context: StorageContext, should_stop: Callable[[], bool]) -> None:
    """Finish all takeovers. One that is interrupted starts over, and skips the files that are already charged."""
    async for stored in TAKEOVERS.read_all(context.recent.metadata):
        if await _charge(context, stored.name, stored.value, should_stop):
            with suppress(Conflict):  # the tree has been moved again
                await context.metadata.apply(
                    WriteRecords(at=context.now(), lock="takeover", writes=(stored.delete(),))
                )


async def _charge(
    context: StorageContext, directory_id: str, takeover: Takeover, should_stop: Callable[[], bool]
) -> bool:
    """Return whether all files of a tree have been charged."""
    metadata, after = context.metadata, ""
    while not should_stop():
        began_seconds, top = context.clock.seconds(), await metadata.get_by_id(directory_id)
        if top is None or not (page := await metadata.walk_below(directory_id, after, _PAGE_SIZE)):
            return True
        current = await TAKEOVERS.read(metadata, directory_id)
        if current is None or current.value != takeover:
            return False  # the tree has been moved again, or another node has finished
        after = page[-1].path
        found = (
            top.path + each.path.removeprefix(paths.ELLIPSIS)
            for each in page
            if not each.is_directory and each.ctime <= takeover.at and charged_user(each) != takeover.user
        )
        if files := tuple(path for path in found if path.startswith(paths.ROOT) and not paths.is_too_long(path)):
            command = ChargeFiles(
                at=context.now(), paths=files, directory_id=directory_id, user=takeover.user, moved_at=takeover.at
            )
            if (await metadata.apply(command)).count < len(files):
                return False  # they have been renamed meanwhile
        await deferLater(context.clock, context.clock.seconds() - began_seconds)
    return False
