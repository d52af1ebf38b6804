"""
Browsing of a directory link, ``/download/{token}/{path}``.

Listings show only names, sizes and times, and are free. Each file, archive or thumbnail is one use of the link.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated, Literal

from klein import Klein
from msgspec import UNSET, Meta, Struct, UnsetType

from callfs import paths
from callfs.errors import FileNotFound, NotFound, PermissionDenied
from callfs.fs.filesystem import Filesystem
from callfs.fs.types import FoundLink
from callfs.model import Inode, InodeType, LinkKind
from callfs.telemetry.metrics import Metrics
from callfs.web import response_headers
from callfs.web.links import pages
from callfs.web.links.gate import (
    HTML,
    NO_STORE,
    PASSWORD_FORM,
    READ_PARAMETERS,
    TOKEN_AND_PATH,
    UNCHANGED,
    LinkGate,
    is_embedded,
    ordering_of,
    wants_page,
)
from callfs.web.links.guard import LinkLimits
from callfs.web.links.transfers import LinkTransfers
from callfs.web.messages import Request, Response
from callfs.web.query import Parameter
from callfs.web.responses import json_response
from callfs.web.rest.files import directory_archive
from callfs.web.rest.files.cursors import CURSOR, DEFAULT_LIMIT, LIMIT, MAX_LIMIT, encode_cursor, position
from callfs.web.rest.files.download import RANGE_HEADERS
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import BYTES, DateTime
from callfs.web.semantics.dates import rfc3339
from callfs.web.semantics.representation import JSON
from callfs.web.ui import gallery

PATTERN = "/download/{token}/{path}"

ListEntries = Callable[[str, int], Awaitable[list[Inode]]]
"""A function that returns a number of entries whose names follow a name."""
SortEntries = Callable[[Callable[[list[Inode]], list[Inode]], list[Inode]], Awaitable[list[Inode]]]
"""A function that runs a sort off the reactor."""

_OFFSET = Parameter(
    "offset",
    "The number of entries that a page for browsers skips.",
    Annotated[int, Meta(ge=0, le=MAX_LIMIT)],
    0,
)
PARAMETERS = (
    *READ_PARAMETERS,
    Parameter("archive", "Return a directory as an archive instead of listing it.", Literal["zip"]),
    LIMIT,
    CURSOR,
    _OFFSET,
)


class _Entry(Struct):
    name: str
    type: InodeType
    size: int
    mtime: DateTime


class _Listing(Struct):
    """
    :param path: the directory's path, in which / is the link's directory.
    :param next_cursor: present if there are more.
    """

    path: str
    items: list[_Entry]
    next_cursor: str | UnsetType = UNSET


_BROWSED = "A directory's listing or archive, a file, or a page for browsers."
_CONTENT = {JSON: _Listing, **BYTES, HTML: str}


class BrowseResource:
    """
    Routes that list and serve the entries below the directory of a download link.

    :param base_path: the path of ``server.external_url``, such as ``/store``, which prefixes every URL.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(
        self,
        filesystem: Filesystem,
        *,
        limits: LinkLimits,
        metrics: Metrics,
        base_path: str = "",
    ) -> None:
        self._links = filesystem.links
        self._gate = LinkGate(filesystem, limits, metrics, base_path)
        self._transfers = LinkTransfers(filesystem, metrics)
        self._has_thumbnails = filesystem.thumbnails is not None

    @route(router, PATTERN, methods=("GET", "HEAD"), access=Access.PUBLIC, parameters=PARAMETERS)
    @Operation(
        "browseLink",
        "links",
        {200: _BROWSED, 206: "The requested range.", 304: UNCHANGED},
        head="headBelowLink",
        errors=(400, 403, 404, 410, 412, 415, 416, 429),
        captures=TOKEN_AND_PATH,
        headers=RANGE_HEADERS,
        returns=_CONTENT,
        sends=response_headers.LINKED_CONTENT,
    )
    async def browse(self, request: Request) -> Response:
        """
        List a directory or download a file below the directory of a link.

        Listings are free. Each file, archive or thumbnail is one use of the link.
        """
        return await self._gate.serve(request, self._serve)

    @route(router, PATTERN, methods=("POST",), access=Access.PUBLIC, parameters=PARAMETERS, is_read=True)
    @Operation(
        "unlockBelowLink",
        "links",
        {200: _BROWSED, 303: "For a browser: redirects to the page."},
        errors=(400, 403, 404, 410, 415, 429),
        captures=TOKEN_AND_PATH,
        body=PASSWORD_FORM,
        returns=_CONTENT,
        sends=(*response_headers.LINKED_CONTENT, response_headers.COOKIE),
    )
    async def unlock(self, request: Request) -> Response:
        """
        Submit a link's password, and get what GET would return.

        The response sets a cookie that replaces the password in further requests.
        """
        return await self._gate.serve(request, self._serve)

    async def _serve(self, request: Request, found: FoundLink) -> Response:
        if found.link.terms.kind is not LinkKind.FOLDER:
            raise PermissionDenied(
                "only download links for a directory can be browsed; remove the path from the URL"
            )
        # The route has canonicalized the path on its own, so ".." cannot leave the link's directory.
        missing = NotFound(f"the shared directory has no entry {request.path}")
        try:
            chain = await self._links.locate(found, request.path)
        except FileNotFound:
            raise missing from None
        inode = chain[-1]
        if request.directory_expected and not inode.is_directory:
            raise missing
        if inode.is_directory and not directory_archive.is_requested(request) and not is_embedded(request):
            list_entries = partial(self._links.list_entries, found, chain)
            if wants_page(request):
                return pages.directory_page(
                    request,
                    found,
                    await read_batch(request, self._links.sort_entries, list_entries),
                    self._has_thumbnails,
                )
            return await listing_response(request, list_entries)
        if wants_page(request) and not inode.is_directory:
            return pages.file_page(request, found, inode, self._has_thumbnails)
        return await self._transfers.send(request, found, inode)


async def listing_response(request: Request, list_entries: ListEntries) -> Response:
    """Return a page of a listing as JSON."""
    entries, cursor = await _read_entries(request, list_entries, _limit_of(request))
    items = [_Entry(paths.name(each.path), each.type, each.size, rfc3339(each.mtime)) for each in entries]
    listing = _Listing(request.path, items, cursor or UNSET)
    return json_response(request, listing, headers={"Vary": "Accept", **NO_STORE})


async def read_batch(request: Request, sort: SortEntries, list_entries: ListEntries) -> gallery.Batch:
    """Return the sorted entries for a page for browsers. A very large directory is sorted in parts."""
    ordering, offset, limit = ordering_of(request), _OFFSET.of(request), _limit_of(request)
    entries, cursor = await _read_entries(request, list_entries, MAX_LIMIT)
    shown = await sort(ordering.sorted, [each for each in entries if not gallery.is_system_file(each)])
    return gallery.Batch(shown, CURSOR.of(request), cursor, offset, limit)


def _limit_of(request: Request) -> int:
    return LIMIT.of(request) if request.query("limit") else DEFAULT_LIMIT


async def _read_entries(request: Request, list_entries: ListEntries, limit: int) -> tuple[list[Inode], str | None]:
    """Return the requested entries and the next cursor. A cursor is readable, so it holds only a listed name."""
    after = position(request, request.path, recursive=False)
    entries = await list_entries(after and paths.valid_name(after), limit + 1)
    if len(entries) <= limit:
        return entries, None
    return entries[:limit], encode_cursor(request.path, False, paths.name(entries[limit - 1].path))
