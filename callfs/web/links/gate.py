"""The steps before a link serves anything: the rate limit, the token and the password. Browsers get pages."""

import re
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Literal
from urllib.parse import parse_qs, quote

from msgspec import Struct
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
    ServerBusy,
)
from callfs.fs.filesystem import Filesystem
from callfs.fs.types import FoundLink
from callfs.model import UNLIMITED_USES
from callfs.telemetry.metrics import LinkConsumption, Metrics
from callfs.web.errors import error_response
from callfs.web.links.guard import LinkLimits, masked_errors
from callfs.web.messages import Policy, Request, Response
from callfs.web.parameters import parse_boolean
from callfs.web.query import Parameter
from callfs.web.rest.files.thumbnail import THUMBNAIL_PARAMETERS, is_thumbnail_request
from callfs.web.semantics import representation
from callfs.web.ui import link_page
from callfs.web.ui.ordering import Ordering

HTML = "text/html"
NO_STORE = {"Cache-Control": "no-store"}
_SORT = Parameter("sort", "The order of a directory's page for browsers.", Literal["name", "size", "mtime"], "name")
_ORDER = Parameter("order", "The direction of that order.", Literal["asc", "desc"], "asc")
READ_PARAMETERS = (
    Parameter("download", "Return the file instead of the landing page, even to a browser."),
    *THUMBNAIL_PARAMETERS,
    Parameter("embedded", "Return the file for a player or an image on a page.", bool),
    Parameter("preview", "Show pictures and players on the page.", bool),
    _SORT,
    _ORDER,
)

_TOKEN = re.compile(r"[A-Za-z0-9_-]{1,128}\.[A-Za-z0-9_-]{1,128}")
_PREVIEW_BOTS = re.compile(
    r"facebookexternalhit|facebot|twitterbot|slackbot|discordbot|telegrambot|whatsapp|linkedinbot|skypeuripreview"
    r"|mattermost-bot|synapse|googlebot|bingbot|applebot|redditbot|mastodon|iframely|embedly|viber",
    re.IGNORECASE,
)
"""User agents that fetch links in messages automatically without asking for HTML."""
_MAX_FORM_BYTES = 16 * 1024
_COOKIE = "callfs_link"
FAILURE_STATUS: dict[type[CallFSError], LinkConsumption] = {
    LinkNotFound: "not_found",
    LinkExpired: "expired",
    LinkUsed: "expired",
}
TOKEN = {"token": "The token of the link."}
TOKEN_AND_PATH = TOKEN | {"path": "The path of the file, relative to the link's directory."}
UNCHANGED = "The thumbnail has not changed. This is not a use."


class _PasswordForm(Struct):
    password: str


PASSWORD_FORM = {"application/x-www-form-urlencoded": _PasswordForm}

Handler = Callable[[Request, FoundLink], Awaitable[Response]]


class LinkGate:
    """
    A wrapper that calls a route's handler only for a usable link whose password, if any, has been given.

    :param base_path: the path of ``server.external_url``, such as ``/store``, which prefixes every URL.
    """

    def __init__(self, filesystem: Filesystem, limits: LinkLimits, metrics: Metrics, base_path: str) -> None:
        self._filesystem = filesystem
        self._links = filesystem.links
        self._limits = limits
        self._metrics = metrics
        self._base_path = base_path.rstrip("/")

    async def serve(self, request: Request, handler: Handler) -> Response:
        """Respond to a request. A POST carries the password. Errors are rendered as an HTML page for browsers."""
        try:
            with masked_errors(request):
                return await (self._unlock if request.method == "POST" else self._open)(request, handler)
        except CallFSError as error:
            if not wants_error_page(request):
                raise
            request.audit.note_error(error.code, error.message)
            return error_page(error, site_root(request))

    async def _open(self, request: Request, handler: Handler) -> Response:
        lookup = admit(request, self._filesystem, self._limits, is_embedded(request))
        found = await self._find_link(request, lookup)
        request.audit.read_path = (found.inode.path + request.path).removesuffix("/")
        shows_page = wants_page(request)
        if not self._links.is_unlocked(found, link_cookie(request)):
            if shows_page:
                return html_response(link_page.password_page(site_root(request)))
            raise PermissionDenied("this link requires a password: POST it to this URL as password=...")
        return await handler(request, found)

    async def _unlock(self, request: Request, handler: Handler) -> Response:
        self._limits.check_use(request.client_address)
        password = await _read_password(request)
        found = await self._find_link(request, self._links.find(request.captured["token"]))
        request.audit.path, request.audit.link_of = found.inode.path, found.link.created_by
        token = request.captured["token"]
        has_password = found.link.terms.password is not None
        if has_password:
            self._limits.check_guess(token, found.link.created_by)
        try:
            is_accepted = await self._links.accepts_password(found, password)
        except ServerBusy:
            self._limits.refund_guess(token)  # the password has not been checked
            raise
        if not is_accepted:
            refusal = PermissionDenied("incorrect password for this link")
            if not _is_browser(request):
                raise refusal
            request.audit.note_error(refusal.code, refusal.message)
            return html_response(link_page.password_page(site_root(request), "Incorrect password."), 403)
        if has_password:
            self._limits.refund_guess(token)
        path = f"{self._base_path}/download/{token}"
        cookie = f"{_COOKIE}={self._links.unlock_token(found)}; Path={path}; HttpOnly; SameSite=Strict"
        headers = {"Set-Cookie": cookie + "; Secure" * request.secure, **NO_STORE}
        if _is_browser(request):
            below = "" if request.path == paths.ROOT else quote(request.path)
            query = "&".join(ordering_of(request).parameters)
            return Response(status=303, headers={**headers, "Location": path + below + (query and f"?{query}")})
        response = await handler(request, found)
        # With the cookie, a program can continue to upload or browse without the cost of the password.
        is_directory = found.inode.is_directory
        return replace(response, headers={**response.headers, **headers}) if is_directory else response

    async def _find_link(self, request: Request, lookup: Awaitable[FoundLink]) -> FoundLink:
        """Look up the link. Failures are counted in the metrics, except for HEAD requests."""
        try:
            return await lookup
        except (LinkNotFound, LinkExpired, LinkUsed) as error:
            is_malformed = _TOKEN.fullmatch(request.captured["token"]) is None
            if request.method != "HEAD":
                self._metrics.link_consumed("invalid" if is_malformed else FAILURE_STATUS[type(error)])
            raise


async def admit(
    request: Request,
    filesystem: Filesystem,
    limits: LinkLimits,
    is_embedded: bool = False,
    allows_used: bool = False,
) -> FoundLink:
    """Look up a request's link under the rate limit, which can exempt an unlocked link with unlimited uses."""
    links = filesystem.links

    def is_exempt(found: FoundLink) -> bool:
        return found.link.terms.max_uses == UNLIMITED_USES and links.is_unlocked(found, link_cookie(request))

    find = partial(links.find, request.captured["token"], allows_used)
    return await limits.admit_use(request.client_address, find, is_exempt, is_embedded)


def wants_page(request: Request) -> bool:
    """Return whether to respond with a page, because the client is a browser or shows link previews."""
    force_download = parse_boolean("download", request.query("download")) or is_embedded(request)
    return request.method == "GET" and not force_download and (_is_browser(request) or _is_preview_bot(request))


def wants_error_page(request: Request) -> bool:
    """Return whether to report an error with a page instead of JSON."""
    return request.method != "HEAD" and _is_browser(request)


def wants_previews(request: Request) -> bool:
    """Return whether a visitor has asked for a page with previews. A bot's request for that URL does not count."""
    return parse_boolean("preview", request.query("preview")) and not _is_preview_bot(request)


def ordering_of(request: Request) -> Ordering:
    """Return the order in which a page is to show a directory."""
    return Ordering(_SORT.of(request), _ORDER.of(request) == "desc")


def is_embedded(request: Request) -> bool:
    """Return whether a request is for a part of a page: a thumbnail, or a file for a player."""
    return is_thumbnail_request(request) or parse_boolean("embedded", request.query("embedded"))


def site_root(request: Request) -> str:
    """Return the URL of the server's root, relative to the request's URL."""
    return "../" * (1 + paths.depth(request.path) + request.directory_expected)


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
    except PayloadTooLarge, ValueError:
        fields = {}
    if "password" not in fields:
        raise BadRequest("send the password as a URL-encoded form: password=...")
    return fields["password"][-1]


def html_response(content: bytes, status: int = 200) -> Response:
    headers = {"Content-Type": "text/html; charset=utf-8", "Vary": "Accept", **NO_STORE}
    return Response(status=status, headers=headers, body=content, policy=Policy.LINK)


_ERROR_PAGES = {
    "LINK_USED": (
        "This link has been used",
        "Ask the sender for a new link. If a transfer is still in progress, wait for it to finish.",
    ),
    "LINK_EXPIRED": ("This link has expired", "Ask the sender for a new link."),
    "LINK_NOT_FOUND": (
        "Link not found",
        "The link may have been revoked, have expired long ago, or be incomplete. The file may also have been "
        "deleted. Ask the sender for a new link.",
    ),
    "NOT_FOUND": ("File not found", "It may have been renamed or deleted."),
    "FILE_NOT_FOUND": ("File not found", "It does not exist or is not public. Check the address."),
    "RATE_LIMITED": ("Too many requests", "Try again in a minute."),
}


def error_page(error: CallFSError, root: str) -> Response:
    """Return an error as a page, with its usual status and headers. ``root`` is the URL of the server's root."""
    rendered = error_response(error)
    title, advice = _ERROR_PAGES.get(error.code, ("The request could not be completed", error.message))
    # The page is the same for every kind of link. Only the browser knows whether it has an unfinished upload.
    has_ended = type(error) in FAILURE_STATUS and root == "../"
    more = link_page.unfinished_upload(isinstance(error, LinkUsed)) if has_ended else ""
    page = html_response(link_page.error_page(root, title, advice, more), rendered.status)
    return replace(page, headers={**rendered.headers, **page.headers})
