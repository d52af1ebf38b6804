"""
Makes room in a user's history for their write, and keeps the records that the check of such a write needs.

A write that would exceed the allowance of :mod:`callfs.fs.history_allowance` purges the history that gives way. The
background work purges only unfinished uploads. They must fit into the quota by themselves, and after a day together
with everything else. Nothing is purged during the alarm about a rewind, or on the first day of a lower quota.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple, cast

from msgspec.structs import replace
from twisted.internet.task import deferLater

from callfs.errors import Conflict
from callfs.fs.history_allowance import EXEMPTIONS, GRACES, Exempt, allowance, is_new, read_grace
from callfs.fs.usage.ledger import ALL_USERS
from callfs.fs.usage.multipart import count_uploads_once
from callfs.fs.usage.reader import Accuracy, UsageReader
from callfs.fs.usage.records import NO_FILES, STATE_NAME, STATES, UserTotals
from callfs.fs.users import Users
from callfs.jobs.health.refusals import NEARLY_FULL
from callfs.jobs.purge.candidates import MAX_REFUSAL_AGE_SECONDS, Candidates
from callfs.jobs.purge.child_purge import ChildPurge
from callfs.jobs.purge.collector import purge_expired
from callfs.jobs.purge.history_pools import HistoryPools, Pool
from callfs.jobs.purge.pacing import Interrupted
from callfs.jobs.purge.space_requests import MAX_WAIT_FRACTION
from callfs.metadata.commands import WriteRecords
from callfs.metadata.history.items import retained_of
from callfs.metadata.history.periods import NEVER
from callfs.metadata.quotas import (
    GRACE_PERIOD,
    NO_QUOTA,
    NOTHING,
    USER_PREFIX,
    Shortfall,
    Totals,
    charged_user,
    limits_of,
    user_account,
)
from callfs.metadata.records import SetRecord
from callfs.model import Inode
from callfs.storage.context import StorageContext

_IDLE_SECONDS_PER_READ = 0.005
"""The totals of very many users, and very many directories, take long to read, so they are read less often."""


class _Target(NamedTuple):
    """
    The history that one limit of one user applies to.

    :param unit: ``bytes`` or ``files``.
    """

    user: str
    unit: str
    pool: Pool


def _weight(user: str, unit: str, inode: Inode) -> int:
    if inode.is_directory or charged_user(inode) != user:
        return 0
    return inode.size if unit == "bytes" else 1


def _exceeds(totals: Totals, limits: dict[str, int], factor: int = 1) -> bool:
    return any(getattr(totals, unit) > factor * limit for unit, limit in limits.items())


class QuotaPurge:
    """The purge for quotas. Only the node that updates the usage totals runs it, so that nodes do not race."""

    def __init__(self, context: StorageContext, users: Users, should_stop: Callable[[], bool]) -> None:
        self._context = context
        self._usage = UsageReader()
        self._users = users
        self._should_stop = should_stop
        self._not_before_seconds = 0.0
        self._pools = HistoryPools(context)
        self._children = ChildPurge(context, self._usage, should_stop, self._may_purge)
        self._candidates: dict[_Target, Candidates] = {}
        self._for_writes: dict[_Target, Candidates] = {}
        """The candidates of :meth:`make_room`, which can be called during a run."""
        self._waited_seconds = 0.0
        """How long the write in :meth:`make_room` waited for its turn."""

    async def make_room(self, shortfall: Shortfall, waited_seconds: float = 0.0) -> bool:
        """
        Return whether a purge makes room for a write, and do it if that has its content. Any node may.

        :param waited_seconds: how long the write has already waited for other writes.
        :raises Interrupted: the search ran out of time.
        """
        context, self._waited_seconds = self._context, waited_seconds
        deadline = context.clock.seconds() + MAX_WAIT_FRACTION * context.settings.file_op_timeout_seconds
        if await context.is_rewound():
            return False
        if await purge_expired(context, self._should_stop):
            return True  # a write that still lacks room asks again
        if is_new(context, await read_grace(context, shortfall.user)):
            return False
        target = _Target(shortfall.user, shortfall.unit, Pool.SHARED if shortfall.is_shared else Pool.PRIVATE)
        if target not in self._for_writes:
            self._for_writes[target] = self._new_candidates(target)
        candidates = self._for_writes[target]
        self._pools.forget_directories()
        # New scans take long, so only a refusal is worth them.
        if not await candidates.suffice(shortfall.amount) and not (
            candidates.refresh(MAX_REFUSAL_AGE_SECONDS) and await candidates.suffice(shortfall.amount)
        ):
            return False
        try:
            while shortfall.has_content and not (weight := await candidates.purge(shortfall.amount)):
                if weight is None:
                    return False
                if context.clock.seconds() > deadline or self._should_stop():
                    raise Interrupted  # the next write continues the scan
            return True
        finally:
            candidates.report(user=shortfall.user)

    async def run(self) -> None:
        """Bring the unfinished uploads of every user, and the history of every child, within their quota."""
        if await self._has_lease():
            await self._purge_users()
            await self._children.run()

    async def _purge_users(self) -> None:
        context = self._context
        began_seconds = context.clock.seconds()
        if began_seconds < self._not_before_seconds:
            return
        reading = await self._usage.read(context.metadata, context.clock, context.now(), [ALL_USERS])
        users = {account.removeprefix(USER_PREFIX): totals for account, totals in reading.users.items()}
        exceeded = {
            user: limits
            for user, totals in users.items()
            if totals.ordinary.files and _exceeds(totals.total, limits := await self._limits(user))
        }
        directories = await self._pools.check_grants(exceeded, self._should_stop)
        self._not_before_seconds = began_seconds + _IDLE_SECONDS_PER_READ * (len(users) + directories)
        if reading.accuracy is not Accuracy.CURRENT:
            return
        for target in [each for each in self._for_writes if each.user in self._pools.outdated]:
            del self._for_writes[target]  # its scan has passed over the items that were in the other pool
        if exceeded:
            await self._count({user: users[user] for user in exceeded})
        await self._end_graces(users)
        await self._store_exemptions({user: users[user] for user in exceeded})
        for user, limits in exceeded.items():
            for unit in () if user in self._pools.outdated else limits:
                await self._purge_unfinished(_Target(user, unit, Pool.UNFINISHED))

    async def _has_lease(self) -> bool:
        state = await STATES.read(self._context.metadata, STATE_NAME)
        return state is not None and state.value.holder in ("", self._context.settings.instance_id)

    async def _may_purge(self) -> bool:
        return not self._should_stop() and await self._has_lease() and not await self._context.is_rewound()

    async def _limits(self, user: str) -> dict[str, int]:
        record = await self._users.record(user)
        return limits_of((record and record.quota) or NO_QUOTA)

    async def _count(self, users: dict[str, UserTotals]) -> None:
        """Update the sizes of the pools, and count them again if they include items that are gone."""
        await self._pools.count(False, self._should_stop)
        if any(self._pools.size(user, *Pool).files > totals.ordinary.files for user, totals in users.items()):
            await self._pools.count(True, self._should_stop)

    async def _end_graces(self, users: dict[str, UserTotals]) -> None:
        """After its first day, make each grace follow its user's totals down, until it is no longer needed."""
        async for stored in GRACES.read_all(self._context.metadata):
            grace, total = stored.value, users.get(stored.name, NO_FILES).total
            if is_new(self._context, grace):
                continue
            lowest = Totals(min(total.files, grace.totals.files), min(total.bytes, grace.totals.bytes))
            if not _exceeds(total, await self._limits(stored.name), factor=2):
                await self._write(stored.delete())
            elif lowest != grace.totals:
                await self._write(stored.replace(replace(grace, totals=lowest)))

    async def _store_exemptions(self, users: dict[str, UserTotals]) -> None:
        """Tell the writes which history must not cause a refusal, and the status who will soon be refused."""
        wanted = {
            user: Exempt(
                private=self._pools.size(user, Pool.SHARED, Pool.FOREIGN),
                shared=self._pools.size(user, Pool.PRIVATE, Pool.FOREIGN),
                is_nearly_full=await self._is_nearly_full(user, totals),
            )
            for user, totals in users.items()
        }
        async for stored in EXEMPTIONS.read_all(self._context.metadata):
            if (exempt := wanted.pop(stored.name, None)) != stored.value:
                await self._write(stored.delete() if exempt is None else stored.replace(exempt))
        for user, exempt in wanted.items():
            await self._write(EXEMPTIONS.create(user, exempt))

    async def _is_nearly_full(self, user: str, totals: UserTotals) -> bool:
        grace = await read_grace(self._context, user)
        for unit, limit in (await self._limits(user)).items():
            for pool, charged in ((Pool.PRIVATE, totals.charged), (Pool.SHARED, NOTHING)):
                kept = getattr(self._pools.kept(user, pool), unit)
                if kept > NEARLY_FULL * allowance(unit, limit, charged, grace):
                    return True
        return False

    async def _write(self, write: SetRecord) -> None:
        with suppress(Conflict):  # the next run sees the new value
            await self._context.metadata.apply(WriteRecords(at=self._context.now(), lock="quota", writes=(write,)))

    async def _excesses(self, target: _Target) -> list[tuple[int, int]]:
        """Return the amounts of unfinished uploads that must go, each with the time up to which they may date."""
        context, (user, unit, pool), account = self._context, target, user_account(target.user)
        limit = (await self._limits(user)).get(unit)
        # A lower quota may be the very reason why an upload is here.
        if self._pools.size(user, pool) == NOTHING or is_new(context, await read_grace(context, user)):
            return []
        reading = await self._usage.read(context.metadata, context.clock, context.now(), [account])
        if limit is None or reading.accuracy is not Accuracy.CURRENT:
            return []
        if unit == "files":
            reading = await count_uploads_once(context.metadata, self._usage.uploads, reading)
        totals = reading.users[account]
        # The count may include items that are gone, and the totals items that are not counted yet.
        rest = totals.ordinary + -self._pools.size(user, *(each for each in Pool if each is not pool))
        size = cast(int, min(getattr(self._pools.size(user, pool), unit), getattr(rest, unit)))
        excesses = [(min(size, getattr(totals.total, unit) - limit), context.earliest() - GRACE_PERIOD)]
        if self._pools.size(user, pool).files > 1:
            excesses.append((size - limit, NEVER))
        return [(excess, until_at) for excess, until_at in excesses if excess > 0]

    async def _is_in(self, target: _Target, item: Inode) -> bool:
        if retained_of(item).user != target.user:
            return False
        return await self._pools.pool_of(item) in (target.pool, Pool.UNFINISHED)  # those count in both allowances

    def _new_candidates(self, target: _Target) -> Candidates:
        return Candidates(
            self._context,
            "quota",
            partial(_weight, target.user, target.unit),
            select=partial(self._is_in, target),
            is_protectable=target.pool is not Pool.UNFINISHED,
            waited_seconds=lambda: self._waited_seconds,
        )

    async def _purge_unfinished(self, target: _Target) -> None:
        context = self._context
        if target not in self._candidates:
            self._candidates[target] = self._new_candidates(target)
        candidates = self._candidates[target]
        candidates.refresh()
        try:
            while await self._may_purge():
                began_seconds = context.clock.seconds()
                if not (excesses := await self._excesses(target)):
                    return
                if not await purge_expired(context, self._should_stop):
                    for excess, until_at in excesses:
                        if not self._should_stop() and await candidates.purge_oldest(excess, until_at) is not None:
                            break
                    else:
                        return
                await deferLater(context.clock, context.clock.seconds() - began_seconds)
        finally:
            candidates.report(user=target.user)
