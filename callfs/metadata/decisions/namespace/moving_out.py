"""The rule that only a manager can take other users' entries out of a share."""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.errors import PermissionDenied
from callfs.metadata.decisions.tree.charges import leaves_reach
from callfs.metadata.history.policy import is_purgeable, rule_of
from callfs.model import Inode, Level
from callfs.permissions import Access


def check_may_move_out(source: Access, destination: Sequence[Inode], foreign_entries: int, at: int) -> None:
    """
    Refuse to move other users' entries to where they could not find them, or where the mover could destroy them.

    :param destination: the existing ancestors of the destination, root first.
    :param foreign_entries: the foreign entry count of a moved directory.
    """
    principal, inode, ancestors = source.principal, source.inode, source.chain[:-1]
    if inode.owner == principal.user and not foreign_entries:
        return
    if ancestors[-1].id == destination[-1].id:
        return
    # The limits of a key do not count, because the user may have another.
    user = replace(principal, level=Level.MANAGE, scope=paths.ROOT)
    manages = Access.along(user, source.chain).may_destroy(foreign_entries)
    gains_manage = not manages and Access.along(user, (*destination, inode)).may_destroy(foreign_entries)
    before, after = rule_of(ancestors, at), rule_of(destination, at)
    loses_history = after.keep < before.keep or (before.overwrites and not after.overwrites)
    loses_history |= is_purgeable(destination) and not is_purgeable(ancestors)
    is_leaving = gains_manage or loses_history or leaves_reach(principal.user, ancestors, destination)
    if is_leaving and not source.may_destroy(foreign_entries):
        subject = f"something in {inode.path}" if inode.owner == principal.user else inode.path
        raise PermissionDenied(
            f"{subject} belongs to another user, so moving it to {destination[-1].path} needs manage; "
            "ask a manager, or copy what you can read and delete the original, which stays in the trash",
            needs=Level.MANAGE.label,
        )
