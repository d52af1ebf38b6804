"""Reads what :func:`callfs.metadata.history.giving_way.gives_way` needs, for the items of a scan."""

from collections.abc import Iterable, Sequence

from callfs.metadata.history.authors import Actor
from callfs.metadata.history.giving_way import LAST_CHANGE, RULE_CHANGES, actors_of, gives_way
from callfs.metadata.history.items import retained_of
from callfs.metadata.quotas import GRACE_PERIOD
from callfs.migrations.actors import convert_actor
from callfs.model import ROOT_INODE_ID, Inode
from callfs.storage.context import StorageContext

_MAX_CACHED = 10_000


class PurgeRules:
    """A cache of the directories that items came from. Call :meth:`have_changed` before each use."""

    def __init__(self, context: StorageContext) -> None:
        self._context = context
        self._directories: dict[str, Inode | None] = {}
        self._converted: dict[Actor, Actor] = {}
        self._state: tuple[int, bool] | None = None
        """The time of the last change of a rule, and whether any grace period has ended since."""

    async def have_changed(self) -> bool:
        """Return whether earlier results may be wrong now."""
        stored = await RULE_CHANGES.read(self._context.metadata, LAST_CHANGE)
        changed_at = 0 if stored is None else stored.value
        previous, self._state = self._state, (changed_at, self._context.earliest() >= changed_at + GRACE_PERIOD)
        if previous == self._state:
            return False
        self.forget()
        return True

    def forget(self) -> None:
        """Read the directories again."""
        self._directories.clear()

    def remember(self, inodes: Iterable[Inode]) -> None:
        """Cache the directories that a walk has read."""
        if len(self._directories) >= _MAX_CACHED:
            self.forget()
        self._directories.update((each.id, each) for each in inodes if each.is_directory)

    async def ancestors(self, ancestor_ids: Sequence[str]) -> list[Inode | None]:
        """Return the former ancestors of an item, root first. ``None`` stands for one that is gone."""
        return [await self._directory(each) for each in (ROOT_INODE_ID, *ancestor_ids)]

    async def gives_way(self, item: Inode, entry: Inode) -> bool:
        """Return whether a shortage may purge an item, or an entry in it."""
        inner, inode = dict[str, Inode](), entry
        while inode.id != item.id:
            inner[inode.id] = inode
            parent = item if inode.parent_id == item.id else await self._directory(inode.parent_id)
            if parent is None or parent.id in inner:
                return False  # it has left the item meanwhile
            inode = parent
        actors = [await self._with_kind(each) for each in actors_of(item, entry)]
        ancestors = await self.ancestors(retained_of(item).ancestor_ids)
        return gives_way(ancestors, (item, *reversed(inner.values())), actors, self._context.earliest())

    async def _directory(self, inode_id: str) -> Inode | None:
        if inode_id not in self._directories:
            directory = await self._context.metadata.get_by_id(inode_id)
            if len(self._directories) >= _MAX_CACHED:
                self.forget()
            self._directories[inode_id] = directory
        return self._directories[inode_id]

    async def _with_kind(self, actor: Actor) -> Actor:
        if actor.is_application is not None:
            return actor
        if actor not in self._converted:
            if len(self._converted) >= _MAX_CACHED:
                self._converted.clear()
            self._converted[actor] = await convert_actor(self._context.metadata, actor)
        return self._converted[actor]
