"""The share link management API, ``/v1/links``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal
from urllib.parse import urlsplit

import msgspec
from klein import Klein
from msgspec.structs import replace

from callfs import paths
from callfs.errors import BadRequest, NotAFile, PayloadTooLarge, RateLimited
from callfs.fs.filesystem import Filesystem
from callfs.fs.links.passwords import MAX_PASSWORD_LENGTH
from callfs.fs.links.shared import link_id
from callfs.fs.links.tokens import parse_token, token_hash
from callfs.model import MAX_LINK_USES, Inode, Link, LinkKind, LinkTerms
from callfs.telemetry.metrics import Metrics
from callfs.web.access.rate_limit import RateLimiter
from callfs.web.messages import Request, Response
from callfs.web.resources.bodies import decode
from callfs.web.resources.responses import json_response
from callfs.web.routing import route
from callfs.web.semantics.dates import rfc3339

MAX_BODY_BYTES = 4096
"""Maximum size of a request body, excluding the path in it."""
_MAX_ESCAPE_BYTES = 6
"""Maximum number of bytes that one byte of a path can take up when escaped in JSON."""
MAX_EXPIRY_SECONDS = 86_400

_NO_STORE = {"Cache-Control": "no-store"}


class LinkRequest(msgspec.Struct, frozen=True, kw_only=True):
    """
    The JSON body of a request to create a link.

    :param max_uses: the maximum number of transfers. The default is one for downloads and the highest allowed value
        for uploads.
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
    :param limit: the per-client rate limit for creating links.
    :param seconds: a monotonic clock, used for the rate limit.
    """

    router = Klein()

    def __init__(
        self,
        filesystem: Filesystem,
        *,
        external_url: str,
        limit: RateLimiter,
        seconds: Callable[[], float],
        metrics: Metrics,
    ) -> None:
        self._filesystem = filesystem
        self._links = filesystem.links
        self._base = external_url.rstrip("/")
        self._path = urlsplit(self._base).path
        self._limit = limit
        self._seconds = seconds
        self._metrics = metrics

    @route(router, "/v1/links/generate", methods=("POST",))
    async def generate(self, request: Request) -> Response:
        """Create a link that works without credentials."""
        wait_seconds = self._limit.take(request.client_address, self._seconds())
        if wait_seconds > 0:
            self._metrics.rate_limited("link_generate")
            raise RateLimited("too many requests from this address", retry_after_seconds=wait_seconds)
        options = await _read_options(request)
        _validate(options)
        path = paths.canonical(options.path)
        if options.kind is None and (path == paths.ROOT or paths.indicates_directory(options.path)):
            raise NotAFile(_KIND_REQUIRED)
        terms = await self._terms(request, options, path)
        link = await self._links.issue(request.principal, path, options.expiry_seconds, terms, options.password)
        self._metrics.link_generated()
        expires = rfc3339(link.expires_at)
        response = json_response(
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
        return replace(response, path=path)

    async def _terms(self, request: Request, options: LinkRequest, path: str) -> LinkTerms:
        uses = 1 if options.max_uses is None else options.max_uses
        if options.kind is None:
            return LinkTerms(max_uses=uses)
        inode = await self._filesystem.stat(request.principal, path, paths.indicates_directory(options.path))
        if options.kind == "upload":
            return LinkTerms(kind=LinkKind.UPLOAD, max_uses=options.max_uses or MAX_LINK_USES)
        if not inode.is_directory:
            return LinkTerms(max_uses=uses)
        return LinkTerms(kind=LinkKind.FOLDER, max_uses=uses, as_admin=request.principal.is_admin)

    @route(router, "/v1/links", methods=("GET",))
    async def list_links(self, request: Request) -> Response:
        """List the caller's links that can still be used."""
        found = await self._links.list_for_user(request.principal.user)
        return json_response(request, {"links": [_entry(*each) for each in found]}, headers=_NO_STORE)

    @route(router, "/v1/links/{id}", methods=("DELETE",))
    async def revoke(self, request: Request) -> Response:
        """Revoke a link. Transfers in progress are allowed to finish."""
        path = await self._links.revoke(request.principal, request.captured["id"])
        return Response(status=204, path=path)


_KIND_REQUIRED = (
    'the path is a directory: specify "kind": "download" to share its contents, or "upload" to accept files into it'
)


def _validate(options: LinkRequest) -> None:
    if not 1 <= options.expiry_seconds <= MAX_EXPIRY_SECONDS:
        raise BadRequest(f"expiry_seconds must be a whole number from 1 to {MAX_EXPIRY_SECONDS}")
    if options.max_uses is not None and not 1 <= options.max_uses <= MAX_LINK_USES:
        raise BadRequest(f"max_uses must be a whole number from 1 to {MAX_LINK_USES}")
    if options.password is not None and not 1 <= len(options.password) <= MAX_PASSWORD_LENGTH:
        raise BadRequest(f"password must be 1 to {MAX_PASSWORD_LENGTH} characters long")


def _entry(link: Link, inode: Inode) -> dict[str, object]:
    terms = link.terms
    return {
        "id": link_id(link),
        "path": inode.path,
        "kind": "upload" if terms.kind is LinkKind.UPLOAD else "download",
        "type": inode.type.value,
        "created_at": rfc3339(link.created_at),
        "expires_at": rfc3339(link.expires_at),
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
    if len(body) - len(msgspec.json.decode(body, type=_RawPath).path) > MAX_BODY_BYTES:
        raise too_large
    return options
