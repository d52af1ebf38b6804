"""The operations on the history: listing, downloading, restoring, purging and rolling back."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Mapping, Sequence, Sized
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace
from twisted.internet.task import deferLater

from callfs import paths
from callfs.errors import BadRequest, CallFSError, Conflict, FileNotFound, NotADirectory, PermissionDenied
from callfs.fs.access import access_to
from callfs.fs.context import FileContext
from callfs.fs.devices import Device, Devices
from callfs.fs.history.access_report import AccessReport
from callfs.fs.history.copying import copy_stranded
from callfs.fs.history.cursors import Cursors
from callfs.fs.history.limited.actions import Actions
from callfs.fs.history.limited.activity import Activity, ByActor, Counter, Tally
from callfs.fs.history.limited.rollback import LimitedRollback, check_path
from callfs.fs.history.limited.selection import select
from callfs.fs.history.limited.timeline import Timeline
from callfs.fs.history.restoring import Restoring
from callfs.fs.history.rollback import Rollback, Step
from callfs.fs.history.stranded_search import Scan, StrandedSearch
from callfs.fs.history.ways_in import LinkIndex, WayIn
from callfs.fs.history.withdrawing import withdraw
from callfs.fs.history_items import FoundItem, Item, ItemReader, Position
from callfs.fs.links.shared import SharedLinks
from callfs.fs.permanent_deletion import find_versions, purge_versions, requested_purge
from callfs.fs.read import open_with_retry
from callfs.fs.types import OpenFile
from callfs.metadata.history.access import access_to_item
from callfs.metadata.history.authors import Actor
from callfs.metadata.history.giving_way import all_gives_way
from callfs.metadata.history.items import HISTORY_KINDS, Kind, unfinished_path
from callfs.metadata.history.periods import NEVER
from callfs.metadata.history.policy import SECOND
from callfs.metadata.history.traces import NO_NAME, Cause, Trace
from callfs.metadata.interfaces import StoredFile
from callfs.metadata.quotas import has_child_quota
from callfs.model import Inode, Level, Principal
from callfs.permissions import OTHERS_MAY_READ, check_scope
from callfs.runtime.recovering import recovering
from callfs.storage.placement.rules import backend_type

MAX_EXAMINED = 10_000
"""The number of items after which a page ends, even if it is not full."""
MAX_SECONDS = 5.0
"""The time after which a page ends."""

_PURGE_BATCH_SIZE = 20
"""This keeps each command as short as a few writes."""
_VERSIONS, _TRASH = "versions", "trash"
_PURGE_STAGES = {_VERSIONS: (Kind.OVERWRITTEN,), _TRASH: (Kind.DELETED, Kind.REPLACED)}
"""The versions go first, because those of a renamed file are found only through that file."""
_MAX_STEPS = 1000
_TRACES_PER_PAGE = 2000


@dataclass(frozen=True)
class ItemPage:
    """Some items, and the cursor of the next page if there may be one."""

    items: Sequence[Item]
    cursor: str | None


@dataclass(frozen=True)
class PurgePage:
    """
    The numbers of items that were purged, that are firm, and that the principal does not manage.

    :param withdrawn: how many of the remaining items were made private instead.
    """

    purged: int
    protected: int
    denied: int
    cursor: str | None
    withdrawn: int = 0


_NOTHING_PURGED = PurgePage(0, 0, 0, None)


@dataclass(frozen=True)
class Recovered:
    """A restored entry, whether a part of it had been purged, and the ways in that are back and that are not."""

    inode: Inode
    is_partial: bool
    reopened: Sequence[WayIn]
    lost: Sequence[WayIn]


@dataclass(frozen=True)
class RollbackPage:
    """
    A part of a rollback.

    :param newer: the number of files that were created later. They stay.
    :param newer_changed: the number of files that the user or key created later, and then overwrote or deleted.
    :param warnings: the reasons why the steps may be incomplete. Only the first page has any.
    :param reopened: the ways in that work again. ``lost`` has those that do not lead to the recovered entries.
    """

    steps: Sequence[Step]
    newer: int
    warnings: Sequence[str]
    cursor: str | None
    reopened: Sequence[WayIn]
    lost: Sequence[WayIn]
    newer_changed: int = 0


async def _newest(reader: ItemReader, path: str) -> FoundItem:
    async with aclosing(reader.scan(path, recursive=False)) as scan:
        async for _, item in scan:
            if item is not None:
                return item
    raise FileNotFound(f"the history has nothing for {path}: it has expired, was purged or was not kept")


def _check_may_purge(principal: Principal) -> None:
    if principal.level < Level.MANAGE:
        raise PermissionDenied(f"this key allows only {principal.level.label}, and purging needs manage")


def _as_loss(trace: Trace, item: FoundItem) -> tuple[Trace, Item]:
    if trace.cause is Cause.MERGED:
        return replace(trace, size=0), item.at(paths.join(paths.parent(item.path), NO_NAME))
    return trace, item


class History:
    """
    The history, as far as a principal may see it; see :mod:`callfs.metadata.history.access`.

    All methods raise ``PermissionDenied`` for a key below ``write``. Those that take a version raise
    ``FileNotFound`` if it has expired or is not visible.

    :param cursor_key: see :class:`callfs.fs.history.cursors.Cursors`.
    """

    def __init__(self, context: FileContext, links: SharedLinks, cursor_key: Callable[[], bytes]) -> None:
        self._context = context
        self._links = links
        self._cursors = Cursors(cursor_key, context.token_bytes)

    async def list(
        self,
        principal: Principal,
        path: str,
        recursive: bool = False,
        kinds: Collection[Kind] | None = None,
        cursor: str | None = None,
        limit: int = 1000,
        by_time: bool = False,
    ) -> ItemPage:
        """
        Return a page of the versions of a path, newest first, and with ``recursive`` of the paths below it.

        :param by_time: whether all items are newest first, instead of grouped by path.
        """
        if recursive and paths.is_within(principal.scope, path):
            path = principal.scope
        search, by_time = self._search(principal, path), by_time and recursive
        scan = partial(search.scan, path, recursive, kinds=kinds or HISTORY_KINDS, by_time=by_time)
        return await self._page(f"newest {path}" if by_time else f"list {path}", scan, kinds, cursor, limit)

    async def purgeable(self, items: Sequence[Item]) -> set[str]:
        """Return the hidden paths of the items from :meth:`list` that their principal may purge."""
        permitted, only_if_own = [], []
        for item in items:
            if isinstance(item, FoundItem) and item.access and not item.is_firm and item.access.may_destroy(0):
                permitted.append(item)
                if item.inode.is_directory and not item.access.may_destroy(foreign_entries=1):
                    only_if_own.append(item.inode.id)
        mixed = await self._context.metadata.with_foreign_entries(only_if_own) if only_if_own else ()
        return {item.hidden_path for item in permitted if item.inode.id not in mixed}

    async def shortages(self, principal: Principal, item: Item) -> tuple[str, ...]:
        """Return the shortages that can purge an entry which the principal has just deleted, before it expires."""
        period = item.retained.expires_at - item.retained.at
        if item.is_firm or 0 < period <= self._context.quotas.protected_seconds * SECOND:
            return ()
        try:
            directories = await self._context.metadata.get_chain(paths.parent(item.path))
        except CallFSError:
            return "disk", "quota"  # the deletion has succeeded, and must be reported as such
        if item.inode.is_directory:
            directories = (*directories, item.inode)
        if not principal.is_application and not all_gives_way(directories, item.retained.expires_at):
            return ()
        has_quota = principal.quota is not None or any(map(has_child_quota, directories[:-1]))
        return ("disk", "quota") if has_quota else ("disk",)

    async def first_items(self, principal: Principal, path: str, limit: int) -> ItemPage:
        """Like a recursive :meth:`list`, but without the stranded files, which can be parts of other items."""
        return await self._page(
            f"list {path}", partial(self._reader(principal, path).scan, path, True), None, None, limit
        )

    async def _page(
        self,
        request: str,
        scan: Callable[[Position], Scan],
        kinds: Collection[Kind] | None,
        cursor: str | None,
        limit: int,
    ) -> ItemPage:
        after = self._cursors.decode(request, cursor)
        items, position = await self._collect(scan(after), kinds, after, limit)
        return ItemPage(items, self._cursors.encode(request, position))

    async def losses(
        self, principal: Principal, path: str, recursive: bool, cursor: str | None = None
    ) -> tuple[Sequence[tuple[Trace, Item]], str | None]:
        """
        Return a page of the items that :meth:`list` lacks because of an early purge, and the next cursor.

        Those whose names are unknown are named ``?``, and are included if they may be versions of the path.
        """
        if recursive and paths.is_within(principal.scope, path):
            path = principal.scope
        request, reader = f"losses {path}", self._reader(principal, path)
        (after,), remaining = self._cursors.decode(request, cursor) or ("",), _TRACES_PER_PAGE
        found, cursor = [] if after else await reader.nameless_losses(path), None
        async with aclosing(reader.traces(path, recursive, after, only_losses=True)) as traces:
            async for position, each in traces:
                if each is not None:
                    found.append(each)
                if not (remaining := remaining - 1):
                    cursor = self._cursors.encode(request, (position,))
                    break
        return list({item.hidden_path: _as_loss(trace, item) for trace, item in found}.values()), cursor

    async def find(self, principal: Principal, path: str, version: str) -> Item:
        """Return a version of a path that the principal may read."""
        try:
            return await self._readable(principal, path, version)
        except FileNotFound:
            if (file := await self._search(principal, path).find(path, version)) is None:
                raise
            return file

    async def open(self, principal: Principal, path: str, version: str) -> OpenFile:
        """Open a version of a file. Raises the errors of :func:`callfs.fs.read.open_with_retry`."""

        async def find() -> StoredFile:
            return StoredFile((await self.find(principal, path, version)).inode)

        opened = await open_with_retry(self._context, find, is_download=True)
        self._context.metrics.file_operation("read", backend_type(opened.inode))
        return opened

    async def children(
        self, principal: Principal, path: str, version: str, cursor: str | None = None, limit: int = 1000
    ) -> ItemPage:
        """Return a page of the entries of a deleted directory, sorted by name."""
        directory = await self._readable(principal, path, version)
        if not directory.inode.is_directory:
            raise NotADirectory(f"this version of {path} is a file")
        request = f"children {version} {path}"
        (after,) = self._cursors.decode(request, cursor) or ("",)
        page = await self._context.metadata.list_children(directory.inode.id, after, limit + 1)
        items = []
        for child in page[:limit]:
            former = replace(child, path=paths.join(path, paths.name(child.path)))
            if access_to_item(principal, directory.place.child(child)) is not None:
                items.append(Item(former, child.path, directory.retained))
        position = (paths.name(page[limit - 1].path),) if len(page) > limit else None
        return ItemPage(items, self._cursors.encode(request, position))

    @recovering
    async def restore(
        self,
        principal: Principal,
        path: str,
        version: str | None = None,
        destination: str | None = None,
        overwrite: bool = False,
    ) -> Recovered:
        """
        Restore a version of a path, by default the newest.

        Raises the errors of :class:`callfs.metadata.commands.Restore`.
        """
        reader = self._reader(principal, path)
        try:
            item = await (_newest(reader, path) if version is None else reader.find(path, version))
        except FileNotFound:
            if (file := await self._search(principal, path).find(path, version)) is not None:
                copy = await copy_stranded(self._context, principal, file, destination, overwrite)
                return Recovered(copy.inode, False, (), ())
            losses, _ = await self.losses(principal, path, recursive=False)
            if any(lost.path == path and version in (None, lost.version) for _, lost in losses):
                raise FileNotFound(f"{path} was purged before it expired; restore it from a backup") from None
            if version is None and await self._has_unfinished(principal, path):
                raise FileNotFound(
                    f"the history has only an unfinished upload to {path}; restore {unfinished_path(path)}"
                ) from None
            access = await access_to(self._context.metadata, principal, path)
            if access.inode.is_directory and not access.level and access.may_delete():
                raise FileNotFound(
                    f"{access.inode.path} is private to {access.inode.owner}; ask them for {path}, because your "
                    "files in that directory are in your trash only once they or it are deleted"
                ) from None
            raise
        losses, _ = await self.losses(principal, path, recursive=False) if version is None else ((), None)
        if later := [lost.path for _, lost in losses if lost.retained.at > item.retained.at]:
            raise Conflict(
                f"the newest version of {path} {'was' if path in later else 'may have been'} purged before it "
                f"expired; to restore an older one, give its version, such as {item.version}"
            )
        report = await self._access_report(principal)
        ways = await report.collect(item, is_in_place=destination is None or destination in item.place.all_paths)
        restored = await Restoring(self._context, principal, reader).restore(item, destination, overwrite)
        await report.verify(ways, restored.inode.path)
        return Recovered(restored.inode, restored.is_partial, tuple(report.reopened), tuple(report.lost))

    async def _has_unfinished(self, principal: Principal, path: str) -> bool:
        return path != principal.scope and bool((await self.list(principal, unfinished_path(path), limit=1)).items)

    async def _access_report(self, principal: Principal, time: int = NEVER) -> AccessReport:
        links = LinkIndex([link async for link in self._links.unexpired()])
        return AccessReport(self._context, principal, links, time)

    async def purge(
        self,
        principal: Principal,
        path: str,
        recursive: bool = False,
        version: str | None = None,
        cursor: str | None = None,
        with_versions: bool = False,
    ) -> PurgePage:
        """
        Destroy one version of a path, or a page of the items that :meth:`list` returns. Firm items stay.

        An item at the path itself that has to stay is withdrawn if possible; see :func:`withdraw`.

        :param with_versions: whether a deleted ``version`` takes the earlier versions of its files with it.
        """
        _check_may_purge(principal)
        if with_versions and version is None:
            raise BadRequest("with_versions needs a version")
        if version is not None:
            if recursive or cursor:
                raise BadRequest("a version can't be combined with recursive or a cursor")
            item = await self._reader(principal, path).find(path, version)
            if with_versions and item.retained.kind is not Kind.OVERWRITTEN:
                return await self._context.background.run(self._destroy_with_versions(principal, path, item))
            return await self._destroy(principal, path, ItemPage([item], None), _NOTHING_PURGED)
        clock, result = self._context.clock, _NOTHING_PURGED
        if recursive and paths.is_within(principal.scope, path):
            path = principal.scope
        deadline, reader = clock.seconds() + MAX_SECONDS, self._reader(principal, path)
        request = f"purge {path}"
        stage, *rest = self._cursors.decode(request, cursor) or (_VERSIONS,)
        after = tuple(rest)
        while True:
            began_seconds = clock.seconds()
            scan = reader.scan(path, recursive, after)
            items, position = await self._collect(scan, _PURGE_STAGES[stage], after, _PURGE_BATCH_SIZE)
            if position is None and stage == _VERSIONS:
                stage, position = _TRASH, ()
            cursor = self._cursors.encode(request, None if position is None else (stage, *position))
            result = await self._destroy(principal, path, ItemPage(items, cursor), result)
            if position is None or clock.seconds() >= deadline:
                return result
            after = position
            if busy_seconds := clock.seconds() - began_seconds:
                await deferLater(clock, busy_seconds)  # leave the store to other requests for as long

    async def withdraw(self, principal: Principal, path: str, version: str) -> PurgePage:
        """Like :meth:`purge` of a version that has to stay. Nothing is destroyed, whatever the principal may do."""
        _check_may_purge(principal)
        item = await self._reader(principal, path).find(path, version)
        is_withdrawn = await self._context.background.run(withdraw(self._context, principal, item))
        return PurgePage(0, int(item.is_firm), int(not item.is_firm), None, int(is_withdrawn))

    async def _destroy_with_versions(self, principal: Principal, path: str, item: FoundItem) -> PurgePage:
        """Purge a deleted entry, and then the versions of its files as far as the principal may."""
        context, inode = self._context, replace(item.inode, path=item.hidden_path)
        versions = await find_versions(context, principal, item.place.path, inode)
        result = await self._destroy(principal, path, ItemPage([item], None), _NOTHING_PURGED)
        if not result.purged:
            return result
        purged = await purge_versions(context, principal, versions)
        return PurgePage(result.purged + purged, versions.firm, versions.denied, None)

    async def _destroy(self, principal: Principal, path: str, page: ItemPage, earlier: PurgePage) -> PurgePage:
        """Purge a page of items, and add the result to that of the earlier pages."""
        context, purged = self._context, set[str]()
        if ordinary := tuple(item.hidden_path for item in page.items if not item.is_firm):
            command = requested_purge(context, principal, ordinary)
            purged = set((await context.metadata.apply(command)).paths)
            context.on_garbage_queued()
        withdrawn = 0
        for item in page.items:
            if item.path == path and item.hidden_path not in purged:
                withdrawn += await context.background.run(withdraw(context, principal, item))
        return PurgePage(
            earlier.purged + len(purged),
            earlier.protected + len(page.items) - len(ordinary),
            earlier.denied + len(ordinary) - len(purged),
            page.cursor,
            earlier.withdrawn + withdrawn,
        )

    @recovering
    async def rollback(
        self,
        principal: Principal,
        path: str,
        to: int,
        dry_run: bool = False,
        cursor: str | None = None,
        renames: bool = False,
    ) -> RollbackPage:
        """
        Continue to return a directory or file to its state at the timestamp ``to``.

        :param renames: whether to also undo the renames and moves within it.
        :raises callfs.errors.BadRequest: the time is in the future.
        :raises callfs.errors.FileNotFound: the path has neither an entry nor a history since that time.
        """
        context, request = self._context, f"rollback {to} {dry_run} {renames} {path}"
        reader, report = self._reader(principal, path), await self._access_report(principal, to)
        rollback = Rollback(context, principal, reader, report, path, to, dry_run, renames)
        after = self._cursors.decode(request, cursor)
        await rollback.follow_renames()
        warnings = [] if after else await rollback.check()
        cursor = await self._run_page(request, rollback.run(after), rollback.steps)
        return RollbackPage(
            rollback.steps, rollback.newer, warnings, cursor, tuple(report.reopened), tuple(report.lost)
        )

    @recovering
    async def limited_rollback(
        self,
        principal: Principal,
        path: str,
        to: int,
        *,
        user: str | None = None,
        key_id: str | None = None,
        trash_new: bool = False,
        dry_run: bool = False,
        cursor: str | None = None,
    ) -> RollbackPage:
        """
        Continue to undo what one user or key has changed below a path after ``to``, including the renames.

        :param trash_new: whether the files that only they wrote go to the trash. Otherwise they count as newer.
        :raises callfs.errors.NotFound: the user or key is unknown.
        """
        context, path = self._context, principal.scope if path == paths.ROOT else path
        reader, report = self._reader(principal, path), await self._access_report(principal, to)
        selection = await select(context, user, key_id, to)
        request = f"limited {to} {dry_run} {trash_new} {selection.user} {key_id} {path}"
        actions = Actions(context, principal, reader, report, path, selection, dry_run, trash_new)
        rollback = LimitedRollback(context, principal, path, selection, actions)
        after = self._cursors.decode(request, cursor)
        access = await check_path(context, principal, path)
        warnings = [] if after else await rollback.check(access)
        cursor = await self._run_page(request, rollback.run(after), actions.steps)
        return RollbackPage(
            actions.steps,
            actions.newer,
            warnings,
            cursor,
            tuple(report.reopened),
            tuple(report.lost),
            actions.newer_changed,
        )

    async def activity(
        self, principal: Principal, path: str, after: int, cursor: str | None = None
    ) -> tuple[Mapping[Actor, Tally], str | None]:
        """Return a page of the count of the changes below a path after a time, and the next cursor."""
        counter = ByActor(after)
        cursor = await self._count(principal, path, f"activity {after}", counter, counter.tallies, cursor)
        return counter.tallies, cursor

    async def timeline(
        self,
        principal: Principal,
        path: str,
        after: int,
        until: int,
        *,
        user: str | None = None,
        key_id: str | None = None,
        cursor: str | None = None,
    ) -> tuple[Timeline, str | None]:
        """Return a page of the changes of a user, a key or everybody between two times, and the next cursor."""
        self._check(principal, principal.scope if path == paths.ROOT else path)
        if until <= after:
            raise BadRequest("until must be later than after")
        is_limited = user is not None or key_id is not None
        counter = Timeline(after, until, await select(self._context, user, key_id, after) if is_limited else None)
        request = f"timeline {after} {until} {user!r} {key_id!r}"
        return counter, await self._count(principal, path, request, counter, counter.groups, cursor)

    async def _count(
        self, principal: Principal, path: str, request: str, counter: Counter, results: Sized, cursor: str | None
    ) -> str | None:
        """Add a page of the changes below a path to a counter, and return the next cursor."""
        path = principal.scope if path == paths.ROOT else path
        activity = Activity(self._context, principal, self._reader(principal, path), path, counter)
        await check_path(self._context, principal, path)
        request = f"{request} {path}"
        return await self._run_page(request, activity.run(self._cursors.decode(request, cursor)), results)

    def devices(self, principal: Principal) -> Callable[[Actor], Awaitable[Device]]:
        """Return a function that names the credentials in the history, for one request."""
        return Devices(self._context, principal).of

    async def _run_page(self, request: str, positions: AsyncGenerator[Position], results: Sized) -> str | None:
        """Advance a scan that adds to ``results`` until a page is full, and return the cursor of the next."""
        clock, examined = self._context.clock, 0
        deadline = clock.seconds() + MAX_SECONDS
        async with aclosing(positions):
            async for reached in positions:
                examined += 1
                if examined == MAX_EXAMINED or len(results) >= _MAX_STEPS or clock.seconds() >= deadline:
                    return self._cursors.encode(request, reached)
        return None

    def _reader(self, principal: Principal, path: str) -> ItemReader:
        self._check(principal, path)
        return ItemReader(self._context.metadata, principal, self._context.now())

    def _search(self, principal: Principal, path: str) -> StrandedSearch:
        self._check(principal, path)
        return StrandedSearch(self._context.metadata, principal, self._context.now())

    def _check(self, principal: Principal, path: str) -> None:
        check_scope(principal, path)
        if principal.level < Level.WRITE:
            raise PermissionDenied(f"this key allows only {principal.level.label}, and the history needs write")

    async def _readable(self, principal: Principal, path: str, version: str) -> FoundItem:
        item = await self._reader(principal, path).find(path, version)
        if not item.is_readable:
            private = item.place.file[-1] if item.place.file and item.inode.mode & OTHERS_MAY_READ else item.inode
            raise PermissionDenied(f"this version of {path} is private to {private.owner}")
        return item

    async def _collect(
        self,
        scan: Scan,
        kinds: Collection[Kind] | None,
        after: Position,
        limit: int,
    ) -> tuple[Sequence[Item], Position | None]:
        """Return a page of items, and its last position unless it is the last page."""
        clock, items, examined = self._context.clock, list[Item](), 0
        deadline = clock.seconds() + MAX_SECONDS
        async with aclosing(scan):
            async for position, item in scan:
                if item is not None and (kinds is None or item.retained.kind in kinds):
                    if len(items) == limit:
                        return items, after
                    items.append(item)
                after, examined = position, examined + 1
                if examined == MAX_EXAMINED or clock.seconds() >= deadline:
                    return items, after
        return items, None
