"""
Downloads through a share link, ``/download/{token}``.

Programs receive the file immediately. Browsers and link preview bots receive a landing page with a download button,
and only the button consumes a use of the link. An interrupted transfer can be resumed.
"""

from functools import partial

from klein import Klein

from callfs import paths
from callfs.errors import BadRequest
from callfs.fs.filesystem import Filesystem
from callfs.fs.types import FoundLink
from callfs.model import UNLIMITED_USES, LinkKind
from callfs.telemetry.metrics import Metrics
from callfs.web import response_headers
from callfs.web.links import pages
from callfs.web.links.browse import read_batch
from callfs.web.links.gate import (
    HTML,
    NO_STORE,
    PASSWORD_FORM,
    READ_PARAMETERS,
    TOKEN,
    UNCHANGED,
    LinkGate,
    html_response,
    wants_page,
)
from callfs.web.links.guard import LinkLimits
from callfs.web.links.transfers import LinkTransfers
from callfs.web.messages import Request, Response
from callfs.web.rest.files.download import RANGE_HEADERS
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import BYTES
from callfs.web.ui import link_page

PATTERN = "/download/{token}"


class DownloadResource:
    """
    Routes that serve a link's file or directory to anyone who has the token.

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

    @route(router, PATTERN, methods=("GET", "HEAD"), access=Access.PUBLIC, parameters=READ_PARAMETERS)
    @Operation(
        "redeemLink",
        "links",
        {
            200: "The file, the directory as a ZIP archive, or the landing page.",
            206: "The requested range.",
            304: UNCHANGED,
        },
        head="headLink",
        errors=(400, 403, 404, 410, 412, 415, 416, 429),
        captures=TOKEN,
        headers=RANGE_HEADERS,
        returns={**BYTES, HTML: str},
        sends=response_headers.LINKED_CONTENT,
    )
    async def download(self, request: Request) -> Response:
        """
        Download the target of a link.

        A use counts once the responses add up to the file's size, or an archive is complete. HTML-preferring
        clients get a landing page with a download button unless they send download=true. The landing page and HEAD
        do not consume a use.
        """
        return await self._gate.serve(request, self._serve)

    # The form is posted to the URL of its page, with whatever a newsletter or social network has appended.
    @route(router, PATTERN, methods=("POST",), access=Access.PUBLIC, is_read=True)
    @Operation(
        "unlockLink",
        "links",
        {
            200: "The target of the link.",
            204: "For an upload link: sets the cookie that authorizes uploads.",
            303: "For a browser: sets the cookie and redirects to the landing page.",
        },
        errors=(400, 403, 404, 410, 429),
        captures=TOKEN,
        body=PASSWORD_FORM,
        returns=BYTES,
        sends=(*response_headers.LINKED_CONTENT, response_headers.COOKIE),
    )
    async def unlock(self, request: Request) -> Response:
        """
        Submit a link's password.

        Each link allows at most five failed attempts per minute.
        """
        return await self._gate.serve(request, self._serve)

    async def _serve(self, request: Request, found: FoundLink) -> Response:
        if found.link.terms.kind is LinkKind.UPLOAD:
            return _upload_link_response(request, found)
        if not wants_page(request):
            return await self._transfers.send(request, found, found.inode)
        if found.inode.is_directory:
            chain = await self._links.locate(found, paths.ROOT)
            batch = await read_batch(
                request, self._links.sort_entries, partial(self._links.list_entries, found, chain)
            )
            return pages.directory_page(request, found, batch, self._has_thumbnails)
        return pages.file_page(request, found, found.inode, self._has_thumbnails)


def _upload_link_response(request: Request, found: FoundLink) -> Response:
    if wants_page(request):
        name = paths.name(found.inode.path) or "CallFS"
        terms = found.link.terms
        remaining = None if terms.max_uses == UNLIMITED_USES else terms.max_uses - terms.uses
        return html_response(link_page.upload_page(name, remaining))
    if request.method == "GET":
        raise BadRequest("this is an upload link: PUT each file to this URL followed by a slash and the file name")
    return Response(status=200 if request.method == "HEAD" else 204, headers=NO_STORE)
