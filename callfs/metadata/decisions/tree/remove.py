"""The decision for ``Remove``."""

from __future__ import annotations

from typing import cast

from callfs import paths
from callfs.errors import BadRequest, DirectoryNotEmpty, PermissionDenied
from callfs.metadata.commands import Remove, Removed
from callfs.metadata.decisions.effects import (
    Decision,
    DetachTree,
    Effect,
    RemoveInode,
    RemoveTree,
    Retention,
    TouchDirectory,
)
from callfs.metadata.decisions.facts import Facts, FactsForRules1
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.foreign_entries import ForeignEntries
from callfs.metadata.decisions.tree.lookup import check_may_delete, existing_entry
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.metadata.decisions.tree.write_locks import check_locks, end_locks
from callfs.metadata.feed import ChangeKind
from callfs.model import Inode
from callfs.permissions import Access


def remove(command: Remove, facts: Facts) -> Decision:
    """
    Decide :class:`callfs.metadata.commands.Remove`.

    Preconditions are checked late because they are ignored if the request would fail anyway (RFC 9110, section
    13.2.1).
    """
    if command.path == paths.ROOT:
        raise BadRequest("the root can't be removed")
    access = existing_entry(facts, command.path, command.principal, command.directory_expected)
    check_may_delete(access)
    inode, chain, ancestors = access.inode, access.chain, access.chain[:-1]
    descendants = _check_descendants(command, access, facts)
    check_preconditions(inode, command.preconditions)
    check_locks(facts, chain, command.path, command.at, command.principal, command.preconditions, renames=True)
    entries = ForeignEntries(facts)
    entries.change(ancestors, entries.is_foreign(inode, ancestors[-1]), after=False)
    effects = (
        *_removal_effects(command, inode, descendants, facts),
        TouchDirectory(ancestors[-1].id, command.at),
        *entries.effects(),
        *end_locks(facts, inode),
        *changes.record(facts, ChangeKind.DELETE, command.at, command.principal.user, (inode, ancestors), None),
    )
    return Decision(Removed(descendants + 1), effects)


def _removal_effects(command: Remove, inode: Inode, descendants: int, facts: Facts) -> tuple[Effect, ...]:
    if descendants and facts.rules > 1:
        return (DetachTree(inode),)
    retention = Retention(command.at, command.garbage_not_before_at)
    tree: tuple[Effect, ...] = (RemoveTree(inode.path, retention),) if descendants else ()
    return (*tree, RemoveInode(inode, retention))


def _check_descendants(command: Remove, access: Access, facts: Facts) -> int:
    """
    Check that a directory's descendants may be removed with it.

    :return: the number of descendants. Under rules version 2 they are not counted, and any non-empty tree gives 1.
    """
    inode = access.inode
    if not inode.is_directory or not facts.has_children(inode.id):
        return 0
    if not command.recursive:
        raise DirectoryNotEmpty(f"{command.path} isn't empty")
    if facts.rules > 1:
        count, foreign = 1, facts.foreign_entries(inode.id)
    else:
        tree = cast(FactsForRules1, facts).tree(inode.path, command.principal.user)
        count, foreign = tree.count, tree.foreign
    if foreign and not access.may_delete_foreign():
        raise PermissionDenied(f"something in {command.path} belongs to another user; nothing was removed")
    return count
