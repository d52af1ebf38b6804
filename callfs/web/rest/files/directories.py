"""
Directory listings, for ``/v1/directories/{path}`` and for ``/v1/files/{path}`` on a directory.

Entries are fetched from the file system in small pages, which keeps memory use constant and the reactor responsive.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

import msgspec
from klein import Klein

from callfs.errors import BadRequest
from callfs.fs.filesystem import Filesystem, Page
from callfs.fs.listing import Listing
from callfs.web.messages import Request, Response
from callfs.web.openapi.schemas import boolean, integer
from callfs.web.parameters import parse_boolean, parse_integer, parse_integer_or_none
from callfs.web.query import Parameter
from callfs.web.rest.files.cursors import MAX_LIMIT, PAGE_PARAMETERS, decode_cursor, encode_cursor
from callfs.web.routing import route
from callfs.web.semantics.representation import JSON, NDJSON, encode_entries, entry, prefers

FindActions = Callable[[Page], Awaitable[dict[str, list[str]]]]


async def json_array(listing: Listing, instance_id: str) -> AsyncIterator[bytes]:
    """Stream all entries as one JSON array. After an error the array is unterminated, so clients notice."""
    separator = b"["
    async for page in listing.pages():
        if page.entries:
            yield separator + b",".join(encode_entries(page.entries, instance_id))
            separator = b","
    yield b"[]" if separator == b"[" else b"]"


async def _json_lines(listing: Listing, instance_id: str, find_actions: FindActions | None) -> AsyncIterator[bytes]:
    async for page in listing.pages():
        if page.entries:
            yield b"\n".join(_encode(page, instance_id, find_actions and await find_actions(page))) + b"\n"


def _encode(page: Page, instance_id: str, actions: dict[str, list[str]] | None) -> list[bytes]:
    if actions is None:
        return encode_entries(page.entries, instance_id)
    return [
        msgspec.json.encode(msgspec.structs.asdict(entry(inode, instance_id)) | {"actions": actions[inode.path]})
        for inode in page.entries
    ]


DEFAULT_DEPTH = 100
MAX_DEPTH = 1000

ACTIONS = Parameter(
    "actions", "Add the actions that the caller is permitted to take.", boolean(), is_reserved=False
)
PARAMETERS = (
    Parameter("recursive", "List all descendants instead of only the direct children.", boolean()),
    Parameter(
        "max_depth",
        "The deepest level to include; 0 lists only the direct children.",
        integer(minimum=0, maximum=MAX_DEPTH, default=DEFAULT_DEPTH),
    ),
    ACTIONS,
    *PAGE_PARAMETERS,
)


class DirectoryResource:
    """
    Listings of a directory or of its whole subtree.

    :param instance_id: the ID of this node.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem, instance_id: str) -> None:
        self._filesystem = filesystem
        self._instance_id = instance_id

    @route(
        router,
        "/v1/directories/{path}",
        methods=("GET", "HEAD"),
        parameters=PARAMETERS,
        hint="to create a directory, use POST /v1/files/<path>/ with a trailing slash; modify it at the same URL",
    )
    async def list(self, request: Request) -> Response:
        """
        List one page of a directory's children or descendants, or stream all entries as newline-delimited JSON.
        """
        recursive = parse_boolean("recursive", request.query("recursive"))
        cursor = request.query("cursor")
        limit = request.query("limit")
        max_entries = None if limit is None else parse_integer("limit", limit, 1, MAX_LIMIT)
        max_depth = _max_depth(request.query("max_depth")) if recursive else None
        as_lines = prefers(request.header("accept"), NDJSON, JSON)
        with_actions = parse_boolean("actions", request.query("actions"))
        find_actions = partial(self._filesystem.actions, request.principal) if with_actions else None
        listing = await self._filesystem.listing(
            request.principal,
            request.path,
            recursive,
            max_depth,
            after="" if cursor is None else decode_cursor(cursor, request.path, recursive),
            limit=max_entries if as_lines else max_entries or MAX_LIMIT,
        )
        headers = {
            "X-CallFS-Type": "directory",
            "X-CallFS-Recursive": "true" if recursive else "false",
            "Vary": "Accept",
        }
        if as_lines:
            lines = b"" if request.method == "HEAD" else _json_lines(listing, self._instance_id, find_actions)
            return Response(headers=headers | {"Content-Type": NDJSON}, body=lines)
        body, count = await _page_document(
            listing, request.path, recursive, max_depth, self._instance_id, find_actions
        )
        return Response(
            headers=headers | {"Content-Type": JSON, "X-CallFS-Count": str(count)},
            body=b"" if request.method == "HEAD" else body,
            content_length=len(body),
        )


def _max_depth(text: str | None) -> int:
    """Parse ``max_depth``. A non-numeric value selects the default, and a large one is clamped to the maximum."""
    number = parse_integer_or_none(text)
    if number is None:
        return DEFAULT_DEPTH
    if number < 0:
        raise BadRequest("max_depth can't be negative: 0 shows the directory's own entries")
    return min(number, MAX_DEPTH)


async def _page_document(
    listing: Listing,
    path: str,
    recursive: bool,
    max_depth: int | None,
    instance_id: str,
    find_actions: FindActions | None,
) -> tuple[bytes, int]:
    """Build the JSON response for a limited listing, page by page. Return it with the number of entries."""
    items: list[bytes] = []
    after = actions = None
    async for page in listing.pages():
        actions = find_actions and await find_actions(page)
        items += _encode(page, instance_id, actions)
        after = page.after
    fields: dict[str, object] = {"path": path, "type": "directory", "recursive": recursive}
    if max_depth is not None:
        fields["max_depth"] = max_depth
    if actions is not None:
        fields["actions"] = actions[path]
    fields |= {"count": len(items), "items": msgspec.Raw(b"[" + b",".join(items) + b"]")}
    if after is not None:
        fields["next_cursor"] = encode_cursor(path, recursive, after)
    return msgspec.json.encode(fields), len(items)
