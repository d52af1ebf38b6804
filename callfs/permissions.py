"""
The permission rules, as documented in ``docs/use/sharing.rst``.

A principal's level on an inode is the higher of two results, capped by the level and the path of their key:

Ownership
    An owner manages an inode. Other users may read a file, and may list a directory and create entries in it. A
    *closed* inode, one without the "others may read" bit, stops this rule for other users, for itself and for
    everything below it. The rule does not apply to restricted users.

Grants
    A grant on a directory applies to everything below it, whatever its ancestors allow. A closed inode blocks
    inherited grants for everyone but its owner.

Administrators may do everything that their key allows. For clients without credentials, see
:mod:`callfs.publishing`.

Commands carry their principal, and ``Access.along`` derives its level from the inodes along a path. Decisions read
those inodes anyway, so grants cost them no query. The index of grants serves only :mod:`callfs.fs.access`.
"""

from collections.abc import Sequence

import msgspec

from callfs import paths
from callfs.errors import PermissionDenied
from callfs.grants import ACCESS_ATTRIBUTE, settings_of
from callfs.model import DIRECTORY_MODE, Inode, InodeType, Level, Principal
from callfs.publishing import PUBLISHED_ATTRIBUTE, publication_of

OTHERS_MAY_READ = 0o004
PRIVATE_FILE_MODE = 0o600

_NONE, _READ, _APPEND, _WRITE, _MANAGE = Level
_OF_WAYPOINT: dict[str, str] = {}
"""The headers that mark a waypoint. They are compared by identity."""


class Access(msgspec.Struct, frozen=True):
    """
    A principal's access to the deepest inode of a path that their user can see.

    A user sees the root, the entries of directories that they can read, and directories with a grant for them.

    :param whole_chain: the existing inodes along the path, root first.
    :param chain: the part of ``whole_chain`` that ends with the deepest visible inode.
    :param by_ownership: the level that the ownership rule gives. An owner's ``MANAGE`` on a directory also depends
        on its entries; see :meth:`may_manage`.
    :param by_grants: the level that the inode's own and inherited grants give.
    :param on_parent: ``by_grants`` of the parent directory.
    """

    principal: Principal
    whole_chain: Sequence[Inode]
    chain: Sequence[Inode]
    by_ownership: Level
    by_grants: Level
    on_parent: Level

    @staticmethod
    def along(principal: Principal, chain: Sequence[Inode]) -> Access:
        """Apply the rules to the existing inodes of a path, root first."""
        if principal.is_admin or principal.is_limited_admin:
            return Access(principal, chain, chain, _MANAGE, _MANAGE, _MANAGE)
        user, is_reachable, others_level, granted = principal.user, not principal.is_restricted, _APPEND, _NONE
        has_grants, is_parent_readable, seen = True, True, (0, False, _NONE, _NONE, _NONE)
        for length, inode in enumerate(chain, 1):
            on_parent = granted
            if not inode.mode & OTHERS_MAY_READ and inode.owner != user:
                is_reachable, granted = False, _NONE
            if inode.headers and (not user or ACCESS_ATTRIBUTE in inode.headers):
                settings = settings_of(inode)
                if not user and PUBLISHED_ATTRIBUTE in inode.headers:
                    publication = publication_of(inode)
                    if publication.blocks.restrict_public_buckets:
                        has_grants, granted = False, _NONE
                    if publication.admits(principal):
                        granted = _READ
                if has_grants:
                    granted = max(granted, settings.level_of(principal))
                if settings.others_may_create is not None:
                    others_level = _APPEND if settings.others_may_create else _READ
            if is_parent_readable or granted:
                seen = (length, is_reachable, others_level, granted, on_parent)
            is_parent_readable = is_reachable or granted > _NONE
        length, is_reachable, others_level, granted, on_parent = seen
        inode = chain[length - 1]
        if not is_reachable:
            by_ownership = _NONE
        elif inode.owner == user:
            by_ownership = _MANAGE
        else:
            by_ownership = others_level if inode.is_directory else _READ
        return Access(principal, chain, chain[:length], by_ownership, granted, on_parent)

    def child(self, entry: Inode) -> Access:
        """Return the access to an entry of the last directory of ``whole_chain``."""
        return Access.along(self.principal, (*self.whole_chain, entry))

    @property
    def inode(self) -> Inode:
        """The deepest visible inode."""
        return self.chain[-1]

    @property
    def level(self) -> Level:
        """The level on the deepest visible inode."""
        return self._capped(max(self.by_ownership, self.by_grants), self.chain[-1].path)

    def level_at(self, path: str) -> Level:
        """Return the level on the inode at a path, which is ``NONE`` if it is missing or hidden."""
        return self.level if self.chain[-1].path == path else _NONE

    def _capped(self, level: Level, path: str) -> Level:
        principal = self.principal
        return min(level, principal.level) if is_in_scope(principal, path) else _NONE

    def may_create(self, path: str) -> bool:
        """Return whether the principal may create ``path`` and its missing parents below this directory."""
        # The key must cover the topmost new entry. It need not cover this directory.
        start = len(paths.subtree_start(self.chain[-1].path))
        topmost = path[:start] + path[start:].partition("/")[0]
        return self._capped(max(self.by_ownership, self.by_grants), topmost) >= _APPEND

    def may_change_new(self, path: str) -> bool:
        """Return whether the principal could change and delete an entry that they created in this directory."""
        owned = msgspec.structs.replace(
            self.inode, path=path, type=InodeType.FILE, mode=DIRECTORY_MODE, owner=self.principal.user, headers=None
        )
        return self.may_create(path) and Access.along(self.principal, (*self.chain, owned)).may_delete()

    def may_delete(self) -> bool:
        """Return whether the principal may remove, move or replace the entry, apart from its descendants."""
        inode = self.chain[-1]
        if inode.path == self.principal.scope and inode.is_directory:
            return False  # like a grant, a key covers a directory's contents but not its name
        return self._capped(max(self.by_ownership, self.on_parent), inode.path) >= _WRITE

    def may_delete_foreign(self) -> bool:
        """Return whether the principal may also delete the entries of other users below this directory."""
        return max(self.by_grants, self.on_parent) >= _WRITE

    def may_change_mode(self) -> bool:
        """Return whether a principal who may change the inode may also change its mode."""
        return owns(self.principal, self.inode.owner) or self.level >= _MANAGE

    def may_manage(self, foreign_entries: int) -> bool:
        """
        Return whether the principal may change this directory's grants and policy.

        Ownership is enough only while all descendants are the owner's. Otherwise the owner could take them over.
        """
        return self.level >= _MANAGE and (self.by_grants >= _MANAGE or not foreign_entries)

    def may_destroy(self, foreign_entries: int) -> bool:
        """Return whether the principal may delete the entry and its descendants beyond recovery."""
        level = max(_NONE if foreign_entries else self.by_ownership, self.by_grants, self.on_parent)
        return self._capped(level, self.chain[-1].path) >= _MANAGE

    def refusal(self, level: Level, path: str, default: str) -> PermissionDenied:
        """
        Return the error for an operation on ``path`` that needs ``level``.

        :param default: the message if only the ownership rule applies.
        """
        principal = self.principal
        if principal.level < level:
            return PermissionDenied(f"this key allows only {principal.level.label}, and {path} needs {level.label}")
        if principal.scope != paths.ROOT and not path.startswith(paths.subtree_start(principal.scope)):
            return PermissionDenied(f"this key is limited to the contents of {principal.scope}")
        if principal.is_restricted or self.by_grants:
            return PermissionDenied(f"no {level.label} permission for {path}; 'callfs access' shows who has it")
        return PermissionDenied(default)


def deepest_managed(principal: Principal, chain: Sequence[Inode]) -> Inode | None:
    """Return the last inode of a chain on which the principal has ``manage``. They control all links into it."""
    for length in range(len(chain), 0, -1):
        if Access.along(principal, chain[:length]).level_at(chain[length - 1].path) >= Level.MANAGE:
            return chain[length - 1]
    return None


def is_in_scope(principal: Principal, path: str) -> bool:
    """Return whether a path is covered by the principal's key. No key covers a hidden path."""
    return not paths.is_hidden(path) if principal.scope == paths.ROOT else paths.is_within(path, principal.scope)


def check_scope(principal: Principal, path: str) -> None:
    """Refuse a path that the principal's key does not cover, whether or not it exists."""
    if not is_in_scope(principal, path):
        raise PermissionDenied(f"this key is limited to {principal.scope}")


def passes_ancestors(principal: Principal, chain: Sequence[Inode]) -> bool:
    """Return whether the ownership rule lets the principal pass all ancestors of the last inode of ``chain``."""
    return all(ancestor.mode & OTHERS_MAY_READ or ancestor.owner == principal.user for ancestor in chain[:-1])


def is_copy_private(chain: Sequence[Inode], path: str, share: bool = False) -> bool:
    """
    Return whether a copy at ``path`` of the last inode of ``chain`` must be private. All front ends use this rule.

    A copy is private if its source is, or if it leaves a private directory that contains the source.

    :param share: whether the user wants the copy to have the readers of its new directory, as after a move. Only
        the source's own mode counts then.
    """
    *ancestors, source = chain
    left = () if share else (each for each in ancestors if not paths.is_within(path, each.path))
    return any(not each.mode & OTHERS_MAY_READ for each in (source, *left))


def as_waypoint(directory: Inode) -> Inode:
    """Return a directory as it is shown to a principal who may only pass through it: without its properties."""
    return msgspec.structs.replace(directory, headers=_OF_WAYPOINT)


def may_read_entry(principal: Principal, entry: Inode) -> bool:
    """Return whether the principal can read an entry that a lookup or listing has returned to them."""
    if entry.mode & OTHERS_MAY_READ or owns(principal, entry.owner):
        return entry.headers is not _OF_WAYPOINT
    return settings_of(entry).level_of(principal) >= _READ


def may_change_owner(principal: Principal) -> bool:
    """Return whether the principal may change an inode's owner. Only administrators may."""
    return principal.is_admin


def owns(principal: Principal, owner: str) -> bool:
    """Return whether the principal counts as the owner of inodes that belong to ``owner``."""
    return principal.user == owner or principal.is_admin or principal.is_limited_admin
