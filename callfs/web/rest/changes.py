"""The change feed: ``/v1/changes/{path}``."""

import re
from collections.abc import Awaitable, Callable
from typing import Annotated, Literal

from klein import Klein
from msgspec import UNSET, Meta, Struct, UnsetType

from callfs.errors import BadRequest, CursorExpired, ServiceUnavailable
from callfs.fs.changes.feed import MAX_CHANGES
from callfs.fs.changes.filters import KINDS, ChangeFilter
from callfs.fs.feed_entries import Cursor
from callfs.fs.filesystem import Filesystem
from callfs.model import Principal
from callfs.web.messages import Request
from callfs.web.query import Parameter
from callfs.web.routing import Operation, route
from callfs.web.schemas import Count, DateTime, documented
from callfs.web.semantics.dates import rfc3339

MAX_WAIT_SECONDS = 300
_EPOCH_ATTEMPTS = 10

_CURSOR = Parameter("cursor", "The cursor of an earlier response or change. Defaults to the present.")
_WAIT = Parameter(
    "wait",
    "The number of seconds to wait if there is no change yet.",
    Annotated[float, documented(minimum=0, maximum=MAX_WAIT_SECONDS, default=0)],
)
_LIMIT = Parameter(
    "limit", "The maximum number of changes.", Annotated[int, Meta(ge=1, le=MAX_CHANGES)], default=MAX_CHANGES
)
_RESCAN = Parameter(
    "rescan",
    "Return one rescan if the cursor is too old, or if the caller's role or groups have changed. 410 then means "
    "that the store was restored or replaced, or went back in time. Send it with every request, because it extends "
    "the cursors.",
    bool,
)
_KIND = Parameter("kind", f"Only these comma-separated kinds: {', '.join(KINDS)}. A rescan is always included.")
_NAME = Parameter(
    "name",
    "Only entries whose name, or former name, matches this pattern, as in a search. Rescans, and the moves and "
    "deletions of directories, can affect such entries and match any pattern.",
)
_PARAMETERS = (_CURSOR, _WAIT, _LIMIT, _RESCAN, _KIND, _NAME)
_SECONDS = re.compile(r"[0-9]{1,3}(\.[0-9]{1,20})?")

FeedKind = Literal["created", "modified", "attributes", "moved", "deleted", "rescan"]


class FeedChange(Struct, kw_only=True):
    """
    :param old_path: the path before a move.
    :param size: the size of a file in bytes.
    :param etag: the entity tag of a file, including its quotes.
    :param cursor: the cursor from which to resume after this change.
    """

    kind: FeedKind
    path: str
    old_path: str | UnsetType = UNSET
    type: Literal["file", "directory"]
    time: DateTime
    user: str
    size: Count | UnsetType = UNSET
    etag: str | UnsetType = UNSET
    cursor: str


class FeedPage(Struct):
    """
    The changes after the cursor, oldest first.

    :param cursor: the cursor for the next request. It can advance even if there are no changes.
    :param more: whether the feed continues after this page.
    :param store_id: with rescan, the ID of the metadata store. It is the same on all nodes and after a restore.
    :param epoch: with rescan, an ID that changes whenever a node starts or notices that the store went back in
        time. It is present only if the server checks cursors against epochs and honors X-CallFS-If-Readable.
    """

    changes: list[FeedChange]
    cursor: str
    more: bool
    store_id: str | UnsetType = UNSET
    epoch: str | UnsetType = UNSET


class ChangeResource:
    """
    The changes at and below a path.

    :param authenticate: returns the principal for an ``Authorization`` header, or raises. A key can be revoked
        while its request waits.
    :param is_start_recorded: returns whether this node's start has begun an epoch. A full store can delay that.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(
        self,
        filesystem: Filesystem,
        authenticate: Callable[[str | None], Awaitable[Principal]],
        is_start_recorded: Callable[[], Awaitable[bool]],
    ) -> None:
        self._feed = filesystem.changes
        self._authenticate = authenticate
        self._is_start_recorded = is_start_recorded

    @route(router, "/v1/changes/{path}", parameters=_PARAMETERS, long_poll=True, is_listing=True)
    @Operation("listChanges", "changes", errors=(400, 403, 410))
    async def read(self, request: Request) -> FeedPage:
        """
        Read or wait for the changes at and below a path.

        The path need not exist. The caller sees only changes in directories that they may list.

        A cursor works on every node. Keep wait below the timeout of any proxy. If a move replaces an entry, its
        deletion comes first. A rescan usually means that a directory entered your view, that its permissions
        changed, or that an ancestor was moved or deleted. Its path may no longer be readable.
        """
        seconds = parse_wait(request.parameters.get(_WAIT.name, "0"))
        if not _RESCAN.of(request):
            given = _CURSOR.of(request)
            return await self._page(request, None if given is None else Cursor.parse(given), seconds, "")
        is_recorded = await self._is_start_recorded()
        epoch = await self._feed.epoch()
        for _ in range(_EPOCH_ATTEMPTS):
            page = await self._extended_page(request, epoch, is_recorded, seconds)
            # A page belongs to an epoch only if that was current both before and after it was read.
            earlier, epoch = epoch, await self._feed.epoch()
            if epoch == earlier:
                page.store_id = self._feed.store_id
                page.epoch = epoch if epoch is not None and is_recorded else UNSET
                return page
            seconds = 0
        raise ServiceUnavailable("nodes keep starting while the changes are read; try again")

    async def _extended_page(
        self, request: Request, epoch: str | None, is_recorded: bool, seconds: float
    ) -> FeedPage:
        """Return a page whose cursors also name the feed, the reader's view of it and any epoch."""
        feed, given = self._feed, _CURSOR.of(request)
        feed_id, view = await feed.identify(request.principal)
        suffix = f".{feed_id}.{view}" if epoch is None else f".{feed_id}.{view}.{epoch}"
        if given is None:
            return await self._page(request, None, seconds, suffix)
        position, *parts = given.split(".", 3)
        cursor = Cursor.parse(position)
        if parts[2:] and parts[2] != epoch:
            await feed.check_epoch(parts[2], cursor)
        is_same_feed, is_same_view = parts[:1] == [feed_id], not parts or parts[1:2] == [view]
        try:
            page = await self._page(request, cursor, seconds if is_same_view else 0, suffix)
        except CursorExpired:
            if not (is_same_feed and await feed.is_trimmed(cursor)):
                raise
            if parts[2:] and epoch is not None and not is_recorded:
                raise ServiceUnavailable(
                    "the cursor cannot be checked until this node has recorded its start; try again when the "
                    "metadata store accepts writes"
                ) from None
            return await self._rescan(request, suffix)
        return page if is_same_view else await self._rescan(request, suffix)

    async def _page(self, request: Request, cursor: Cursor | None, seconds: float, suffix: str) -> FeedPage:
        limit, authorization = _LIMIT.of(request), request.header("authorization")
        kinds = _KIND.of(request)
        only = ChangeFilter.parse(() if kinds is None else kinds.split(","), _NAME.of(request))
        cursor = cursor or await self._feed.present(request.principal, request.path)
        page = await self._feed.poll(
            lambda: self._authenticate(authorization), request.path, cursor, seconds, limit, only
        )
        changes = [
            FeedChange(**each.fields(rfc3339) | {"cursor": f"{each.cursor}{suffix}"}) for each in page.events
        ]
        return FeedPage(changes, f"{page.cursor}{suffix}", page.more)

    async def _rescan(self, request: Request, suffix: str) -> FeedPage:
        cursor, now = (
            f"{await self._feed.present(request.principal, request.path)}{suffix}",
            rfc3339(self._feed.now()),
        )
        change = FeedChange(kind="rescan", path=request.path, type="directory", time=now, user="", cursor=cursor)
        return FeedPage([change], cursor, False)


def parse_wait(given: str) -> float:
    """Parse the parameter ``wait`` of a long poll, or raise :class:`BadRequest`."""
    if _SECONDS.fullmatch(given) is None or float(given) > MAX_WAIT_SECONDS:
        raise BadRequest(f"wait must be a number of seconds from 0 to {MAX_WAIT_SECONDS}")
    return float(given)
