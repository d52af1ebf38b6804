"""The usage of directories and users, as far as a principal may see it."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from callfs import paths
from callfs.errors import NotFound, PermissionDenied
from callfs.fs.access import require_level
from callfs.fs.context import FileContext
from callfs.fs.usage.job import start_recount
from callfs.fs.usage.ledger import ALL_USERS
from callfs.fs.usage.reader import Accuracy, Reading
from callfs.metadata.decisions.tree.quotas import write_demands
from callfs.metadata.features import Feature, require
from callfs.metadata.quotas import NO_QUOTA, NOTHING, USER_PREFIX, Totals, own_quota, user_account
from callfs.model import Inode, Level, Principal, Quota


@dataclass(frozen=True)
class Report:
    """The totals of a file, directory or user, and its own quota."""

    totals: Totals
    quota: Quota
    accuracy: Accuracy


class Space(NamedTuple):
    """The bytes that are left under a quota, and those that count against it."""

    available: int
    used: int


class UsageReports:
    """The queries for usage. All but :meth:`space` raise ``ServiceUnavailable`` during a rolling upgrade."""

    def __init__(self, context: FileContext) -> None:
        self._context = context

    async def of_path(self, principal: Principal, path: str) -> tuple[Inode, Report]:
        """
        Return a file or directory and its usage, which includes the entries that the principal cannot read.

        Raises the errors of :func:`callfs.fs.access.require_level`.
        """
        self._require()
        inode = await require_level(self._context, principal, path, Level.READ)
        if not inode.is_directory:
            return inode, Report(Totals(1, inode.size), NO_QUOTA, Accuracy.CURRENT)
        reading = await self._read([inode.id])
        return inode, Report(reading.totals[inode.id], own_quota(inode), reading.accuracy)

    async def of_user(self, principal: Principal, user: str) -> Report:
        """
        Return the usage of a user. A removed user has one for as long as files are charged to them.

        :raises callfs.errors.PermissionDenied: the user is another one, and the principal is not an administrator.
        :raises callfs.errors.NotFound: there is no such user.
        """
        if user != principal.user and not principal.is_admin:
            raise PermissionDenied("only administrators may see the usage of other users")
        self._require()
        report = await self._of_user(user, await self._read([user_account(user)]))
        if report.totals == NOTHING and user != principal.user and not await self._context.users.has_user(user):
            raise NotFound(f"unknown user {user}; 'callfs du --users' shows the users who have files")
        return report

    async def of_all_users(self, principal: Principal) -> tuple[dict[str, Report], Accuracy]:
        """
        Return the usage of every user who has files, sorted by name, and the accuracy of the whole list.

        :raises callfs.errors.PermissionDenied: the principal is not an administrator.
        """
        if not principal.is_admin:
            raise PermissionDenied("only administrators may list the usage of all users")
        self._require()
        reading = await self._read([ALL_USERS])
        users = sorted(name.removeprefix(USER_PREFIX) for name, each in reading.totals.items() if each != NOTHING)
        return {user: await self._of_user(user, reading) for user in users}, reading.accuracy

    async def space(self, principal: Principal, path: str) -> Space | None:
        """
        Return the space in a directory under its tightest quota on bytes, or ``None`` if it has none.

        The quotas of directories that the principal may not read are left out.
        """
        demands = [
            each
            for each in write_demands(principal, await self._chain(path), None, 0)
            if each.quota.bytes is not None and each.is_visible_to(principal)
        ]
        if not demands:
            return None
        totals = (await self._read([each.account for each in demands])).totals
        limits = [(each.quota.bytes or 0, totals[each.account].bytes) for each in demands]
        return min(Space(max(0, limit - used), used) for limit, used in limits)

    async def start_recount(self) -> None:
        """Discard all totals and count the tree again. The usage job finishes a recount that takes long."""
        self._require()
        await start_recount(self._context.metadata, self._context.now())

    async def _chain(self, path: str) -> Sequence[Inode]:
        return await self._context.metadata.get_chain(path) if paths.is_addressable(path) else ()

    async def _of_user(self, user: str, reading: Reading) -> Report:
        record = await self._context.users.record(user)
        quota = None if record is None else record.quota
        return Report(reading.totals[user_account(user)], quota or NO_QUOTA, reading.accuracy)

    async def _read(self, accounts: Collection[str]) -> Reading:
        context = self._context
        return await context.usage.read(context.metadata, context.clock, context.now(), accounts)

    def _require(self) -> None:
        require(self._context.metadata, Feature.FORMAT_3, "reporting usage")
