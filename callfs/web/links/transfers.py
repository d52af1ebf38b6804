"""The files and archives that links serve, and the counting of their uses."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial

from msgspec.structs import replace

from callfs.errors import BadRequest, LinkExpired, LinkNotFound, LinkUsed, NotAFile
from callfs.fs.filesystem import Filesystem
from callfs.fs.links.use import LinkUse
from callfs.fs.types import FoundLink, OpenFile
from callfs.model import ByteRange, Delivery, Inode, LinkKind
from callfs.telemetry.metrics import Metrics
from callfs.web.links.gate import FAILURE_STATUS, NO_STORE, is_embedded
from callfs.web.links.guard import masked_errors
from callfs.web.messages import BlobBody, Policy, Request, Response
from callfs.web.rest.files import download as file_download
from callfs.web.rest.files.directory_archive import Closed, archive_response
from callfs.web.rest.files.thumbnail import ThumbnailRead, Via, is_thumbnail_request
from callfs.web.semantics import conditional, ranges, representation
from callfs.web.semantics.disposition import ATTACHMENT, name_of
from callfs.web.server.http.response_body import memory_cost, prepare_body
from callfs.web.ui.gallery import media_kind

_PUBLIC_HEADERS = ("X-CallFS-Type", "X-CallFS-Size", "X-CallFS-MTime")
"""The ``X-CallFS`` headers that a link reveals. The others describe the owner, mode and storage."""


class LinkTransfers:
    """A builder of the responses that deliver content through a link."""

    def __init__(self, filesystem: Filesystem, metrics: Metrics) -> None:
        self._filesystem = filesystem
        self._links = filesystem.links
        self._metrics = metrics

    async def send(self, request: Request, found: FoundLink, inode: Inode) -> Response:
        """
        Send a file or its thumbnail, or a directory as an archive. An archive counts as a use once it is complete.

        :param inode: the link's target, or the entry below it that the request's path names.
        """
        if inode.is_directory and is_embedded(request):
            raise NotAFile("thumbnail and embedded apply only to files")
        if is_thumbnail_request(request):
            return await self._send_thumbnail(request, found, inode)
        if is_embedded(request) and media_kind(inode) is None:
            raise BadRequest("embedded applies only to images, video and audio")
        if request.method == "HEAD":
            self._links.check_available(found)
            if inode.is_directory:
                return await self._archive(request, found, inode)
            return Response(headers=self._headers(inode), content_length=inode.size, policy=Policy.STORED)
        request.audit.path, request.audit.link_of = inode.path, found.link.created_by
        try:
            if inode.is_directory:
                response = await self._archive(request, found, inode)
                if await request.reserve_memory(memory_cost(response)):  # the link may have gone during the wait
                    found = await self._links.find(request.captured["token"])
                    response = await self._archive(request, found, inode)
                return self._track_use(response, await self._links.begin_use(found), True)
            # A waiting download holds neither content nor a use.
            if await file_download.reserve_memory(request, self._filesystem, inode):
                found = await self._links.find(request.captured["token"])
            return await self._send_file(request, found)
        except (LinkNotFound, LinkExpired, LinkUsed) as error:
            self._metrics.link_consumed(FAILURE_STATUS[type(error)])
            raise

    async def _send_thumbnail(self, request: Request, found: FoundLink, inode: Inode) -> Response:
        """Send a thumbnail. It reveals the content, so it counts as a use, unless the client has it already."""
        self._links.check_available(found)
        request.audit.path, request.audit.link_of = inode.path, found.link.created_by
        response = await ThumbnailRead(self._filesystem, request, inode, Via.LINK).response()
        if response.body and (use := await self._links.begin_use(found)) is not None:
            use.end(completed=True)
        return response

    async def _send_file(self, request: Request, found: FoundLink) -> Response:
        if found.link.terms.kind is LinkKind.FILE:
            opened = await self._links.open(request.captured["token"])
        else:
            opened = await self._links.open_entry(found, request.path)
        try:
            response = self._content(request, opened)
            assert isinstance(response.body, BlobBody)
            await prepare_body(response.body)
            delivery = _delivery(response.body, opened.inode.size)
            use = await self._links.begin_use(found, delivery)
            return self._track_use(response, use, delivery.has_last_byte)
        except BaseException:
            opened.reader.close()
            raise

    async def _archive(self, request: Request, found: FoundLink, directory: Inode) -> Response:
        """Return an archive of the files that the link shows."""
        response = await archive_response(
            self._filesystem,
            request,
            found.creator,
            directory.path,
            directory.id,
            Closed.UNNAMED,
            includes=partial(self._links.has_entry, found),
        )
        if isinstance(response.body, AsyncGenerator):
            return replace(response, body=_with_masked_errors(request, response.body))
        return response

    def _track_use(self, response: Response, use: LinkUse | None, is_last_part: bool) -> Response:
        def sent(complete: bool) -> None:
            if use is not None:
                use.end(completed=complete)
            if complete and is_last_part:
                self._metrics.link_consumed("success")

        return replace(response, on_start=None if use is None else use.watch, on_finish=sent)

    def _content(self, request: Request, opened: OpenFile) -> Response:
        """Return the file, or the requested ranges if the client is resuming an interrupted download."""
        inode, headers = opened.inode, self._headers(opened.inode)
        range_header = request.header("range")
        if range_header and conditional.range_applies(
            request.headers, inode.etag, conditional.identifying_date(inode)
        ):
            parts = ranges.select(range_header, inode.size)
            if parts is not None:
                boundary = f"callfs-{request.request_id}"
                return file_download.partial_response(opened.reader, headers, parts, inode.size, boundary)
        return Response(headers=headers, body=file_download.full_body(opened), policy=Policy.STORED)

    def _headers(self, inode: Inode) -> dict[str, str]:
        """Return the response headers for a file. They forbid caching."""
        own = {"Content-Disposition": ATTACHMENT.header(name_of(inode))}
        public = {
            name: value
            for name, value in representation.file_headers(inode, "").items()
            if name in _PUBLIC_HEADERS or not name.startswith("X-CallFS-")
        }
        return public | NO_STORE | own


async def _with_masked_errors(request: Request, body: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    """Mask the errors of a body. An error before its first chunk becomes the response."""
    async with aclosing(body):
        with masked_errors(request):
            async for chunk in body:
                yield chunk


def _delivery(body: BlobBody, size: int) -> Delivery:
    parts = [part for part in body.parts if isinstance(part, ByteRange)]
    has_last_byte = not parts or any(part.end == size for part in parts)
    return Delivery(sum(part.length for part in parts), size, has_last_byte)
