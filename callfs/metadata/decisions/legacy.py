"""
Decisions for WebDAV locks and copy markers before rules version 3, which kept both in the root inode.

Raft nodes replay old log entries, so the behavior of these functions must never change.
"""

from collections.abc import Sequence

import msgspec

from callfs import paths
from callfs import permissions as access
from callfs.errors import Conflict, PermissionDenied, PreconditionFailed
from callfs.metadata.commands import Locked, LockPath, NoteCopy, RefreshLock, Unlocked, UnlockPath, WriteLock
from callfs.metadata.decisions.effects import ChangeInode, Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.root_values import COPIES, LOCKS, copies_in, locks_in, set_root_value, valid_locks
from callfs.metadata.decisions.tree.lookup import existing_inode
from callfs.metadata.decisions.tree.write_locks import check_limits, covers, locked_error, overlap, requested_lock
from callfs.model import Inode

_MAX_LOCKS = 1000


def lock_path(command: LockPath, facts: Facts) -> Decision:
    """Decide :class:`LockPath`."""
    new, chain = requested_lock(command, facts)
    root, inode = chain[0], chain[-1]
    locks = locks_in(root, command.at)
    for lock in valid_locks((lock for lock in locks if overlap(new, lock)), facts):
        if lock.exclusive or new.exclusive:
            raise locked_error(lock, command.path, command.at)
    check_limits([lock for lock in (*locks, new) if lock.user == new.user], len(locks) >= _MAX_LOCKS)
    return Decision(Locked(new, inode), (_store_locks(command.at, root, (*locks, new)),))


def refresh_lock(command: RefreshLock, facts: Facts) -> Decision:
    """Decide :class:`RefreshLock`."""
    inode, ancestors = existing_inode(facts, command.path, command.principal)
    root = ancestors[0] if ancestors else inode
    locks = locks_in(root, command.at)
    for lock in valid_locks((each for each in locks if each.token in command.tokens), facts):
        if lock.user == command.principal.user and covers(lock, command.path):
            refreshed = msgspec.structs.replace(lock, ends_at=command.ends_at)
            others = (each for each in locks if each is not lock)
            return Decision(Locked(refreshed, inode), (_store_locks(command.at, root, (*others, refreshed)),))
    raise PreconditionFailed("you no longer hold such a lock on this path")


def unlock_path(command: UnlockPath, facts: Facts) -> Decision:
    """Decide :class:`UnlockPath`."""
    inode, ancestors = existing_inode(facts, command.path, command.principal)
    root = ancestors[0] if ancestors else inode
    locks = locks_in(root, command.at)
    lock = next((each for each in locks if each.token == command.token and covers(each, command.path)), None)
    if lock is None:
        raise Conflict("no such lock exists on this path")
    if not access.owns(command.principal, lock.user):
        raise PermissionDenied("the lock belongs to another user")
    return Decision(Unlocked(), (_store_locks(command.at, root, [each for each in locks if each is not lock]),))


def _store_locks(at: int, root: Inode, locks: Sequence[WriteLock]) -> ChangeInode:
    return set_root_value(root, LOCKS, msgspec.json.encode(locks).decode() if locks else "", at)


def note_copy(command: NoteCopy, facts: Facts) -> Decision:
    """Decide :class:`NoteCopy`."""
    root = facts.chain(paths.ROOT)[0]
    recorded = {**copies_in(root), command.inode_id: command.ends_at}
    remaining = {inode_id: ends_at for inode_id, ends_at in recorded.items() if ends_at}
    text = msgspec.json.encode(remaining).decode() if remaining else ""
    return Decision(None, (set_root_value(root, COPIES, text, command.at),))
