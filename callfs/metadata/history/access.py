"""
The permissions on retained items.

An item is judged as if it were still in place. Its former ancestors count with their current permissions for as
long as they are on its path. A closed ancestor that has since been moved or removed admits only its former owner. A
path that another user reuses therefore reveals nothing, and a revoked grant no longer applies.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.metadata.history.items import retained_of
from callfs.model import ROOT_INODE, Inode, Level, Principal
from callfs.permissions import Access

_CLOSED_MODE = 0o700


def former_chain(live: Sequence[Inode], hidden: Sequence[Inode]) -> list[Inode]:
    """
    Return the inodes that decide the permissions on an item or an entry in it, with their former paths.

    :param live: the existing inodes along the item's former path, root first.
    :param hidden: the item, followed by the inodes down to the entry.
    """
    retained, chain = retained_of(hidden[0]), [live[0]]
    for ancestor, former_id in zip(live[1:], retained.ancestor_ids, strict=False):
        if ancestor.id != former_id:
            break
        chain.append(ancestor)
    if gone := [(depth, owner) for depth, owner in retained.closed if depth >= len(chain)]:
        names = tuple(paths.ancestors(retained.path))
        chain += [
            replace(ROOT_INODE, id="", path=names[depth], mode=_CLOSED_MODE, owner=owner) for depth, owner in gone
        ]
    start = len(hidden[0].path)
    return chain + [replace(inode, path=retained.path + inode.path[start:]) for inode in hidden]


def access_to_item(principal: Principal, chain: Sequence[Inode]) -> Access | None:
    """
    Return the access to the last inode of a :func:`former_chain`, or ``None`` if the principal may not see it.

    A principal sees what they could change or delete. Only the first permits reading it.
    """
    access = Access.along(principal, chain)
    is_visible = len(access.chain) == len(chain) and (access.level >= Level.WRITE or access.may_delete())
    return access if is_visible else None
