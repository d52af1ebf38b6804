"""Supplies commands with the totals that their quotas need, and refuses writes before their body has arrived."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Any, TypeVar, cast

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict
from callfs.fs.context import FileContext
from callfs.fs.usage.reader import Accuracy
from callfs.metadata.commands import Command, CreateFile, Move, PutFile, Restore
from callfs.metadata.decisions.tree.quotas import NEEDED_ACCOUNTS, check_demands, write_demands
from callfs.metadata.quotas import Totals, Usage, user_account
from callfs.model import Inode, Principal

R = TypeVar("R")

_MAX_ATTEMPTS = 5
_HINT_SECONDS = 60.0


async def apply_with_usage(
    context: FileContext, command: Command[R], attempt: Callable[[Any], Awaitable[Any]] | None = None
) -> R:
    """
    Apply a command, and repeat it with the current totals if it turns out to affect a quota.

    :param attempt: a function to call instead of applying the command.
    """
    attempt, accounts = attempt or context.metadata.apply, _expected_accounts(context, command)
    for _ in range(_MAX_ATTEMPTS):
        if accounts:
            limited = replace(
                cast(CreateFile | PutFile | Move | Restore, command), usage=await _usage(context, accounts)
            )
            command = cast(Command[R], limited)
        try:
            return cast(R, await attempt(command))
        except Conflict as conflict:
            if (needed := conflict.details.get(NEEDED_ACCOUNTS)) is None:
                raise
        accounts = {*accounts, *needed}
        _remember(context, {path: account for account, path in needed.items() if path})
    raise Conflict("the quotas of the destination kept changing; try again")


def _expected_accounts(context: FileContext, command: Command[Any]) -> Collection[str]:
    """Return the accounts that a write probably needs. A correct guess saves a rejected command."""
    if not isinstance(command, CreateFile | PutFile):
        return ()
    hints, quota = context.usage.hints, command.principal.quota
    if not hints and quota is None:
        return ()
    if context.clock.seconds() >= context.usage.hints_expire_seconds:
        hints.clear()
    accounts = [hints[path] for path in paths.ancestors(command.path) if path in hints]
    return accounts if quota is None else [*accounts, user_account(command.principal.user)]


def _remember(context: FileContext, accounts_by_path: dict[str, str]) -> None:
    if not context.usage.hints:
        context.usage.hints_expire_seconds = context.clock.seconds() + _HINT_SECONDS
    context.usage.hints.update(accounts_by_path)


async def _usage(context: FileContext, accounts: Collection[str]) -> Usage:
    reading = await context.usage.read(context.metadata, context.clock, context.now(), accounts)
    return dict.fromkeys(accounts) if reading.accuracy is Accuracy.RECOUNTING else dict(reading.totals)


async def check_size(
    context: FileContext,
    principal: Principal,
    chain: Sequence[Inode],
    existing: Inode | None,
    size: int,
    reserved: Sequence[tuple[str, int]] = (),
) -> int | None:
    """
    Check that a file fits within all quotas, and return the largest size that does, or ``None`` if any does.

    :param chain: the existing inodes along the file's path.
    :param existing: the file that would be replaced.
    :param reserved: the paths and sizes of files that the user is about to write too. A path can be empty.
    :raises callfs.errors.QuotaExceeded: the file does not fit.
    """
    if not (demands := write_demands(principal, chain, existing, size, context.now())):
        return None
    _remember(context, {each.chain[-1].path: each.account for each in demands if each.chain})
    usage, limits = await _usage(context, [each.account for each in demands]), []
    for demand in demands:
        if (used := usage[demand.account]) is None:
            continue
        for path, length in reserved:
            if not demand.chain or (path and paths.is_within(path, demand.chain[-1].path)):
                used += Totals(1 if path else 0, length)
        usage[demand.account] = used
        if demand.quota.bytes is not None:
            limits.append(size - demand.growth.bytes + max(0, demand.quota.bytes - used.bytes))
    check_demands(principal, demands, usage)
    return min(limits, default=None)
