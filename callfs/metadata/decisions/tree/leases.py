"""
Decisions for leases, which are the write locks of the REST API, and the fence that they put on other commands.

A lease is stored and enforced like any other lock, with three additions:

- A change to any path can name leases in its preconditions. It is refused unless all of them are still held.
- A lease outlasts the changes that name it. If its holder moves or deletes the entry, the lease stays at the path
  and keeps other locks away. An entry that the holder puts at the path becomes the locked one.
- A lock that succeeds an expired lease deletes it. No slow clock or delayed command can then find it valid again.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from callfs.errors import LockLost
from callfs.metadata.commands import ReleaseLease, RenewLease, Unlocked, WriteLock
from callfs.metadata.decisions.effects import AddInode, ChangeInode, Decision, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree import lock_records
from callfs.metadata.decisions.tree.lock_records import StoredLock
from callfs.metadata.decisions.tree.lookup import check_may_write, resolve_path
from callfs.metadata.records import SetRecord
from callfs.model import Inode, Level, Principal
from callfs.permissions import Access


def held_leases(facts: Facts, principal: Principal, tokens: Sequence[str], at: int) -> list[StoredLock]:
    """
    Return the principal's leases with these tokens.

    :raises LockLost: one of them has expired, was released or has never existed.
    """
    held = []
    for token in tokens:
        stored = lock_records.lock_of_user(facts, principal.user, token)
        if stored is None or not stored.value.is_lease or stored.value.ends_at <= at:
            raise _lost(token)
        facts.lock(stored.value.path)  # a successor must wait until this command has committed
        held.append(stored)
    return held


def _lost(token: str) -> LockLost:
    return LockLost(
        f"the lock {token.removeprefix(lock_records.TOKEN_PREFIX)} has expired or was released, so nothing was "
        "changed; another client may have taken over the work"
    )


def decide_fenced(decide: Callable[[Any, Facts], Decision], command: Any, facts: Facts) -> Decision:
    """Decide a command whose preconditions name leases, and keep those leases at their paths."""
    held = held_leases(facts, command.principal, command.preconditions.leases, command.at)
    decision = decide(command, facts)
    effects = decision.effects
    for stored in held:
        effects = tuple(_keeping(stored, effects))
    return Decision(decision.result, effects)


def _keeping(stored: StoredLock, effects: Sequence[Effect]) -> Iterator[Effect]:
    """Yield the effects without those that end a lease, and with the lease on any entry that gets its path."""
    lease = stored.value
    keys = {effect.key for effect in lock_records.create(lease)}
    for effect in effects:
        if isinstance(effect, AddInode | ChangeInode) and effect.inode.path == lease.path:
            lease = replace(lease, inode_id=effect.inode.id)
            yield replace(effect, inode=lock_records.also_flagged(effect.inode, lease))
        elif not (isinstance(effect, SetRecord) and effect.key in keys):
            yield effect
    if lease != stored.value:
        yield from lock_records.replace(stored, lease)


def renew_lease(command: RenewLease, facts: Facts) -> Decision:
    """Decide :class:`RenewLease`."""
    stored, inode = _addressed_lease(command, facts)
    renewed = replace(stored.value, ends_at=command.ends_at, key_id=command.principal.key_id)
    effects: list[Effect] = [*lock_records.replace(stored, renewed)]
    lookup = resolve_path(facts, command.path, command.principal)
    if inode is not None:
        check_may_write(lookup.access)
        effects.append(_flag(facts, inode, stored, command.at, renewed))
    elif not Access.along(command.principal, lookup.ancestors).may_change_new(command.path):
        # The lease still keeps others from locking the path, and from moving or deleting its ancestors.
        raise lookup.access.refusal(Level.WRITE, command.path, f"no permission to write {command.path}")
    return Decision(renewed, tuple(effects))


def release_lease(command: ReleaseLease, facts: Facts) -> Decision:
    """Decide :class:`ReleaseLease`."""
    stored, inode = _addressed_lease(command, facts)
    flags = () if inode is None else (_flag(facts, inode, stored, command.at),)
    return Decision(Unlocked(), (*lock_records.delete([stored]), *flags))


def _addressed_lease(command: RenewLease | ReleaseLease, facts: Facts) -> tuple[StoredLock, Inode | None]:
    """Return the command's lease, and the locked inode unless it has left the path."""
    lookup = resolve_path(facts, command.path, command.principal)
    if command.principal.level < Level.WRITE:
        raise lookup.access.refusal(Level.WRITE, command.path, "")
    (stored,) = held_leases(facts, command.principal, (command.token,), command.at)
    if stored.value.path != command.path:
        raise _lost(command.token)
    is_present = lookup.inode is not None and lookup.inode.id == stored.value.inode_id
    return stored, lookup.inode if is_present else None


def _flag(facts: Facts, inode: Inode, old: StoredLock, at: int, *new: WriteLock) -> ChangeInode:
    """Return the effect that flags an inode for its locks, with ``new`` in place of ``old``."""
    locks = [each.value for each in lock_records.active_locks(facts, (inode,), at)]
    others = [lock for lock in locks if lock.token != old.value.token]
    return ChangeInode(replace(lock_records.flagged(inode, [*others, *new]), generation=inode.generation + 1))
