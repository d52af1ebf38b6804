"""The changes to a directory's history policy."""

from __future__ import annotations

from callfs.errors import PermissionDenied
from callfs.metadata.decisions.effects import AddInode, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree.lookup import check_may_manage, new_directory
from callfs.metadata.history.items import HIDDEN_DIRECTORIES, HISTORY_PATH
from callfs.metadata.history.policy import NO_HISTORY, own_history, with_history
from callfs.metadata.storage.commands import SetDirectory
from callfs.model import Inode
from callfs.permissions import Access


def with_changed_history(command: SetDirectory, access: Access, facts: Facts) -> tuple[Inode, list[Effect]]:
    """Check the permission to change a directory's policy, and return the directory and further effects."""
    directory, old = access.inode, own_history(access.inode)
    check_may_manage(access, facts, "policy")
    if command.history == NO_HISTORY and not command.unset_history:
        return directory, []
    if not command.principal.is_admin and (command.history.firm or old.firm_keep(command.at)):
        raise PermissionDenied("only administrators may set firm retention, or change the policy beside it")
    new = old.changed(directory.path, command.history, command.unset_history, command.at)
    return with_history(directory, new), hidden_directory_effects(facts, command.at) if new.keep else []


def hidden_directory_effects(facts: Facts, at: int) -> list[Effect]:
    """Return the effects that create the hidden directories, unless they exist."""
    root, *found = facts.chain(HISTORY_PATH)
    directories = {} if found else HIDDEN_DIRECTORIES
    return [
        AddInode(new_directory(path, inode_id, root.id, root.owner, at)) for path, inode_id in directories.items()
    ]
