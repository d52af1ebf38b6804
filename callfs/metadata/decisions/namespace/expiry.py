"""The rules for setting an expiry policy, for moving files under one, and for deleting by one."""

from collections.abc import Sequence

from msgspec.structs import replace

from callfs import paths
from callfs.account_rules import HOMES
from callfs.errors import BadRequest, FileNotFound, PermissionDenied, ResourceLocked
from callfs.metadata import system_attributes as attributes
from callfs.metadata.buckets.times import arrival_of
from callfs.metadata.buckets.versioning import lock_in
from callfs.metadata.commands import SetDirectory
from callfs.metadata.decisions.effects import Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree.lookup import PathLookup, check_manages
from callfs.metadata.decisions.tree.unfinished_copies import COPY_LEASES
from callfs.metadata.decisions.tree.write_locks import check_locks
from callfs.metadata.history.expiry import (
    EXPIRING,
    EXPIRY_WALKS,
    NOT_STARTED,
    Expiring,
    ExpiryPolicy,
    expiry_along,
    own_expiry,
    with_expiry,
)
from callfs.metadata.history.policy import MAX_KEEP
from callfs.metadata.records import DropRecords, key_range
from callfs.metadata.storage.walks import restart
from callfs.model import NO_PRECONDITIONS, Inode, Level
from callfs.permissions import Access
from callfs.sharing import is_private

_NOT_SETTINGS = frozenset(
    {
        attributes.ARRIVED,
        attributes.EDITS,
        attributes.EXPIRY_RESTARTED,
        attributes.IGNORED_MODE,
        attributes.IMPLICIT,
        attributes.IMPORTED,
        attributes.KEPT_SINCE,
        attributes.LAST_MOVE,
        attributes.LIMITED_AT,
        attributes.LINEAGE,
        attributes.LOCKED,
        attributes.READER_PERIODS,
        attributes.RESTORED,
        attributes.SERIES,
    }
)
"""The attributes that only record what has happened to a directory."""


def with_changed_expiry(
    command: SetDirectory, access: Access, directory: Inode, facts: Facts
) -> tuple[Inode, Sequence[Effect]]:
    """Return the result of :func:`changed_expiry`, and further effects."""
    if not command.changes_expiry:
        return directory, ()
    changed = changed_expiry(command, access, directory, facts.foreign_entries(directory.id))
    if changed == directory:
        return directory, ()
    unindexed = unindex_expiry(directory) if own_expiry(changed) is None else ()
    is_expiring = expiry_along((*access.chain[:-1], changed)) is not None
    return changed, (*unindexed, *(restart(EXPIRY_WALKS, directory.id, command.at) if is_expiring else ()))


def changed_expiry(command: SetDirectory, access: Access, directory: Inode, foreign_entries: int) -> Inode:
    """
    Return a directory with the expiry policy that a command asks for, or refuse the command.

    :param directory: the directory with the command's other changes.
    """
    old, user = own_expiry(directory), command.principal.user
    # An owner stops managing a directory when somebody else adds an entry, but must still be able to stop this.
    is_inherited = expiry_along(access.chain[:-1]) is not None
    is_stopped = not is_inherited if command.expire_after is None else command.expire_after == 0
    check_manages(access, 0 if is_stopped and old is not None and old.user == user else foreign_entries, "policy")
    if command.expire_after is None:
        changed = with_expiry(directory, None)
        return _restarted(changed, command.at) if old is not None and is_inherited else changed
    if not 0 <= command.expire_after <= MAX_KEEP:
        raise BadRequest(f"expire_after must be from 0 to {MAX_KEEP} seconds")
    if directory.path in (paths.ROOT, HOMES):
        raise BadRequest(f"{directory.path} can't have an expiry policy; set it on a directory below it")
    new = ExpiryPolicy(command.expire_after, command.at, user, command.account_id)
    if old is not None and replace(old, since=new.since) == new:
        return directory  # a script that repeats the setting must not postpone every expiry
    return with_expiry(directory, new)


def index_expiry(directory: Inode, started_at: int, facts: Facts) -> Sequence[Effect]:
    """Return the effects that add a directory with a policy to the index, unless it is there."""
    return () if EXPIRING.get(facts, directory.id) else EXPIRING.put(directory.id, started_at)


def unindex_expiry(directory: Inode) -> Sequence[Effect]:
    """Return the effects that remove a directory from the index."""
    return (DropRecords(*key_range(EXPIRING.prefix + directory.id)),)


def with_restarted_expiry(old: Inode, new: Inode, ancestors: Sequence[Inode], at: int) -> Inode:
    """Return a changed entry. If it was a private directory, the files that a policy now reaches start a period."""
    is_opened = is_private(old.mode) and (not is_private(new.mode) or new.owner != old.owner)
    return _restarted(new, at) if old.is_directory and is_opened and expiry_along(ancestors) else new


def _restarted(directory: Inode, at: int) -> Inode:
    return attributes.with_attribute(directory, attributes.EXPIRY_RESTARTED, str(at))


def check_may_move_in(
    source: Access, destination: PathLookup, foreign_entries: int, inherits: bool = False
) -> None:
    """
    Refuse to move other users' entries to where they would expire, unless the mover could destroy them anyway.

    :param foreign_entries: the foreign entry count of a moved directory.
    :param inherits: whether it gets the settings of the directory that it replaces.
    """
    inode, is_own = source.inode, source.inode.owner == source.principal.user
    if destination.path == HOMES and own_expiry(inode) is not None and not inherits:
        raise BadRequest(f"{HOMES} can't have an expiry policy; unset that of {inode.path} first")
    if is_own and not foreign_entries:
        return
    before = expiry_along(source.chain)
    after = expiry_along(destination.chain if inherits else (*destination.ancestors, inode))
    if after is None or (before is not None and before.directory.id == after.directory.id):
        return
    if not source.may_destroy(foreign_entries):
        subject = f"something in {inode.path}" if is_own else inode.path
        raise PermissionDenied(
            f"{subject} belongs to another user, and files expire in {after.directory.path}, so moving it there "
            "needs manage; ask a manager, or copy it",
            needs=Level.MANAGE.label,
        )


def due_at(expiring: Expiring, chain: Sequence[Inode], started_at: int) -> int:
    """
    Return when the entry at the end of a chain expires. A directory must also have been left empty.

    :param started_at: the policy's value in :data:`EXPIRING`.
    """
    entry, directories = chain[-1], [each for each in chain if each.is_directory]
    restarts = (int(each.headers.get(attributes.EXPIRY_RESTARTED, 0)) for each in directories if each.headers)
    changed_at = entry.created_at if entry.is_directory else entry.ctime  # expiry itself changes a directory
    return max(changed_at, arrival_of(directories), expiring.policy.since, started_at, *restarts) + expiring.period


def check_expired(access: Access, path: str, reached_at: int, facts: Facts) -> None:
    """
    Check that a policy of the principal has expired the entry at a path.

    :param reached_at: a time that has certainly been reached.
    :raises FileNotFound: no such entry is due.
    :raises PermissionDenied: the principal no longer manages the directory that sets the policy.
    :raises ResourceLocked: something holds the entry.
    """
    chain, principal = access.whole_chain, access.principal
    expiring = expiry_along(chain[:-1]) if chain[-1].path == path else None
    not_due = FileNotFound(f"{path} has not expired")
    if expiring is None or expiring.policy.user != principal.user or not expiring.reaches(chain):
        raise not_due
    started = EXPIRING.get(facts, expiring.directory.id)
    if started is None or started.value == NOT_STARTED or due_at(expiring, chain, started.value) > reached_at:
        raise not_due
    if not expiring.is_managed_by(principal):
        raise PermissionDenied(f"{principal.user} no longer manages {expiring.directory.path}")
    check_locks(facts, chain, path, reached_at, principal, NO_PRECONDITIONS, renames=True)
    lock = lock_in(chain[-1].headers)
    if lock.legal_hold or (lock.period is not None and lock.period.until > reached_at):
        raise ResourceLocked(f"{path} has an object lock")
    if any(COPY_LEASES.get(facts, each.id) for each in chain[len(expiring.chain) :] if each.is_directory):
        raise ResourceLocked(f"{path} is part of a copy that has not finished")


def is_plain_directory(inode: Inode) -> bool:
    """Return whether an inode is a directory that is not private and has no settings, so that it can expire."""
    return inode.is_directory and not is_private(inode.mode) and (inode.headers or {}).keys() <= _NOT_SETTINGS
