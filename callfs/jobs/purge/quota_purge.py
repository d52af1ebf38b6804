"""Purges the oldest ordinary history of users whose files and history together exceed their quota."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from twisted.internet.task import deferLater

from callfs.fs.usage.ledger import ALL_USERS
from callfs.fs.usage.reader import Accuracy, UsageReader
from callfs.fs.usage.records import STATE_NAME, STATES, UserTotals
from callfs.fs.users import Users
from callfs.jobs.purge.candidates import Candidates
from callfs.jobs.purge.collector import purge_expired
from callfs.metadata.quotas import USER_PREFIX, user_account, writer_of
from callfs.model import Inode
from callfs.storage.context import StorageContext

_IDLE_PER_BUSY_SECOND = 100
"""The totals of very many users take long to read, so they are read less often."""


def _weight(user: str, limit: str, inode: Inode) -> int:
    if inode.is_directory or (writer_of(inode) or inode.owner) != user:
        return 0
    return inode.size if limit == "bytes" else 1


class QuotaPurge:
    """The purge for quotas. Only the node that updates the usage totals runs it, so that nodes do not race."""

    def __init__(self, context: StorageContext, users: Users, should_stop: Callable[[], bool]) -> None:
        self._context = context
        self._usage = UsageReader()
        self._users = users
        self._should_stop = should_stop
        self._not_before_seconds = 0.0
        self._candidates: dict[tuple[str, str], Candidates] = {}

    async def run(self) -> None:
        """Bring every user's total within their quota, as far as purging ordinary history can."""
        context = self._context
        began_seconds = context.clock.seconds()
        if began_seconds < self._not_before_seconds or not await self._has_lease():
            return
        reading = await self._usage.read(context.metadata, context.clock, context.now(), [ALL_USERS])
        limited = []
        for account, totals in reading.users.items():
            user = account.removeprefix(USER_PREFIX)
            if totals.ordinary.files:
                limited += [
                    (user, limit) for limit, excess in (await self._excess(user, totals)).items() if excess > 0
                ]
        self._not_before_seconds = began_seconds + _IDLE_PER_BUSY_SECOND * (context.clock.seconds() - began_seconds)
        for user, limit in limited:
            await self._purge(user, limit)

    async def _has_lease(self) -> bool:
        state = await STATES.read(self._context.metadata, STATE_NAME)
        return state is not None and state.value.holder in ("", self._context.settings.instance_id)

    async def _excess(self, user: str, totals: UserTotals) -> dict[str, int]:
        """Return how much ordinary history is beyond each limit of the user's current quota."""
        record = await self._users.record(user)
        return {
            limit: min(getattr(totals.total, limit) - maximum, getattr(totals.ordinary, limit))
            for limit in ("bytes", "files")
            if record is not None
            and record.quota is not None
            and (maximum := getattr(record.quota, limit)) is not None
        }

    async def _purge(self, user: str, limit: str) -> None:
        context, account = self._context, user_account(user)
        if (user, limit) not in self._candidates:
            self._candidates[user, limit] = Candidates(context, "quota", partial(_weight, user, limit))
        candidates = self._candidates[user, limit]
        candidates.refresh()
        try:
            while not self._should_stop() and await self._has_lease():
                began_seconds = context.clock.seconds()
                reading = await self._usage.read(context.metadata, context.clock, context.now(), [account])
                excess = (await self._excess(user, reading.users[account])).get(limit, 0)
                if reading.accuracy is not Accuracy.CURRENT or excess <= 0:
                    return
                if not await purge_expired(context, self._should_stop) and (
                    self._should_stop() or await candidates.purge(excess) is None
                ):
                    return
                await deferLater(context.clock, context.clock.seconds() - began_seconds)
        finally:
            candidates.report(user=user)
