"""Finds out which links of other users lead to or into the entries that a principal manages."""

from collections.abc import Sequence
from functools import partial

from callfs import paths
from callfs.account_rules import HOMES
from callfs.fs.links.creator import without_admin
from callfs.fs.prefetch import Prefetched
from callfs.grants import settings_of, subjects_of
from callfs.metadata.decisions.namespace.grants import SHARED
from callfs.metadata.history.places import current_chain
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import SEPARATOR
from callfs.model import Inode, Level, Principal
from callfs.permissions import deepest_managed
from callfs.runtime.in_flight import map_in_order

_MAX_CACHED_TARGETS = 1000


class Managed:
    """
    The entries that a principal manages by grants or ownership, for one listing.

    Administrator permissions do not count, so that an administrator has to ask for the links of all users.
    """

    def __init__(self, metadata: IMetadataStore, principal: Principal) -> None:
        self._metadata = metadata
        self._principal = without_admin(principal)
        # An administrator may own these, which makes nothing in them theirs.
        self._ignored = (paths.ROOT, HOMES) if principal.is_admin or principal.is_limited_admin else ()
        self._facts = Prefetched(metadata)
        self._examined = 0

    async def path_above(self, target: Inode) -> str | None:
        """
        Return the path of the deepest managed entry that is or contains a target, or ``None`` if there is none.

        The names in the history have rules of their own, so a deleted target yields the path of a live ancestor
        that the principal manages, or else that of the root.
        """
        self._examined += 1
        if self._examined % _MAX_CACHED_TARGETS == 0:
            self._facts.forget()
        chain = await self._facts.run(partial(current_chain, self._facts, target)) or ()
        found = deepest_managed(self._principal, chain)
        if found is None or found.path in self._ignored:
            return None
        if not paths.is_hidden(target.path):
            return found.path
        live = deepest_managed(self._principal, await self._live_part(chain))
        return paths.ROOT if live is None else live.path

    async def _live_part(self, chain: Sequence[Inode]) -> Sequence[Inode]:
        ids = {each.id for each in chain}
        return [each for each in await self._metadata.get_chain(chain[-1].path) if each.id in ids]

    async def directories(self) -> list[Inode] | None:
        """Return live and deleted directories that contain all managed entries, or ``None`` if they are unknown."""
        principal, ids = self._principal, list[str]()
        if principal.level < Level.MANAGE:
            return []
        if not principal.is_restricted:
            return None  # no index leads to the entries that a user owns
        for subject in subjects_of(principal):
            async for record in SHARED.read_all(self._metadata, subject + SEPARATOR):
                ids.append(record.name.rpartition(SEPARATOR)[2])
        found = await map_in_order(ids, self._metadata.get_by_id)
        return [each for each in found if each and settings_of(each).level_of(principal) >= Level.MANAGE]
