"""
Downloads through a share link, ``/download/{token}``.

Programs receive the file immediately. Browsers and link preview bots receive a landing page with a download button,
and only the button consumes a use of the link. An interrupted transfer can be resumed.
"""

from __future__ import annotations

from functools import partial

from klein import Klein

from callfs import paths
from callfs.errors import BadRequest
from callfs.fs.filesystem import Filesystem
from callfs.fs.thumbnails.service import Thumbnails
from callfs.fs.types import FoundLink
from callfs.model import LinkKind
from callfs.telemetry.metrics import Metrics
from callfs.web.links import pages
from callfs.web.links.browse import read_page
from callfs.web.links.gate import NO_STORE, READ_PARAMETERS, LinkGate, html_response, wants_page
from callfs.web.links.guard import LinkLimits
from callfs.web.links.transfers import LinkTransfers
from callfs.web.messages import Request, Response
from callfs.web.routing import Access, route
from callfs.web.ui import link_page

PATTERN = "/download/{token}"


class DownloadResource:
    """
    Routes that serve a link's file or directory to anyone who has the token.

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

    @route(router, PATTERN, methods=("GET", "HEAD"), access=Access.PUBLIC, parameters=READ_PARAMETERS)
    async def download(self, request: Request) -> Response:
        """Return the link's target, or a landing page for browsers. A use is counted by the bytes delivered."""
        return await self._gate.serve(request, self._serve)

    @route(router, PATTERN, methods=("POST",), access=Access.PUBLIC)
    async def unlock(self, request: Request) -> Response:
        """
        Submit a link's password as a form. Browsers are redirected to the landing page; programs get the file.
        """
        return await self._gate.serve(request, self._serve)

    async def _serve(self, request: Request, found: FoundLink) -> Response:
        if found.link.terms.kind is LinkKind.UPLOAD:
            return _upload_link_response(request, found)
        if not wants_page(request):
            return await self._transfers.send(request, found, found.inode)
        if found.inode.is_directory:
            chain = await self._links.locate(found, paths.ROOT)
            entries, cursor = await read_page(request, partial(self._links.list_entries, found, chain))
            return pages.directory_page(request, found, entries, cursor, self._has_thumbnails)
        return pages.file_page(request, found, found.inode, self._has_thumbnails)


def _upload_link_response(request: Request, found: FoundLink) -> Response:
    if wants_page(request):
        name = paths.name(found.inode.path) or "CallFS"
        return html_response(link_page.upload_page(name, request.captured["token"]))
    if request.method == "GET":
        raise BadRequest("this is an upload link: PUT each file to this URL followed by a slash and the file name")
    return Response(status=200 if request.method == "HEAD" else 204, headers=NO_STORE)
