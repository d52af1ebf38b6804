"""
The permissions on retained items.

An item is judged as if it were still in place, by the current permissions of its ancestors, wherever they are now.
A revoked grant therefore no longer applies, and a path that another user reuses reveals nothing. Four rules narrow
that:

- A closed ancestor that is gone admits only its former owner.
- An item is also judged by its former ancestors, so that neither a move nor opening a directory reveals it.
- A grant below ``manage`` counts only if the principal had it when the item was retained.
- An earlier version can be read only by those who can read its file.

:mod:`callfs.fs.history.stranded` makes one exception, for the owners of files in a closed directory.
"""

from collections.abc import Sequence

import msgspec

from callfs import paths
from callfs.grants import without_later_grants
from callfs.metadata.history.items import is_unfinished
from callfs.metadata.history.places import Place
from callfs.model import Inode, Level, Principal
from callfs.permissions import Access, is_in_scope


class ItemAccess(msgspec.Struct, frozen=True):
    """
    A principal's access to an item, or to an entry in it.

    :param now: the access at the entry's current place.
    :param then: the access among its former ancestors, or ``now`` if they are the same.
    :param level: the level that results from all rules. Reading the entry needs ``WRITE``.
    """

    place: Place
    now: Access
    then: Access
    level: Level

    def may_destroy(self, foreign_entries: int) -> bool:
        """Return whether the principal may purge the entry."""
        return self.now.may_destroy(foreign_entries) and self.then.may_destroy(foreign_entries)


def access_to_item(principal: Principal, place: Place) -> ItemAccess | None:
    """
    Return the access to the entry at a place, or ``None`` if the principal may not see it.

    A principal sees what they could change or delete. Only the first permits reading it.
    """
    chain = place.chain
    now = Access.along(principal, chain)
    then = now if place.origin is None else Access.along(principal, (*place.origin, chain[-1]))
    needed = Level.APPEND if is_own_upload(principal, place) else Level.WRITE
    in_time = [_without_later_grants(each, place.left_at) for each in (now, then)]
    if not all(_reaches(each) and (each.level >= needed or each.may_delete()) for each in in_time):
        return None
    if not was_in_scope(principal, place):
        return None
    if place.file is not None and not (file := Access.along(principal, place.file)).level_at(place.path):
        return ItemAccess(place, now, then, Level.NONE) if _reaches(file) and file.may_delete() else None
    level = min(each.level for each in in_time)
    return ItemAccess(place, now, then, max(level, Level.WRITE) if level >= needed else level)


def is_own_upload(principal: Principal, place: Place) -> bool:
    """Return whether an item is the principal's unfinished upload, which ``append`` is enough to recover."""
    return is_unfinished(place.slot[-1]) and place.slot[-1].owner == principal.user


def was_in_scope(principal: Principal, place: Place) -> bool:
    """Return whether the entry was covered by the principal's key when it was retained, under any name."""
    if place.origin is None or principal.scope == paths.ROOT or is_in_scope(principal, place.former_paths[0]):
        return True
    top = [each.id for each in place.chain if each.path == principal.scope]
    return any(each.id in top for each in (*place.origin, place.slot[-1]))


def has_later_grants(principal: Principal, place: Place) -> bool:
    """Return whether a grant fails to reach an item only because the principal received it later."""
    directories: Sequence[Inode] = (*place.chain, *(place.origin or ()))
    return without_later_grants(principal, directories, place.left_at) is not directories


def _without_later_grants(access: Access, at: int) -> Access:
    chain = without_later_grants(access.principal, access.whole_chain, at)
    return access if chain is access.whole_chain else Access.along(access.principal, chain)


def _reaches(access: Access) -> bool:
    return len(access.chain) == len(access.whole_chain)
