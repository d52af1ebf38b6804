"""
The history of deleted and overwritten entries: ``/v1/history/{path}`` and ``/v1/rollback/{path}``.

The routes are separate from ``/v1/files``, because an older node would ignore a version and use the live file.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
from klein import Klein
from msgspec.structs import asdict, replace

from callfs import paths
from callfs.errors import BadRequest
from callfs.fs.filesystem import OpenFile
from callfs.fs.history.service import History
from callfs.fs.history_items import Item
from callfs.metadata.history.items import HISTORY_KINDS, Kind, is_version
from callfs.model import Inode
from callfs.web.bodies import decode, reject_body
from callfs.web.messages import Request, Response
from callfs.web.openapi.schemas import boolean, text
from callfs.web.parameters import parse_boolean, parse_integer, parse_time
from callfs.web.query import Parameter
from callfs.web.responses import json_response
from callfs.web.rest.files import download
from callfs.web.rest.files.cursors import MAX_LIMIT, PAGE_PARAMETERS
from callfs.web.routing import route
from callfs.web.semantics.dates import rfc3339
from callfs.web.semantics.representation import common_headers, entry

_PATTERN = "/v1/history/{path}"
_DEFAULT_LIMIT = 1000
_MAX_BODY_BYTES = 32 * 1024
_NO_STORE = {"Cache-Control": "no-store"}
_KINDS = {kind.value: kind for kind in HISTORY_KINDS}

_LIMIT, _CURSOR = PAGE_PARAMETERS
_RECURSIVE = Parameter("recursive", "Include the items that were below the path.", boolean())
_VERSION = Parameter("version", "Select one item of the path.", text(pattern="^[0-9a-f]{24}$"), False)
_READ_PARAMETERS = (
    _VERSION,
    Parameter("download", "With version: adds Content-Disposition: attachment.", boolean()),
    _RECURSIVE,
    Parameter("kind", f"List only these comma-separated kinds: {', '.join(_KINDS)}.", text(), False),
    _LIMIT,
    _CURSOR,
)
_PURGE_PARAMETERS = (_VERSION, _RECURSIVE, _CURSOR)
_ROLLBACK_PARAMETERS = (
    Parameter("to", "Required. An RFC 3339 time or UTC date in the past.", text(), False),
    Parameter("dry_run", "Change nothing, and report the steps.", boolean(), False),
    _CURSOR,
)


class _Restore(msgspec.Struct, frozen=True):
    version: str | None = None
    destination: str | None = None
    overwrite: bool = False


class HistoryResource:
    """
    The routes that list, read, restore and purge retained items.

    :param instance_id: the ID of this node.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, history: History, instance_id: str) -> None:
        self._history = history
        self._instance_id = instance_id

    @route(router, _PATTERN, methods=("GET", "HEAD"), parameters=_READ_PARAMETERS)
    async def read(self, request: Request) -> Response:
        """List the items of a path. With a version, return a file's content or a directory's entries."""
        recursive, kinds = parse_boolean("recursive", request.query("recursive")), request.query("kind")
        as_attachment = parse_boolean("download", request.query("download"))
        version = _version(request.query("version"))
        if version is None:
            page = await self._history.list(
                request.principal, request.path, recursive, _kinds(kinds), _cursor(request), _limit(request)
            )
            items = [self._item(item) for item in page.items]
            return json_response(request, _page(request, items, page.cursor), headers=_NO_STORE)
        if recursive or kinds is not None:
            raise BadRequest("recursive and kind apply only without version")
        inode = (await self._history.find(request.principal, request.path, version)).inode
        if inode.is_directory:
            return await self._entries(request, inode, version)
        return await self._content(request, _uncacheable(inode), version, as_attachment)

    async def _entries(self, request: Request, directory: Inode, version: str) -> Response:
        page = await self._history.children(
            request.principal, request.path, version, _cursor(request), _limit(request)
        )
        entries = [entry(item.inode, self._instance_id) for item in page.items]
        headers = common_headers(directory) | _NO_STORE
        return json_response(request, _page(request, entries, page.cursor), headers=headers)

    async def _content(self, request: Request, file: Inode, version: str, as_attachment: bool) -> Response:
        if request.method == "HEAD":
            return download.head_response(request, file, self._instance_id, as_attachment=as_attachment)
        if (response := download.not_modified_response(request, file)) is not None:
            return response
        opened = await self._history.open(request.principal, request.path, version)
        opened = OpenFile(_uncacheable(opened.inode), opened.reader)
        return download.get_response(request, opened, self._instance_id, as_attachment=as_attachment)

    @route(router, _PATTERN, methods=("POST",))
    async def restore(self, request: Request) -> Response:
        """Move an item, or an entry inside a deleted directory, out of the history."""
        _reject_unknown(request, (), "send version, destination and overwrite in a JSON body")
        raw = await request.body.read(_MAX_BODY_BYTES)
        body = decode(raw, _Restore) if raw else _Restore()
        destination = request.audit.destination = (
            None if body.destination is None else paths.canonical(body.destination)
        )
        restored = await self._history.restore(
            request.principal, request.path, _version(body.version), destination, body.overwrite
        )
        result = asdict(entry(restored.inode, self._instance_id)) | {"partial": restored.is_partial}
        return json_response(request, result)

    @route(router, _PATTERN, methods=("DELETE",), parameters=_PURGE_PARAMETERS)
    async def purge(self, request: Request) -> Response:
        """Destroy one page of the items of a path."""
        await _check_query_only(request, _PURGE_PARAMETERS)
        recursive, version = (
            parse_boolean("recursive", request.query("recursive")),
            _version(request.query("version")),
        )
        page = await self._history.purge(request.principal, request.path, recursive, version, _cursor(request))
        counts = {"purged": page.purged, "protected": page.protected, "denied": page.denied}
        return json_response(request, counts | _next_cursor(page.cursor))

    @route(router, "/v1/rollback/{path}", methods=("POST",), parameters=_ROLLBACK_PARAMETERS)
    async def rollback(self, request: Request) -> Response:
        """Run or preview one page of a rollback."""
        await _check_query_only(request, _ROLLBACK_PARAMETERS)
        to, dry_run = (
            parse_time("to", request.query("to") or ""),
            parse_boolean("dry_run", request.query("dry_run")),
        )
        page = await self._history.rollback(request.principal, request.path, to, dry_run, _cursor(request))
        steps = [
            {
                "path": step.path,
                "type": "directory" if step.is_directory else "file",
                "version": step.version,
                "problem": step.problem,
            }
            for step in page.steps
        ]
        result = {"steps": steps, "newer": page.newer, "warnings": page.warnings}
        return json_response(request, result | _next_cursor(page.cursor))

    def _item(self, item: Item) -> dict[str, Any]:
        return asdict(entry(item.inode, self._instance_id)) | {
            "version": item.version,
            "kind": item.retained.kind.value,
            "retained_at": rfc3339(item.retained.at),
            "retained_by": item.retained.user,
            "expires_at": rfc3339(item.retained.expires_at),
            "firm": item.is_firm,
            "partial": item.retained.is_partial and item.inode.is_directory,
        }


def retention_headers(item: Item | None) -> dict[str, str]:
    """Return the headers that tell a client how to undo its DELETE request, if the entry was retained."""
    if item is None:
        return {}
    return {
        "X-CallFS-Version": item.version,
        "X-CallFS-Retained-At": rfc3339(item.retained.at),
        "X-CallFS-Retained-Until": rfc3339(item.retained.expires_at),
    }


def _uncacheable(file: Inode) -> Inode:
    """Override a stored ``Cache-Control``, which could let a shared cache serve the version to anyone."""
    return replace(file, headers={**(file.headers or {}), "cache-control": "no-store"})


def _reject_unknown(request: Request, accepted: Sequence[Parameter], advice: str) -> None:
    """Reject every other parameter. Ignoring one could restore or destroy more than the client intends."""
    for unknown in request.parameters.keys() - {parameter.name for parameter in accepted}:
        raise BadRequest(f"this request has no query parameter '{unknown[:64]}'; {advice}")


async def _check_query_only(request: Request, accepted: Sequence[Parameter]) -> None:
    advice = f"it takes the query parameters {', '.join(parameter.name for parameter in accepted)}"
    _reject_unknown(request, accepted, advice)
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


def _limit(request: Request) -> int:
    limit = request.query("limit")
    return _DEFAULT_LIMIT if limit is None else parse_integer("limit", limit, 1, MAX_LIMIT)


def _cursor(request: Request) -> str | None:
    if request.query("cursor") == "":
        raise BadRequest("cursor is empty; omit it for the first page")
    return request.query("cursor")


def _next_cursor(cursor: str | None) -> dict[str, Any]:
    return {} if cursor is None else {"next_cursor": cursor}


def _page(request: Request, items: Sequence[object], cursor: str | None) -> dict[str, Any]:
    return {"path": request.path, "count": len(items), "items": items} | _next_cursor(cursor)
