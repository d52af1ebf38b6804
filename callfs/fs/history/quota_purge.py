"""Purges the oldest ordinary history of users whose files and history together exceed their quota."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from twisted.internet.task import deferLater

from callfs.fs.context import StorageContext
from callfs.fs.history.candidates import Candidates
from callfs.fs.usage.ledger import ALL_USERS
from callfs.fs.usage.reader import Accuracy
from callfs.fs.usage.records import STATE_NAME, STATES
from callfs.fs.users import Users
from callfs.metadata.quotas import USER_PREFIX, user_account, writer_of
from callfs.model import Inode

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
        self._users = users
        self._should_stop = should_stop
        self._not_before_seconds = 0.0
        self._candidates: dict[tuple[str, str], Candidates] = {}

    async def run(self) -> None:
        """Bring every user's total within their quota, as far as purging ordinary history can."""
        context = self._context
        began_seconds = context.clock.seconds()
        if began_seconds < self._not_before_seconds:
            return
        state = await STATES.read(context.metadata, STATE_NAME)
        if state is None or state.value.holder not in ("", context.settings.instance_id):
            return
        reading = await context.usage.read(context.metadata, context.clock, context.now(), [ALL_USERS])
        limited = []
        for account, totals in reading.users.items():
            user = account.removeprefix(USER_PREFIX)
            record = await self._users.record(user) if totals.ordinary.files else None
            if record is not None and record.quota is not None:
                limited += [
                    (user, limit, maximum)
                    for limit in ("bytes", "files")
                    if (maximum := getattr(record.quota, limit)) is not None
                    and getattr(totals.total, limit) > maximum
                ]
        self._not_before_seconds = began_seconds + _IDLE_PER_BUSY_SECOND * (context.clock.seconds() - began_seconds)
        for user, limit, maximum in limited:
            await self._purge(user, limit, maximum)

    async def _purge(self, user: str, limit: str, maximum: int) -> None:
        context, account = self._context, user_account(user)
        if (user, limit) not in self._candidates:
            self._candidates[user, limit] = Candidates(context, "quota", partial(_weight, user, limit))
        candidates = self._candidates[user, limit]
        candidates.refresh()
        try:
            while not self._should_stop():
                began_seconds = context.clock.seconds()
                reading = await context.usage.read(context.metadata, context.clock, context.now(), [account])
                totals = reading.users[account]
                excess = min(getattr(totals.total, limit) - maximum, getattr(totals.ordinary, limit))
                if (
                    reading.accuracy is not Accuracy.CURRENT
                    or excess <= 0
                    or await candidates.purge(excess) is None
                ):
                    return
                await deferLater(context.clock, context.clock.seconds() - began_seconds)
        finally:
            candidates.report(user=user)
