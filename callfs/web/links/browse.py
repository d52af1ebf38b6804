"""
Browsing of a directory link, ``/download/{token}/{path}``.

Listings show only names, sizes and times, and are free. Each file, archive or thumbnail is one use of the link.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from klein import Klein

from callfs import paths
from callfs.errors import FileNotFound, NotFound, PermissionDenied
from callfs.fs.filesystem import Filesystem
from callfs.fs.thumbnails.service import Thumbnails
from callfs.fs.types import FoundLink
from callfs.model import Inode, LinkKind
from callfs.telemetry.metrics import Metrics
from callfs.web.links import pages
from callfs.web.links.gate import NO_STORE, READ_PARAMETERS, LinkGate, is_embedded, wants_page
from callfs.web.links.guard import LinkLimits
from callfs.web.links.transfers import LinkTransfers
from callfs.web.messages import Request, Response
from callfs.web.openapi.schemas import text
from callfs.web.parameters import parse_integer
from callfs.web.query import Parameter
from callfs.web.responses import json_response
from callfs.web.rest.files import directory_archive
from callfs.web.rest.files.cursors import MAX_LIMIT, PAGE_PARAMETERS, decode_cursor, encode_cursor
from callfs.web.routing import Access, route
from callfs.web.semantics.dates import rfc3339

PATTERN = "/download/{token}/{path}"
DEFAULT_LIMIT = 1000

PARAMETERS = (
    *READ_PARAMETERS,
    Parameter("archive", "Return a directory as an archive instead of listing it.", text(enum=["zip"])),
    *PAGE_PARAMETERS,
)


class BrowseResource:
    """
    Routes that list and serve the entries below the directory of a download link.

    :param base_path: the path of ``server.external_url``, such as ``/store``, which prefixes every URL.
    :param thumbnails: ``None`` if thumbnails are disabled.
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
        thumbnails: Thumbnails | None = None,
    ) -> None:
        self._links = filesystem.links
        self._gate = LinkGate(filesystem.links, limits, metrics, base_path)
        self._transfers = LinkTransfers(filesystem, metrics, thumbnails)
        self._has_thumbnails = thumbnails is not None

    @route(router, PATTERN, methods=("GET", "HEAD"), access=Access.PUBLIC, parameters=PARAMETERS)
    async def browse(self, request: Request) -> Response:
        """Return a file or the listing of a directory. Browsers get a page."""
        return await self._gate.serve(request, self._serve)

    @route(router, PATTERN, methods=("POST",), access=Access.PUBLIC, parameters=PARAMETERS)
    async def unlock(self, request: Request) -> Response:
        """Submit the link's password as a form. Browsers are redirected; programs get what GET would return."""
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
            entries, cursor = await read_page(request, partial(self._links.list_entries, found, chain))
            if wants_page(request):
                return pages.directory_page(request, found, entries, cursor, self._has_thumbnails)
            return listing_response(request, entries, cursor)
        if wants_page(request) and not inode.is_directory:
            return pages.file_page(request, found, inode, self._has_thumbnails)
        return await self._transfers.send(request, found, inode)


def listing_response(request: Request, entries: Sequence[Inode], cursor: str | None) -> Response:
    """Return a page of a listing as JSON."""
    items = [
        {"name": paths.name(each.path), "type": each.type.value, "size": each.size, "mtime": rfc3339(each.mtime)}
        for each in entries
    ]
    listing = {"path": request.path, "items": items} | ({} if cursor is None else {"next_cursor": cursor})
    return json_response(request, listing, headers={"Vary": "Accept", **NO_STORE})


async def read_page(
    request: Request, list_entries: Callable[[str, int], Awaitable[list[Inode]]]
) -> tuple[list[Inode], str | None]:
    """Return the requested entries and the next cursor. A cursor is readable, so it holds only a listed name."""
    cursor = request.query("cursor")
    limit = parse_integer("limit", request.query("limit") or str(DEFAULT_LIMIT), 1, MAX_LIMIT)
    after = "" if cursor is None else decode_cursor(cursor, request.path, False)
    entries = await list_entries(after and paths.valid_name(after), limit + 1)
    if len(entries) <= limit:
        return entries, None
    return entries[:limit], encode_cursor(request.path, False, paths.name(entries[limit - 1].path))
