"""
Access control rules for reading, writing and deleting, as documented in the REST API guide.

Administrators may do everything. An owner may read, write and delete. Other users may list a directory and create
entries in it but not delete it, and may read a file but not write or delete it.

``mode`` can only restrict access. If the "others may read" bit is clear, other users cannot read the file, or list,
enter or traverse the directory.
"""

from __future__ import annotations

from collections.abc import Sequence

from callfs.model import Inode, Principal

OTHERS_MAY_READ = 0o004


def may_read(principal: Principal, inode: Inode) -> bool:
    """Return whether the principal may read a file's content or list a directory."""
    return bool(inode.mode & OTHERS_MAY_READ) or owns(principal, inode.owner)


def may_add_child(principal: Principal, directory: Inode) -> bool:
    """Return whether the principal may create entries in ``directory``. Read access is enough, whoever owns it."""
    return may_read(principal, directory)


def visible(principal: Principal, chain: Sequence[Inode]) -> Sequence[Inode]:
    """
    Return the part of a path that the principal can see, which ends at the first unreadable inode.

    :param chain: the existing inodes of the path and its ancestors, starting with the root.
    """
    for position, inode in enumerate(chain, 1):
        if not inode.mode & OTHERS_MAY_READ and not may_read(principal, inode):
            return chain[:position]
    return chain


def may_write(principal: Principal, inode: Inode) -> bool:
    """Return whether the principal may change a file's content, or the attributes of a file or directory."""
    return owns(principal, inode.owner)


def may_delete(principal: Principal, inode: Inode) -> bool:
    """Return whether the principal may remove, overwrite or move a file or directory."""
    return owns(principal, inode.owner)


def may_change_owner(principal: Principal) -> bool:
    """Return whether the principal may change an inode's owner. Only administrators may."""
    return principal.is_admin


def owns(principal: Principal, owner: str) -> bool:
    """Return whether the principal has owner permissions on inodes that belong to ``owner``."""
    return principal.is_admin or principal.user == owner


def may_delete_foreign(principal: Principal) -> bool:
    """
    Return whether the principal may remove a tree that contains other users' entries. Only administrators may.
    """
    return principal.is_admin
