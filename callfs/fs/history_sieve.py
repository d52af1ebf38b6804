"""Lets a listing of the history skip most items of other kinds, users and directories without locating them."""

from collections.abc import Callable, Hashable

from callfs import paths
from callfs.metadata.history.access import has_later_grants
from callfs.metadata.history.items import Kind, is_unfinished, left_at, retained_of
from callfs.metadata.history.periods import NEVER
from callfs.metadata.history.places import Place
from callfs.metadata.history.series import joined_after
from callfs.metadata.system_attributes import VERSIONING
from callfs.model import Inode, Principal

_MAX_REMEMBERED = 10_000


class Sieve:
    """
    The items that one listing need not locate.

    Files that were deleted from the same directory, and have the same owner and mode, differ only in their names.
    If one of them is elsewhere or invisible, so are the others. A later grant hides only those that are not newer.

    :param path: the path that is listed.
    :param is_wanted: a condition on an item as it is stored.
    """

    def __init__(self, principal: Principal, path: str, is_wanted: Callable[[Inode], bool]) -> None:
        self._principal = principal
        self._is_wanted = is_wanted
        self._named = {paths.parent(each) for each in (path, principal.scope) if each != paths.ROOT}
        """The directories in which the name of a file matters."""
        self._unlisted: dict[Hashable, int] = {}
        """The time up to which the items of each likeness are not listed."""

    def may_be_listed(self, top: Inode) -> bool:
        """Return false if an item is certain not to be listed."""
        if not self._is_wanted(top):
            return False
        until = self._unlisted.get(_likeness(top)) if self._unlisted else None
        return until is None or left_at(top) > until

    def note_unlisted(self, top: Inode, place: Place) -> None:
        """Remember that an item is outside the path, or that the principal may not see it."""
        is_versioned = len(place.slot) > 2 and VERSIONING in (place.slot[1].headers or ())
        # The principal's own files may be stranded, which depends on each one's past.
        if top.owner == self._principal.user or is_versioned or len(self._unlisted) >= _MAX_REMEMBERED:
            return
        if (likeness := _likeness(top)) is not None and self._named.isdisjoint(map(paths.parent, place.all_paths)):
            is_later = any(joined_after(each, place.left_at) for each in place.slot)
            is_later = is_later or has_later_grants(self._principal, place)
            self._unlisted[likeness] = place.left_at if is_later else NEVER


def _likeness(top: Inode) -> Hashable | None:
    """Return what determines the place and the permissions of a deleted file, or ``None`` for any other item."""
    retained = retained_of(top)
    if top.is_directory or retained.kind is Kind.OVERWRITTEN or is_unfinished(top):
        return None
    return paths.parent(retained.path), retained.ancestor_ids, retained.closed, top.owner, top.mode
