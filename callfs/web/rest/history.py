"""The history of entries: ``/v1/history``, ``/v1/rollback``, ``/v1/timeline`` and ``/v1/trash-access``."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Annotated, Any, Literal

from klein import Klein
from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import asdict, replace

from callfs import paths
from callfs.errors import BadRequest
from callfs.fs.devices import Device as FoundDevice
from callfs.fs.devices import DeviceKind
from callfs.fs.filesystem import Filesystem
from callfs.fs.history.limited.activity import ChangeKind
from callfs.fs.history.limited.timeline import PERIODS
from callfs.fs.history.service import RollbackPage as FoundSteps
from callfs.fs.history.stranded import StrandedFile
from callfs.fs.history.ways_in import WayIn as FoundWay
from callfs.fs.history.ways_in import WayKind
from callfs.fs.history_items import Item
from callfs.fs.types import OpenFile
from callfs.metadata.history.authors import Actor, edits_of
from callfs.metadata.history.items import HISTORY_KINDS, Kind, is_version
from callfs.metadata.history.periods import first_since
from callfs.model import Inode
from callfs.web import response_headers
from callfs.web.bodies import JsonBody, reject_body
from callfs.web.compression import compress_listing
from callfs.web.messages import Request, Response
from callfs.web.parameters import parse_time
from callfs.web.query import Parameter
from callfs.web.responses import NO_STORE, json_response
from callfs.web.rest.files import download
from callfs.web.rest.files.cursors import CURSOR, DEFAULT_LIMIT, LIMIT
from callfs.web.routing import Operation, route
from callfs.web.schemas import BYTES, Count, Cursor, DateTime, LevelName, any_of, documented
from callfs.web.semantics.dates import rfc3339
from callfs.web.semantics.disposition import Disposition
from callfs.web.semantics.representation import JSON, Entry, common_headers, entry

_PATTERN = "/v1/history/{path}"
_FORMER_PATH = {"path": "The percent-encoded path of the entry, current or former. Slashes are not encoded."}
_KINDS = {kind.value: kind for kind in HISTORY_KINDS}

_RECURSIVE = Parameter("recursive", "Include the items that were below the path.", bool)
_VERSION = Parameter(
    "version", "Select one item of the path.", Annotated[str, documented(pattern="^[0-9a-f]{24}$")]
)
_DOWNLOAD = Parameter("download", "With version: adds Content-Disposition: attachment.", bool)
_KIND = Parameter("kind", f"List only these comma-separated kinds: {', '.join(_KINDS)}.")
_ORDER = Parameter(
    "order", "With recursive: by path (the default), or all items newest first.", Literal["path", "newest"]
)
_TO = Parameter("to", "Required. An RFC 3339 time or UTC date in the past.")
_DRY_RUN = Parameter("dry_run", "Change nothing, and report the steps.", bool)
_RENAMES = Parameter("renames", "Also undo the renames and moves within the path.", bool)
_ONLY_USER = Parameter("user", "Undo only this user's changes, including the renames.")
_ONLY_KEY = Parameter("key", "Likewise for the key or session with this ID, even a revoked one.")
_TRASH_NEW = Parameter("trash_new", "With user or key: move the files that only they wrote to the trash.", bool)
_SINCE = Parameter("to", "Count only the changes after this RFC 3339 time or UTC date.")
_AFTER = Parameter("after", "Required. Count the changes after this RFC 3339 time or UTC date.")
_UNTIL = Parameter("until", "Required. Count them up to and including this time.")
_BY_USER = Parameter("user", "Count only this user's changes.")
_PURGED_CURSOR = Parameter("purged_cursor", "List only the next page of the losses.")
_USER = Parameter("user", "List only this user's grants and links. Only administrators can name others.")
_SUBJECT = Parameter("subject", "Required. user:NAME, group:NAME or anyone.")
_READ_PARAMETERS = (
    _VERSION,
    _DOWNLOAD,
    download.FILENAME,
    _RECURSIVE,
    _KIND,
    _ORDER,
    LIMIT,
    CURSOR,
    _PURGED_CURSOR,
)
_WITH_VERSIONS = Parameter(
    "with_versions",
    "With the version of a deleted entry: also its files' earlier versions.",
    bool,
)
_WITHDRAW_ONLY = Parameter(
    "withdraw_only", "With only version: destroy nothing, and make the entry private if possible.", bool
)
_PURGE_PARAMETERS = (_VERSION, _WITH_VERSIONS, _WITHDRAW_ONLY, _RECURSIVE, CURSOR)
_ROLLBACK_PARAMETERS = (_TO, _DRY_RUN, _RENAMES, _ONLY_USER, _ONLY_KEY, _TRASH_NEW, CURSOR)
_Devices = Callable[[Actor], Awaitable[FoundDevice]]
_NextCursor = Annotated[Cursor, Meta(description="Present if more follows, even after an empty page.")]


class Restore(JsonBody, frozen=True):
    """
    :param version: the item to restore. The default is the newest.
    :param destination: the absolute path to restore to. The default is the former path.
    :param overwrite: replace an existing file, whose content then goes into the history.
    """

    max_bytes = 32 * 1024

    version: str | None = None
    destination: str | None = None
    overwrite: bool = False


class WayIn(Struct):
    """
    A grant, a link, a bucket's policy or an object's ACL.

    :param kind: private stands for all those within a private entry that you cannot read. owner is the right of a
        member to copy their own deleted files out of another's private directory.
    :param description: a phrase for people.
    :param subject: the grantee, or the creator of a link.
    """

    kind: WayKind
    path: str
    description: str
    subject: str | UnsetType = UNSET
    level: LevelName | UnsetType = UNSET


class WaysIn(Struct):
    """The ways in, ordered by path."""

    items: Sequence[WayIn]


class Restored(Entry, frozen=True, kw_only=True):
    """
    The restored entry.

    :param partial: whether a part of the deleted tree has been purged.
    :param reopened: the ways in that work again, if any.
    :param lost: the ways in that led to the entry and no longer do, if any.
    """

    partial: bool
    reopened: Sequence[WayIn] | UnsetType = UNSET
    lost: Sequence[WayIn] | UnsetType = UNSET


class Device(Struct, kw_only=True):
    """
    The credential that made a change.

    :param kind: config is any of the user's keys in the configuration.
    :param key_id: the ID of a key or session.
    :param label: its label, if it has one. Only its user and administrators get this field and the next.
    :param ended: present if it no longer works.
    """

    user: str
    kind: DeviceKind
    key_id: str | UnsetType = UNSET
    label: str | UnsetType = UNSET
    ended: bool | UnsetType = UNSET


class DeviceActivity(Device, kw_only=True):
    """
    :param changes: the number of its writes, moves and deletions in this page.
    """

    changes: Count
    first_at: DateTime
    last_at: DateTime


class ActivityPage(Struct):
    """The devices of this page. A device can appear in several pages."""

    devices: Sequence[DeviceActivity]
    next_cursor: _NextCursor | UnsetType = UNSET


class ExampleChange(Struct):
    """
    :param path: the entry's path in the history. For a move, it is the path that the entry left.
    """

    at: DateTime
    path: str


class ChangeGroup(Struct):
    """
    The changes of one kind in one period.

    :param period: the number of the period.
    :param kind: overwritten includes the restore of a version. A deleted or moved directory is one change.
    """

    period: Annotated[int, Meta(ge=0, le=PERIODS - 1)]
    kind: ChangeKind
    changes: Count
    first: ExampleChange
    last: ExampleChange


class TimelinePage(Struct):
    """The groups of this page. A period and kind can appear in several pages."""

    groups: Sequence[ChangeGroup]
    next_cursor: _NextCursor | UnsetType = UNSET


class HistoryItem(Entry, frozen=True, kw_only=True):
    """
    :param version: identifies the item, together with its path.
    :param retained_at: when the entry was deleted, replaced or overwritten.
    :param retained_by: the user who made that change.
    :param device: the credential that they used.
    :param written_by: the credential that wrote this content, if it was recorded.
    :param written_at: when it did so, by the server's clock.
    :param first_written_at: when the file got its first content, likewise.
    :param firm: whether the item cannot be purged before it expires.
    :param may_purge: present if you can purge the item now.
    :param partial: whether a part of the deleted tree has been purged.
    :param stranded: present for your file in another user's private directory, as you could last read it. You can
        download it, or restore a copy to a destination.
    """

    version: str
    kind: Annotated[str, documented(enum=list(_KINDS))]
    retained_at: DateTime
    retained_by: str
    expires_at: DateTime
    firm: bool
    partial: bool
    may_purge: bool | UnsetType = UNSET
    stranded: bool | UnsetType = UNSET
    device: Device
    written_by: Device | UnsetType = UNSET
    written_at: DateTime | UnsetType = UNSET
    first_written_at: DateTime | UnsetType = UNSET


class Loss(Struct):
    """
    An item, or an entry of a deleted tree, that was purged before it expired.

    :param path: the path that it had. The name ? stands for entries whose names were dropped to save space.
    """

    path: str
    type: Literal["file", "directory"]
    size: Count
    kind: Annotated[str, documented(enum=list(_KINDS))]
    retained_at: DateTime
    purged_at: DateTime


class HistoryPage(Struct):
    """
    :param count: the number of items in this page.
    :param purged: in the first page of items: the losses of every kind, until they would have expired.
    :param next_purged_cursor: present if more losses may follow. Pass it as purged_cursor.
    """

    path: str
    count: int
    items: Sequence[Annotated[Any, any_of(HistoryItem, Entry)]]
    next_cursor: _NextCursor | UnsetType = UNSET
    purged: Sequence[Loss] | UnsetType = UNSET
    next_purged_cursor: Cursor | UnsetType = UNSET


class Purged(Struct):
    """
    The counts for this page.

    :param purged: the number of items that were destroyed.
    :param protected: the number left because of firm retention.
    :param denied: the number left because the caller lacks manage.
    :param withdrawn: how many of the items that were left are now private to the caller, if any.
    """

    purged: Count
    protected: Count
    denied: Count
    withdrawn: Count | UnsetType = UNSET
    next_cursor: _NextCursor | UnsetType = UNSET


class _Step(Struct):
    """
    :param problem: why the entry is not as it was.
    :param moved: present if the entry was moved back to the path.
    :param displaced_to: the new path of the entry that was in the way of that move, if there was one.
    :param kept: with user or key: present if nothing was done because of somebody's later change, which it names.
    :param trashed: present if the file was moved to the trash.
    """

    path: str
    type: Literal["file", "directory"]
    version: str | None
    problem: str | None
    moved: bool | UnsetType = UNSET
    displaced_to: str | UnsetType = UNSET
    kept: str | UnsetType = UNSET
    trashed: bool | UnsetType = UNSET


class RollbackPage(Struct):
    """
    The steps of this page.

    :param newer: the number of files created after the time that were left in place. With user or key, only
        those that nobody else wrote count.
    :param newer_changed: the number of files that the user or key created after the time and then overwrote or
        deleted, if any. Only a rollback to a later time restores them.
    :param warnings: the reasons why the history may lack changes, and a sentence for each lost way in.
    :param reopened: the ways in that work again, if any.
    :param lost: the ways in that led to the recovered entries and no longer do, if any.
    """

    steps: list[_Step]
    newer: Count
    warnings: Sequence[str]
    reopened: Sequence[WayIn] | UnsetType = UNSET
    lost: Sequence[WayIn] | UnsetType = UNSET
    next_cursor: _NextCursor | UnsetType = UNSET
    newer_changed: Count | UnsetType = UNSET


class HistoryResource:
    """
    The routes that list, read, restore and purge retained items.

    :param instance_id: the ID of this node.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem, instance_id: str) -> None:
        self._history = filesystem.history
        self._filesystem = filesystem
        self._trash_access = filesystem.trash_access
        self._instance_id = instance_id

    @route(router, _PATTERN, methods=("GET", "HEAD"), parameters=_READ_PARAMETERS)
    @Operation(
        "readHistory",
        "history",
        {200: "A page of items or entries, or the content of a file.", **download.READ_RESULTS},
        head="headHistory",
        errors=(400, 403, 404, 412, 415, 416),
        captures=_FORMER_PATH,
        headers=download.READ_HEADERS,
        returns={**BYTES, JSON: (HistoryPage, Any)},
        sends=response_headers.ENTRY,
    )
    async def read(self, request: Request) -> Response:
        """
        List the history of a path, or read one version.

        Without version, the items are listed. With it, the response is a file's content or a page of a directory's
        entries. Items are visible only to users who could change them if they were still in place.

        order=newest may examine the history of all directories, so it can take many pages for a small one.
        """
        recursive, kinds, disposition = _RECURSIVE.of(request), _KIND.of(request), download.disposition_of(request)
        version, order = _version(_VERSION.of(request)), _ORDER.of(request)
        if (purged_cursor := _PURGED_CURSOR.of(request)) is not None:
            if version is not None or _cursor(request) is not None:
                raise BadRequest("purged_cursor can't be combined with version or cursor")
            listing = await self._with_losses(request, _page(request, (), None), purged_cursor)
            return json_response(request, listing, headers=NO_STORE)
        if version is None:
            page = await self._history.list(
                request.principal,
                request.path,
                recursive,
                _kinds(kinds),
                _cursor(request),
                LIMIT.of(request) or DEFAULT_LIMIT,
                by_time=order == "newest",
            )
            devices = self._history.devices(request.principal)
            purgeable = await self._history.purgeable(page.items)
            items = [await self._item(item, devices, item.hidden_path in purgeable) for item in page.items]
            listing = _page(request, items, page.cursor)
            if _cursor(request) is None:
                listing = await self._with_losses(request, listing, None)
            return compress_listing(request.headers, json_response(request, listing, headers=NO_STORE))
        if recursive or kinds is not None or order is not None:
            raise BadRequest("recursive, kind and order apply only without version")
        inode = (await self._history.find(request.principal, request.path, version)).inode
        if inode.is_directory:
            return await self._entries(request, inode, version)
        return await self._content(request, _uncacheable(inode), version, disposition)

    async def _with_losses(self, request: Request, page: HistoryPage, cursor: str | None) -> HistoryPage:
        found, cursor = await self._history.losses(request.principal, request.path, _RECURSIVE.of(request), cursor)
        losses = [
            Loss(
                item.path,
                "directory" if item.inode.is_directory else "file",
                trace.size,
                item.retained.kind.value,
                rfc3339(item.retained.at),
                rfc3339(trace.at),
            )
            for trace, item in found
        ]
        return replace(page, purged=losses, next_purged_cursor=cursor or UNSET)

    async def _entries(self, request: Request, directory: Inode, version: str) -> Response:
        page = await self._history.children(
            request.principal, request.path, version, _cursor(request), LIMIT.of(request) or DEFAULT_LIMIT
        )
        entries = [entry(item.inode, self._instance_id) for item in page.items]
        headers = {**common_headers(directory), **NO_STORE}
        response = json_response(request, _page(request, entries, page.cursor), headers=headers)
        return compress_listing(request.headers, response)

    async def _content(self, request: Request, file: Inode, version: str, disposition: Disposition) -> Response:
        if request.method == "HEAD":
            return download.head_response(request, file, self._instance_id, disposition=disposition)
        if (response := download.not_modified_response(request, file, disposition=disposition)) is not None:
            return response
        await download.reserve_memory(request, self._filesystem, file)
        opened = await self._history.open(request.principal, request.path, version)
        opened = OpenFile(_uncacheable(opened.inode), opened.reader)
        return download.get_response(request, opened, self._instance_id, disposition=disposition)

    @route(router, _PATTERN, methods=("POST",), headers={})
    @Operation("restore", "history", errors=(403, 404, 409, 423, 504, 507), captures=_FORMER_PATH)
    async def restore(self, request: Request, body: Restore = Restore()) -> Restored:
        """
        Restore a deleted entry or an earlier version.

        If the destination exists, the response is 409 and nothing changes. Repeat a request only if it has a
        version: without one, it would restore the next item.
        """
        destination = request.audit.destination = (
            None if body.destination is None else paths.canonical(body.destination)
        )
        restored = await self._history.restore(
            request.principal, request.path, _version(body.version), destination, body.overwrite
        )
        return Restored(
            **asdict(entry(restored.inode, self._instance_id)),
            partial=restored.is_partial,
            reopened=_ways(restored.reopened) or UNSET,
            lost=_ways(restored.lost) or UNSET,
        )

    @route(router, _PATTERN, methods=("DELETE",), parameters=_PURGE_PARAMETERS, headers={})
    @Operation("purgeHistory", "history", errors=(400, 403, 404, 409, 504), captures=_FORMER_PATH)
    async def purge(self, request: Request) -> Purged:
        """
        Permanently delete the history of a path.

        It requires manage. Repeat the request with next_cursor until there is none. If you may not purge a deleted
        entry at the path itself, but wrote all of it and of its versions, it becomes private instead.
        """
        await _check_query_only(request, _PURGE_PARAMETERS)
        recursive, version = _RECURSIVE.of(request), _version(_VERSION.of(request))
        cursor, with_versions = _cursor(request), _WITH_VERSIONS.of(request)
        if not _WITHDRAW_ONLY.of(request):
            page = await self._history.purge(
                request.principal, request.path, recursive, version, cursor, with_versions
            )
        elif version is None or recursive or cursor or with_versions:
            raise BadRequest("withdraw_only needs a version, and can't be combined with other parameters")
        else:
            page = await self._history.withdraw(request.principal, request.path, version)
        return Purged(page.purged, page.protected, page.denied, page.withdrawn or UNSET, page.cursor or UNSET)

    @route(router, "/v1/rollback/{path}", methods=("POST",), parameters=_ROLLBACK_PARAMETERS, headers={})
    @Operation("rollback", "history", errors=(400, 403, 404, 409, 504, 507))
    async def rollback(self, request: Request) -> RollbackPage:
        """
        Restore a directory to a point in time.

        Repeat the request with next_cursor until there is none. If a step has a problem or there is a warning, the
        result may differ from the state at that time.

        With user or key, the later changes of others stay, and the path / stands for everything that you can write.
        """
        await _check_query_only(request, _ROLLBACK_PARAMETERS)
        page = await self._roll_back(request)
        steps = [
            _Step(
                step.path,
                "directory" if step.is_directory else "file",
                step.version,
                step.problem,
                step.is_move or UNSET,
                step.displaced_to or UNSET,
                step.kept or UNSET,
                step.is_trashed or UNSET,
            )
            for step in page.steps
        ]
        # A client may judge the result only by the problems and the warnings.
        warnings = [
            *page.warnings,
            *(f"{way.description} no longer works for the recovered files" for way in page.lost),
        ]
        reopened, lost = _ways(page.reopened), _ways(page.lost)
        return RollbackPage(
            steps,
            page.newer,
            warnings,
            reopened or UNSET,
            lost or UNSET,
            page.cursor or UNSET,
            page.newer_changed or UNSET,
        )

    async def _roll_back(self, request: Request) -> FoundSteps:
        principal, path, cursor = request.principal, request.path, _cursor(request)
        to, dry_run, renames = parse_time("to", _TO.of(request) or ""), _DRY_RUN.of(request), _RENAMES.of(request)
        # An empty value must not mean everybody.
        user, key_id, trash_new = request.query("user"), request.query("key"), _TRASH_NEW.of(request)
        if user is None and key_id is None:
            if trash_new:
                raise BadRequest("trash_new needs user or key")
            return await self._history.rollback(principal, path, to, dry_run, cursor, renames)
        if not renames and request.query("renames") is not None:
            raise BadRequest("a rollback of one user or key always undoes their renames; omit renames")
        return await self._history.limited_rollback(
            principal, path, to, user=user, key_id=key_id, trash_new=trash_new, dry_run=dry_run, cursor=cursor
        )

    @route(router, "/v1/rollback/{path}", parameters=(_SINCE, CURSOR))
    @Operation("listDeviceActivity", "history", errors=(400, 403, 404))
    async def list_activity(self, request: Request) -> ActivityPage:
        """
        List the users and keys that have changed the entries at and below a path that you can write.

        Repeat the request with next_cursor until there is none, and add up the pages.
        """
        after = 0 if (since := _SINCE.of(request)) is None else parse_time("to", since)
        tallies, cursor = await self._history.activity(request.principal, request.path, after, _cursor(request))
        devices = self._history.devices(request.principal)
        found = [
            DeviceActivity(
                **asdict(await _device(devices, actor)),
                changes=tally.changes,
                first_at=rfc3339(tally.first_at),
                last_at=rfc3339(tally.last_at),
            )
            for actor, tally in tallies.items()
        ]
        return ActivityPage(found, cursor or UNSET)

    @route(router, "/v1/timeline/{path}", parameters=(_AFTER, _UNTIL, _BY_USER, _ONLY_KEY, CURSOR))
    @Operation("readTimeline", "history", errors=(400, 403, 404))
    async def read_timeline(self, request: Request) -> TimelinePage:
        """
        Count the changes at and below a path that you can write, in 24 equal periods.

        Repeat the request with next_cursor until there is none, and add up the pages.
        """
        timeline, cursor = await self._history.timeline(
            request.principal,
            request.path,
            parse_time("after", _AFTER.of(request) or ""),
            parse_time("until", _UNTIL.of(request) or ""),
            user=request.query("user"),
            key_id=request.query("key"),
            cursor=_cursor(request),
        )
        groups = [
            ChangeGroup(
                period,
                kind,
                changes,
                ExampleChange(rfc3339(first.at), first.path),
                ExampleChange(rfc3339(last.at), last.path),
            )
            for (period, kind), (changes, first, last) in sorted(timeline.groups.items())
        ]
        return TimelinePage(groups, cursor or UNSET)

    @route(router, "/v1/trash-access/{path}", parameters=(_USER,))
    @Operation("listTrashAccess", "history", errors=(400, 403))
    async def list_access(self, request: Request) -> WaysIn:
        """
        List the grants and links of the deleted entries at and below a path that you can read.

        Grants of write and manage still give access in the trash. A restore reopens the others.
        """
        return WaysIn(_ways(await self._trash_access.ways_in(request.principal, request.path, _USER.of(request))))

    @route(router, "/v1/trash-access/{path}", methods=("DELETE",), parameters=(_SUBJECT,))
    @Operation("revokeTrashAccess", "history", "The grant was revoked.", errors=(400, 403, 404, 504, 507))
    async def revoke_access(self, request: Request) -> None:
        """Revoke a grant of the deleted directories at a path. It requires the same level as for a live one."""
        await _check_query_only(request, (_SUBJECT,))
        await self._trash_access.revoke(request.principal, request.path, _SUBJECT.of(request) or "")

    async def _item(self, item: Item, devices: _Devices, may_purge: bool) -> HistoryItem:
        edits, actor = edits_of(item.inode), item.retained.actor
        if isinstance(item, StrandedFile):  # its owner must learn nothing else about the directory
            edits, actor = (), Actor(actor.user)
        write = edits[0] if edits and edits[0].actor.user else None
        return HistoryItem(
            **asdict(entry(item.inode, self._instance_id)),
            version=item.version,
            kind=item.retained.kind.value,
            retained_at=rfc3339(item.retained.at),
            retained_by=item.retained.user,
            expires_at=rfc3339(item.retained.expires_at),
            firm=item.is_firm,
            may_purge=may_purge or UNSET,
            partial=item.retained.is_partial and item.inode.is_directory,
            stranded=isinstance(item, StrandedFile) or UNSET,
            device=await _device(devices, actor),
            written_by=await _device(devices, write.actor) if write else UNSET,
            # A save by rename records a later edit for content that already existed.
            written_at=rfc3339(min(write.at, first_since(item.inode))) if write else UNSET,
            first_written_at=rfc3339(edits[-1].origin) if write else UNSET,
        )


async def _device(devices: _Devices, actor: Actor) -> Device:
    found = await devices(actor)
    return Device(
        user=found.user,
        kind=found.kind,
        key_id=found.key_id or UNSET,
        label=found.label or UNSET,
        ended=found.has_ended or UNSET,
    )


def _ways(ways: Sequence[FoundWay]) -> list[WayIn]:
    return [
        WayIn(way.kind, way.path, way.description, way.subject or UNSET, way.level.label if way.level else UNSET)
        for way in ways
    ]


def _uncacheable(file: Inode) -> Inode:
    """Override a stored ``Cache-Control``, which could let a shared cache serve the version to anyone."""
    return replace(file, headers={**(file.headers or {}), "cache-control": "no-store"})


async def _check_query_only(request: Request, accepted: Sequence[Parameter]) -> None:
    advice = f"it takes the query parameters {', '.join(parameter.name for parameter in accepted)}"
    await reject_body(request, f"this request must not have a body; {advice}")


def _version(value: str | None) -> str | None:
    if value is not None and not is_version(value):
        raise BadRequest("version must be the 24 hexadecimal digits from a listing of the history")
    return value


def _kinds(value: str | None) -> frozenset[Kind]:
    names = _KINDS.keys() if value is None else set(value.split(","))
    if not names <= _KINDS.keys():
        raise BadRequest(f"kind must list some of {', '.join(_KINDS)}, separated by commas")
    return frozenset(_KINDS[name] for name in names)


def _cursor(request: Request) -> str | None:
    if request.query("cursor") == "":
        raise BadRequest("cursor is empty; omit it for the first page")
    return request.query("cursor")


def _page(request: Request, items: Sequence[Entry], cursor: str | None) -> HistoryPage:
    return HistoryPage(request.path, len(items), items, cursor or UNSET)
