"""
Gives the root of an old store the history policy that it lacks.

Up to format 7, a shortage purged all ordinary history, and most directories kept no overwritten content. A program
that works there would now fill the disk, so those directories become ``purgeable``. The others stay protected, also
in the trash.

This uses ordinary commands, after any old Raft log has been applied under the policies that it was written for. The
root changes last, so an interrupted upgrade is simply repeated, and several nodes can run it at once.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import batched

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from callfs import paths
from callfs.errors import FileNotFound, InsufficientStorage, NotADirectory
from callfs.fs.policies import SEARCH_PAGE_SIZE, Policies
from callfs.fs.prefetch import Prefetched
from callfs.jobs.services import new_job
from callfs.metadata.commands import SetDirectory
from callfs.metadata.history.items import HIDDEN_DIRECTORIES
from callfs.metadata.history.places import current_chain
from callfs.metadata.history.policy import NO_HISTORY, HistoryPolicy, own_history, root_defaults, rule_of
from callfs.metadata.selections import Selection
from callfs.model import ROOT_USER, Inode, Principal
from callfs.runtime.deferreds import gather_all, returns_deferred
from callfs.runtime.periodic_job import PeriodicService
from callfs.storage.context import StorageContext
from callfs.storage.tree_walk import descendant_pages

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
        # After a full store has delayed this, users can delete and restore directories during the search.
        for search in (self._in_trash, self._live, self._in_trash):
            async for page in search():
                for batch in batched(page, _CONCURRENT_COMMANDS, strict=False):
                    await gather_all([self._convert(path) for path in batch])
        await self._set(paths.ROOT, own.over(replace(self._defaults, purgeable=not self._kept_versions(root))))

    async def _live(self) -> AsyncIterator[list[str]]:
        after: str | None = ""
        while after is not None:
            found, after = await self._policies.find(after)
            yield [path for path, parts in found.items() if "history" in parts and path != paths.ROOT]

    async def _in_trash(self) -> AsyncIterator[list[str]]:
        metadata = self._context.metadata
        if (selected := await metadata.select(Selection.POLICIES, None, SEARCH_PAGE_SIZE)) is not None:
            yield _hidden_with_own_policy(selected)
            return
        for path in HIDDEN_DIRECTORIES:
            if (directory := await metadata.get(path)) is not None:
                async for page in descendant_pages(metadata, directory):
                    yield _hidden_with_own_policy(page)

    @returns_deferred
    async def _convert(self, path: str) -> None:
        """Set the field on a directory that differs from its parent. A deleted one counts as still in place."""
        facts = Prefetched(self._context.metadata)
        directory = (await facts.run(partial(facts.chain, path)))[-1]
        if directory.path != path or own_history(directory).purgeable is not None:
            return
        chain = await facts.run(partial(current_chain, facts, directory))
        if chain is not None and (kept_versions := self._kept_versions(chain)) != self._kept_versions(chain[:-1]):
            with suppress(FileNotFound, NotADirectory):  # an upgraded node already serves
                await self._set(path, HistoryPolicy(purgeable=not kept_versions))

    def _kept_versions(self, chain: Sequence[Inode]) -> bool:
        return rule_of(chain, self._context.now()).overwrites

    def _set(self, path: str, history: HistoryPolicy) -> Deferred[Inode]:
        principal = replace(_ROOT, scope=path) if paths.is_hidden(path) else _ROOT  # the root's scope omits those
        command = SetDirectory(at=self._context.now(), principal=principal, path=path, history=history)
        return self._context.metadata.apply(command)


def _hidden_with_own_policy(inodes: Sequence[Inode]) -> list[str]:
    return [
        each.path
        for each in inodes
        if each.is_directory and paths.is_hidden(each.path) and own_history(each) != NO_HISTORY
    ]
