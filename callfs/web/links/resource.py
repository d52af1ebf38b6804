"""The share link management API, ``/v1/links``."""

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Annotated, Literal
from urllib.parse import urlsplit

import msgspec
from klein import Klein
from msgspec import UNSET, Meta, Struct, UnsetType

from callfs import paths
from callfs.errors import BadRequest, NotAFile, PayloadTooLarge
from callfs.fs.filesystem import Filesystem
from callfs.fs.links.passwords import MAX_PASSWORD_LENGTH
from callfs.fs.links.shared import ListedLink, link_id
from callfs.fs.links.tokens import parse_token, token_hash
from callfs.fs.types import IssuedLink
from callfs.model import MAX_LINK_USES, UNLIMITED_USES, InodeType, LinkKind, LinkTerms
from callfs.telemetry.metrics import Metrics
from callfs.web import response_headers
from callfs.web.bodies import JsonBody, decode, reject_body
from callfs.web.links.guard import LinkLimits
from callfs.web.messages import Request, Response
from callfs.web.query import Parameter
from callfs.web.responses import NO_STORE, json_response, small_response
from callfs.web.rest.files.cursors import CURSOR, LIMIT, decode_cursor, encode_cursor
from callfs.web.routing import Operation, route
from callfs.web.schemas import DateTime, documented
from callfs.web.semantics.dates import rfc3339
from callfs.web.semantics.representation import JSON

MAX_BODY_BYTES = 4096
"""Maximum size of a request body, excluding the path in it."""
_MAX_ESCAPE_BYTES = 6
"""Maximum number of bytes that one byte of a path can take up when escaped in JSON."""

_LISTING = "links"
_CHUNK_BYTES = 64 * 1024
_ID = {"id": "From GET /v1/links."}
_ALL = Parameter("all", "List the links of all users. For administrators only.", bool)
_OWN = Parameter("own", "List only the links that the caller created.", bool)
_BELOW = Parameter("path", "List only the links to this path and its descendants, including deleted ones.")


class LinkOrder(JsonBody, frozen=True, kw_only=True):
    """
    The terms of a new link. They can have at most 4 KiB, apart from the path.

    :param path: the path of a file, or of a directory if kind is set.
    :param expiry_seconds: at most limits.max_link_expiry.
    :param max_uses: 0 means unlimited. Defaults to 1, or to the maximum for uploads.
    :param password: required before anything about the target is revealed.
    :param kind: for a directory: download its contents, or upload files into it.
    :param include_private: whether a download link to a directory shows your private entries in it.
    """

    max_bytes = MAX_BODY_BYTES + _MAX_ESCAPE_BYTES * paths.MAX_PATH_BYTES

    path: str
    expiry_seconds: Annotated[int, documented(minimum=1, maximum=31_536_000)]
    max_uses: Annotated[int, Meta(ge=0, le=MAX_LINK_USES)] | None = None
    password: Annotated[str, Meta(min_length=1, max_length=MAX_PASSWORD_LENGTH)] | None = None
    kind: Literal["download", "upload"] | None = None
    include_private: bool | None = None


class Link(Struct):
    """The link. Location is the URL for revoking it with DELETE."""

    url: Annotated[str, documented(format="uri")]
    token: str
    expires: DateTime
    expires_at: DateTime


class OwnLink(Struct):
    """
    :param id: identifies the link for DELETE. It does not grant access to the link.
    :param path: the current path of the target, or null if the caller cannot read it.
    :param max_uses: 0 means unlimited.
    :param uses: the number of completed transfers. It stays 0 if they are unlimited.
    :param include_private: for a download link to a directory: whether it shows its creator's private entries.
    :param deleted_path: present if the target is in the trash. The link works again after a restore.
    :param own: whether the caller created it.
    :param suspended: whether it does not work at present, for example because its creator is disabled.
    :param within: present for another user's link whose target the caller cannot see: a directory above it.
    """

    id: str
    path: str | None
    created_by: str
    kind: Literal["download", "upload"]
    type: InodeType
    created_at: DateTime
    expires_at: DateTime
    max_uses: int
    uses: int
    has_password: bool
    own: bool
    suspended: bool
    include_private: bool | UnsetType = UNSET
    deleted_path: str | UnsetType = UNSET
    within: str | UnsetType = UNSET


class OwnLinks(Struct):
    """
    The links, sorted by expiry time.

    :param next_cursor: present if there are more.
    """

    links: list[OwnLink]
    next_cursor: str | UnsetType = UNSET


class LinkResource:
    """
    Routes that create, list, recall and revoke a user's links.

    :param external_url: the base URL of links, including the scheme. A trailing slash is ignored.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(
        self,
        filesystem: Filesystem,
        *,
        external_url: str,
        limits: LinkLimits,
        metrics: Metrics,
    ) -> None:
        self._filesystem = filesystem
        self._links = filesystem.links
        self._base = external_url.rstrip("/")
        self._path = urlsplit(self._base).path
        self._limits = limits
        self._metrics = metrics

    @route(router, "/v1/links/generate", methods=("POST",), status=201)
    @Operation(
        "generateLink",
        "links",
        errors=(400, 403, 404, 409, 429),
        body=LinkOrder,
        returns=Link,
        sends=(response_headers.LOCATION,),
    )
    async def generate(self, request: Request) -> Response:
        """
        Create a link that works without credentials.

        By default, the link allows one download of a file. A link that lasts more than a day or has unlimited uses
        requires the write level on its target.
        """
        options = await self._limits.admit_creation(
            request.client_address, lambda: _read_options(request), lambda order: order.max_uses == UNLIMITED_USES
        )
        path = request.audit.path = paths.canonical(options.path)
        self._links.lifetime.check(options.expiry_seconds)
        if options.kind is None and (path == paths.ROOT or paths.indicates_directory(options.path)):
            raise NotAFile(_KIND_REQUIRED)
        terms = await self._terms(request, options, path)
        if options.include_private is not None and terms.kind is not LinkKind.FOLDER:
            raise BadRequest("including or omitting private entries applies only to a download link to a directory")
        if options.password is not None:
            self._limits.check_new_password(request.principal.user)
        link = await self._links.issue(request.principal, path, options.expiry_seconds, terms, options.password)
        self._metrics.link_generated()
        location = f"{self._path}/v1/links/{token_hash(parse_token(link.token)[0]).hex()}"
        return json_response(request, self._describe(link), 201, {"Location": location, **NO_STORE})

    def _describe(self, link: IssuedLink) -> Link:
        expires = rfc3339(link.expires_at)
        return Link(f"{self._base}/download/{link.token}", link.token, expires, expires)

    async def _terms(self, request: Request, options: LinkOrder, path: str) -> LinkTerms:
        default_uses = MAX_LINK_USES if options.kind == "upload" else 1
        uses = default_uses if options.max_uses is None else options.max_uses
        if options.kind is None:
            return LinkTerms(max_uses=uses)
        session = self._filesystem.session(request.principal)
        inode = await session.stat(path, paths.indicates_directory(options.path))
        if options.kind == "upload":
            return LinkTerms(kind=LinkKind.UPLOAD, max_uses=uses)
        if not inode.is_directory:
            return LinkTerms(max_uses=uses)
        return LinkTerms(kind=LinkKind.FOLDER, max_uses=uses, omits_private=not options.include_private)

    @route(router, "/v1/links", parameters=(_ALL, _OWN, _BELOW, LIMIT, CURSOR))
    @Operation("listLinks", "links", errors=(400, 403), returns=OwnLinks)
    async def list_links(self, request: Request) -> Response:
        """List the caller's links, and those of other users to and into the entries that the caller manages."""
        after, below = _position(CURSOR.of(request)), paths.canonical(_BELOW.of(request) or paths.ROOT)
        found = self._links.usable_links(request.principal, _ALL.of(request), after, below, _OWN.of(request))
        chunks = _document(found, request.principal.user, LIMIT.of(request))
        # Fetch the first chunk now, so that an error can still become the response.
        first = await anext(chunks)
        if len(first) < _CHUNK_BYTES:
            return small_response(request, first, JSON, headers=NO_STORE)
        return Response(headers={"Content-Type": JSON, **NO_STORE}, body=_prepend(first, chunks))

    @route(router, "/v1/links/{id}/address", methods=("POST",))
    @Operation("getLinkAddress", "links", "The link.", errors=(400, 403, 404, 409, 410), captures=_ID, returns=Link)
    async def address(self, request: Request) -> Response:
        """
        Get the address of one of your links again.

        It requires the key that created the link, a session, or a key that has no limits and no expiry. The method
        is POST so that the audit log records it.
        """
        await reject_body(request)
        request.audit.path = await self._links.path_for_log(request.captured["id"])
        link = await self._links.recall(request.principal, request.captured["id"])
        return json_response(request, self._describe(link), 200, NO_STORE)

    @route(router, "/v1/links/{id}", methods=("DELETE",))
    @Operation("revokeLink", "links", "The link was revoked.", errors=(403, 404), captures=_ID)
    async def revoke(self, request: Request) -> None:
        """
        Revoke a link.

        That is open to its creator, to administrators, and to users who manage its target or a directory above it.
        Transfers in progress are allowed to finish.
        """
        request.audit.path = await self._links.path_for_log(request.captured["id"])
        await self._links.revoke(request.principal, request.captured["id"])


_KIND_REQUIRED = (
    'the path is a directory: specify "kind": "download" to share its contents, or "upload" to accept files into it'
)


def _position(cursor: str | None) -> tuple[int, bytes]:
    """Return the expiry and token hash of the last link on the previous page."""
    expires_at, _, link_hash = ("0." if cursor is None else decode_cursor(cursor, _LISTING, False)).partition(".")
    try:
        return min(int(expires_at), 1 << 53), bytes.fromhex(link_hash)
    except ValueError:
        raise BadRequest("invalid cursor: use the next_cursor value that this listing returned") from None


async def _document(links: AsyncIterator[ListedLink], user: str, limit: int | None) -> AsyncIterator[bytes]:
    """Stream the listing as the JSON of :class:`OwnLinks`."""
    text, count, last, end = bytearray(b'{"links":['), 0, "", b"]}"
    async for listed in links:
        if count == limit:
            end = b'],"next_cursor":"%b"}' % encode_cursor(_LISTING, False, last).encode()
            break
        text += b"," * bool(count) + msgspec.json.encode(_entry(listed, user))
        count, last = count + 1, f"{listed.link.expires_at}.{link_id(listed.link)}"
        if len(text) >= _CHUNK_BYTES:
            yield bytes(text)
            text.clear()
    yield bytes(text) + end


async def _prepend(first: bytes, rest: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    yield first
    async for chunk in rest:
        yield chunk


def _entry(listed: ListedLink, user: str) -> OwnLink:
    link, terms = listed.link, listed.link.terms
    return OwnLink(
        id=link_id(link),
        path=listed.path,
        created_by=link.created_by,
        kind="upload" if terms.kind is LinkKind.UPLOAD else "download",
        type=listed.type,
        created_at=rfc3339(link.created_at),
        expires_at=rfc3339(listed.expires_at),
        max_uses=terms.max_uses,
        uses=terms.uses,
        has_password=terms.password is not None,
        include_private=not terms.omits_private if terms.kind is LinkKind.FOLDER else UNSET,
        deleted_path=listed.deleted_path or UNSET,
        own=link.created_by == user,
        suspended=listed.is_suspended,
        within=listed.within or UNSET,
    )


class _Path(msgspec.Struct, frozen=True):
    path: str


class _RawPath(msgspec.Struct, frozen=True):
    path: msgspec.Raw


async def _read_options(request: Request) -> LinkOrder:
    too_large = BadRequest(f"the body, excluding the path, exceeds {MAX_BODY_BYTES} bytes")
    try:
        body = await request.body.read(LinkOrder.max_bytes)
    except PayloadTooLarge:
        raise too_large from None
    # Log the path even if another field is refused. Any of these errors is raised again below.
    with suppress(BadRequest, UnicodeDecodeError, msgspec.DecodeError, RecursionError):
        request.audit.path = paths.canonical(msgspec.json.decode(body.decode("utf-8-sig"), type=_Path).path)
    options = decode(body, LinkOrder)
    if len(body) - len(msgspec.json.decode(body.decode("utf-8-sig"), type=_RawPath).path) > MAX_BODY_BYTES:
        raise too_large
    return options
