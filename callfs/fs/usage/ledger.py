"""
Brings the usage totals up to date in memory. The job stores the result, and readers only look at it.

A feed entry costs constant time: a change adds a *carry* to its directory, and the carries are later merged and
passed up to the root. Moving a tree carries its totals from one parent to another. A tree that is deleted, restored
or purged changes its *area*. Its users' totals are then transferred to that area, one directory at a time.

A recount starts without records and counts the tree page by page, while the feed keeps the counted part up to date.
A tree that moves into the counted part is counted from the start, and one that leaves it is treated as removed.
"""

import sys
from collections.abc import Collection, Iterable, Sequence
from itertools import islice
from typing import Any

from msgspec.structs import replace

from callfs import paths
from callfs.errors import CursorExpired
from callfs.fs.feed_entries import Cursor, cursor_of, latest_cursor, read_after
from callfs.fs.usage.overlay import Overlay
from callfs.fs.usage.pages import Page, read_page
from callfs.fs.usage.records import (
    DIRECTORIES,
    MOVED,
    NO_FILES,
    ROOTS,
    TOTALS,
    UNCOUNTED,
    USERS,
    Area,
    DirectoryUsage,
    UsageState,
    UserTotals,
    group_of,
    member_name,
)
from callfs.metadata.feed import Change, ChangeKind, EntryState
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.quotas import NOTHING, USER_PREFIX, Totals, user_account
from callfs.metadata.records import RecordKind
from callfs.model import FIRM_ID, ROOT_INODE_ID

# Each call does a bounded amount of work. That also ends it if a concurrent commit has made the records that it has
# read inconsistent, which the caller detects afterwards.
BATCH_ENTRIES = 2000
_MAX_CARRIES = 300
_MAX_CARRY_STEPS = 5000
_MAX_TRANSFER_STEPS = 500
_MAX_RECOUNTED_ENTRIES = 5000
_ENTRIES_PER_PAGE_READ = 20
"""The cost of reading a page, in entries."""
_PREFETCHED = 100
"""The number of changes or directories whose records are read in one query."""
_MAX_KEPT_ACCOUNTS = 16
"""More accounts than this are read together, and not kept in memory. A listing can visit millions."""


ALL_USERS = USER_PREFIX
"""Stands for the accounts of all users in :meth:`Ledger.users`."""


class RecountNeeded(Exception):
    """The feed cannot bring the stored totals up to date. The argument is the reason."""


class Ledger:
    """
    The usage totals at a position of the feed. After an exception, a ledger must be discarded.

    :param max_changes: the approximate number of changed records at which the methods stop.
    :param has_users: false to follow only the totals of directories, which needs half of the records. Such a ledger
        can be neither stored nor asked for a user.
    :ivar records: the records, with the changes since ``state``.
    """

    def __init__(
        self,
        metadata: IMetadataStore,
        state: UsageState,
        max_changes: int = sys.maxsize,
        is_cleared: bool = False,
        has_users: bool = True,
    ) -> None:
        self.has_users = has_users
        self._metadata = metadata
        self._max_changes = max_changes
        self._cursor = Cursor.parse(state.cursor)
        self._recount_started_at = state.recount_started_at
        self._has_moved = state.has_moved
        self._carries = dict(state.carries)
        self._files: dict[tuple[str, str], list[int]] = {}
        """The changes in the number and size of files that are not in ``records`` yet, by directory and user."""
        self.records = Overlay(metadata, is_cleared)

    @classmethod
    async def for_recount(cls, metadata: IMetadataStore, at: int, max_changes: int) -> Ledger:
        """Return a ledger in which nothing has been counted."""
        state = UsageState(str(await latest_cursor(metadata)), recount_started_at=at)
        ledger = cls(metadata, state, max_changes, is_cleared=True)
        for directory_id in ROOTS:
            await ledger._add_directory(directory_id, None, is_empty=False)
        return ledger

    @property
    def cursor(self) -> Cursor:
        """The last feed entry that the totals include."""
        return self._cursor

    @property
    def is_recounting(self) -> bool:
        """Whether a part of the tree has not been counted."""
        return self._recount_started_at is not None

    def state(self, holder: str) -> UsageState:
        """Return the state to store together with the changes to the records."""
        return UsageState(str(self._cursor), holder, self._recount_started_at, self._has_moved, self._carries)

    async def users(self, accounts: Iterable[str]) -> dict[str, UserTotals]:
        """Return the totals of the users among some accounts; see :mod:`callfs.metadata.quotas`."""
        found: dict[str, UserTotals] = {}
        for account in accounts:
            if account == ALL_USERS:
                found |= await self.records.user_totals()
            elif account.startswith(USER_PREFIX):
                found[account] = await self.records.get(USERS, account) or NO_FILES
        return found

    async def totals(self, accounts: Collection[str]) -> dict[str, Totals]:
        """
        Return the totals that count against the quotas of some accounts.

        Deleted files must not cause a refusal. The users of files that have yet to be transferred are unknown, so
        those files are deducted from every user.
        """
        found: dict[str, Totals] = {}
        pending: Totals | None = None
        if len(accounts) > _MAX_KEPT_ACCOUNTS:
            ids = [account for account in accounts if not account.startswith(USER_PREFIX)]
            records = await self.records.peek(DIRECTORIES, ids)
            for directory_id, each in zip(ids, records, strict=True):
                found[directory_id] = NOTHING if each is None else each.totals
        for account in accounts:
            if account in found:
                continue
            if account.startswith(USER_PREFIX):
                pending = pending or await self._pending_release()
                found[account] = _at_least_nothing(
                    (await self.records.get(USERS, account) or NO_FILES).charged + -pending
                )
            else:
                directory = await self.records.get(DIRECTORIES, account)
                found[account] = NOTHING if directory is None else directory.totals
        return found

    async def _pending_release(self) -> Totals:
        """Return the files that are still charged to users although they are neither live nor firm."""
        if not self._has_moved:
            return NOTHING
        charged = sum((each.charged for each in (await self.records.user_totals()).values()), NOTHING)
        return _at_least_nothing(charged + -sum((await self.totals([ROOT_INODE_ID, FIRM_ID])).values(), NOTHING))

    async def catch_up(self) -> bool:
        """
        Apply a batch of the feed, and return whether the directories' totals are now current.

        :raises RecountNeeded: entries are missing, or do not match the records.
        """
        has_followed = await self._follow(None)
        return await self._pass_carries() and has_followed

    async def transfer(self) -> bool:
        """
        Transfer some users' totals to the areas of their directories, and return whether none are left.

        :raises RecountNeeded: the records are inconsistent.
        """
        records = self.records
        for _ in range(_MAX_TRANSFER_STEPS):
            if not self._has_moved or not self._has_room():
                break
            if (directory_id := await records.any_member(MOVED)) is None:
                self._has_moved = False
                break
            if not records.has_read(directory_id):
                moved = records.next_members(MOVED, _PREFETCHED)
                await records.prefetch(dict.fromkeys(moved, DIRECTORIES), map(_likely_group, moved))
            directory = await self._directory(directory_id)
            if not directory.former_areas:
                raise RecountNeeded(f"the directory {directory_id} has nothing to transfer")
            if (member := await records.any_member(group_of(directory_id, directory.former_areas[0]))) is None:
                await self._finish_area(directory_id, replace(directory, former_areas=directory.former_areas[1:]))
            elif member.startswith(USER_PREFIX):
                await self._charge(directory_id, member, NOTHING)
            else:
                await self._move(member, None if directory.area is Area.REMOVED else directory_id)
        return not self._has_moved

    async def recount(self) -> None:
        """
        Continue the recount, if there is one, by a few pages.

        :raises RecountNeeded: as for :meth:`catch_up`.
        """
        counted = 0
        while self.is_recounting and counted < _MAX_RECOUNTED_ENTRIES and not self._is_full():
            if (directory_id := await self.records.any_member(UNCOUNTED)) is None:
                self._recount_started_at = None
                return
            page = await read_page(self._metadata, directory_id, (await self._directory(directory_id)).mark or "")
            if not await self._follow(page) or not await self.transfer():
                return
            directory = await self.records.get(DIRECTORIES, directory_id)
            if directory is not None and directory.mark == page.after:
                await self._count(page, directory)
            counted += len(page.children) + _ENTRIES_PER_PAGE_READ

    async def _count(self, page: Page, directory: DirectoryUsage) -> None:
        """Add the entries of a page, and advance the directory's mark."""
        mark: str | None = page.after
        for name, child in sorted(page.children.items()):
            if self._is_full():
                break
            mark = name
            if child.is_directory:
                await self._add_directory(child.inode_id, page.directory_id, is_empty=False)
            else:
                self._add_file(page.directory_id, child.user, 1, child.size)
        else:
            mark = page.until
        self.records.put(page.directory_id, replace(directory, mark=mark))
        if mark is None:
            await self.records.pop_member(UNCOUNTED, page.directory_id)
        await self._flush_files()

    async def _follow(self, page: Page | None) -> bool:
        """Apply a batch of the feed to the records and to a page, and return whether it reached the end."""
        try:
            entries = await read_after(self._metadata, self._cursor, BATCH_ENTRIES)
        except CursorExpired:
            raise RecountNeeded("the change feed no longer has the entries that follow the totals") from None
        applied, is_recounting = 0, self.is_recounting
        for entry in entries:
            # During a recount, a tree that counts as removed can come back. Its old records must be gone by then.
            if self._is_full() or (is_recounting and not await self.transfer()):
                break
            if applied % _PREFETCHED == 0:
                await self._prefetch_changes([each.value for each in entries[applied : applied + _PREFETCHED]])
            change = entry.value
            if change.content_id is None:
                await self._apply_to_directory(change)
            else:
                for sign, state in ((-1, change.before), (1, change.after)):
                    if state is not None and (not is_recounting or await self._is_counted(state)):
                        self._add_file(state.parent_id, state.writer or state.owner, sign, state.size)
            if page is not None:
                page.apply(change)
            applied += 1
        if applied:
            self._cursor = cursor_of(entries[applied - 1])
        await self._flush_files()
        return applied == len(entries) < BATCH_ENTRIES

    async def _prefetch_changes(self, changes: Sequence[Change]) -> None:
        """Read the records that changes need if their directories are live, as most are."""
        kinds: dict[str, RecordKind[Any]] = {}
        writers: set[tuple[str, str]] = set()
        for change in changes:
            if change.is_directory and change.before is not None:
                kinds[change.inode_id] = DIRECTORIES
                kinds[member_name(_likely_group(change.before.parent_id), change.inode_id)] = TOTALS
            for state in filter(None, (change.before, change.after)):
                kinds[state.parent_id] = DIRECTORIES
                if self.has_users and not change.is_directory:
                    writers.add((state.parent_id, state.writer or state.owner))
        for directory_id, user in sorted(writers):
            kinds[account := user_account(user)] = USERS
            kinds[member_name(_likely_group(directory_id), account)] = TOTALS
        for change in changes:
            if change.kind is ChangeKind.CREATE:
                kinds.pop(change.inode_id, None)
        removed = [each.inode_id for each in changes if each.is_directory and each.kind is ChangeKind.DELETE]
        await self.records.prefetch(kinds, map(_likely_group, removed))

    async def _apply_to_directory(self, change: Change) -> None:
        if change.kind is ChangeKind.RESCAN:
            raise RecountNeeded("metadata was imported")
        if change.kind is ChangeKind.ATTRIBUTES:
            return
        await self._flush_files()
        old, new, directory_id = change.before, change.after, change.inode_id
        parent_id = new.parent_id if new is not None and await self._is_counted(new) else None
        if old is None or not await self._is_counted(old):
            if parent_id is not None:
                await self._add_directory(directory_id, parent_id, is_empty=old is None)
            return
        totals = (await self._directory(directory_id)).totals
        await self._move(directory_id, parent_id)
        self._carry(old.parent_id, -totals)
        if parent_id is not None:
            self._carry(parent_id, totals)

    async def _is_counted(self, state: EntryState) -> bool:
        if not self.is_recounting:
            return (await self._directory(state.parent_id)).mark is None
        parent = await self.records.get(DIRECTORIES, state.parent_id)
        return parent is not None and (parent.mark is None or paths.name(state.path) <= parent.mark)

    async def _directory(self, directory_id: str) -> DirectoryUsage:
        directory = await self.records.get(DIRECTORIES, directory_id)
        if directory is None:
            raise RecountNeeded(f"the directory {directory_id} has no totals")
        return directory

    async def _add_directory(self, directory_id: str, parent_id: str | None, is_empty: bool) -> None:
        area = ROOTS[directory_id] if parent_id is None else (await self._directory(parent_id)).area
        self.records.put(directory_id, DirectoryUsage(parent_id, NOTHING, None if is_empty else "", area))
        if parent_id is not None:
            self.records.put_member(group_of(parent_id, area), directory_id, NOTHING)
        if not is_empty:
            self.records.put_member(UNCOUNTED, directory_id, NOTHING)

    async def _move(self, directory_id: str, parent_id: str | None) -> None:
        """Give a directory a parent and that parent's area, or remove it. No totals change."""
        records, directory = self.records, await self._directory(directory_id)
        area = Area.REMOVED if parent_id is None else (await self._directory(parent_id)).area
        if directory.parent_id is not None:
            await records.pop_member(group_of(directory.parent_id, directory.area), directory_id)
        if parent_id is not None:
            records.put_member(group_of(parent_id, area), directory_id, NOTHING)
        former_areas = tuple(sorted({*directory.former_areas, directory.area} - {area}))
        records.put(directory_id, replace(directory, parent_id=parent_id, area=area, former_areas=former_areas))
        if former_areas and not directory.former_areas:
            records.put_member(MOVED, directory_id, NOTHING)
            self._has_moved = True

    async def _finish_area(self, directory_id: str, directory: DirectoryUsage) -> None:
        """Store a directory that has one former area less. After the last one, forget a removed directory."""
        self.records.put(directory_id, directory)
        if directory.former_areas:
            return
        await self.records.pop_member(MOVED, directory_id)
        if directory.area is Area.REMOVED:
            if directory.mark is not None:
                await self.records.pop_member(UNCOUNTED, directory_id)
            self.records.put(directory_id, None)
            self._carries.pop(directory_id, None)

    def _add_file(self, directory_id: str, user: str, sign: int, size: int) -> None:
        sums = self._files.setdefault((directory_id, user), [0, 0])
        sums[0] += sign
        sums[1] += sign * size

    async def _flush_files(self) -> None:
        files, self._files = self._files, {}
        for (directory_id, user), sums in files.items():
            if (growth := Totals(*sums)) != NOTHING:
                if self.has_users:
                    await self._charge(directory_id, user_account(user), growth)
                self._carry(directory_id, growth)

    async def _charge(self, directory_id: str, account: str, growth: Totals) -> None:
        """Change a user's files in a directory, and transfer all of them to the directory's area."""
        records, directory = self.records, await self._directory(directory_id)
        user = await records.get(USERS, account) or NO_FILES
        for area in directory.former_areas:
            former = await records.pop_member(group_of(directory_id, area), account) or NOTHING
            user, growth = user.plus(area, -former), growth + former
        if directory.area is not Area.REMOVED:
            group = group_of(directory_id, directory.area)
            totals = (await records.get(TOTALS, member_name(group, account)) or NOTHING) + growth
            records.put_member(group, account, None if totals == NOTHING else totals)
            user = user.plus(directory.area, growth)
        records.put(account, None if user == NO_FILES else user)

    def _carry(self, directory_id: str, growth: Totals) -> None:
        # A carry moves to the end of the queue, so that others can catch up and merge with it.
        if (carry := self._carries.pop(directory_id, NOTHING) + growth) != NOTHING:
            self._carries[directory_id] = carry

    async def _pass_carries(self) -> bool:
        for _ in range(_MAX_CARRY_STEPS):
            if not self._carries or not self._has_room():
                break
            directory_id = next(iter(self._carries))
            if not self.records.has_read(directory_id):
                await self.records.prefetch(dict.fromkeys(islice(self._carries, _PREFETCHED), DIRECTORIES))
            directory, carry = await self._directory(directory_id), self._carries.pop(directory_id)
            self.records.put(directory_id, replace(directory, totals=directory.totals + carry))
            if directory.parent_id is not None:
                self._carry(directory.parent_id, carry)
        return not self._carries

    def _has_room(self) -> bool:
        return self.records.change_count + 3 * len(self._files) < self._max_changes

    def _is_full(self) -> bool:
        """Return whether another entry could make the changes or the state too large to store."""
        return len(self._carries) + len(self._files) >= _MAX_CARRIES or not self._has_room()


def _likely_group(directory_id: str) -> str:
    return group_of(directory_id, ROOTS.get(directory_id, Area.LIVE))


def _at_least_nothing(totals: Totals) -> Totals:
    return Totals(max(0, totals.files), max(0, totals.bytes))
