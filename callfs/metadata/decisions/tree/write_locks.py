"""
Decisions for WebDAV locks, and their enforcement.

All locks are stored as one value in the root inode's headers. Every decision about a path reads the root anyway, so
a tree without locks pays nothing for them. Exports, imports and snapshots include them automatically. A lock ends
when it expires, judged by the timestamp of the command being decided, or when its path no longer refers to the same
inode.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from callfs import paths
from callfs import permissions as access
from callfs.errors import Conflict, InsufficientStorage, PermissionDenied, PreconditionFailed, ResourceLocked
from callfs.metadata.commands import Locked, LockPath, RefreshLock, Unlocked, UnlockPath, WriteLock
from callfs.metadata.decisions.effects import ChangeInode, Decision
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree.lookup import existing_inode
from callfs.metadata.decisions.tree.properties import set_root_value
from callfs.model import Inode, Preconditions, Principal

MAX_LOCKS = 1000
"""The maximum number of active locks in the whole tree."""
MAX_LOCKS_PER_USER = 100
MAX_LOCK_CHARACTERS_PER_USER = 64 * 1024
"""The maximum total length of the paths and owners of one user's locks. Every request reads them with the root."""
_SECOND = 1_000_000

LOCKS = "locks"
"""The key in the root inode's headers that holds the locks."""


_decoder = msgspec.json.Decoder(tuple[WriteLock, ...])


def locks_in(root: Inode, at: int) -> tuple[WriteLock, ...]:
    """Return the locks that have not expired at ``at``."""
    text = (root.headers or {}).get(LOCKS)
    return () if text is None else tuple(lock for lock in _decoder.decode(text) if lock.ends_at > at)


def lock_path(command: LockPath, facts: Facts) -> Decision:
    """Decide :class:`LockPath`."""
    inode, ancestors = existing_inode(facts, command.path, command.principal)
    if not access.may_write(command.principal, inode):
        raise PermissionDenied(f"{command.path} belongs to another user")
    root = ancestors[0] if ancestors else inode
    locks = locks_in(root, command.at)
    new = WriteLock(
        token=command.token,
        path=inode.path,
        inode_id=inode.id,
        user=command.principal.user,
        ends_at=command.ends_at,
        exclusive=command.exclusive,
        deep=command.deep,
        owner=command.owner,
    )
    for lock in _valid_locks((lock for lock in locks if _overlap(new, lock)), facts):
        if lock.exclusive or new.exclusive:
            raise _locked_error(lock, command.path, command.at)
    own = [len(lock.path) + len(lock.owner) for lock in (*locks, new) if lock.user == new.user]
    if len(locks) >= MAX_LOCKS or len(own) > MAX_LOCKS_PER_USER or sum(own) > MAX_LOCK_CHARACTERS_PER_USER:
        raise InsufficientStorage("there are too many locks; release some, or wait until they expire")
    return Decision(Locked(new, inode), (_store_locks(command.at, root, (*locks, new)),))


def refresh_lock(command: RefreshLock, facts: Facts) -> Decision:
    """Decide :class:`RefreshLock`."""
    inode, ancestors = existing_inode(facts, command.path, command.principal)
    root = ancestors[0] if ancestors else inode
    locks = locks_in(root, command.at)
    for lock in _valid_locks((each for each in locks if each.token in command.tokens), facts):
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


def check_locks(
    facts: Facts,
    ancestors: Sequence[Inode],
    path: str,
    at: int,
    principal: Principal,
    preconditions: Preconditions,
    *,
    renames: bool = False,
) -> None:
    """
    Reject a change that a lock forbids.

    :param ancestors: the existing inodes along the path, root first.
    :param renames: whether the change creates, removes or replaces the entry, which also affects its descendants.
    :raises ResourceLocked: a lock applies and the client did not submit its token.
    """
    if not (locks := locks_in(ancestors[0], at)):
        return
    parent_path = paths.parent(path)
    relevant = [
        lock
        for lock in locks
        if covers(lock, path) or (renames and (lock.path == parent_path or paths.is_within(lock.path, path)))
    ]
    held = {
        lock.path for lock in relevant if lock.token in preconditions.lock_tokens and lock.user == principal.user
    }
    for lock in _valid_locks((lock for lock in relevant if lock.path not in held), facts):
        raise _locked_error(lock, path, at)


def covers(lock: WriteLock, path: str) -> bool:
    """Return whether a lock covers a path."""
    return lock.path == path or (lock.deep and paths.is_within(path, lock.path))


def _overlap(new: WriteLock, lock: WriteLock) -> bool:
    return covers(lock, new.path) or covers(new, lock.path)


def _valid_locks(locks: Iterable[WriteLock], facts: Facts) -> Iterable[WriteLock]:
    """Yield the locks whose inodes are still at the locked paths."""
    for lock in locks:
        current = facts.chain(lock.path)[-1]
        if current.id == lock.inode_id and current.path == lock.path:
            yield lock


def _locked_error(lock: WriteLock, path: str, at: int) -> ResourceLocked:
    seconds = (lock.ends_at - at) / _SECOND
    if lock.path != path and paths.is_within(lock.path, path):
        # The caller may not be allowed to see the entry.
        return ResourceLocked(f"an entry in {path} is locked for {seconds:.0f} more seconds", seconds)
    return ResourceLocked(f"{lock.path} is locked by {lock.user} for {seconds:.0f} more seconds", seconds)


def _store_locks(at: int, root: Inode, locks: Sequence[WriteLock]) -> ChangeInode:
    return set_root_value(root, LOCKS, msgspec.json.encode(locks).decode() if locks else "", at)


def locks_on(inode: Inode, locks: Iterable[WriteLock]) -> list[WriteLock]:
    """Return the locks that cover an inode."""
    return [
        lock
        for lock in locks
        if covers(lock, inode.path) and (lock.path != inode.path or lock.inode_id == inode.id)
    ]
