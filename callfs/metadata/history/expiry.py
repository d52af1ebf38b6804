"""
The policy by which the files in a directory expire. The nearest ancestor that sets one decides.

A file's period starts at the latest of these events, all by the server's clock:

- the file was written, moved, restored, or got other attributes
- one of its ancestors was moved or restored
- the policy was set or resumed, or began to reach the file in another way
- the store was imported, as from a backup

Writes store nothing for this. :mod:`callfs.jobs.expiring_files` finds the files that are due.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

import msgspec

from callfs.account_rules import HOMES
from callfs.metadata.history.policy import SECOND
from callfs.metadata.records import RecordKind
from callfs.metadata.storage.walks import Walk
from callfs.metadata.system_attributes import EXPIRY, with_attribute
from callfs.model import Inode, Level, Principal
from callfs.permissions import Access
from callfs.sharing import is_private

NOT_STARTED = 0
EXPIRING = RecordKind("job/expiring", int)
"""
The index of the directories that set a policy, by ID. No period below one starts before the value.

An import stores :data:`NOT_STARTED`, which the job replaces when the store is first used. The job stores it too,
while a policy has stopped.
"""
EXPIRY_WALKS = RecordKind("job/expiry-walk", Walk)
"""The directories whose files the job has yet to queue, by ID."""


class ExpiryPolicy(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The policy that a directory sets.

    :param after: the period in seconds, or 0 if files never expire.
    :param since: when it was set.
    :param user: who set it. Files are deleted with this user's current permissions.
    :param account_id: distinguishes a stored user from a later one with the same name.
    """

    after: int
    since: int
    user: str
    account_id: str | None = None


class Expiring(NamedTuple):
    """
    A policy in effect.

    :param chain: the directory that sets it and its ancestors, root first.
    """

    policy: ExpiryPolicy
    chain: Sequence[Inode]

    @property
    def directory(self) -> Inode:
        """The directory that sets the policy."""
        return self.chain[-1]

    @property
    def period(self) -> int:
        """The period in microseconds."""
        return self.policy.after * SECOND

    def is_managed_by(self, principal: Principal) -> bool:
        """Return whether a principal has ``manage`` on the directory, without which the policy stops."""
        return Access.along(principal, self.chain).level_at(self.directory.path) >= Level.MANAGE

    def reaches(self, chain: Sequence[Inode]) -> bool:
        """Return whether the end of a chain is neither another user's private entry nor below one."""
        below = chain[len(self.chain) :]
        return not any(is_private(each.mode) and each.owner != self.policy.user for each in below)


_decode = lru_cache(maxsize=256)(msgspec.json.Decoder(ExpiryPolicy).decode)


def own_expiry(directory: Inode) -> ExpiryPolicy | None:
    """Return the policy that a directory sets itself."""
    text = directory.headers.get(EXPIRY) if directory.headers else None
    return None if text is None else _decode(text)


def with_expiry(directory: Inode, policy: ExpiryPolicy | None) -> Inode:
    """Return the directory with its own policy replaced."""
    return with_attribute(directory, EXPIRY, None if policy is None else msgspec.json.encode(policy).decode())


def nearest_expiry(chain: Sequence[Inode]) -> Expiring | None:
    """Return the last policy along a chain of inodes, root first, even if it turns expiry off."""
    for length in range(len(chain), 0, -1):
        # A directory can bring its policy to /home in a restore.
        if (policy := own_expiry(chain[length - 1])) is not None and chain[length - 1].path != HOMES:
            return Expiring(policy, chain[:length])
    return None


def expiry_along(chain: Sequence[Inode]) -> Expiring | None:
    """Return the policy by which files expire at the end of a chain of inodes, root first, if any."""
    found = nearest_expiry(chain)
    return found if found is not None and found.policy.after else None
