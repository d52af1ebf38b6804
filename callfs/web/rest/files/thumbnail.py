"""Responses to requests with the ``thumbnail`` parameter."""

from enum import Enum, auto
from posixpath import splitext
from typing import Annotated, Literal

from callfs import paths
from callfs.errors import BadRequest
from callfs.fs.filesystem import Filesystem
from callfs.fs.thumbnails.service import order_for
from callfs.fs.thumbnails.types import SIZES, SMALL, SQUARE, Thumbnail, Variant
from callfs.model import Inode
from callfs.runtime.requesters import current_client
from callfs.web.messages import Audience, Policy, Request, Response
from callfs.web.query import Parameter
from callfs.web.schemas import documented
from callfs.web.semantics import conditional
from callfs.web.semantics.cache_control import private_policy, stored_policy
from callfs.web.semantics.disposition import AS_STORED, Disposition, name_of

THUMBNAIL = Parameter(
    "thumbnail",
    "Return a thumbnail of an image or PDF, whose longer side has at most this many pixels, or a square tile.",
    Annotated[int, documented(enum=list(SIZES))] | Literal["square"],
)
_FIT = Parameter("fit", "With thumbnail: crop it to a square.", Literal["square"])
_FORMAT = Parameter("format", "With thumbnail: encode it as WebP.", Literal["webp"])
THUMBNAIL_PARAMETERS = (THUMBNAIL, _FIT, _FORMAT)
_SIZES = {str(size): size for size in SIZES} | {SQUARE: SMALL}
_EXTENSIONS = {"image/jpeg": ".jpg", "image/webp": ".webp"}


class Via(Enum):
    """The way in which a request reaches a file, which decides how its thumbnail may be cached."""

    CREDENTIALS = auto()
    """Only the caller may cache it, for as long as the file."""
    LINK = auto()
    """Each use is revalidated, so that the end of the link takes effect."""
    PUBLIC = auto()
    """It is cached and embedded like the file."""


def is_thumbnail_request(request: Request) -> bool:
    """Return whether a request asks for a thumbnail."""
    # Without a size, fit and format are ignored, because image proxies add parameters of these names.
    return THUMBNAIL.name in request.parameters


def _variant_of(request: Request) -> Variant:
    name = request.parameters[THUMBNAIL.name]
    if name not in _SIZES:
        raise BadRequest(f"thumbnail must be one of {', '.join(_SIZES)}")
    is_square = _FIT.of(request) is not None
    is_webp = _FORMAT.of(request) is not None
    return Variant(_SIZES[name], is_cropped=is_square or name == SQUARE, is_square=is_square, is_webp=is_webp)


class ThumbnailRead:
    """
    A GET or HEAD request for a thumbnail. Raises the errors of :func:`callfs.fs.thumbnails.service.order_for`.

    :param inode: the file, for which the caller has checked the permission to download.
    :raises BadRequest: the parameters are invalid, or thumbnails are disabled.
    """

    def __init__(
        self, filesystem: Filesystem, request: Request, inode: Inode, via: Via, disposition: Disposition = AS_STORED
    ) -> None:
        variant = _variant_of(request)
        if "archive" in request.parameters or "manifest" in request.parameters:
            raise BadRequest("thumbnail can't be combined with archive or manifest")
        if filesystem.thumbnails is None:
            raise BadRequest("thumbnails are disabled on this node; see thumbnails.enabled")
        self._thumbnails = filesystem.thumbnails
        self._request, self._inode, self._disposition = request, inode, disposition
        self._order = order_for(inode, variant, current_client(request.principal))
        self._key = self._order.key
        if via is Via.PUBLIC:
            cache_control, self._policy, self._audience = stored_policy(inode), Policy.EMBEDDABLE, Audience.ANYONE
        else:
            cache_control = private_policy(inode, may_be_fresh=via is Via.CREDENTIALS)
            # The front end for tokens then caches and embeds the thumbnail like a picture with the file's headers.
            self._policy = Policy.STORED if request.principal.token is None else Policy.PASSIVE
            self._audience = Audience.CALLER
        self._headers = {"ETag": f'"{self._key}"', "Cache-Control": cache_control}

    async def response(self) -> Response:
        """Return the response. Raises the errors of :meth:`callfs.fs.thumbnails.service.Thumbnails.get`."""
        return self._not_modified() or self._with_content(await self._thumbnails.get(self._order))

    def cached_response(self) -> Response | None:
        """Return the response, or ``None`` if it needs a thumbnail that this process does not have in memory."""
        if (response := self._not_modified()) is not None:
            return response
        thumbnail = self._thumbnails.recent.get(self._key)
        return None if thumbnail is None else self._with_content(thumbnail)

    def _not_modified(self) -> Response | None:
        given, headers = self._request.headers, self._headers
        if not conditional.is_conditional(given):
            return None
        if conditional.evaluate_read(given, headers["ETag"], None) is not conditional.ReadOutcome.NOT_MODIFIED:
            return None
        return Response(status=304, headers=headers, policy=self._policy, audience=self._audience)

    def _with_content(self, thumbnail: Thumbnail) -> Response:
        headers, disposition, token = dict(self._headers), self._disposition, self._request.principal.token
        if disposition != AS_STORED:
            # A token that cannot read the file learns none of its stored headers but the cache policy.
            may_read = token is None or "read" in token.ops
            own_name = name_of(self._inode) if may_read else paths.name(self._inode.path)
            name = splitext(disposition.name or own_name)[0] + _EXTENSIONS[thumbnail.content_type]
            headers["Content-Disposition"] = Disposition(disposition.is_attachment).header(name)
        headers["Content-Type"] = thumbnail.content_type
        return Response(
            headers=headers,
            body=b"" if self._request.method == "HEAD" else thumbnail.data,
            content_length=len(thumbnail.data),
            policy=self._policy,
            audience=self._audience,
        )
