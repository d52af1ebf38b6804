"""Reads pages of changes, and waits for the next change."""

import hashlib
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial

from twisted.internet.interfaces import IReactorTime

from callfs.errors import PermissionDenied
from callfs.fs.access import is_waypoint
from callfs.fs.changes.epochs import check_epoch, current_epoch
from callfs.fs.changes.filters import NO_FILTER, ChangeFilter
from callfs.fs.changes.grant_log import GrantLogs
from callfs.fs.changes.tail import Tail
from callfs.fs.changes.view import Event, View
from callfs.fs.feed_entries import BATCH_ENTRIES, Cursor, cursor_of, feed_id, is_trimmed, latest_cursor, read_after
from callfs.metadata.accounts import USERS
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Principal
from callfs.permissions import is_in_scope

MAX_CHANGES = 1000
MAX_EXAMINED = 10_000
"""The maximum number of entries that are read for one page."""
MAX_LOOKUPS = 500
"""The number of permission lookups after which a page ends."""


@dataclass(frozen=True)
class FeedPage:
    """
    Consecutive changes, oldest first.

    :param cursor: the last entry that was examined.
    :param more: whether the page ended before the feed did.
    """

    events: Sequence[Event]
    cursor: Cursor
    more: bool = False


class ChangeFeed:
    """The readers' side of the change feed in one process."""

    def __init__(self, metadata: IMetadataStore, clock: IReactorTime) -> None:
        self._metadata = metadata
        self._clock = clock
        self._tail = Tail(metadata, clock)
        self._grant_logs = GrantLogs(metadata)

    async def present(self, principal: Principal, path: str) -> Cursor:
        """
        Return the cursor after the newest change.

        :raises PermissionDenied: the principal may not list the deepest existing directory of the path.
        """
        cursor = await latest_cursor(self._metadata)
        may_list = is_in_scope(principal, path) and await self._view(principal, path, cursor).may_list(path)
        if not may_list and not await is_waypoint(self._metadata, principal, path):
            raise PermissionDenied(f"you do not have permission to list {path}")
        return cursor

    async def is_trimmed(self, cursor: Cursor) -> bool:
        """Return whether a cursor is from before the oldest entry."""
        return await is_trimmed(self._metadata, cursor)

    async def identify(self, principal: Principal) -> tuple[str, str]:
        """Return the ID of the feed, and a digest of all that decides what a reader sees but leaves no entry."""
        stored = await USERS.read(self._metadata, principal.user) if principal.groups else None
        role = (principal.is_admin or principal.is_limited_admin, principal.is_restricted, principal.scope)
        joined = () if stored is None else sorted(stored.value.joined_at.items())
        view = repr((principal.user, role, sorted(principal.groups), joined))
        return await feed_id(self._metadata), hashlib.blake2b(view.encode(), digest_size=8).hexdigest()

    async def epoch(self) -> str | None:
        """Return the ID of the current epoch, or ``None`` if none has begun."""
        return await current_epoch(self._metadata)

    async def check_epoch(self, epoch_id: str, cursor: Cursor) -> None:
        """See :func:`callfs.fs.changes.epochs.check_epoch`."""
        await check_epoch(self._metadata, epoch_id, cursor)

    def now(self) -> int:
        """Return the time for a change that has no entry."""
        return int(self._clock.seconds() * 1_000_000)

    @property
    def store_id(self) -> str:
        """The ID of the store that the feed belongs to."""
        return self._metadata.store_id

    def _view(self, principal: Principal, path: str, cursor: Cursor) -> View:
        return View(self._metadata, principal, path, partial(self._grant_logs.since, cursor))

    async def read(
        self,
        principal: Principal,
        path: str,
        cursor: Cursor,
        limit: int = MAX_CHANGES,
        only: ChangeFilter = NO_FILTER,
    ) -> FeedPage:
        """
        Return the changes at and below a path that follow a cursor and that the principal may see.

        :raises callfs.errors.CursorExpired: the feed does not have the cursor's entry.
        """
        view, events = self._view(principal, path, cursor), list[Event]()
        # Start small, so that a reader with a low limit does not fetch a whole batch for every page.
        examined, batch = 0, min(BATCH_ENTRIES, limit + 100)
        while examined < MAX_EXAMINED:
            entries = await read_after(self._metadata, cursor, batch)
            for entry in entries:
                if not view.is_concerned(entry.value):
                    continue
                if (event := await view.event(entry)) is not None and only.admits(event):
                    events.append(event)
                if len(events) >= limit or view.lookups >= MAX_LOOKUPS:
                    return FeedPage(events, cursor_of(entry), entry is not entries[-1] or len(entries) == batch)
            cursor = cursor_of(entries[-1]) if entries else cursor
            if len(entries) < batch:
                return FeedPage(events, cursor)
            examined += batch
            batch = min(BATCH_ENTRIES, MAX_EXAMINED - examined)
        return FeedPage(events, cursor, True)

    async def poll(
        self,
        principal: Callable[[], Awaitable[Principal]],
        path: str,
        cursor: Cursor,
        seconds: float,
        limit: int = MAX_CHANGES,
        only: ChangeFilter = NO_FILTER,
    ) -> FeedPage:
        """
        Like :meth:`read`, but wait up to ``seconds`` if the reader is at the end of the feed and has no change.

        :param principal: returns the reader with their current permissions, or raises if their key was revoked.
        """
        deadline = self._clock.seconds() + seconds
        while True:
            page = await self.read(await principal(), path, cursor, limit, only)
            remaining = deadline - self._clock.seconds()
            if page.events or page.more or remaining <= 0 or self._tail.is_stopped:
                return page
            cursor = await self._tail.wait(path, page.cursor, remaining)

    def stop(self) -> None:
        """Make all polls return without waiting any longer."""
        self._tail.stop()
