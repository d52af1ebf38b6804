"""Supplies commands with the totals that their quotas need, and refuses writes before their body has arrived."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Any, NamedTuple, cast

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict, QuotaExceeded
from callfs.fs.context import FileContext, locked
from callfs.fs.history_allowance import allowance_exceeded, check_write
from callfs.fs.leftovers import make_room
from callfs.fs.upload_index import USER_QUOTA
from callfs.fs.usage.bounds import Bound
from callfs.fs.usage.multipart import count_uploads_once
from callfs.fs.usage.overwrites import overwritten_bytes
from callfs.fs.usage.reader import Accuracy, Reading
from callfs.fs.usage.records import Area
from callfs.locks.interfaces import QUOTA_PREFIX
from callfs.metadata.buckets.multipart import CompleteUpload, PutPart
from callfs.metadata.commands import Command, CreateFile, Move, PutFile, Restore
from callfs.metadata.decisions.history.unfinished import KeepUnfinished
from callfs.metadata.decisions.tree.quotas import (
    NEEDED_ACCOUNTS,
    check_demands,
    part_demands,
    used_by,
    write_demands,
)
from callfs.metadata.quotas import (
    NEW_DIRECTORY,
    NO_QUOTA,
    NOTHING,
    USER_PREFIX,
    Totals,
    Usage,
    quota_in,
    user_account,
)
from callfs.model import Inode, Principal, Quota
from callfs.runtime import requesters
from callfs.runtime.requesters import Requester
from callfs.runtime.unadmitted import AdmissionRequired, may_reclaim

_MAX_ATTEMPTS = 5
_UNLOCKED_WRITES = 1000
"""A write commits concurrently with others only if this many like it fit into each of its quotas."""

_Limited = CreateFile | PutFile | Move | Restore


class Guard(NamedTuple):
    """
    A quota check that a command's decision cannot make. Near a limit, it runs under the locks of the accounts.

    :param check: raises an error to refuse the command.
    :param new_directory: the path of a missing directory that has a quota. It has no account to lock.
    """

    accounts: Collection[str]
    check: Callable[[], Awaitable[object]]
    new_directory: str | None = None


async def apply_with_usage[R](
    context: FileContext,
    command: Command[R],
    attempt: Callable[[Any], Awaitable[Any]] | None = None,
    guard: Guard | None = None,
    requester: Requester | None = None,
) -> R:
    """
    Apply a command, and repeat it with the current totals if it turns out to affect a quota.

    :param attempt: a function to call instead of applying the command.
    :param requester: see :func:`callfs.fs.context.locked`.
    """
    requester = requester or requesters.current()  # the request can end before the totals have been read
    attempt, hints = attempt or context.metadata.apply, context.usage.hints
    accounts: Collection[str] = ()
    if isinstance(command, CreateFile | PutFile) and not isinstance(command, KeepUnfinished):
        # Among many children, most writes are the first in a while. A query costs less than a rejected command.
        if hints.lacks_child(command.path, context.clock.seconds()):
            hints.note_chain(await context.metadata.get_chain(command.path), command.path, context.clock.seconds())
        accounts = _expected_accounts(context, command)
    if guard is not None:
        attempt, accounts = partial(_guarded, context, guard, attempt, requester), {*accounts, *guard.accounts}
    was_refused = False
    for _ in range(_MAX_ATTEMPTS):
        try:
            if not accounts:
                return cast(R, await attempt(command))
            return cast(R, await _attempt_in_turn(context, cast(_Limited, command), accounts, attempt, requester))
        except QuotaExceeded:
            if not _may_make_room(command):
                raise
            # A parallel request may have just made room, so the first refusal is never final.
            if not await _make_room(context, cast(CreateFile | PutFile, command)) and was_refused:
                raise
            was_refused = True
            continue
        except Conflict as conflict:
            if (needed := conflict.details.get(NEEDED_ACCOUNTS)) is None:
                raise
        accounts = {*accounts, *needed}
        hints.note_accounts({path: account for account, path in needed.items() if path}, context.clock.seconds())
    raise Conflict("the quotas of the destination kept changing; try again")


def _may_make_room(command: Command[Any]) -> bool:
    """Return whether abandoned uploads make way for a command."""
    if not isinstance(command, CreateFile | PutFile) or isinstance(command, CompleteUpload | KeepUnfinished):
        return False
    return command.principal.quota is not None


async def _make_room(context: FileContext, command: CreateFile | PutFile) -> bool:
    """Abort the abandoned uploads in the way of a refused write. It must not lose the upload that it continues."""
    principal = command.principal
    # The refusal may come from another process, so the check is repeated here to learn what is missing.
    chain, size = await context.metadata.get_chain(command.path), command.blob.size
    existing = chain[-1] if chain[-1].path == command.path else None
    try:
        if isinstance(command, PutPart):
            await check_part(context, principal, command.object_path, size, existing.size if existing else 0)
        else:
            await check_size(context, principal, command.path, chain, existing, size, checks_history=False)
    except QuotaExceeded as refusal:
        continued_id = paths.name(paths.parent(command.path)) if isinstance(command, PutPart) else ""
        return await make_room(context, refusal, principal, continued_id)
    return False


async def _guarded(
    context: FileContext,
    guard: Guard,
    attempt: Callable[[Any], Awaitable[Any]],
    requester: Requester | None,
    command: Command[Any],
) -> Any:
    async with AsyncExitStack() as stack:
        if guard.new_directory is not None:
            # This lock is always taken after those of the accounts, so it cannot cause a deadlock.
            await stack.enter_async_context(
                locked(context, QUOTA_PREFIX + guard.new_directory, requester=requester)
            )
        await guard.check()
        return await attempt(command)


async def _attempt_in_turn(
    context: FileContext,
    command: _Limited,
    accounts: Collection[str],
    attempt: Callable[[Any], Awaitable[Any]],
    requester: Requester | None,
) -> Any:
    """Attempt a command with the totals. Near a limit, wait for the other commands, so that their growth counts."""
    tight: Collection[str] = ()
    if isinstance(command, CreateFile | PutFile):
        quotas = await _quotas_of(context, command.principal, accounts)
        if not any(_has_room(Totals(1, 0), quota, command.blob.size) for quota in quotas.values()):
            tight = accounts  # even with one file, these quotas need their locks
        elif (bounds := await _ample_bounds(context, quotas, command.blob.size)) is not None:
            # The quota may just have been lowered. Only exact totals may refuse a write.
            with suppress(QuotaExceeded):
                return await attempt(replace(command, usage=bounds))
    completed_id = command.upload_id if isinstance(command, CompleteUpload) else ""
    size = command.blob.size if isinstance(command, CreateFile | PutFile) else 0
    appended_to = command.object_path if isinstance(command, PutPart) and command.offset is not None else ""
    read = partial(_read, context, command.principal, accounts, size, completed_id, appended_to)
    if not tight:
        reading = await read()
        if not (tight := await _tight_accounts(context, command, reading)):
            return await attempt(await _with_usage(context, command, reading))
    async with locked(context, *(QUOTA_PREFIX + account for account in tight), requester=requester):
        return await attempt(await _with_usage(context, command, await read()))


async def _tight_accounts(context: FileContext, command: _Limited, reading: Reading) -> list[str]:
    """Return the accounts whose quotas the command could exceed together with concurrent ones."""
    if not isinstance(command, CreateFile | PutFile):
        return list(reading.totals)
    quotas = await _quotas_of(context, command.principal, reading.totals)
    return [each for each, used in reading.totals.items() if not _has_room(used, quotas[each], command.blob.size)]


def _has_room(used: Totals, quota: Quota, size: int, multiple: int = 1) -> bool:
    """Return whether many more files of a size fit into a multiple of a quota."""
    if quota.files is not None and used.files + _UNLOCKED_WRITES > multiple * quota.files:
        return False
    return quota.bytes is None or used.bytes + _UNLOCKED_WRITES * size <= multiple * quota.bytes


async def _ample_bounds(context: FileContext, quotas: Mapping[str, Quota], size: int) -> Usage | None:
    """Return upper bounds of the accounts' totals, if those show that a write is far from every limit."""

    def are_ample(bounds: Mapping[str, Bound]) -> bool:
        for account, bound in bounds.items():
            if not _has_room(bound.charged, quotas[account], size):
                return False
            if not _has_room(bound.with_history, quotas[account], size, 2):
                return False
        return True

    # Near a limit, the previous bounds already fail, which saves the query.
    previous = context.usage.bounds.last(context.clock, quotas)
    if previous is None or not are_ample(previous):
        return None
    current = await context.usage.bounds.read(context.metadata, context.clock, quotas)
    if current is None or not are_ample(current):
        return None
    return {account: bound.charged for account, bound in current.items()}


async def _quotas_of(context: FileContext, principal: Principal, accounts: Collection[str]) -> dict[str, Quota]:
    quotas = {}
    for account in accounts:
        if account.startswith(USER_PREFIX):
            quotas[account] = principal.quota or NO_QUOTA
        else:
            quotas[account] = await _quota_of(context, account)
    return quotas


async def _quota_of(context: FileContext, directory_id: str) -> Quota:
    """Return the quota that a directory had within the last second."""
    if (quota := context.usage.hints.quota_of(directory_id, context.clock.seconds())) is None:
        directory = await context.metadata.get_by_id(directory_id)
        parent = None if directory is None else await context.metadata.get_by_id(directory.parent_id)
        quota = NO_QUOTA if directory is None else quota_in(parent, directory)
        context.usage.hints.note_quota(directory_id, quota, parent, context.clock.seconds())
    return quota


async def _with_usage(context: FileContext, command: _Limited, reading: Reading) -> _Limited:
    """Return the command with the totals, after the check that its decision cannot make."""
    if isinstance(command, PutPart):
        await _check_history(
            context,
            command.principal,
            reading,
            command.object_path,
            command.blob.size,
            is_part=True,
            has_content=True,
        )
    elif isinstance(command, CreateFile | PutFile) and not isinstance(command, CompleteUpload):
        await _check_history(context, command.principal, reading, command.path, command.blob.size, has_content=True)
    return replace(command, usage=_usage(reading))


async def _check_history(
    context: FileContext,
    principal: Principal,
    reading: Reading,
    path: str,
    size: int,
    *,
    limit: int | None = None,
    reserved: Totals = NOTHING,
    is_part: bool = False,
    has_content: bool = False,
) -> int | None:
    """
    Check a size against the history, before a write and at its publication.

    :param limit: the largest size that the quotas allow. The result is lower if the history allows less.
    :param reserved: the other files that the user is about to write.
    :param has_content: whether this is the publication, for which history is purged.
    """
    account = user_account(principal.user)
    while (totals := reading.users.get(account)) is not None and reading.accuracy is Accuracy.CURRENT:
        result = await check_write(
            context, principal, totals.plus(Area.LIVE, reserved), path, size, limit or size, is_part
        )
        if isinstance(result, int):
            return None if limit is None else result
        if not may_reclaim():
            raise AdmissionRequired("the history has no room for this write")
        result = replace(result, has_content=has_content)
        if context.free_allowance is None or not await context.free_allowance(result):
            raise allowance_exceeded(result)
        if not has_content:
            return None if limit is None else size
        reading = await _read(context, principal, [account], size)
    return limit


def _expected_accounts(context: FileContext, command: CreateFile | PutFile) -> Collection[str]:
    """Return the accounts that a write probably needs. A correct guess saves a rejected command."""
    accounts = context.usage.hints.accounts_above(command.path, context.clock.seconds())
    return accounts if command.principal.quota is None else [*accounts, user_account(command.principal.user)]


async def _read(
    context: FileContext,
    principal: Principal,
    accounts: Collection[str],
    size: int,
    completed_id: str = "",
    appended_to: str = "",
) -> Reading:
    """
    Read the totals for a write of ``size`` bytes. Near the user's limits, correct them for unfinished uploads.

    :param completed_id: the upload that the write completes.
    :param appended_to: the path of the shared upload of which the write is a part.
    """
    reading = await context.usage.read(context.metadata, context.clock, context.now(), accounts)
    account = user_account(principal.user)
    if principal.quota is None or (used := reading.totals.get(account)) is None:
        return reading
    if principal.quota.bytes is not None and used.bytes + size > principal.quota.bytes:
        arriving = {appended_to: size} if appended_to else {}
        for _ in range(_MAX_ATTEMPTS):
            credit = await overwritten_bytes(
                context.metadata, context.usage.uploads, principal, context.now(), completed_id, arriving
            )
            # An upload that completes during the scan gives no credit, so the total must reflect its completion.
            reading = await context.usage.read(context.metadata, context.clock, context.now(), accounts)
            earlier, used = used, reading.totals[account]
            if used.bytes >= earlier.bytes:
                break
        reading = Reading({**reading.totals, account: used + Totals(0, -credit)}, reading.users, reading.accuracy)
    if principal.quota.files is None:
        return reading
    if all(2 * each.total.files < principal.quota.files for each in reading.users.values()):
        return reading  # far from the limit, the correction is not worth its scan
    return await count_uploads_once(context.metadata, context.usage.uploads, reading, completed_id)


def _usage(reading: Reading) -> Usage:
    return dict.fromkeys(reading.totals) if reading.accuracy is Accuracy.RECOUNTING else dict(reading.totals)


async def check_size(
    context: FileContext,
    principal: Principal,
    path: str,
    chain: Sequence[Inode],
    existing: Inode | None,
    size: int,
    reserved: Mapping[str, Totals] = frozendict(),
    *,
    checks_history: bool = True,
    will_recheck: bool = False,
    charged: Totals = NOTHING,
    completed_id: str = "",
) -> int | None:
    """
    Check that a file fits within all quotas, and return the largest size that does, or ``None`` if any does.

    :param chain: the existing inodes along the file's path.
    :param existing: the file that would be replaced.
    :param reserved: the totals of other files that are about to be written, by the holder of each quota; see
        :func:`callfs.fs.upload_index.quota_holders`.
    :param checks_history: whether to check the user's history too. The command checks it in any case.
    :param will_recheck: whether the caller checks again if the file outgrows the result, which may then be lower.
    :param charged: the part of the file and of ``reserved`` that the user's total already includes.
    :param completed_id: the upload whose parts become the file.
    :raises callfs.errors.QuotaExceeded: the file does not fit.
    """
    if not (demands := write_demands(principal, path, chain, existing, size, context.now())):
        return None
    quotas = {each.account: each.quota for each in demands if each.account != NEW_DIRECTORY}
    context.usage.hints.note_chain(chain, path, context.clock.seconds())
    are_counted = len(quotas) == len(demands)
    if will_recheck and not reserved and are_counted and await _ample_bounds(context, quotas, size):
        return _UNLOCKED_WRITES * size
    others = reserved.get(USER_QUOTA, NOTHING)
    reading = await _read(context, principal, list(quotas), size + others.bytes, completed_id)
    usage, limits = _usage(reading), []
    for demand in demands:
        if (used := used_by(demand.account, usage)) is None:
            continue
        if demand.chain:
            used += reserved.get(demand.chain[-1].path, NOTHING)
        else:
            used += others + -charged
        usage[demand.account] = used
        if demand.quota.bytes is not None:
            limits.append(size - demand.growth.bytes + max(0, demand.quota.bytes - used.bytes))
    check_demands(principal, demands, usage)
    limit = min(limits, default=None)
    if not checks_history:
        return limit
    return await _check_history(context, principal, reading, path, size, limit=limit, reserved=others + -charged)


async def check_part(
    context: FileContext, principal: Principal, path: str, size: int, replaced_size: int, is_shared: bool = False
) -> None:
    """Check a part of a multipart upload to ``path`` against its user's quota, as its publication does."""
    if demands := part_demands(principal, size - replaced_size):
        if await _ample_bounds(context, {each.account: each.quota for each in demands}, size):
            return
        reading = await _read(
            context, principal, [each.account for each in demands], size, appended_to=path if is_shared else ""
        )
        check_demands(principal, demands, _usage(reading))
        await _check_history(context, principal, reading, path, size, is_part=True)
