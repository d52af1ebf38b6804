"""Adds, lists, tests, enables and removes webhooks. Any node can do this."""

import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace
from twisted.logger import Logger

from callfs.errors import BadRequest, Conflict, CursorExpired, NotFound
from callfs.fs.changes.feed import ChangeFeed
from callfs.fs.changes.filters import NO_FILTER, ChangeFilter
from callfs.fs.changes.view import Event
from callfs.fs.feed_entries import Cursor, latest_cursor
from callfs.fs.webhooks.records import HOOKS, PROGRESS, READER, Hook, Progress, write
from callfs.fs.webhooks.sender import Outcome, Sender
from callfs.fs.webhooks.signing import fingerprint, secret_text, signing_key
from callfs.ids import TokenBytes
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import DropRecords, Stored, key_range
from callfs.model import Principal
from callfs.patterns import has_wildcards

MAX_HOOKS = 100

_ID = re.compile(r"[0-9a-f]{16}")
_COUNTED_PAGES = 3
_log = Logger()


@dataclass(frozen=True)
class HookStatus:
    """
    A webhook and the state of its delivery.

    :param backlog: the number of undelivered messages. Beyond a few pages, every entry of the feed counts as one.
    :param error: why the last attempt failed, or ``None`` if it succeeded.
    :param delivered_at: when the receiver last accepted a message other than a test.
    """

    hook: Hook
    backlog: int = 0
    error: str | None = None
    delivered_at: int | None = None


class Webhooks:
    """
    The management of webhooks. The caller checks that the user is an administrator.

    The methods that take an ID raise :class:`callfs.errors.NotFound` if it is unknown.

    :param on_change: called after a webhook was added, changed or removed.
    """

    def __init__(
        self,
        metadata: IMetadataStore,
        feed: ChangeFeed,
        sender: Sender,
        now: Callable[[], int],
        token_bytes: TokenBytes,
        on_change: Callable[[], None],
    ) -> None:
        self._metadata = metadata
        self._feed = feed
        self._sender = sender
        self._now = now
        self._token_bytes = token_bytes
        self._on_change = on_change

    async def add(
        self, principal: Principal, url: str, path: str, only: ChangeFilter = NO_FILTER
    ) -> tuple[HookStatus, str]:
        """
        Add a webhook for all later changes, and return it with its signing secret.

        :raises callfs.errors.BadRequest: the URL is malformed or its address is not allowed, or the path is a
            pattern.
        :raises Conflict: there are too many webhooks.
        """
        if has_wildcards(path) and await self._metadata.get(path) is None:
            raise BadRequest(
                f"a webhook takes a path, not a pattern, and {path} does not exist; specify a directory and a name "
                "pattern, or create the entry first if that is its name"
            )
        await self._sender.check(url)
        if len(await HOOKS.read_page(self._metadata)) >= MAX_HOOKS:
            raise Conflict(f"there are already {MAX_HOOKS} webhooks; remove one first")
        masters = self._sender.masters
        hook = Hook(
            id=self._token_bytes(8).hex(),
            url=url,
            path=path,
            fingerprint=fingerprint(masters[0]),
            created_by=principal.user,
            created_at=self._now(),
            only=only,
        )
        progress = Progress(str(await latest_cursor(self._metadata)))
        await self._metadata.apply(
            write(self._now(), hook.id, HOOKS.create(hook.id, hook), PROGRESS.create(hook.id, progress))
        )
        self._on_change()
        key = signing_key(masters, hook.fingerprint, hook.id)
        assert key is not None
        return HookStatus(hook), secret_text(key)

    async def statuses(self) -> list[HookStatus]:
        """Return all webhooks, oldest first."""
        hooks = sorted((each.value for each in await HOOKS.read_page(self._metadata)), key=lambda h: h.created_at)
        return [await self._status(hook) for hook in hooks]

    async def test(self, hook_id: str) -> Outcome:
        """Send a test message from this node. If it is accepted, a failing webhook is retried immediately."""
        hook = (await self._find(hook_id)).value
        outcome = await self._sender.send_notice(hook, "test", self._now())
        if outcome.error is None and not hook.is_disabled:
            await self.enable(hook_id)
        return outcome

    async def enable(self, hook_id: str) -> None:
        """Resume a disabled webhook, or retry a failing one immediately."""
        while True:
            stored = await self._find(hook_id)
            progress = await PROGRESS.read(self._metadata, hook_id)
            if not stored.value.is_disabled and (progress is None or progress.value.error is None):
                return
            enabled = replace(stored.value, is_disabled=False, revision=stored.value.revision + 1)
            try:
                await self._metadata.apply(write(self._now(), hook_id, stored.replace(enabled)))
            except Conflict:
                continue
            self._on_change()
            return

    async def skip(self, hook_id: str) -> tuple[str, str, str]:
        """
        Drop the failed message, and return its kind, path and error. A disabled webhook stays disabled.

        :raises Conflict: no message has failed, it is a reset, or the delivery has moved on meanwhile.
        """
        stored = await self._find(hook_id)
        hook, progress = stored.value, await PROGRESS.read(self._metadata, hook_id)
        if progress is None or progress.value.error is None:
            raise Conflict("this webhook has no failed message to skip")
        if progress.value.reset_at is not None:
            raise Conflict(
                "the failed message is a reset, which tells the receiver that it has missed changes; make the "
                "receiver accept it, or remove the webhook and add it again"
            )
        event = await self._next_event(hook, Cursor.parse(progress.value.cursor))
        kind, path, cursor = event.kind, event.path, event.cursor
        skipped = progress.value.advanced_to(str(cursor))
        writes = stored.replace(replace(hook, revision=hook.revision + 1)), progress.replace(skipped)
        try:
            await self._metadata.apply(write(self._now(), hook_id, *writes))
        except Conflict:
            raise Conflict("nothing was skipped, because the webhook's state has just changed") from None
        _log.warn(
            "webhook {webhook} skipped a message: {kind} {path}",
            event="webhook_skipped",
            webhook=hook_id,
            kind=kind,
            path=path,
        )
        self._on_change()
        return kind, path, progress.value.error

    async def _next_event(self, hook: Hook, cursor: Cursor) -> Event:
        with suppress(CursorExpired):
            page = await self._feed.read(READER, hook.path, cursor, only=hook.only)
            while page.more and not page.events:
                page = await self._feed.read(READER, hook.path, page.cursor, only=hook.only)
            if page.events:
                return page.events[0]
        raise Conflict("the failed message has left the change feed; `callfs webhook enable` sends a reset instead")

    async def remove(self, hook_id: str) -> None:
        """Remove a webhook. A request that is in flight may still arrive."""
        await self._find(hook_id)
        drops = (DropRecords(*key_range(kind.prefix + hook_id)) for kind in (HOOKS, PROGRESS))
        await self._metadata.apply(write(self._now(), hook_id, *drops))
        self._on_change()

    async def _find(self, hook_id: str) -> Stored[Hook]:
        stored = await HOOKS.read(self._metadata, hook_id) if _ID.fullmatch(hook_id) else None
        if stored is None:
            raise NotFound("there is no webhook with this ID")
        return stored

    async def _status(self, hook: Hook) -> HookStatus:
        stored = await PROGRESS.read(self._metadata, hook.id)
        if stored is None:
            return HookStatus(hook, 1)  # a reset
        progress = stored.value
        try:
            backlog = await self._count(hook, Cursor.parse(progress.cursor)) + (progress.reset_at is not None)
        except CursorExpired:
            backlog = 1
        return HookStatus(hook, backlog, progress.error, progress.delivered_at)

    async def _count(self, hook: Hook, cursor: Cursor) -> int:
        count = 0
        for _ in range(_COUNTED_PAGES):
            page = await self._feed.read(READER, hook.path, cursor, only=hook.only)
            count, cursor = count + len(page.events), page.cursor
            if not page.more:
                return count
        return count + (await latest_cursor(self._metadata)).position - cursor.position
