"""Divides each user's ordinary history into the pools of :mod:`callfs.fs.history_allowance`."""

import enum
from collections.abc import Callable, Iterable, Sequence

from callfs.fs.history_allowance import is_shared
from callfs.jobs.purge.candidates import Candidates
from callfs.jobs.purge.rules import PurgeRules
from callfs.metadata.history.items import is_unfinished, retained_of
from callfs.metadata.quotas import NOTHING, Totals, charged_user
from callfs.model import Inode
from callfs.storage.context import StorageContext

_MAX_CHECKED = 1000
"""If a user has history in this many directories, it is counted again instead of checking their grants."""


class Pool(enum.Enum):
    """A part of the content that is charged to one user."""

    PRIVATE = enum.auto()
    SHARED = enum.auto()
    FOREIGN = enum.auto()
    """Another user deleted or replaced it. No quota affects it."""
    UNFINISHED = enum.auto()
    """The user's unfinished uploads, for which nothing is purged from the other pools."""


class HistoryPools:
    """
    The sizes of all users' pools, from one scan that continues with each :meth:`count`.

    The sizes include items that have since been purged or restored, until the scan starts over.

    :ivar outdated: the users whose sizes may be wrong until then, because the grants have changed.
    """

    def __init__(self, context: StorageContext) -> None:
        self._scan = Candidates(context, "quota", lambda inode: inode.size)
        self._rules = PurgeRules(context)
        self._sizes: dict[tuple[str, Pool], Totals] = {}
        self._kept: dict[tuple[str, Pool], Totals] = {}
        self._counted_as_shared: dict[str, dict[tuple[str, ...], bool]] = {}
        """Whether the directories of each user's items were shared when they were counted, by ancestor IDs."""
        self.outdated: set[str] = set()

    def size(self, user: str, *pools: Pool) -> Totals:
        """Return the total size of some of a user's pools."""
        return sum((self._sizes.get((user, pool), NOTHING) for pool in pools), NOTHING)

    def kept(self, user: str, pool: Pool) -> Totals:
        """Return the part of a user's pool that does not give way."""
        return self._kept.get((user, pool), NOTHING)

    def forget_directories(self) -> None:
        """Make :meth:`pool_of` read the grants again."""
        self._rules.forget()

    async def check_grants(self, users: Iterable[str], should_stop: Callable[[], bool]) -> int:
        """Read the directories of some users' items again, update :attr:`outdated`, and return their number."""
        self.forget_directories()
        checked = 0
        for user in users:
            directories = self._counted_as_shared.get(user, {})
            if len(directories) >= _MAX_CHECKED or should_stop():
                self.outdated.add(user)
            for ancestor_ids in () if user in self.outdated else directories:
                checked += 1
                await self._note_directory(user, ancestor_ids)
        return checked

    async def pool_of(self, item: Inode) -> Pool:
        """Return the pool of the files in an item that were written by the user who deleted or replaced it."""
        if is_unfinished(item):
            return Pool.UNFINISHED
        retained = retained_of(item)
        chain = (*await self._chain(retained.ancestor_ids), item)
        return Pool.SHARED if is_shared(retained.user, chain) else Pool.PRIVATE

    async def _chain(self, ancestor_ids: Sequence[str]) -> list[Inode]:
        return list(filter(None, await self._rules.ancestors(ancestor_ids)))

    async def count(self, is_outdated: bool, should_stop: Callable[[], bool]) -> None:
        """
        Add the items that are new since the last call.

        :param is_outdated: whether to start over as soon as that does not keep the store busy.
        """
        is_outdated |= await self._rules.have_changed()
        if self._scan.refresh(0) if is_outdated or self.outdated else self._scan.refresh():
            self._sizes, self._kept, self._counted_as_shared, self.outdated = {}, {}, {}, set()
        async for item, inode, weight in self._scan.unoffered():
            if weight or not inode.is_directory:
                retained, user, size = retained_of(item), charged_user(inode), Totals(1, weight)
                pool = await self.pool_of(item) if user == retained.user else Pool.FOREIGN
                self._sizes[user, pool] = self.size(user, pool) + size
                if pool in (Pool.PRIVATE, Pool.SHARED):
                    await self._note_directory(user, retained.ancestor_ids)
                    if not await self._rules.gives_way(item, inode):
                        self._kept[user, pool] = self.kept(user, pool) + size
            if should_stop():
                return

    async def _note_directory(self, user: str, ancestor_ids: tuple[str, ...]) -> None:
        directories = self._counted_as_shared.setdefault(user, {})
        if len(directories) < _MAX_CHECKED:
            shared = is_shared(user, await self._chain(ancestor_ids))
            if directories.setdefault(ancestor_ids, shared) != shared:
                self.outdated.add(user)
