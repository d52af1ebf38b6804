"""The share link management API, ``/v1/links``."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Literal
from urllib.parse import urlsplit

import msgspec
from klein import Klein

from callfs import paths
from callfs.config.encodings import to_utf8
from callfs.errors import BadRequest, NotAFile, PayloadTooLarge
from callfs.fs.filesystem import Filesystem
from callfs.fs.links.passwords import MAX_PASSWORD_LENGTH
from callfs.fs.links.shared import ListedLink, link_id
from callfs.fs.links.tokens import parse_token, token_hash
from callfs.model import MAX_LINK_USES, LinkKind, LinkTerms
from callfs.telemetry.metrics import Metrics
from callfs.web.bodies import decode
from callfs.web.links.guard import LinkLimits
from callfs.web.messages import Request, Response
from callfs.web.openapi.schemas import boolean
from callfs.web.parameters import parse_boolean, parse_integer
from callfs.web.query import Parameter
from callfs.web.responses import json_response, small_response
from callfs.web.rest.files.cursors import MAX_LIMIT, PAGE_PARAMETERS, decode_cursor, encode_cursor
from callfs.web.routing import route
from callfs.web.semantics.dates import rfc3339
from callfs.web.semantics.representation import JSON

MAX_BODY_BYTES = 4096
"""Maximum size of a request body, excluding the path in it."""
_MAX_ESCAPE_BYTES = 6
"""Maximum number of bytes that one byte of a path can take up when escaped in JSON."""

_NO_STORE = {"Cache-Control": "no-store"}
_LISTING = "links"
_CHUNK_BYTES = 64 * 1024
_LIST_PARAMETERS = (
    Parameter("all", "List the links of all users. For administrators only.", boolean()),
    *PAGE_PARAMETERS,
)


class LinkRequest(msgspec.Struct, frozen=True, kw_only=True):
    """
    The JSON body of a request to create a link.

    :param max_uses: the maximum number of transfers, or 0 for no limit. The default is one for downloads and the
        highest limit for uploads.
    :param kind: the purpose of a link to a directory. A link to a file is always a download link.
    """

    path: str
    expiry_seconds: int
    max_uses: int | None = None
    password: str | None = None
    kind: Literal["download", "upload"] | None = None


class LinkResource:
    """
    Routes that create, list and revoke a user's links.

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

    @route(router, "/v1/links/generate", methods=("POST",))
    async def generate(self, request: Request) -> Response:
        """Create a link that works without credentials."""
        self._limits.check_create(request.client_address)
        options = await _read_options(request)
        path = request.audit.path = paths.canonical(options.path)
        self._links.lifetime.check(options.expiry_seconds)
        _validate(options)
        if options.kind is None and (path == paths.ROOT or paths.indicates_directory(options.path)):
            raise NotAFile(_KIND_REQUIRED)
        terms = await self._terms(request, options, path)
        if options.password is not None:
            self._limits.check_new_password(request.principal.user)
        link = await self._links.issue(request.principal, path, options.expiry_seconds, terms, options.password)
        self._metrics.link_generated()
        expires = rfc3339(link.expires_at)
        return json_response(
            request,
            {
                "url": f"{self._base}/download/{link.token}",
                "token": link.token,
                "expires": expires,
                "expires_at": expires,
            },
            status=201,
            headers={
                "Location": f"{self._path}/v1/links/{token_hash(parse_token(link.token)[0]).hex()}",
                **_NO_STORE,
            },
        )

    async def _terms(self, request: Request, options: LinkRequest, path: str) -> LinkTerms:
        default_uses = MAX_LINK_USES if options.kind == "upload" else 1
        uses = default_uses if options.max_uses is None else options.max_uses
        if options.kind is None:
            return LinkTerms(max_uses=uses)
        inode = await self._filesystem.stat(request.principal, path, paths.indicates_directory(options.path))
        if options.kind == "upload":
            return LinkTerms(kind=LinkKind.UPLOAD, max_uses=uses)
        if not inode.is_directory:
            return LinkTerms(max_uses=uses)
        return LinkTerms(kind=LinkKind.FOLDER, max_uses=uses)

    @route(router, "/v1/links", methods=("GET",), parameters=_LIST_PARAMETERS)
    async def list_links(self, request: Request) -> Response:
        """List the links that are neither used up nor expired. A long list is streamed."""
        of_everyone = parse_boolean("all", request.query("all"))
        limit, cursor = request.query("limit"), request.query("cursor")
        found = self._links.usable_links(request.principal, of_everyone, _position(cursor))
        chunks = _document(found, None if limit is None else parse_integer("limit", limit, 1, MAX_LIMIT))
        # Fetch the first chunk now, so that an error can still become the response.
        first = await anext(chunks)
        if len(first) < _CHUNK_BYTES:
            return small_response(request, first, JSON, headers=_NO_STORE)
        return Response(headers={"Content-Type": JSON, **_NO_STORE}, body=_prepend(first, chunks))

    @route(router, "/v1/links/{id}", methods=("DELETE",))
    async def revoke(self, request: Request) -> Response:
        """Revoke a link. Transfers in progress are allowed to finish."""
        request.audit.path = await self._links.path_for_log(request.captured["id"])
        await self._links.revoke(request.principal, request.captured["id"])
        return Response(status=204)


_KIND_REQUIRED = (
    'the path is a directory: specify "kind": "download" to share its contents, or "upload" to accept files into it'
)


def _validate(options: LinkRequest) -> None:
    if options.max_uses is not None and not 0 <= options.max_uses <= MAX_LINK_USES:
        raise BadRequest(f"max_uses must be a whole number from 1 to {MAX_LINK_USES}, or 0 for unlimited uses")
    if options.password is not None and not 1 <= len(options.password) <= MAX_PASSWORD_LENGTH:
        raise BadRequest(f"password must be 1 to {MAX_PASSWORD_LENGTH} characters long")


def _position(cursor: str | None) -> tuple[int, bytes]:
    """Return the expiry and token hash of the last link on the previous page."""
    expires_at, _, link_hash = ("0." if cursor is None else decode_cursor(cursor, _LISTING, False)).partition(".")
    try:
        return min(int(expires_at), 1 << 53), bytes.fromhex(link_hash)
    except ValueError:
        raise BadRequest("invalid cursor: use the next_cursor value that this listing returned") from None


async def _document(links: AsyncIterator[ListedLink], limit: int | None) -> AsyncIterator[bytes]:
    """Stream the listing as a JSON object."""
    text, count, last, end = bytearray(b'{"links":['), 0, "", b"]}"
    async for listed in links:
        if count == limit:
            end = b'],"next_cursor":"%b"}' % encode_cursor(_LISTING, False, last).encode()
            break
        text += b"," * bool(count) + msgspec.json.encode(_entry(listed))
        count, last = count + 1, f"{listed.link.expires_at}.{link_id(listed.link)}"
        if len(text) >= _CHUNK_BYTES:
            yield bytes(text)
            text.clear()
    yield bytes(text) + end


async def _prepend(first: bytes, rest: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    yield first
    async for chunk in rest:
        yield chunk


def _entry(listed: ListedLink) -> dict[str, object]:
    link, terms = listed.link, listed.link.terms
    return {
        "id": link_id(link),
        "path": listed.path,
        "created_by": link.created_by,
        "kind": "upload" if terms.kind is LinkKind.UPLOAD else "download",
        "type": listed.type.value,
        "created_at": rfc3339(link.created_at),
        "expires_at": rfc3339(listed.expires_at),
        "max_uses": terms.max_uses,
        "uses": terms.uses,
        "has_password": terms.password is not None,
    }


class _RawPath(msgspec.Struct, frozen=True):
    path: msgspec.Raw


async def _read_options(request: Request) -> LinkRequest:
    too_large = BadRequest(f"the body, excluding the path, exceeds {MAX_BODY_BYTES} bytes")
    try:
        body = await request.body.read(MAX_BODY_BYTES + _MAX_ESCAPE_BYTES * paths.MAX_PATH_BYTES)
    except PayloadTooLarge:
        raise too_large from None
    options = decode(body, LinkRequest)
    body = to_utf8(body)
    if len(body) - len(msgspec.json.decode(body, type=_RawPath).path) > MAX_BODY_BYTES:
        raise too_large
    return options
