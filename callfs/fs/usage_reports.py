"""The usage of directories and users, as far as a principal may see it."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import NamedTuple

from callfs import paths
from callfs.errors import NotADirectory, NotFound, PermissionDenied
from callfs.fs.access import access_to, checked
from callfs.fs.buckets.summary import bucket_usage
from callfs.fs.context import FileContext
from callfs.fs.history.service import History
from callfs.fs.usage.ledger import ALL_USERS
from callfs.fs.usage.multipart import count_uploads_once
from callfs.fs.usage.reader import Accuracy, Reading
from callfs.fs.usage.records import NO_FILES
from callfs.fs.usage.steps import start_recount
from callfs.metadata.decisions.tree.quotas import write_demands
from callfs.metadata.quotas import (
    NO_QUOTA,
    NOTHING,
    USER_PREFIX,
    Totals,
    has_child_quota,
    limits_of,
    quota_in,
    user_account,
    with_child_quota,
)
from callfs.model import FIRM_ID, HISTORY_ID, Inode, Level, Principal, Quota
from callfs.runtime.quantities import excess_text

MAX_HISTORY_ITEMS = 2000
_MAX_CHILDREN = 10_000
"""The number of entries that are compared with a new child quota."""
_TREES_PER_READ = 100
"""A read delays the writes that wait for their quota."""


class HistoryTotals(NamedTuple):
    """
    The retained files of a path or user.

    :param is_complete: false if the path has too many items to add up, so that the totals are lower bounds.
    :param of_s3: the S3 versions and parts of a path. For a user and for the whole store, they are in ``firm``.
    """

    ordinary: Totals = NOTHING
    firm: Totals = NOTHING
    is_complete: bool = True
    of_s3: Totals = NOTHING


@dataclass(frozen=True)
class Report:
    """
    The usage of a file, directory or user, and its quota, without those of its ancestors.

    :param totals: the live files.
    :param history: the retained files, or ``None`` if they were not requested or the key may not see them.
    """

    totals: Totals
    quota: Quota
    accuracy: Accuracy
    history: HistoryTotals | None


class ChildrenPage(NamedTuple):
    """
    The usage of the subdirectories among a page of a directory's entries.

    :param after: the name after which the next page starts, or ``None`` on the last.
    """

    children: list[tuple[Inode, Report]]
    after: str | None


class Space(NamedTuple):
    """The bytes that are left under a quota, and those that count against it."""

    available: int
    used: int


def _excess_text(totals: Totals, quota: Quota) -> str:
    limits = limits_of(quota).items()
    return ", ".join(
        excess_text(used, limit, unit) for unit, limit in limits if (used := getattr(totals, unit)) > limit
    )


class UsageReports:
    """The queries for usage."""

    def __init__(self, context: FileContext, history: History) -> None:
        self._context = context
        self._history = history

    async def of_path(self, principal: Principal, path: str, with_history: bool = True) -> tuple[Inode, Report]:
        """
        Return a file or directory and its usage, which includes the entries that the principal cannot read.

        The history comprises the items that the principal may see, and the time depends on their number. A key
        below ``write`` sees none. For an administrator, the history of the root is that of the whole store.

        Raises the errors of :func:`callfs.fs.access.require_level`.
        """
        access = await access_to(self._context.metadata, principal, path)
        inode = checked(access, path, Level.READ)
        with_history &= principal.level >= Level.WRITE
        if not inode.is_directory and not with_history:
            return inode, Report(Totals(1, inode.size), NO_QUOTA, Accuracy.CURRENT, None)
        reading = await self._read([inode.id, HISTORY_ID, FIRM_ID] if with_history else [inode.id])
        history = None
        if with_history:
            history = HistoryTotals(reading.totals[HISTORY_ID], reading.totals[FIRM_ID])
            is_whole_store = path == paths.ROOT and principal.is_admin
            if not is_whole_store and (history != HistoryTotals() or reading.accuracy is not Accuracy.CURRENT):
                history = await self._history_at(principal, path)
        if not inode.is_directory:
            return inode, Report(Totals(1, inode.size), NO_QUOTA, Accuracy.CURRENT, history)
        quota = quota_in(access.chain[-2] if path != paths.ROOT else None, inode)
        return inode, Report(reading.totals[inode.id], quota, reading.accuracy, history)

    async def of_children(self, principal: Principal, path: str, after: str, limit: int) -> ChildrenPage:
        """
        Return the usage of the subdirectories among ``limit`` entries of a directory, without their history.

        Raises the errors of :func:`callfs.fs.access.require_level`. The principal must manage the directory. Unless
        it has a child quota, they must also be an administrator, because private subdirectories are included.
        """
        metadata = self._context.metadata
        access = await access_to(metadata, principal, path)
        directory = checked(access, path, Level.MANAGE)
        if not directory.is_directory:
            raise NotADirectory(f"{path} is a file")
        if not principal.is_admin:
            if not has_child_quota(directory):
                raise PermissionDenied(
                    f"{path} has no child quota, so only administrators may list its children's usage"
                )
            if not access.may_manage(len(await metadata.with_foreign_entries([directory.id]))):
                raise PermissionDenied(f"{path} contains entries of other users, so this needs a grant of manage")
        entries = await metadata.list_children(directory.id, after, limit + 1)
        found = [each for each in entries[:limit] if each.is_directory]
        children = []
        for batch in batched(found, _TREES_PER_READ, strict=False):
            reading = await self._read([each.id for each in batch])
            for each in batch:
                children.append(
                    (each, Report(reading.totals[each.id], quota_in(directory, each), reading.accuracy, None))
                )
        return ChildrenPage(children, paths.name(entries[limit - 1].path) if len(entries) > limit else None)

    async def _history_at(self, principal: Principal, path: str) -> HistoryTotals:
        """Add up the first items at and below a path."""
        page = await self._history.first_items(principal, path, MAX_HISTORY_ITEMS)
        trees: dict[str, Totals] = {}
        tree_ids, is_complete = (
            [item.inode.id for item in page.items if item.inode.is_directory],
            page.cursor is None,
        )
        for batch in batched(tree_ids, _TREES_PER_READ, strict=False):
            reading = await self._read(batch)
            trees |= reading.totals
            is_complete &= reading.accuracy is Accuracy.CURRENT
        of_s3, has_all_versions = await bucket_usage(self._context, principal, path, MAX_HISTORY_ITEMS)
        sums = {False: NOTHING, True: NOTHING}
        for item in page.items:
            sums[item.is_firm] += trees.get(item.inode.id, Totals(1, item.inode.size))
        return HistoryTotals(sums[False], sums[True], is_complete and has_all_versions, of_s3)

    async def of_user(self, principal: Principal, user: str) -> Report:
        """
        Return the usage of a user. A removed user has one for as long as files are charged to them.

        :raises callfs.errors.PermissionDenied: the user is another one, and the principal is not an administrator.
        :raises callfs.errors.NotFound: there is no such user.
        """
        if user != principal.user and not principal.is_admin:
            raise PermissionDenied("only administrators may see the usage of other users")
        account = user_account(user)
        reading = await self._read([account])
        is_unused = reading.users[account] == NO_FILES
        if is_unused and user != principal.user and not await self._context.users.has_user(user):
            raise NotFound(f"unknown user {user}; 'callfs du --users' shows the users who have files")
        return await self._of_user(user, reading)

    async def of_all_users(self, principal: Principal) -> tuple[dict[str, Report], Accuracy]:
        """
        Return the usage of every user who has files or history, sorted by name, and the accuracy of the list.

        :raises callfs.errors.PermissionDenied: the principal is not an administrator.
        """
        if not principal.is_admin:
            raise PermissionDenied("only administrators may list the usage of all users")
        reading = await self._read([ALL_USERS])
        users = sorted(name.removeprefix(USER_PREFIX) for name, each in reading.users.items() if each != NO_FILES)
        return {user: await self._of_user(user, reading) for user in users}, reading.accuracy

    async def space(self, principal: Principal, path: str) -> Space | None:
        """
        Return the space in a directory under its tightest quota on bytes, or ``None`` if it has none.

        The quotas of directories that the principal may not read are left out.
        """
        demands = [
            each
            for each in write_demands(principal, path, await self._chain(path), None, 0, self._context.now())
            if each.quota.bytes is not None and each.is_visible_to(principal)
        ]
        if not demands:
            return None
        totals = (await self._read([each.account for each in demands])).totals
        limits = [(each.quota.bytes or 0, totals[each.account].bytes) for each in demands]
        return min(Space(max(0, limit - used), used) for limit, used in limits)

    async def user_quota_warning(self, user: str, quota: Quota | None) -> str | None:
        """Return a warning if a user's files exceed a quota, or those and the history exceed twice the quota."""
        account, quota = user_account(user), quota or NO_QUOTA
        totals = (await self._read([account])).users[account]
        twice = Quota(**{unit: 2 * limit for unit, limit in limits_of(quota).items()})
        with_history = _excess_text(totals.total, twice) if totals.ordinary.files else ""
        purge = (
            "a person's history stays until it expires, but after a day, bursts are thinned, and the history of "
            "applications, under child quotas and in purgeable directories can be purged"
        )
        if excess := _excess_text(totals.charged, quota):
            consequence = f"; {purge}" if with_history else ""
            return f"the quota is below the usage of {user} ({excess}): new files are refused{consequence}"
        if with_history:
            return (
                f"the usage of {user} with the history is above twice the quota ({with_history}): "
                f"writes can be refused; {purge}"
            )
        return None

    async def directory_quota_warnings(self, path: str, quota: Quota) -> list[str]:
        """Return a warning if a directory's files exceed a quota. The caller checks permissions."""
        if quota == NO_QUOTA or (directory := await self._context.metadata.get(path)) is None:
            return []
        excess = _excess_text((await self._read([directory.id])).totals[directory.id], quota)
        return [f"the quota is below the usage of {path} ({excess}): new files are refused"] if excess else []

    async def child_quota_warnings(self, principal: Principal, path: str, quota: Quota) -> list[str]:
        """
        Return the consequences of a child quota. Only administrators learn which subdirectories exceed it.

        The caller checks permissions.
        """
        metadata = self._context.metadata
        if quota == NO_QUOTA or (directory := await metadata.get(path)) is None:
            return []
        purge = (
            f"after a day, everybody's history in the subdirectories of {path} is purged where it does not fit "
            "into their quota, and can be purged when space is short, even if purgeable is no"
        )
        entries = await metadata.list_children(directory.id, "", _MAX_CHILDREN) if principal.is_admin else []
        parent, exceeded = with_child_quota(directory, quota), list[str]()
        for batch in batched((each for each in entries if each.is_directory), _TREES_PER_READ, strict=False):
            totals = (await self._read([each.id for each in batch])).totals
            for each in batch:
                if excess := _excess_text(totals[each.id], quota_in(parent, each)):
                    exceeded.append(f"{each.path} ({excess})")
        if not exceeded:
            return [purge]
        more = f" and of {'at least ' * (len(entries) == _MAX_CHILDREN)}{len(exceeded) - 1} more"
        subject = exceeded[0] + (more if len(exceeded) > 1 else "")
        return [f"the quota is below the usage of {subject}: new files are refused", purge]

    async def start_recount(self) -> None:
        """Discard all totals and count the tree again. The usage job finishes a recount that takes long."""
        await start_recount(self._context.metadata, self._context.now())

    async def _chain(self, path: str) -> Sequence[Inode]:
        return await self._context.metadata.get_chain(path) if paths.is_addressable(path) else ()

    async def _of_user(self, user: str, reading: Reading) -> Report:
        record = await self._context.users.record(user)
        quota = None if record is None else record.quota
        totals = reading.users[user_account(user)]
        return Report(totals.live, quota or NO_QUOTA, reading.accuracy, HistoryTotals(totals.ordinary, totals.firm))

    async def _read(self, accounts: Collection[str]) -> Reading:
        context = self._context
        reading = await context.usage.read(context.metadata, context.clock, context.now(), accounts)
        return await count_uploads_once(context.metadata, context.usage.uploads, reading)
