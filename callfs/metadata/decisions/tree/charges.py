"""
Charges content to the user who moves it out of its writers' reach, as a copy would be.

Otherwise the writers would pay for files that they can neither find nor delete. A file is charged by the move
itself. A tree gets a record, from which :mod:`callfs.jobs.charges` charges its files afterward.
"""

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from callfs.grants import USER, settings_of
from callfs.metadata.commands import ChargeFiles, Move, Purged
from callfs.metadata.decisions.effects import ChangeInode, Decision, Effect
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree import changes
from callfs.metadata.decisions.tree.quotas import Demand, check_demands, require_usage
from callfs.metadata.feed import ChangeKind
from callfs.metadata.quotas import NOTHING, Totals, charged_to, charged_user, user_account
from callfs.metadata.records import RecordKind
from callfs.model import Inode
from callfs.permissions import OTHERS_MAY_READ


class Takeover(msgspec.Struct, frozen=True):
    """A tree whose files are yet to be charged to ``user``, unless they have changed since the move at ``at``."""

    user: str
    at: int


TAKEOVERS = RecordKind("takeover", Takeover)
"""They are named by the ID of the tree's top."""
_MAX_PENDING = 100


def charge_mover(
    command: Move, inode: Inode, source: Sequence[Inode], destination: Sequence[Inode], facts: Facts
) -> tuple[Inode, list[Effect]]:
    """
    Return the inode as it is charged after a move, and the effects that must precede those of the move.

    :param source: the old ancestors, root first. ``destination`` holds the new ones.
    :raises callfs.errors.QuotaExceeded: the content does not fit into the principal's quota.
    """
    principal, user = command.principal, command.principal.user
    if principal.is_admin or principal.is_limited_admin:
        return inode, []
    if not (inode.is_directory or charged_user(inode) != user):
        return inode, []
    if not leaves_reach(user, source, destination) and not _is_being_charged(facts, user, source):
        return inode, []
    if not inode.is_directory:
        _check_fits(command, inode)
        charged = charged_to(inode, user)
        before, after = (inode, source), (charged, source)
        return charged, [*changes.record(facts, ChangeKind.ATTRIBUTES, command.at, user, before, after)]
    if not facts.has_children(inode.id):
        return inode, []
    if facts.foreign_entries(inode.id) or inode.owner != user:
        _check_fits(command, inode)
    return inode, [*TAKEOVERS.put(inode.id, Takeover(user, command.at))]


def _is_being_charged(facts: Facts, user: str, ancestors: Sequence[Inode]) -> bool:
    """Return whether an entry is in a tree that the job has yet to charge to the user, and would then miss."""
    pending = {each.name for each in TAKEOVERS.scan(facts, limit=_MAX_PENDING) if each.value.user == user}
    return any(each.id in pending for each in ancestors)


def leaves_reach(user: str, source: Sequence[Inode], destination: Sequence[Inode]) -> bool:
    """Return whether a move enters a private directory, or leaves one that is shared with other users."""
    common = {each.id for each in source} & {each.id for each in destination}
    return any(each.id not in common and not each.mode & OTHERS_MAY_READ for each in destination) or any(
        each.id not in common and settings_of(each).grants.keys() - {USER + user} for each in source
    )


def _check_fits(command: Move, inode: Inode) -> None:
    if (quota := command.principal.quota) is None:
        return
    account, usage, growth = user_account(command.principal.user), command.usage or {}, Totals(1, inode.size)
    if inode.is_directory:
        # The principal's own part of the tree is unknown, but is at most all that they have.
        require_usage(usage, {account: "", inode.id: ""})
        rest = (usage[inode.id] or NOTHING) + -(usage[account] or NOTHING)
        growth = Totals(max(1, rest.files), max(1, rest.bytes))
    check_demands(command.principal, [Demand(account, quota, growth)], usage)


def charge_files(command: ChargeFiles, facts: Facts) -> Decision:
    """Decide :class:`ChargeFiles`."""
    effects: list[Effect] = []
    count = 0
    for path in dict.fromkeys(command.paths):
        *ancestors, file = facts.chain(path)
        is_inside = file.path == path and any(each.id == command.directory_id for each in ancestors)
        if is_inside and not file.is_directory and file.ctime <= command.moved_at:
            charged = replace(charged_to(file, command.user), generation=file.generation + 1)
            before, after = (file, ancestors), (charged, ancestors)
            effects.append(ChangeInode(charged))
            effects += changes.record(facts, ChangeKind.ATTRIBUTES, command.at, command.user, before, after)
            count += 1
    return Decision(Purged(count), tuple(effects))
