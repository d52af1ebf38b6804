"""
Directory listings, for ``/v1/directories/{path}`` and for ``/v1/files/{path}`` on a directory.

Entries are fetched from the file system in small pages, which keeps memory use constant and the reactor responsive.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass

import msgspec
from klein import Klein

from callfs.errors import BadRequest
from callfs.fs.filesystem import Filesystem, Page
from callfs.model import Principal
from callfs.web.messages import Request, Response
from callfs.web.openapi.schemas import boolean, integer
from callfs.web.query import Parameter
from callfs.web.resources.files.cursors import MAX_LIMIT, PAGE_PARAMETERS, decode_cursor, encode_cursor
from callfs.web.resources.parameters import parse_boolean, parse_integer, parse_integer_or_none
from callfs.web.routing import route
from callfs.web.semantics.representation import JSON, NDJSON, encode_entries, prefers

PAGE_ENTRIES = 500


@dataclass(frozen=True, kw_only=True)
class Listing:
    """
    A paginated listing of one directory.

    :param max_depth: the deepest level to include, where the directory's children are level 0. ``None`` unless
        ``recursive`` is set.
    :param after: the continuation key of the previous page, or an empty string to start at the beginning.
    """

    filesystem: Filesystem
    principal: Principal
    path: str
    instance_id: str
    recursive: bool = False
    max_depth: int | None = None
    after: str = ""

    async def page(self, after: str, limit: int) -> Page:
        """Fetch one page. Raises the same errors as :meth:`callfs.fs.filesystem.Filesystem.list_page`."""
        return await self.filesystem.list_page(
            self.principal,
            self.path,
            recursive=self.recursive,
            max_depth=self.max_depth,
            after=after,
            limit=limit,
        )

    async def first_page(self, limit: int | None = None) -> Page:
        """Fetch the first page. Nothing has been sent at this point, so an error can still become the response."""
        return await self.page(self.after, PAGE_ENTRIES if limit is None else min(limit, PAGE_ENTRIES))

    async def pages(self, first: Page, limit: int | None = None) -> AsyncIterator[tuple[Page, list[bytes]]]:
        """
        Yield ``first`` and the following pages, each with its JSON-encoded entries.

        :param limit: the maximum total number of entries, or ``None`` for no limit.
        """
        page, count = first, len(first.entries)
        while True:
            yield page, encode_entries(page.entries, self.instance_id)
            if page.after is None or (limit is not None and count >= limit):
                return
            page = await self.page(page.after, PAGE_ENTRIES if limit is None else min(limit - count, PAGE_ENTRIES))
            count += len(page.entries)

    async def json_array(self, first: Page) -> AsyncIterator[bytes]:
        """Stream all entries as one JSON array. After an error the array is unterminated, so clients notice."""
        separator = b"["
        async for _, entries in self.pages(first):
            if entries:
                yield separator + b",".join(entries)
                separator = b","
        yield b"[]" if separator == b"[" else b"]"

    async def json_lines(self, first: Page, limit: int | None) -> AsyncIterator[bytes]:
        """Stream the entries as newline-delimited JSON."""
        async for _, entries in self.pages(first, limit):
            if entries:
                yield b"\n".join(entries) + b"\n"


DEFAULT_DEPTH = 100
MAX_DEPTH = 1000

PARAMETERS = (
    Parameter("recursive", "List all descendants instead of only the direct children.", boolean()),
    Parameter(
        "max_depth",
        "The deepest level to include; 0 lists only the direct children.",
        integer(minimum=0, maximum=MAX_DEPTH, default=DEFAULT_DEPTH),
    ),
    *PAGE_PARAMETERS,
)


class DirectoryResource:
    """
    Listings of a directory or of its whole subtree.

    :param instance_id: the ID of this node.
    """

    router = Klein()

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
        listing = Listing(
            filesystem=self._filesystem,
            principal=request.principal,
            path=request.path,
            instance_id=self._instance_id,
            recursive=recursive,
            max_depth=_max_depth(request.query("max_depth")) if recursive else None,
            after="" if cursor is None else decode_cursor(cursor, request.path, recursive),
        )
        first = await listing.first_page(max_entries)
        headers = {
            "X-CallFS-Type": "directory",
            "X-CallFS-Recursive": "true" if recursive else "false",
            "Vary": "Accept",
        }
        if prefers(request.header("accept"), NDJSON, JSON):
            lines = b"" if request.method == "HEAD" else listing.json_lines(first, max_entries)
            return Response(headers=headers | {"Content-Type": NDJSON}, body=lines)
        body, count = await _page_document(listing, first, MAX_LIMIT if max_entries is None else max_entries)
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


async def _page_document(listing: Listing, first: Page, limit: int) -> tuple[bytes, int]:
    """Build the JSON response for up to ``limit`` entries, page by page. Return it with the number of entries."""
    items: list[bytes] = []
    after = None
    async for page, entries in listing.pages(first, limit):
        items += entries
        after = page.after
    fields: dict[str, object] = {"path": listing.path, "type": "directory", "recursive": listing.recursive}
    if listing.max_depth is not None:
        fields["max_depth"] = listing.max_depth
    fields |= {"count": len(items), "items": msgspec.Raw(b"[" + b",".join(items) + b"]")}
    if after is not None:
        fields["next_cursor"] = encode_cursor(listing.path, listing.recursive, after)
    return msgspec.json.encode(fields), len(items)
