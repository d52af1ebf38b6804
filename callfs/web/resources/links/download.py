"""
Downloads through a share link, ``/download/{token}``.

Programs receive the file immediately. Browsers and link preview bots receive a landing page with a download button,
and only the button consumes a use of the link. An interrupted transfer can be resumed.
"""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from urllib.parse import parse_qs

from klein import Klein
from msgspec.structs import replace

from callfs import paths
from callfs.errors import (
    BadRequest,
    CallFSError,
    LinkExpired,
    LinkNotFound,
    LinkUsed,
    PayloadTooLarge,
    PermissionDenied,
)
from callfs.fs.filesystem import Filesystem, OpenFile
from callfs.fs.links.use import LinkUse
from callfs.fs.types import FoundLink
from callfs.model import ByteRange, Delivery, Inode, LinkKind
from callfs.telemetry.metrics import LinkConsumption, Metrics
from callfs.web.errors import error_response
from callfs.web.http.response_body import prepare_body
from callfs.web.messages import BlobBody, Policy, Request, Response
from callfs.web.query import Parameter
from callfs.web.resources.files import download as file_download
from callfs.web.resources.files.directory_archive import archive_name, archive_response
from callfs.web.resources.links.guard import LinkLimits, masked_errors
from callfs.web.resources.parameters import parse_boolean
from callfs.web.routing import Access, route
from callfs.web.semantics import conditional, ranges, representation
from callfs.web.ui import link_page

PATTERN = "/download/{token}"
HTML = "text/html"

_TOKEN = re.compile(r"[A-Za-z0-9_-]{1,128}\.[A-Za-z0-9_-]{1,128}")
_PREVIEW_BOTS = re.compile(
    r"facebookexternalhit|facebot|twitterbot|slackbot|discordbot|telegrambot|whatsapp|linkedinbot|skypeuripreview"
    r"|mattermost-bot|synapse|googlebot|bingbot|applebot|redditbot|mastodon|iframely|embedly|viber",
    re.IGNORECASE,
)
"""User agents that fetch links in messages automatically without asking for HTML."""
_NO_STORE = {"Cache-Control": "no-store"}
_MAX_FORM_BYTES = 16 * 1024
_PUBLIC_HEADERS = ("X-CallFS-Type", "X-CallFS-Size", "X-CallFS-MTime")
"""The ``X-CallFS`` headers that a link reveals. The others describe the owner, mode and storage."""
_COOKIE = "callfs_link"
_STATUS: dict[type[CallFSError], LinkConsumption] = {
    LinkNotFound: "not_found",
    LinkExpired: "expired",
    LinkUsed: "expired",
}


class DownloadResource:
    """
    Routes that serve a link's file or directory to anyone who has the token.

    :param base_path: the path of ``server.external_url``, such as ``/store``, which prefixes every URL.
    """

    router = Klein()

    def __init__(
        self,
        filesystem: Filesystem,
        *,
        limits: LinkLimits,
        metrics: Metrics,
        base_path: str = "",
    ) -> None:
        self._filesystem = filesystem
        self._links = filesystem.links
        self._limits = limits
        self._metrics = metrics
        self._base_path = base_path.rstrip("/")

    @route(
        router,
        PATTERN,
        methods=("GET", "HEAD"),
        access=Access.PUBLIC,
        parameters=(Parameter("download", "Return the file instead of the landing page, even to a browser."),),
    )
    async def download(self, request: Request) -> Response:
        """Return the link's target, or a landing page for browsers. A use is counted by the bytes delivered."""
        return await self._handle(request, self._download)

    @route(router, PATTERN, methods=("POST",), access=Access.PUBLIC)
    async def unlock(self, request: Request) -> Response:
        """
        Submit a link's password as a form. Browsers are redirected to the landing page; programs get the file.
        """
        return await self._handle(request, self._unlock)

    async def _handle(self, request: Request, handler: Callable[[Request], Awaitable[Response]]) -> Response:
        """Apply the rate limit and run ``handler``. Render errors as an HTML page for browsers."""
        try:
            self._limits.check_use(request.client_address)
            with masked_errors():
                return await handler(request)
        except CallFSError as error:
            if request.method == "HEAD" or not _is_browser(request):
                raise
            return _error_page(error)

    async def _download(self, request: Request) -> Response:
        found = await self._find_link(request)
        force_download = parse_boolean("download", request.query("download"))
        wants_page = (
            request.method == "GET" and not force_download and (_is_browser(request) or _is_preview_bot(request))
        )
        if not self._links.is_unlocked(found, link_cookie(request)):
            if wants_page:
                return _html_response(link_page.password_page())
            raise PermissionDenied("this link requires a password: POST it to this URL as password=...")
        if found.link.terms.kind is LinkKind.UPLOAD:
            return _upload_link_response(request, found, wants_page)
        if wants_page:
            return _html_response(_download_page(found))
        if request.method == "HEAD":
            return await self._head(request, found)
        return await self._transfer(request, found)

    async def _unlock(self, request: Request) -> Response:
        password = await _read_password(request)
        found = await self._find_link(request)
        _log_target(request, found)
        token = request.captured["token"]
        has_password = found.link.terms.password is not None
        if has_password:
            self._limits.check_guess(token, found.link.created_by)
        if not await self._links.accepts_password(found, password):
            if _is_browser(request):
                return _html_response(link_page.password_page("Incorrect password."), status=403)
            raise PermissionDenied("incorrect password for this link")
        if has_password:
            self._limits.refund_guess(token)
        is_browser = _is_browser(request)
        if not is_browser and found.link.terms.kind is not LinkKind.UPLOAD:
            return await self._transfer(request, found)
        path = f"{self._base_path}/download/{token}"
        cookie = f"{_COOKIE}={self._links.unlock_token(found)}; Path={path}; HttpOnly; SameSite=Strict"
        headers = {"Set-Cookie": cookie + "; Secure" * request.secure, **_NO_STORE}
        return Response(
            status=303 if is_browser else 204, headers=headers | ({"Location": path} if is_browser else {})
        )

    async def _find_link(self, request: Request) -> FoundLink:
        """Look up the link. Failures are counted in the metrics, except for HEAD requests."""
        token = request.captured["token"]
        is_counted = request.method != "HEAD"
        if _TOKEN.fullmatch(token) is None:
            if is_counted:
                self._metrics.link_consumed("invalid")
            raise LinkNotFound("link not found")
        try:
            return await self._links.find(token)
        except (LinkNotFound, LinkExpired, LinkUsed) as error:
            if is_counted:
                self._metrics.link_consumed(_STATUS[type(error)])
            raise

    async def _head(self, request: Request, found: FoundLink) -> Response:
        self._links.check_available(found)
        if found.link.terms.kind is LinkKind.FOLDER:
            return await self._archive(request, found)
        return Response(headers=self._headers(found.inode), content_length=found.inode.size, policy=Policy.STORED)

    async def _transfer(self, request: Request, found: FoundLink) -> Response:
        """Send the link's target. An archive counts as a use once the client has received all of it."""
        _log_target(request, found)
        try:
            if found.link.terms.kind is LinkKind.FOLDER:
                response = await self._archive(request, found)
                return self._track_use(response, await self._links.begin_use(found), True)
            if not self._links.counts_uses:
                opened = await self._filesystem.redeem_link(request.captured["token"])
                self._metrics.link_consumed("success")
                body = file_download.full_body(opened)
                return Response(headers=self._headers(opened.inode), body=body, policy=Policy.STORED)
            return await self._send_file(request, found)
        except (LinkNotFound, LinkExpired, LinkUsed) as error:
            self._metrics.link_consumed(_STATUS[type(error)])
            raise

    async def _send_file(self, request: Request, found: FoundLink) -> Response:
        opened = await self._links.open(request.captured["token"])
        try:
            response = self._content(request, opened)
            assert isinstance(response.body, BlobBody)
            await prepare_body(response.body)
            delivery = _delivery(response.body, opened.inode.size)
            use = await self._links.begin_use(found, delivery)
        except BaseException:
            opened.reader.close()
            raise
        return self._track_use(response, use, delivery.has_last_byte)

    async def _archive(self, request: Request, found: FoundLink) -> Response:
        """Return an archive of the files that the link's creator may read."""
        response = await archive_response(
            self._filesystem, request, found.creator, found.inode.path, found.inode.id
        )
        if isinstance(response.body, AsyncGenerator):
            return replace(response, body=_with_masked_errors(response.body))
        return response

    def _track_use(self, response: Response, use: LinkUse, is_last_part: bool) -> Response:
        def sent(complete: bool) -> None:
            use.end(completed=complete)
            if complete and is_last_part:
                self._metrics.link_consumed("success")

        return replace(response, on_start=use.watch, on_finish=sent)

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
        own = {"Content-Disposition": representation.attachment(paths.name(inode.path))}
        if not self._links.counts_uses:
            own["Accept-Ranges"] = "none"
        public = {
            name: value
            for name, value in representation.file_headers(inode, "").items()
            if name in _PUBLIC_HEADERS or not name.startswith("X-CallFS-")
        }
        return public | _NO_STORE | own


def _log_target(request: Request, found: FoundLink) -> None:
    request.audit.path, request.audit.link_of = found.inode.path, found.link.created_by


async def _with_masked_errors(body: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
    """Mask the errors of a body. An error before its first chunk becomes the response."""
    async with aclosing(body):
        with masked_errors():
            async for chunk in body:
                yield chunk


def _delivery(body: BlobBody, size: int) -> Delivery:
    parts = [part for part in body.parts if isinstance(part, ByteRange)]
    has_last_byte = not parts or any(part.end == size for part in parts)
    return Delivery(sum(part.length for part in parts), size, has_last_byte)


def _is_browser(request: Request) -> bool:
    return representation.prefers(request.header("accept"), HTML, representation.JSON)


def _is_preview_bot(request: Request) -> bool:
    return _PREVIEW_BOTS.search(request.header("user-agent") or "") is not None


def link_cookie(request: Request) -> str | None:
    for cookie in (request.header("cookie") or "").split(";"):
        name, _, value = cookie.strip(" \t").partition("=")
        if name == _COOKIE:
            return value
    return None


async def _read_password(request: Request) -> str:
    """Read the password from a URL-encoded form body."""
    try:
        fields = parse_qs((await request.body.read(_MAX_FORM_BYTES)).decode(), max_num_fields=10)
    except (PayloadTooLarge, ValueError):
        fields = {}
    if "password" not in fields:
        raise BadRequest("send the password as a URL-encoded form: password=...")
    return fields["password"][-1]


def _html_response(content: bytes, status: int = 200) -> Response:
    headers = {"Content-Type": "text/html; charset=utf-8", "Vary": "Accept", **_NO_STORE}
    return Response(status=status, headers=headers, body=content, policy=Policy.LINK)


def _download_page(found: FoundLink) -> bytes:
    inode, terms = found.inode, found.link.terms
    remaining = terms.max_uses - terms.uses
    note = "This link can be used once." if remaining == 1 else f"This link can be used {remaining:,} more times."
    if inode.is_directory:
        return link_page.download_page(archive_name(inode.path), "A folder, as a ZIP archive", note)
    return link_page.download_page(paths.name(inode.path), link_page.size_text(inode.size), note)


def _upload_link_response(request: Request, found: FoundLink, wants_page: bool) -> Response:
    if wants_page:
        name = paths.name(found.inode.path) or "CallFS"
        return _html_response(link_page.upload_page(name, request.captured["token"]))
    if request.method == "HEAD":
        return Response(headers=_NO_STORE)
    raise BadRequest("this is an upload link: PUT each file to this URL followed by a slash and the file name")


_ERROR_PAGES = {
    "LINK_USED": (
        "This link has been used",
        "Ask for a new link. If a download is still in progress, wait for it to finish.",
    ),
    "LINK_EXPIRED": ("This link has expired", "Ask for a new link."),
    "LINK_NOT_FOUND": ("Link not found", "The link may be incomplete, or the file may have been deleted."),
    "RATE_LIMITED": ("Too many requests", "Try again in a minute."),
}


def _error_page(error: CallFSError) -> Response:
    rendered = error_response(error)
    title, advice = _ERROR_PAGES.get(error.code, ("The request could not be completed", error.message))
    page = _html_response(link_page.error_page(title, advice), rendered.status)
    return replace(page, headers={**rendered.headers, **page.headers})
