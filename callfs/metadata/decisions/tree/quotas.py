"""
Refuses writes and moves that would exceed a quota, and charges content to its writer.

The stored totals lag behind the change feed, which a decision cannot read. A command therefore carries the current
totals of the accounts whose quotas it affects. If any are missing, the decision rejects the command and names them;
see :mod:`callfs.fs.quotas`. Concurrent commands do not see each other's growth, so they take turns near a limit.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict, PermissionDenied, QuotaExceeded
from callfs.metadata.buckets.versioning import outlives_replacement
from callfs.metadata.commands import CreateFile, Move, PutFile
from callfs.metadata.decisions.facts import Facts
from callfs.metadata.decisions.tree.lookup import PathLookup
from callfs.metadata.history.policy import rule_of
from callfs.metadata.quotas import (
    NEW_DIRECTORY,
    NO_QUOTA,
    NOTHING,
    Totals,
    Usage,
    charged_to,
    child_quota,
    has_child_quota,
    limits_of,
    own_quota,
    quota_in,
    quotas_along,
    user_account,
    writer_of,
)
from callfs.model import Inode, Level, Principal, Quota
from callfs.permissions import Access
from callfs.runtime.quantities import amount_text, excess_text

NEEDED_ACCOUNTS = "needed_accounts"
"""The detail of a ``Conflict`` that maps each needed account to the path of its quota, if any."""

MAX_DIRECTORIES_PER_UPLOAD = 8
"""The number of directories that a token's upload may create under a child quota, which does not count them."""


class Demand(NamedTuple):
    """
    The growth of an account that has a quota.

    :param chain: the inodes from the root to the account's directory, or nothing for a user.
    """

    account: str
    quota: Quota
    growth: Totals
    chain: Sequence[Inode] = ()

    def is_visible_to(self, principal: Principal) -> bool:
        """Return whether the principal may know the account's quota and totals."""
        return not self.chain or Access.along(principal, self.chain).level_at(self.chain[-1].path) >= Level.READ


def write_demands(
    principal: Principal, path: str, chain: Sequence[Inode], old: Inode | None, size: int, at: int
) -> list[Demand]:
    """Return the demands of writing ``size`` bytes to a file below ``chain``, replacing the content of ``old``."""
    quotas = list(quotas_along(chain, path))
    if not quotas and principal.quota is None:
        return []
    growth = Totals(1, size) if old is None else Totals(0, size - old.size)
    demands = [Demand(part[-1].id, quota, growth, part) for part, quota in quotas]
    if principal.quota is not None:
        # Content that enters the firm history or becomes a noncurrent version stays charged to its writer.
        frees_old = (
            old is not None
            and (writer_of(old) or old.owner) == principal.user
            and not (rule_of(chain, at).is_firm or outlives_replacement(chain, old))
        )
        demands.append(
            Demand(user_account(principal.user), principal.quota, growth if frees_old else Totals(1, size))
        )
    return demands


def part_demands(principal: Principal, growth_bytes: int) -> list[Demand]:
    """Return the demands of a part of a multipart upload. It adds no file, because the parts will become one."""
    if principal.quota is None:
        return []
    return [Demand(user_account(principal.user), principal.quota, Totals(0, growth_bytes))]


def admit_write(
    command: CreateFile | PutFile, inode: Inode, old: Inode | None, ancestors: Sequence[Inode], facts: Facts
) -> Inode:
    """Check a write against the quotas, and return the written file, charged to its writer."""
    if demands := write_demands(command.principal, command.path, ancestors, old, inode.size, command.at):
        check_demands(command.principal, demands, command.usage or {})
    return charged_to(inode, command.principal.user)


def check_new_directories(principal: Principal, lookup: PathLookup) -> None:
    """Refuse a token's upload that would create too many directories under a child quota."""
    if principal.token is None or len(lookup.missing) <= MAX_DIRECTORIES_PER_UPLOAD:
        return
    if any(map(has_child_quota, lookup.ancestors)):
        raise PermissionDenied(
            f"the upload would create {len(lookup.missing)} directories, but a token may create at most "
            f"{MAX_DIRECTORIES_PER_UPLOAD} with one file; use a shorter path"
        )


def check_move_fits(
    command: Move,
    inode: Inode,
    replaced: Inode | None,
    source: Sequence[Inode],
    destination: Sequence[Inode],
    is_returning: bool = False,
) -> None:
    """
    Check a move against the quotas of the directories that it enters, and against a child quota that it gets.

    :param source: the old ancestors, root first. ``destination`` holds the new ones.
    :param is_returning: whether the entry is restored to its former place, where it already had that child quota.
    """
    old_ids = {ancestor.id for ancestor in source}
    along = quotas_along(destination, command.destination)
    entered = [(part, quota) for part, quota in along if part[-1].id not in old_ids]
    inherited = NO_QUOTA if is_returning else _inherited_limits(command, inode, destination[-1])
    if not entered and inherited == NO_QUOTA:
        return
    usage = command.usage or {}
    trees = {each.id: "" for each in (inode, replaced) if each is not None and each.is_directory}
    require_usage(usage, trees | {part[-1].id: part[-1].path for part, _ in entered})
    growth = _totals_of(inode, usage) + -_totals_of(replaced, usage)
    demands = [Demand(part[-1].id, quota, growth, part) for part, quota in entered]
    if inherited != NO_QUOTA:
        arrived = (*destination, replace(inode, path=command.destination))
        demands.append(Demand(NEW_DIRECTORY, inherited, _totals_of(inode, usage), arrived))
    check_demands(command.principal, demands, usage)


def check_replacement_fits(command: Move, inode: Inode, source: Sequence[Inode], chain: Sequence[Inode]) -> None:
    """Like :func:`check_move_fits`, for a directory that gets the quota of the one at the end of a chain."""
    *ancestors, replaced = chain
    check_move_fits(command, inode, replaced, source, ancestors, is_returning=True)
    if (quota := quota_in(ancestors[-1] if has_child_quota(ancestors[-1]) else None, replaced)) == NO_QUOTA:
        return
    usage = command.usage or {}
    require_usage(usage, {inode.id: "", replaced.id: replaced.path})
    growth = _totals_of(inode, usage) + -_totals_of(replaced, usage)
    check_demands(command.principal, [Demand(replaced.id, quota, growth, chain)], usage)


def _inherited_limits(command: Move, inode: Inode, ancestor: Inode) -> Quota:
    """Return the limits that a directory gets if the move makes it a child of the deepest existing ancestor."""
    if (
        not inode.is_directory
        or ancestor.id == inode.parent_id
        or ancestor.path != paths.parent(command.destination)
    ):
        return NO_QUOTA
    return replace(child_quota(ancestor), **dict.fromkeys(limits_of(own_quota(inode))))


def charged_after_move(command: Move, old: Inode, moved: Inode) -> Inode:
    """Return a moved inode, charged to its new owner if an administrator gave it one, and otherwise as before."""
    if moved.owner == old.owner or moved.is_directory:
        return moved
    # A successor only inherits the owner of the file that it replaces.
    is_handover = command.principal.is_admin and command.succeeds is None
    return charged_to(moved, moved.owner if is_handover else writer_of(old) or old.owner)


def check_demands(principal: Principal, demands: Sequence[Demand], usage: Usage) -> None:
    """
    Check that no limit is exceeded by a total that grows.

    :raises callfs.errors.Conflict: ``usage`` lacks an account; see :data:`NEEDED_ACCOUNTS`.
    :raises callfs.errors.QuotaExceeded: a limit would be exceeded.
    """
    growing = [each for each in demands if each.growth.files > 0 or each.growth.bytes > 0]
    require_usage(usage, {each.account: each.chain[-1].path if each.chain else "" for each in growing})
    for demand in growing:
        if (used := used_by(demand.account, usage)) is None:
            continue
        for unit in Totals.__struct_fields__:
            limit, total, growth = (getattr(each, unit) for each in (demand.quota, used, demand.growth))
            if limit is not None and growth > 0 and total + growth > limit:
                figures = (
                    f": with {amount_text(total, limit, unit)} in use, adding {amount_text(growth, limit, unit)} "
                    f"goes {excess_text(total + growth, limit, unit)}"
                )
                error = _exceeded(principal, demand, figures if demand.is_visible_to(principal) else "")
                error.excess = (demand.chain[-1].path if demand.chain else "", unit, total + growth - limit)
                raise error


def _exceeded(principal: Principal, demand: Demand, figures: str) -> QuotaExceeded:
    holder = f"the directory {demand.chain[-1].path}" if demand.chain else f"the user {principal.user}"
    return QuotaExceeded(
        f"the quota of {holder} would be exceeded{figures}; delete files, or ask an administrator to raise it"
    )


def require_usage(usage: Usage, accounts: Mapping[str, str]) -> None:
    """Reject a command that lacks the totals of some accounts; see :data:`NEEDED_ACCOUNTS`."""
    needed = {account: path for account, path in accounts.items() if account != NEW_DIRECTORY}
    if not needed.keys() <= usage.keys():
        raise Conflict("the usage of a quota has not been read", **{NEEDED_ACCOUNTS: needed})


def used_by(account: str, usage: Usage) -> Totals | None:
    """Return the totals of an account. A directory that does not exist yet needs no entry in ``usage``."""
    return usage.get(account, NOTHING) if account == NEW_DIRECTORY else usage[account]


def _totals_of(inode: Inode | None, usage: Usage) -> Totals:
    if inode is None:
        return NOTHING
    return (usage[inode.id] or NOTHING) if inode.is_directory else Totals(1, inode.size)
