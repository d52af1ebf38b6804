"""
How much ordinary history a user's quota allows, and the refusal of requests that would exceed that.

A quota affects only content that its user both wrote and deleted or replaced, so that nobody's quota costs another
user history. That content forms two *pools*: the *shared* one is from directories in which others may write too,
and the rest is *private*. Each pool has an allowance of twice the quota. The user's files reduce only that of the
private pool, and never below the quota.

For a write that would exceed an allowance, :mod:`callfs.jobs.purge.quota_purge` purges the history that gives way.
If that does not suffice, the write is refused.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import cast

import msgspec

from callfs.errors import FREEING_HISTORY, QuotaExceeded
from callfs.fs.context import FileContext
from callfs.fs.usage.multipart import count_uploads_once
from callfs.fs.usage.reader import Accuracy
from callfs.fs.usage.records import UserTotals
from callfs.grants import USER, settings_of
from callfs.metadata.history.giving_way import all_gives_way
from callfs.metadata.history.policy import rule_of
from callfs.metadata.quotas import (
    GRACE_PERIOD,
    MAX_LIMIT,
    NO_QUOTA,
    NOTHING,
    Shortfall,
    Totals,
    charged_user,
    is_lower,
    limits_of,
    user_account,
)
from callfs.metadata.records import DropRecords, RecordKind, SetRecord, key_part
from callfs.model import Inode, Level, Principal, Quota
from callfs.permissions import OTHERS_MAY_READ
from callfs.runtime.quantities import amount_text, excess_text
from callfs.storage.context import StorageContext


class Grace(msgspec.Struct, frozen=True):
    """
    The state of a user whose quota was lowered, until they are within twice the quota.

    :param at: when it was lowered. The quota purges nothing for a day from then.
    :param totals: the user's files and history at that time. They raise the allowance.
    """

    at: int
    totals: Totals


class Exempt(msgspec.Struct, frozen=True):
    """
    The parts of a user's ordinary history that do not count if they write to a private or a shared directory.

    :param is_nearly_full: whether the history that does not give way has almost used up an allowance.
    """

    private: Totals = NOTHING
    shared: Totals = NOTHING
    is_nearly_full: bool = False


GRACES = RecordKind("job/quota-grace", Grace)
EXEMPTIONS = RecordKind("job/quota-exempt", Exempt)
"""Both are named by the user. The purge maintains the exemptions of the users whose history exceeds their quota."""


def allowance_exceeded(shortfall: Shortfall) -> QuotaExceeded:
    """Return the error for a write that :func:`check_write` has refused."""
    who = "a manager of the shared directory" if shortfall.is_shared else "you"
    return QuotaExceeded(
        f"the quota of the user {shortfall.user} would be exceeded: it has no more room for the files that they "
        "deleted or overwrote, which are protected until they expire; ask an administrator to raise the quota, or "
        f"{who} can {FREEING_HISTORY}"
    )


def allowance(unit: str, limit: int, charged: Totals, grace: Grace | None) -> int:
    """Return how much a pool may hold: what the user's files leave of twice the quota, but at least the quota."""
    return max(limit, _ceiling(unit, limit, grace) - cast(int, getattr(charged, unit)))


def _ceiling(unit: str, limit: int, grace: Grace | None) -> int:
    return limit + max(limit, 0 if grace is None else cast(int, getattr(grace.totals, unit)))


def is_shared(user: str, chain: Iterable[Inode]) -> bool:
    """Return whether another user may write at the end of a chain of inodes, root first."""
    found = False
    for inode in chain:
        if not inode.mode & OTHERS_MAY_READ and inode.is_directory:
            found = inode.owner != user
        found |= not inode.is_directory and inode.owner != user
        grants = settings_of(inode).grants
        found |= any(level >= Level.WRITE and subject != USER + user for subject, level in grants.items())
    return found


async def read_grace(context: StorageContext, user: str) -> Grace | None:
    """Return a user's grace, if they have one."""
    stored = await GRACES.read(context.metadata, key_part(user))
    return None if stored is None else stored.value


def is_new(context: StorageContext, grace: Grace | None) -> bool:
    """Return whether a grace is in its first day."""
    return grace is not None and context.earliest() < grace.at + GRACE_PERIOD


async def grace_writes(
    context: FileContext, user: str, old: Quota | None, new: Quota | None
) -> Sequence[SetRecord | DropRecords]:
    """Return the writes that start a grace if a user's quota is being lowered."""
    if not is_lower(new or NO_QUOTA, old or NO_QUOTA):
        return ()
    account = user_account(user)
    reading = await context.usage.read(context.metadata, context.clock, context.now(), [account])
    if reading.accuracy is Accuracy.CURRENT and reading.users[account].total == NOTHING:
        return ()
    # Incomplete totals must not lower the allowance. After the first day, the grace follows the real ones.
    total = reading.users[account].total if reading.accuracy is Accuracy.CURRENT else Totals(MAX_LIMIT, MAX_LIMIT)
    return GRACES.put(key_part(user), Grace(context.now(), total))


async def check_write(
    context: FileContext,
    principal: Principal,
    totals: UserTotals,
    path: str,
    size: int,
    max_size: int,
    is_part: bool = False,
) -> int | Shortfall:
    """
    Return the largest size of a write that needs no purge of history, or what ``size`` itself lacks.

    :param totals: the principal's current totals.
    :param path: the path of the file, or an empty string if it is not known yet.
    :param max_size: the largest size to consider, at least ``size``.
    :param is_part: whether the content is a part of an upload, which neither adds nor replaces a file yet.
    """
    limits, user, files = limits_of(principal.quota or NO_QUOTA), principal.user, 0 if is_part else 1

    def is_within_twice_the_quota(candidate: int) -> bool:
        total = totals.total + Totals(files, candidate)
        return all(getattr(total, unit) <= 2 * limit for unit, limit in limits.items())

    if is_within_twice_the_quota(max_size):
        return max_size
    chain = await context.metadata.get_chain(path) if path else ()
    kept, ordinary = totals.charged, totals.ordinary
    old = chain[-1] if not is_part and chain and chain[-1].path == path else None
    if old is not None and not old.is_directory and charged_user(old) == user:
        rule = rule_of(chain, context.now())
        kept += NOTHING if rule.is_firm else -Totals(1, old.size)
        ordinary += Totals(1, old.size) if rule.overwrites and not rule.is_firm else NOTHING
    stored = await EXEMPTIONS.read(context.metadata, key_part(user))
    exempt, in_share = Exempt() if stored is None else stored.value, is_shared(user, chain)
    pool, grace = ordinary + -(exempt.shared if in_share else exempt.private), await read_grace(context, user)
    directories = [each for each in chain if each.is_directory]
    if is_new(context, grace) and (principal.is_application or all_gives_way(directories, context.earliest())):
        return max_size  # such history must not cause a refusal, and the quota may not purge it yet

    def shortfall(candidate: int) -> Shortfall | None:
        charged = kept + Totals(files, candidate)
        for unit, limit in limits.items():
            grows = getattr(charged + ordinary, unit) > getattr(totals.total, unit)
            excess = getattr(pool, unit) - allowance(unit, limit, NOTHING if in_share else charged, grace)
            if grows and excess > 0 and not is_within_twice_the_quota(candidate):
                return Shortfall(user, in_share, unit, excess)
        return None

    if (missing := shortfall(size)) is not None:
        return missing
    # The limit comes from the verdict itself, so that they cannot differ. A refusal holds for all larger sizes.
    return size + bisect_left(range(size + 1, max_size + 1), True, key=lambda each: shortfall(each) is not None)


async def check_restore(context: FileContext, principal: Principal, entry: Inode) -> None:
    """
    Refuse to restore an entry of the ordinary history if that takes the principal beyond twice their quota.

    A restore may exceed the quota itself, because a rollback returns the originals next to the damaged files.
    """
    # Another user's tree may hold nothing of the principal's, and its files are not counted by user.
    if principal.quota is None or (entry.owner if entry.is_directory else charged_user(entry)) != principal.user:
        return
    account = user_account(principal.user)
    reading = await context.usage.read(context.metadata, context.clock, context.now(), [account, entry.id])
    if principal.quota.files is not None:
        reading = await count_uploads_once(context.metadata, context.usage.uploads, reading)
    totals, grace = reading.users[account], await read_grace(context, principal.user)
    size = reading.totals[entry.id] if entry.is_directory else Totals(1, entry.size)
    for unit, limit in limits_of(principal.quota).items() if reading.accuracy is Accuracy.CURRENT else ():
        # The users of a tree's files are unknown, but the principal's part is in their history.
        used, growth = getattr(totals.charged, unit), min(getattr(size, unit), getattr(totals.ordinary, unit))
        if growth and used + growth > _ceiling(unit, limit, grace):
            raise QuotaExceeded(
                f"the quota of the user {principal.user} would be exceeded more than twice: with "
                f"{amount_text(used, limit, unit)} in use, restoring {amount_text(growth, limit, unit)} goes "
                f"{excess_text(used + growth, limit, unit)}; delete files, or ask an administrator to raise it"
            )
