"""
The storage of write locks.

Each lock is stored twice, by path and by user. A locked inode also has the system attribute ``:locked``, so that a
write reads records only if an inode on its path is locked. Expired locks stay until the janitor deletes them.
"""

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from callfs import paths
from callfs.metadata.commands import WriteLock
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import SEPARATOR, RecordKind, SetRecord, Stored, key_part, truncated
from callfs.metadata.system_attributes import LOCKED
from callfs.model import Inode

LOCKS_BY_PATH = RecordKind("lock", WriteLock)
"""Named ``<path>\\x01<token>``."""
_LOCKS_BY_USER = RecordKind("locks-of", WriteLock)
"""Named ``<user>\\x01<token>``. Each value is identical to that in :data:`LOCKS_BY_PATH`."""

TOKEN_PREFIX = "urn:uuid:"  # noqa: S105 (not a secret)
"""The REST API omits this start of every token."""

StoredLock = Stored[WriteLock]


def name_prefixes(chain: Sequence[Inode], at: int, below: bool) -> list[str]:
    """
    Return the prefixes in :data:`LOCKS_BY_PATH` of the locks on the inodes of a chain that may be active at ``at``.

    :param below: also include the descendants of the last inode. If its path is very long, that prefix also matches
        other paths.
    """
    prefixes = [
        key_part(inode.path) + SEPARATOR
        for inode in chain
        if inode.headers and int(inode.headers.get(LOCKED, 0)) > at
    ]
    if below and chain[-1].is_directory:
        prefixes.append(truncated(paths.subtree_start(chain[-1].path)))
    return prefixes


def prefixes_around(path: str, below: bool) -> list[str]:
    """Like :func:`name_prefixes`, but whatever the flags, which an expired lease or one without an entry lacks."""
    prefixes = [key_part(each) + SEPARATOR for each in (*paths.ancestors(path), path)]
    return [*prefixes, truncated(paths.subtree_start(path))] if below else prefixes


def leases_around(facts: Facts, path: str, below: bool) -> list[StoredLock]:
    """Return the leases that :func:`prefixes_around` selects, including expired ones."""
    return [lock for lock in _scan(facts, prefixes_around(path, below)) if lock.value.is_lease]


def active_locks(facts: Facts, chain: Sequence[Inode], at: int, below: bool = False) -> list[StoredLock]:
    """Return the unexpired locks that :func:`name_prefixes` selects."""
    return [lock for lock in _scan(facts, name_prefixes(chain, at, below)) if lock.value.ends_at > at]


def locks_within(facts: Facts, inode: Inode) -> list[StoredLock]:
    """Return the locks on an inode and its descendants, including expired ones."""
    found = _scan(facts, name_prefixes((inode,), 0, below=True))
    return [lock for lock in found if paths.is_within(lock.value.path, inode.path)]


def locks_of_user(facts: Facts, user: str) -> list[StoredLock]:
    """Return a user's locks, including expired ones."""
    return _LOCKS_BY_USER.scan(facts, key_part(user) + SEPARATOR)


def lock_of_user(facts: Facts, user: str, token: str) -> StoredLock | None:
    """Return a user's lock with this token, even if it has expired."""
    return _LOCKS_BY_USER.get(facts, key_part(user) + SEPARATOR + token)


async def read_locks_of_user(store: IMetadataStore, user: str) -> list[StoredLock]:
    """Like :func:`locks_of_user`, but query a store."""
    return await _LOCKS_BY_USER.read_page(store, key_part(user) + SEPARATOR)


def _scan(facts: Facts, prefixes: Iterable[str]) -> Iterable[StoredLock]:
    # The ranges can overlap, for example those of the root and of its descendants.
    return {lock.key: lock for prefix in prefixes for lock in LOCKS_BY_PATH.scan(facts, prefix)}.values()


def create(lock: WriteLock) -> tuple[SetRecord, ...]:
    """Return the effects that store a new lock. The caller must also flag the inode."""
    return (
        LOCKS_BY_PATH.create(key_part(lock.path) + SEPARATOR + lock.token, lock),
        _LOCKS_BY_USER.create(key_part(lock.user) + SEPARATOR + lock.token, lock),
    )


def replace(stored: StoredLock, lock: WriteLock) -> Iterator[SetRecord]:
    """Yield the effects that replace a lock by one with the same path, user and token."""
    for effect in create(lock):
        yield SetRecord(effect.key, stored.data, effect.new)


def delete(locks: Iterable[StoredLock]) -> Iterator[SetRecord]:
    """Yield the effects that delete locks."""
    for stored in locks:
        for effect in create(stored.value):
            yield SetRecord(effect.key, stored.data, None)


def also_flagged(inode: Inode, lock: WriteLock) -> Inode:
    """Return the inode with the ``:locked`` attribute for one more lock."""
    return inode if int((inode.headers or {}).get(LOCKED, 0)) >= lock.ends_at else flagged(inode, (lock,))


def flagged(inode: Inode, locks: Iterable[WriteLock]) -> Inode:
    """Return the inode with the ``:locked`` attribute for exactly these locks."""
    ends_at = max((lock.ends_at for lock in locks), default=0)
    if not ends_at and LOCKED not in (inode.headers or {}):
        return inode
    headers = {name: value for name, value in (inode.headers or {}).items() if name != LOCKED}
    return msgspec.structs.replace(inode, headers=headers | {LOCKED: str(ends_at)} if ends_at else headers or None)
