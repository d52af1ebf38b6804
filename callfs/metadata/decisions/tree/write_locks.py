"""
Decisions for write locks, and their enforcement.

A lock ends when it expires, judged by the timestamp of the command being decided, or when its inode or an ancestor
is moved or removed. :mod:`callfs.metadata.decisions.tree.leases` has the exceptions for the locks of the REST API.
"""

from collections.abc import Iterable, Sequence
from operator import attrgetter

import msgspec

from callfs import paths
from callfs.errors import Conflict, InsufficientStorage, PermissionDenied, PreconditionFailed, ResourceLocked
from callfs.metadata.commands import Locked, LockPath, RefreshLock, Unlocked, UnlockPath, WriteLock
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree import lock_records
from callfs.metadata.decisions.tree.deliveries import MAX_EMPTY_TIME, continues_delivery
from callfs.metadata.decisions.tree.leases import held_leases
from callfs.metadata.decisions.tree.lock_records import StoredLock, active_locks
from callfs.metadata.decisions.tree.lookup import check_may_write, existing_entry
from callfs.model import Inode, Level, Preconditions, Principal
from callfs.permissions import Access, check_scope, owns

MAX_LOCKS_PER_USER = 100
MAX_LOCK_CHARACTERS_PER_USER = 64 * 1024
"""The maximum total length of the paths and owners of one user's locks."""
_SECOND = 1_000_000
_HEADERS = attrgetter("headers")


def lock_path(command: LockPath, facts: Facts) -> Decision:
    """Decide :class:`LockPath`. The user's expired locks are deleted, so that they cannot accumulate."""
    within = command.within or ()
    held_leases(facts, command.principal, within, command.at)
    new, chain = requested_lock(command, facts)
    nearby = [stored.value for stored in active_locks(facts, chain, command.at, below=new.deep)]
    leases = [each for each in lock_records.leases_around(facts, new.path, new.deep) if overlap(new, each.value)]
    for lock in (*nearby, *(stored.value for stored in leases if stored.value.ends_at > command.at)):
        if overlap(new, lock) and (lock.exclusive or new.exclusive) and not is_among(lock, new.user, within):
            raise locked_error(lock, command.path, command.at)
    own = lock_records.locks_of_user(facts, new.user)
    if new.is_lease and any(stored.value.token == new.token for stored in own):
        raise Conflict("a lock with this ID exists; choose a new random ID for every request")
    check_limits([new, *(stored.value for stored in own if stored.value.ends_at > command.at)])
    succeeded = [stored for stored in leases if stored.value.user != new.user]
    expired = lock_records.delete(stored for stored in (*own, *succeeded) if stored.value.ends_at <= command.at)
    flag = _flag(chain, new.path, [*nearby, new])
    return Decision(Locked(new, flag.inode), (*expired, *lock_records.create(new), flag))


def requested_lock(command: LockPath, facts: Facts) -> tuple[WriteLock, Sequence[Inode]]:
    """Check the permission to lock, and return the new lock and the inodes along its path."""
    access = existing_entry(facts, command.path, command.principal)
    delivered_by = None
    if isinstance(command.delivery, str) and continues_delivery(access, Preconditions(delivery=command.delivery)):
        delivered_by = command.principal.key_id or ""
    else:
        check_may_write(access)
    inode = access.inode
    new = WriteLock(
        token=command.token,
        path=inode.path,
        inode_id=inode.id,
        user=command.principal.user,
        ends_at=command.ends_at,
        exclusive=command.exclusive,
        deep=command.deep,
        owner=command.owner,
        delivered_by=delivered_by,
        key_id=command.principal.key_id,
        is_lease=command.within is not msgspec.UNSET,
    )
    return new, access.chain


def check_limits(own: Sequence[WriteLock]) -> None:
    """Reject a new lock if one user's locks, including the new one, exceed the limits."""
    characters = sum(len(lock.path) + len(lock.owner) for lock in own)
    if len(own) > MAX_LOCKS_PER_USER or characters > MAX_LOCK_CHARACTERS_PER_USER:
        raise InsufficientStorage(
            "there are too many locks; release some, or wait until they expire", too_many_locks=True
        )


def is_too_many_locks(error: InsufficientStorage) -> bool:
    """Return whether an error comes from :func:`check_limits` instead of a full store."""
    return "too_many_locks" in error.details


def refresh_lock(command: RefreshLock, facts: Facts) -> Decision:
    """Decide :class:`RefreshLock`."""
    chain, locks = _locks_along(command, facts)
    for stored in locks:
        lock = stored.value
        if lock.token in command.tokens and lock.user == command.principal.user and covers(lock, command.path):
            _check_may_refresh(command, lock, chain[: paths.depth(lock.path) + 1])
            refreshed = msgspec.structs.replace(lock, ends_at=command.ends_at, key_id=command.principal.key_id)
            flag = _flag(chain, lock.path, [refreshed, *(each.value for each in locks if each is not stored)])
            return Decision(Locked(refreshed, chain[-1]), (*lock_records.replace(stored, refreshed), flag))
    raise PreconditionFailed("you no longer hold such a lock on this path")


def _check_may_refresh(command: RefreshLock, lock: WriteLock, chain: Sequence[Inode]) -> None:
    """Require ``write``, unless the lock's own key has yet to deliver the content and still may."""
    principal, file = command.principal, chain[-1]
    is_reserved = file.size == 0 and command.at < file.created_at + MAX_EMPTY_TIME
    is_delivering = is_reserved and _is_delivered_by(lock, principal)
    if not (is_delivering and Access.along(principal, chain[:-1]).may_create(lock.path)):
        check_may_write(Access.along(principal, chain))


def _is_delivered_by(lock: WriteLock, principal: Principal) -> bool:
    return (lock.user, lock.delivered_by) == (principal.user, principal.key_id or "")


def unlock_path(command: UnlockPath, facts: Facts) -> Decision:
    """Decide :class:`UnlockPath`."""
    chain, locks = _locks_along(command, facts)
    for stored in locks:
        if stored.value.token == command.token and covers(stored.value, command.path):
            if not owns(command.principal, stored.value.user):
                raise PermissionDenied("the lock belongs to another user")
            check_scope(command.principal, stored.value.path)
            flag = _flag(chain, stored.value.path, [each.value for each in locks if each is not stored])
            return Decision(Unlocked(), (*lock_records.delete([stored]), flag))
    raise Conflict("no such lock exists on this path")


def _locks_along(command: RefreshLock | UnlockPath, facts: Facts) -> tuple[Sequence[Inode], list[StoredLock]]:
    access = existing_entry(facts, command.path, command.principal)
    locks = active_locks(facts, access.chain, command.at)
    if command.principal.level < Level.WRITE:
        tokens = command.tokens if isinstance(command, RefreshLock) else (command.token,)
        if not any(
            each.value.token in tokens and _is_delivered_by(each.value, command.principal) for each in locks
        ):
            raise access.refusal(Level.WRITE, command.path, "")
    return access.chain, locks


def _flag(chain: Sequence[Inode], path: str, locks: Iterable[WriteLock]) -> ChangeInode:
    """Return the effect that flags the inode at ``path`` for its locks. Its timestamps do not change."""
    inode = lock_records.flagged(chain[paths.depth(path)], (lock for lock in locks if lock.path == path))
    return ChangeInode(msgspec.structs.replace(inode, generation=inode.generation + 1))


def check_locks(
    facts: Facts,
    chain: Sequence[Inode],
    path: str,
    at: int,
    principal: Principal,
    preconditions: Preconditions,
    *,
    renames: bool = False,
) -> None:
    """
    Reject a change that a lock forbids.

    :param chain: the existing inodes along ``path``, root first.
    :param renames: whether the change creates, removes or replaces the entry, which also affects its descendants.
    :raises ResourceLocked: a lock applies and the client did not submit its token.
    """
    below = renames and chain[-1].path == path
    if not (below or any(map(_HEADERS, chain))):
        return
    locks = [stored.value for stored in active_locks(facts, chain, at, below)]
    parent_path = paths.parent(path)
    relevant = [
        lock
        for lock in locks
        if covers(lock, path) or (renames and (lock.path == parent_path or paths.is_within(lock.path, path)))
    ]
    tokens = (*preconditions.lock_tokens, *preconditions.leases)
    held = {lock.path for lock in relevant if is_among(lock, principal.user, tokens)}
    for lock in relevant:
        if lock.path not in held:
            raise locked_error(lock, path, at)


def end_locks(facts: Facts, inode: Inode) -> Iterable[Effect]:
    """Return the effects that end the locks on an inode and its descendants, because it is moved or removed."""
    return lock_records.delete(lock_records.locks_within(facts, inode))


def is_among(lock: WriteLock, user: str, tokens: Sequence[str]) -> bool:
    """Return whether a user has named a lock. Clients can choose their tokens, so two users can have the same."""
    return lock.user == user and lock.token in tokens


def covers(lock: WriteLock, path: str) -> bool:
    """Return whether a lock covers a path."""
    return lock.path == path or (lock.deep and paths.is_within(path, lock.path))


def overlap(new: WriteLock, lock: WriteLock) -> bool:
    """Return whether two locks cover a common path."""
    return covers(lock, new.path) or covers(new, lock.path)


def locked_error(lock: WriteLock, path: str, at: int) -> ResourceLocked:
    """Return the error for a change to ``path`` that a lock forbids."""
    seconds = (lock.ends_at - at) / _SECOND
    if lock.path != path and paths.is_within(lock.path, path):
        # The caller may not be allowed to see the entry.
        return ResourceLocked(f"an entry in {path} is locked for {seconds:.0f} more seconds", seconds)
    return ResourceLocked(f"{lock.path} is locked by {lock.user} for {seconds:.0f} more seconds", seconds)


def locks_on(inode: Inode, locks: Iterable[WriteLock]) -> list[WriteLock]:
    """Return the locks that cover an inode."""
    return [
        lock
        for lock in locks
        if covers(lock, inode.path) and (lock.path != inode.path or lock.inode_id == inode.id)
    ]
