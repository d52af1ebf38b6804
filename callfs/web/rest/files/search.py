"""Search below a directory, ``/v1/search/{path}``."""

from __future__ import annotations

from typing import Any

import msgspec
from klein import Klein

from callfs.errors import BadRequest
from callfs.fs.filesystem import Filesystem
from callfs.fs.search import Criteria
from callfs.metadata import user_attributes
from callfs.model import Inode, InodeType, Principal
from callfs.paths import MAX_SEGMENT_BYTES
from callfs.permissions import may_read_entry
from callfs.web.messages import Request, Response
from callfs.web.openapi.schemas import integer, text
from callfs.web.parameters import parse_boolean, parse_integer, parse_time
from callfs.web.query import Parameter
from callfs.web.responses import json_response
from callfs.web.rest.files.cursors import MAX_LIMIT, PAGE_PARAMETERS, decode_cursor, encode_cursor
from callfs.web.rest.files.directories import ACTIONS
from callfs.web.routing import route
from callfs.web.semantics.representation import entry

DEFAULT_LIMIT = 1000
_MAX_SIZE = (1 << 63) - 1
_TYPES = [each.value for each in InodeType]

_FILTERS = (
    ("name", "A pattern for the whole name, with the wildcards * and ?. Case is ignored.", text()),
    ("type", "The type of the entries.", text(enum=_TYPES)),
    ("min_size", "Only files of at least this many bytes.", integer(minimum=0)),
    ("max_size", "Only files of at most this many bytes.", integer(minimum=0)),
    ("modified_after", "Only entries modified at or after this RFC 3339 time or UTC date.", text()),
    ("modified_before", "Only entries modified before this RFC 3339 time or UTC date.", text()),
    ("tag", "Only files with all of these comma-separated tags, each as KEY or KEY=VALUE.", text()),
)
PARAMETERS = (*(Parameter(*each, is_reserved=False) for each in _FILTERS), ACTIONS, *PAGE_PARAMETERS)
_NAMES = [parameter.name for parameter in PARAMETERS]


class SearchResource:
    """
    The search for files and directories.

    :param instance_id: the ID of this node.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem, instance_id: str) -> None:
        self._filesystem = filesystem
        self._instance_id = instance_id

    @route(router, "/v1/search/{path}", methods=("GET",), parameters=PARAMETERS)
    async def search(self, request: Request) -> Response:
        """Return one page of the entries below a directory that match all filters."""
        cursor, limit = request.query("cursor"), request.query("limit")
        with_actions = parse_boolean("actions", request.query("actions"))
        page = await self._filesystem.search(
            request.principal,
            request.path,
            _criteria(request),
            "" if cursor is None else decode_cursor(cursor, request.path, recursive=True),
            DEFAULT_LIMIT if limit is None else parse_integer("limit", limit, 1, MAX_LIMIT),
        )
        items = [self._item(request.principal, inode) for inode in page.entries]
        if with_actions:
            actions = await self._filesystem.actions(request.principal, page)
            items = [item | {"actions": actions[item["path"]]} for item in items]
        result = {"path": request.path, "count": len(items), "items": items}
        if page.after is not None:
            result["next_cursor"] = encode_cursor(request.path, True, page.after)
        return json_response(request, result)

    def _item(self, principal: Principal, inode: Inode) -> dict[str, Any]:
        stored = inode.headers if may_read_entry(principal, inode) else None
        return msgspec.structs.asdict(entry(inode, self._instance_id)) | {
            "tags": user_attributes.tags_in(stored),
            "metadata": user_attributes.metadata_in(stored),
        }


def _criteria(request: Request) -> Criteria:
    # Unlike other reads, a search rejects unknown parameters: an ignored filter would match too much.
    for unknown in request.parameters.keys() - _NAMES:
        raise BadRequest(f"a search has no query parameter '{unknown[:64]}'; it takes {', '.join(_NAMES)}")
    name, kind = request.query("name"), request.query("type")
    if name is not None and (not 0 < len(name) <= MAX_SEGMENT_BYTES or "/" in name):
        raise BadRequest(
            f"name must be a pattern of 1 to {MAX_SEGMENT_BYTES} characters without '/', such as *.jpg"
        )
    if kind is not None and kind not in _TYPES:
        raise BadRequest("type must be file or directory")
    return Criteria(
        name=name,
        type=None if kind is None else InodeType(kind),
        min_size=_size(request, "min_size"),
        max_size=_size(request, "max_size"),
        modified_after=_time(request, "modified_after"),
        modified_before=_time(request, "modified_before"),
        tags=_tags(request.query("tag")),
    )


def _size(request: Request, name: str) -> int | None:
    value = request.query(name)
    return None if value is None else parse_integer(name, value, 0, _MAX_SIZE)


def _time(request: Request, name: str) -> int | None:
    value = request.query(name)
    return None if value is None else parse_time(name, value)


def _tags(value: str | None) -> list[tuple[str, str | None]]:
    pairs = [] if value is None else [each.partition("=") for each in value.split(",")]
    if len(pairs) > user_attributes.MAX_TAGS or not all(key for key, _, _ in pairs):
        raise BadRequest(f"tag must list 1 to {user_attributes.MAX_TAGS} tags, each as KEY or KEY=VALUE")
    return [(key, wanted if has_value else None) for key, has_value, wanted in pairs]
