"""The decision for ``Remove``."""

from callfs import paths
from callfs.errors import BadRequest, DirectoryNotEmpty, PermissionDenied
from callfs.metadata.buckets.versioning import outlives_replacement, versioning_of
from callfs.metadata.commands import Remove, Removed
from callfs.metadata.decisions.effects import (
    Decision,
    DetachTree,
    Effect,
    RemoveInode,
    Retention,
    TouchDirectory,
)
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.history.losses import trace_removal
from callfs.metadata.decisions.history.protection import (
    check_guards_no_versions,
    check_not_protected,
    check_not_versioned,
    check_protection_may_end,
)
from callfs.metadata.decisions.history.retention import retain_entry
from callfs.metadata.decisions.history.versions import new_marker
from callfs.metadata.decisions.namespace.saves import delete_for_save
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.deliveries import continues_delivery
from callfs.metadata.decisions.tree.foreign_entries import ForeignEntries
from callfs.metadata.decisions.tree.lookup import check_may_delete, existing_entry
from callfs.metadata.decisions.tree.preconditions import check_preconditions, check_readable
from callfs.metadata.decisions.tree.replaced import replaced_retention
from callfs.metadata.decisions.tree.write_locks import check_locks, end_locks
from callfs.metadata.feed import ChangeKind
from callfs.metadata.history.authors import actor_of, as_discarded
from callfs.metadata.history.items import Kind
from callfs.metadata.history.policy import firm_keep
from callfs.model import Inode, Level
from callfs.permissions import Access


def remove(command: Remove, facts: Facts, deletes_version: bool = False) -> Decision:
    """
    Decide :class:`callfs.metadata.commands.Remove`.

    Preconditions are checked late because they are ignored if the request would fail anyway (RFC 9110, section
    13.2.1).

    :param deletes_version: whether a file in a versioned bucket ends, instead of being hidden by a marker.
    """
    if command.path == paths.ROOT:
        raise BadRequest("the root can't be removed")
    access = existing_entry(facts, command.path, command.principal, command.directory_expected)
    if not continues_delivery(access, command.preconditions):
        check_may_delete(access)
    inode, chain, ancestors = access.inode, access.chain, access.chain[:-1]
    if inode.is_directory and command.principal.token is not None:  # its grants and policy would end with it
        raise PermissionDenied(f"a token can delete only files, and {command.path} is a directory")
    descendants = _check_descendants(command, access, facts)
    is_retainable = _check_history(command, access, descendants, facts)
    check_readable(access, command.preconditions)
    check_preconditions(inode, command.preconditions, ancestors)
    check_locks(facts, chain, command.path, command.at, command.principal, command.preconditions, renames=True)
    entries = ForeignEntries(facts)
    entries.change(ancestors, entries.is_foreign(inode, ancestors[-1]), after=False)
    at, actor = command.at, actor_of(command.principal)
    saving: list[Effect] = []
    if command.is_save is True and not inode.is_directory:
        inode, saving = delete_for_save(facts, at, access, entries)
        chain = (*ancestors, inode)
    if command.principal.is_undoing:
        chain = (*ancestors, as_discarded(inode))
    is_marked = versioning_of(chain) is not None and not inode.is_directory and not deletes_version
    kind = Kind.VERSION if is_marked and outlives_replacement(chain, inode) else Kind.DELETED
    item, effects = retain_entry(facts, at, actor, chain, kind) if is_retainable else (None, [])
    marker, marking = new_marker(facts, at, command.principal, chain, inode.path) if is_marked else (None, ())
    if item is None:
        effects += _removal_effects(command, inode, descendants, facts)
        effects += changes.record(facts, ChangeKind.DELETE, at, actor.user, (inode, ancestors), None)
        effects += trace_removal(facts, at, actor, chain) if command.permanent is True else ()
    effects += (TouchDirectory(ancestors[-1].id, at), *entries.effects(), *end_locks(facts, inode))
    return Decision(Removed(descendants + 1, item, marker.id if marker else None), (*saving, *effects, *marking))


def _check_history(command: Remove, access: Access, descendants: int, facts: Facts) -> bool:
    """Check a removal against the rules of the history, and return whether the entry may be retained."""
    inode, is_versioned = access.inode, versioning_of(access.chain) is not None
    if descendants:
        check_not_versioned(access.chain, "only files and empty directories can be deleted in it")
    elif inode.is_directory:
        check_guards_no_versions(facts, access.chain)
    elif command.permanent is True:
        check_not_versioned(access.chain, "a file can be destroyed only by deleting its versions through S3")
    if paths.depth(inode.path) == 1 and firm_keep(access.chain, command.at):
        check_protection_may_end(facts, inode)
        return False
    if paths.depth(inode.path) == 1 and is_versioned:
        return False  # its setting must not return at another path
    if command.permanent is True:
        if not access.may_destroy(facts.foreign_entries(inode.id) if descendants else 0):
            raise access.refusal(Level.MANAGE, inode.path, f"deleting {inode.path} permanently needs manage")
        check_not_protected(access.chain, command.at, "deleted permanently")
        return False
    is_empty_scratch = command.is_scratch is True and not descendants and not inode.size
    return not is_empty_scratch or outlives_replacement(access.chain, inode)


def _removal_effects(command: Remove, inode: Inode, descendants: int, facts: Facts) -> tuple[Effect, ...]:
    if descendants:
        return (DetachTree(inode),)
    retention = Retention(command.at, command.garbage_not_before_at)
    if command.is_save is True and not inode.is_directory:  # the new version may arrive before or after this
        retention = replaced_retention(facts, command.at, command.garbage_not_before_at)
    return (RemoveInode(inode, retention),)


def _check_descendants(command: Remove, access: Access, facts: Facts) -> int:
    """
    Check that a directory's descendants may be removed with it.

    :return: 1 if there are any, because they are not counted, and otherwise 0.
    """
    inode = access.inode
    if not inode.is_directory or not facts.has_children(inode.id):
        return 0
    if not command.recursive:
        raise DirectoryNotEmpty(f"{command.path} isn't empty")
    if facts.foreign_entries(inode.id) and not access.may_delete_foreign():
        raise PermissionDenied(f"something in {command.path} belongs to another user; nothing was removed")
    return 1
