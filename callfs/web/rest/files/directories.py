"""
Directory listings, for ``/v1/directories/{path}`` and for ``/v1/files/{path}`` on a directory.

Entries are fetched from the file system in small pages, which keeps memory use constant and the reactor responsive.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Annotated, Literal, cast

import msgspec
from klein import Klein
from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from callfs.errors import BadRequest
from callfs.fs.filesystem import Filesystem
from callfs.fs.listing import Listing
from callfs.fs.types import Page
from callfs.grants import USER, settings_of
from callfs.model import Inode, Principal
from callfs.web import response_headers
from callfs.web.messages import Request, Response
from callfs.web.parameters import parse_integer_or_none
from callfs.web.query import Parameter
from callfs.web.rest.files.cursors import CURSOR, LIMIT, MAX_LIMIT, next_cursor, position
from callfs.web.routing import Operation, route
from callfs.web.schemas import Cursor, documented
from callfs.web.semantics.representation import (
    JSON,
    NDJSON,
    Actions,
    Entry,
    details,
    encode_entries,
    entry,
    prefers,
)

FindActions = Callable[[Page], Awaitable[dict[str, list[str]]]]
Encode = Callable[[Page, dict[str, list[str]] | None], list[bytes]]


async def json_array(listing: Listing, instance_id: str) -> AsyncIterator[bytes]:
    """Stream all entries as one JSON array. After an error the array is unterminated, so clients notice."""
    separator = b"["
    async for page in listing.pages():
        if page.entries:
            yield separator + b",".join(encode_entries(page.entries, instance_id))
            separator = b","
    yield b"[]" if separator == b"[" else b"]"


async def _json_lines(listing: Listing, encode: Encode, find_actions: FindActions | None) -> AsyncIterator[bytes]:
    async for page in listing.pages():
        if page.entries:
            yield b"\n".join(encode(page, find_actions and await find_actions(page))) + b"\n"


def _encode(
    instance_id: str, details_for: Principal | None, page: Page, actions: dict[str, list[str]] | None
) -> list[bytes]:
    if actions is None and details_for is None:
        return encode_entries(page.entries, instance_id)
    entries = (
        replace(
            entry(inode, instance_id),
            actions=UNSET if actions is None else actions[inode.path],
            details=UNSET if details_for is None else details(inode, details_for),
            is_shared=(actions is not None and "read" in actions[inode.path] and _is_shared(inode)) or UNSET,
        )
        for inode in page.entries
    )
    return [msgspec.json.encode(each) for each in entries]


def _is_shared(inode: Inode) -> bool:
    return bool(settings_of(inode).grants.keys() - {USER + inode.owner})


DEFAULT_DEPTH = 100
MAX_DEPTH = 1000

ACTIONS = Parameter("actions", "Add the actions that the caller is permitted to take.", bool)
_DETAILS = Parameter("details", "Add the checksum, tags and other attributes of each file.", bool)
_RECURSIVE = Parameter("recursive", "List all descendants instead of only the direct children.", bool)
_MAX_DEPTH = Parameter(
    "max_depth",
    "The deepest level to include; 0 lists only the direct children.",
    Annotated[int, documented(minimum=0, maximum=MAX_DEPTH, default=DEFAULT_DEPTH)],
)


class DirectoryPage(Struct, kw_only=True):
    """
    One page of entries.

    :param max_depth: present only in a recursive listing.
    :param count: the number of items in this page.
    :param next_cursor: present only if there are more entries.
    """

    path: str
    type: Literal["directory"]
    recursive: bool
    max_depth: int | UnsetType = UNSET
    actions: Actions | UnsetType = UNSET
    count: int
    items: list[Entry]
    next_cursor: Cursor | UnsetType = UNSET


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
        parameters=(_RECURSIVE, _MAX_DEPTH, ACTIONS, _DETAILS, LIMIT, CURSOR),
        is_listing=True,
        hint="to create a directory, use POST /v1/files/<path>/ with a trailing slash; modify it at the same URL",
    )
    @Operation(
        "listDirectory",
        "directories",
        "One page of entries.",
        head="headDirectory",
        errors=(400, 403, 404),
        returns={JSON: DirectoryPage, NDJSON: Entry},
        sends=response_headers.LISTING,
    )
    async def list(self, request: Request) -> Response:
        """
        List a directory in pages.

        With Accept: application/x-ndjson, all entries are streamed, one per line.

        Entries are sorted by path in byte order. Pagination is stable under concurrent writes.
        """
        recursive, max_entries = _RECURSIVE.of(request), LIMIT.of(request)
        max_depth = _max_depth(_MAX_DEPTH.of(request)) if recursive else None
        as_lines = prefers(request.header("accept"), NDJSON, JSON)
        find_actions = self._filesystem.session(request.principal).actions if ACTIONS.of(request) else None
        encode = partial(_encode, self._instance_id, request.principal if _DETAILS.of(request) else None)
        listing = await self._filesystem.session(request.principal).listing(
            request.path,
            recursive,
            max_depth,
            after=position(request, request.path, recursive),
            limit=max_entries if as_lines else max_entries or MAX_LIMIT,
        )
        headers = {
            "X-CallFS-Type": "directory",
            "X-CallFS-Recursive": "true" if recursive else "false",
            "Vary": "Accept",
        }
        if as_lines:
            lines = b"" if request.method == "HEAD" else _json_lines(listing, encode, find_actions)
            return Response(headers=headers | {"Content-Type": NDJSON}, body=lines)
        body, count = await _page_document(listing, request.path, recursive, max_depth, encode, find_actions)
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
    encode: Encode,
    find_actions: FindActions | None,
) -> tuple[bytes, int]:
    """Build the JSON response for a limited listing, page by page. Return it with the number of entries."""
    items: list[bytes] = []
    after = actions = None
    async for page in listing.pages():
        actions = find_actions and await find_actions(page)
        items += encode(page, actions)
        after = page.after
    document = DirectoryPage(
        path=path,
        type="directory",
        recursive=recursive,
        max_depth=UNSET if max_depth is None else max_depth,
        actions=UNSET if actions is None else actions[path],
        count=len(items),
        items=cast("list[Entry]", msgspec.Raw(b"[" + b",".join(items) + b"]")),  # encoded page by page
        next_cursor=next_cursor(path, recursive, after),
    )
    return msgspec.json.encode(document), len(items)
