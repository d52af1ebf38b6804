"""
Decides who may read, write and delete, as the API's guide says under "Who may do what".

Administrators may do everything, the owner may read, write and delete. For everybody else a directory may be
listed and given new children, not deleted; a file may be read, not written or deleted. ``mode`` takes rights away:
without the bit "others may read" nobody else reads a file, nor lists, enters or passes a directory.
"""

from __future__ import annotations

from collections.abc import Sequence

from callfs.model import Inode, Principal

OTHERS_MAY_READ = 0o004


def may_read(principal: Principal, inode: Inode) -> bool:
    """Whether the content of a file, or the list of a directory, may be read."""
    return bool(inode.mode & OTHERS_MAY_READ) or owns(principal, inode.owner)


def may_add_child(principal: Principal, directory: Inode) -> bool:
    """Whether something new may be put into ``directory``: by all who may read it, also where it is another's."""
    return may_read(principal, directory)


def visible(principal: Principal, chain: Sequence[Inode]) -> Sequence[Inode]:
    """
    What a principal sees of a path: nothing that is in a directory which is closed to it.

    :param chain: what exists of the path and its ancestors, the root first.
    """
    for position, inode in enumerate(chain, 1):
        if not inode.mode & OTHERS_MAY_READ and not may_read(principal, inode):
            return chain[:position]
    return chain


def may_write(principal: Principal, inode: Inode) -> bool:
    """Whether a file's content, or the attributes of a file or directory, may be changed."""
    return owns(principal, inode.owner)


def may_delete(principal: Principal, inode: Inode) -> bool:
    """Whether a file or directory may be removed, overwritten, or moved away from where it is."""
    return owns(principal, inode.owner)


def may_change_owner(principal: Principal) -> bool:
    """Whether a resource may be given to another user: by administrators alone."""
    return principal.is_admin


def owns(principal: Principal, owner: str) -> bool:
    """Whether the principal has an owner's rights on what belongs to ``owner``."""
    return principal.is_admin or principal.user == owner


def may_delete_foreign(principal: Principal) -> bool:
    """Whether what belongs to others may be removed along with a tree of one's own: by administrators alone."""
    return principal.is_admin
