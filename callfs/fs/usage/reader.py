"""
Reads usage totals that include every acknowledged change.

The stored totals lag by a few seconds. A process therefore applies the rest of the feed to a ledger of its own,
which it keeps until the job stores newer totals. A read writes only to help finish a recount that has just
begun, and works on a full disk.
"""

import enum
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass

from twisted.internet.interfaces import IReactorTime

from callfs.errors import Conflict, InsufficientStorage, OutcomeUnknown, ServiceUnavailable
from callfs.fs.usage.bounds import UsageBounds
from callfs.fs.usage.hints import QuotaHints
from callfs.fs.usage.ledger import ALL_USERS, Ledger, RecountNeeded
from callfs.fs.usage.open_uploads import OpenUploads
from callfs.fs.usage.records import NO_FILES, STATE_NAME, STATES, VERSION, UsageState, UserTotals
from callfs.fs.usage.steps import take_step
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.quotas import NOTHING, USER_PREFIX, Totals
from callfs.metadata.records import Stored
from callfs.runtime.deferreds import Mutex

MAX_SECONDS = 2.0
"""How long a read keeps working before it settles for older totals."""

_SHORT_RECOUNT = 2_000_000
"""For this many microseconds after a recount has started, reads help to finish it instead of reporting it."""


class Accuracy(enum.Enum):
    """How far totals can be trusted. The values are published."""

    CURRENT = "current"
    BEHIND = "behind"
    """Some recent changes are missing."""
    RECOUNTING = "recounting"
    """A part of the tree has not been counted."""


@dataclass(frozen=True)
class Reading:
    """
    The totals of some accounts; see :func:`callfs.metadata.quotas.user_account`.

    :param totals: the files that count against each account's quota.
    :param users: all files of the users among the accounts.
    """

    totals: dict[str, Totals]
    users: dict[str, UserTotals]
    accuracy: Accuracy


class UsageReader:
    """
    One process's view of the totals. Concurrent reads share their queries.

    :param may_write: whether reads may help with a recount.
    :ivar bounds: upper bounds for the accounts that have been read.
    :ivar uploads: the unfinished uploads, for which some totals are corrected.
    :ivar hints: the directories that recently had a quota.
    """

    def __init__(self, may_write: bool = True) -> None:
        self._may_write = may_write
        self.bounds = UsageBounds()
        self.uploads = OpenUploads()
        self.hints = QuotaHints()
        self._lock = Mutex()
        self._cached: tuple[bytes, Ledger] | None = None
        """The stored state, and the ledger that continues from it."""
        self._had_users = False
        """Whether that ledger was asked for a user, as the next one then probably will be."""
        self._wanted: set[str] = set()
        self._rounds = 0
        self._latest = (0, Reading({}, {}, Accuracy.BEHIND))
        """The last round that has finished, and its result."""

    async def read(
        self, metadata: IMetadataStore, clock: IReactorTime, now: int, accounts: Collection[str]
    ) -> Reading:
        """Return the totals of some accounts. An unknown account has no files."""
        arrival = self._rounds
        self._wanted.update(accounts)
        await self._lock.acquire()
        try:
            finished, reading = self._latest
            if finished <= arrival or not reading.totals.keys() >= set(accounts):
                self._rounds += 1
                wanted, self._wanted = self._wanted.union(accounts), set()
                reading = await self._read(metadata, clock, now, wanted)
                self._latest = self._rounds, reading
                if reading.accuracy is Accuracy.CURRENT and self._cached is not None:
                    self.bounds.remember(clock, self._cached[1].cursor, reading.totals, reading.users)
        finally:
            self._lock.release()
        users = {name: each for name, each in reading.users.items() if name in accounts or ALL_USERS in accounts}
        return Reading({account: reading.totals[account] for account in accounts}, users, reading.accuracy)

    async def _read(self, metadata: IMetadataStore, clock: IReactorTime, now: int, accounts: set[str]) -> Reading:
        deadline, may_write = clock.seconds() + MAX_SECONDS, self._may_write
        stored = await STATES.read(metadata, STATE_NAME)
        while True:
            is_late = clock.seconds() >= deadline
            started_at = (
                now if stored is None or stored.value.version != VERSION else stored.value.recount_started_at
            )
            if stored is not None and started_at is None:
                reading, latest = await self._follow(metadata, stored, accounts)
                if latest != stored:
                    if is_late:
                        return await _stored_totals(metadata, latest, accounts, Accuracy.BEHIND)
                    stored = latest
                    continue
                if reading is not None and (is_late or reading.accuracy is Accuracy.CURRENT):
                    return reading
                if reading is not None:
                    continue
            if is_late or not may_write or (started_at is not None and abs(now - started_at) > _SHORT_RECOUNT):
                return await _stored_totals(metadata, stored, accounts, Accuracy.RECOUNTING)
            try:
                with suppress(Conflict):
                    await take_step(metadata, now, stored)
            except InsufficientStorage, OutcomeUnknown, ServiceUnavailable:
                may_write = False
            stored = await STATES.read(metadata, STATE_NAME)

    async def _follow(
        self, metadata: IMetadataStore, stored: Stored[UsageState], accounts: set[str]
    ) -> tuple[Reading | None, Stored[UsageState] | None]:
        """
        Apply a batch of the feed.

        :return: the totals, or ``None`` if a recount is needed, and the state afterwards. The totals are valid only
            if the state has not changed.
        """
        cached, self._cached = self._cached, None
        wants_users = any(account.startswith(USER_PREFIX) for account in accounts)
        self._had_users |= wants_users
        if cached is not None and cached[0] == stored.data and (cached[1].has_users or not wants_users):
            ledger = cached[1]
        else:
            ledger, self._had_users = Ledger(metadata, stored.value, has_users=self._had_users), wants_users
        reads = ledger.records.reads
        try:
            is_current = await ledger.catch_up()
            if wants_users:
                is_current &= await ledger.transfer()
        except RecountNeeded:
            return None, await STATES.read(metadata, STATE_NAME)
        reading = await _reading(ledger, accounts, Accuracy.CURRENT if is_current else Accuracy.BEHIND)
        latest = stored if ledger.records.reads == reads else await STATES.read(metadata, STATE_NAME)
        if latest == stored:
            self._cached = stored.data, ledger
        return reading, latest


async def _stored_totals(
    metadata: IMetadataStore, stored: Stored[UsageState] | None, accounts: set[str], accuracy: Accuracy
) -> Reading:
    if stored is None or stored.value.version != VERSION:
        users = {each: NO_FILES for each in accounts if each.startswith(USER_PREFIX) and each != ALL_USERS}
        return Reading(dict.fromkeys(accounts, NOTHING), users, Accuracy.RECOUNTING)
    ledger = Ledger(metadata, stored.value)
    return await _reading(ledger, accounts, Accuracy.RECOUNTING if ledger.is_recounting else accuracy)


async def _reading(ledger: Ledger, accounts: set[str], accuracy: Accuracy) -> Reading:
    return Reading(await ledger.totals(accounts), await ledger.users(accounts), accuracy)
