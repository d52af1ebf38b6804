"""
Gives the root of an old store the history policy that it lacks.

Up to format 7, a shortage purged all ordinary history, and most directories kept no overwritten content. A program
that works there would now fill the disk, so those directories become ``purgeable``.

This uses ordinary commands, after any old Raft log has been applied under the policies that it was written for. The
root changes last, so an interrupted upgrade is simply repeated, and several nodes can run it at once.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from itertools import batched

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from callfs import paths
from callfs.errors import FileNotFound, InsufficientStorage, NotADirectory
from callfs.fs.policies import Policies
from callfs.jobs.services import new_job
from callfs.metadata.commands import SetDirectory
from callfs.metadata.history.policy import HistoryPolicy, own_history, root_defaults, rule_of
from callfs.model import ROOT_USER, Inode, Principal
from callfs.runtime.deferreds import gather_all, returns_deferred
from callfs.runtime.periodic_job import PeriodicService
from callfs.storage.context import StorageContext

_ROOT = Principal(ROOT_USER, is_admin=True, via="job")
_RETRY_SECONDS = 10.0
_CONCURRENT_COMMANDS = 32


class HistoryUpgrade(PeriodicService):
    """
    The upgrade. A node attempts it before it serves, and this job repeats it while the store is full.

    :param keep: the ``keep`` of a root that has none.
    """

    def __init__(self, context: StorageContext, policies: Policies, keep: int) -> None:
        super().__init__(
            new_job(context, "janitor", "older_history", "janitor_failed", self.attempt, _RETRY_SECONDS)
        )
        self._context = context
        self._policies = policies
        self._defaults = root_defaults(keep)
        self._is_done = False

    @returns_deferred
    async def attempt(self) -> None:
        """Upgrade the store if it needs that. A full store is left as it is, because reads need no space."""
        if not self._is_done:
            with suppress(InsufficientStorage):
                await self._upgrade()
                self._is_done = True

    async def _upgrade(self) -> None:
        root = await self._context.metadata.get_chain(paths.ROOT)
        own = own_history(root[0])
        if own.over(self._defaults) == own:
            return
        async for page in self._with_own_policy():
            for batch in batched(page, _CONCURRENT_COMMANDS, strict=False):
                await gather_all([self._convert(path) for path in batch])
        await self._set(paths.ROOT, own.over(replace(self._defaults, purgeable=not self._kept_versions(root))))

    async def _with_own_policy(self) -> AsyncIterator[list[str]]:
        after: str | None = ""
        while after is not None:
            found, after = await self._policies.find(after)
            yield [path for path, parts in found.items() if "history" in parts and path != paths.ROOT]

    @returns_deferred
    async def _convert(self, path: str) -> None:
        """Set the field on a directory that differs from its parent."""
        chain = await self._context.metadata.get_chain(path)
        kept_versions = self._kept_versions(chain)
        is_different = chain[-1].path == path and kept_versions != self._kept_versions(chain[:-1])
        if is_different and own_history(chain[-1]).purgeable is None:
            with suppress(FileNotFound, NotADirectory):  # an upgraded node already serves
                await self._set(path, HistoryPolicy(purgeable=not kept_versions))

    def _kept_versions(self, chain: Sequence[Inode]) -> bool:
        return rule_of(chain, self._context.now()).overwrites

    def _set(self, path: str, history: HistoryPolicy) -> Deferred[Inode]:
        command = SetDirectory(at=self._context.now(), principal=_ROOT, path=path, history=history)
        return self._context.metadata.apply(command)
