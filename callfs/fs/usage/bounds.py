"""
Upper bounds of usage totals, which admit a write that is far from every limit at the cost of one query.

A bound is an exact total plus all growth that the later feed entries could have caused. Nothing is subtracted, so
the entries need no order, and one that is counted twice only loosens the bound. A bound never refuses a write.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

import msgspec
from twisted.internet.interfaces import IReactorTime

from callfs.fs.feed_entries import BATCH_ENTRIES, Cursor, cursor_of
from callfs.fs.usage.records import UserTotals
from callfs.metadata.feed import CHANGES, Change, ChangeKind
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.quotas import NOTHING, USER_PREFIX, Totals, user_account
from callfs.model import HISTORY_ID
from callfs.runtime.deferreds import Mutex

_MAX_AGE_SECONDS = 60.0
"""How long exact totals are relied on. A recount corrects totals without a feed entry."""
_MAX_ACCOUNTS = 10_000
_ALL_FILES = ""

_decode = msgspec.msgpack.Decoder(Change).decode


class Bound(NamedTuple):
    """
    The most that an account can hold.

    :param charged: the files that count against its quota.
    :param with_history: the same, plus a user's ordinary history.
    """

    charged: Totals
    with_history: Totals

    def plus(self, growth: Totals) -> Bound:
        """Return the bound after some growth."""
        return Bound(self.charged + growth, self.with_history + growth)


class _Growth:
    """The most that some changes can have added to each account."""

    def __init__(self) -> None:
        self._totals: defaultdict[str, Totals] = defaultdict(Totals)

    def add(self, changes: Iterable[Change]) -> bool:
        """Count changes, and return whether their growth is known."""
        for change in changes:
            if (state := change.after) is None:
                continue
            if not change.is_directory:
                file = Totals(1, state.size)
                self._totals[_ALL_FILES] += file
                self._totals[user_account(state.writer or state.owner)] += file
            elif change.kind in (ChangeKind.MOVE, ChangeKind.RESCAN) and state.parent_id != HISTORY_ID:
                return False
        return True

    def of(self, account: str) -> Totals:
        """Return an account's growth. An entry does not name its ancestors, so it counts for every directory."""
        return self._totals.get(account if account.startswith(USER_PREFIX) else _ALL_FILES, NOTHING)


class _State:
    """
    The bounds at a place in the feed.

    :ivar bases: the bounds of the accounts, less ``growth``.
    :ivar growth: the growth from the creation of this state to ``cursor``.
    :ivar pending: the growth from the changes that had no position yet at the last read.
    :ivar ahead: the later places that ``bases`` rely on. A rewind of the database can take them out of the feed.
    """

    def __init__(self, cursor: Cursor, expires_seconds: float) -> None:
        self.cursor = cursor
        self.expires_seconds = expires_seconds
        self.bases: dict[str, Bound] = {}
        self.growth = _Growth()
        self.pending = _Growth()
        self.ahead: set[Cursor] = set()


class UsageBounds:
    """One process's bounds for the accounts whose exact totals it has read. Concurrent reads share their query."""

    def __init__(self) -> None:
        self._state: _State | None = None
        self._lock = Mutex()
        self._rounds = 0
        self._finished_round = 0

    def forget(self) -> None:
        """Discard all bounds."""
        self._state = None

    def remember(
        self, clock: IReactorTime, cursor: Cursor, totals: Mapping[str, Totals], users: Mapping[str, UserTotals]
    ) -> None:
        """Replace the bounds of some accounts with their exact totals at a cursor."""
        state = self._current(clock)
        is_full = state is not None and len(state.bases) > _MAX_ACCOUNTS
        if state is None or is_full or cursor.position > state.cursor.position + BATCH_ENTRIES:
            state = self._state = _State(cursor, clock.seconds() + _MAX_AGE_SECONDS)
            self._finished_round = 0
        elif cursor.position < state.cursor.position:
            # The totals lack the entries in between. The other accounts will count those twice.
            state.ahead.add(state.cursor)
            state.cursor = cursor
            self._finished_round = 0
        elif cursor != state.cursor:
            state.ahead.add(cursor)
        for account, charged in totals.items():
            exact = Bound(charged, users[account].total if account in users else charged)
            state.bases[account] = exact.plus(-state.growth.of(account))

    def last(self, clock: IReactorTime, accounts: Collection[str]) -> dict[str, Bound] | None:
        """Return the bounds as of the last read, or ``None`` if an account has none."""
        state = self._current(clock)
        if state is None or not all(account in state.bases for account in accounts):
            return None
        return {each: state.bases[each].plus(state.growth.of(each) + state.pending.of(each)) for each in accounts}

    async def read(
        self, metadata: IMetadataStore, clock: IReactorTime, accounts: Collection[str]
    ) -> dict[str, Bound] | None:
        """Return bounds that include every acknowledged change, or ``None`` if exact totals are needed."""
        arrival = self._rounds
        async with self._lock:
            while self._finished_round <= arrival and (state := self._current(clock)) is not None:
                await self._follow(metadata, state)
            return self.last(clock, accounts)

    def _current(self, clock: IReactorTime) -> _State | None:
        if self._state is not None and clock.seconds() >= self._state.expires_seconds:
            self.forget()
        return self._state

    async def _follow(self, metadata: IMetadataStore, state: _State) -> None:
        self._rounds += 1
        cursor, expected = state.cursor, set(state.ahead)
        rows, pending = await metadata.recent_changes(cursor.position, BATCH_ENTRIES)
        if self._state is not state or state.cursor != cursor:
            return  # exact totals have arrived meanwhile
        entries, state.pending = CHANGES.decode(rows), _Growth()
        is_complete = 0 < len(entries) < BATCH_ENTRIES and cursor_of(entries[0]) == cursor
        if state.ahead:
            state.ahead.difference_update(map(cursor_of, entries))
            is_complete &= expected.isdisjoint(state.ahead)
        numbered = (entry.value for entry in entries[1:])
        if is_complete and state.growth.add(numbered) and state.pending.add(map(_decode, pending)):
            state.cursor = cursor_of(entries[-1])
            self._finished_round = self._rounds
        else:
            self.forget()
