"""Responses to requests with the ``thumbnail`` parameter."""

from __future__ import annotations

from enum import Enum, auto
from posixpath import splitext
from typing import Annotated, Literal

from callfs import paths
from callfs.errors import BadRequest
from callfs.fs.filesystem import Filesystem
from callfs.fs.thumbnails.service import order_for
from callfs.fs.thumbnails.types import SIZES, SMALL, SQUARE, Variant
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
    is_reserved=False,
)
_FIT = Parameter("fit", "With thumbnail: crop it to a square.", Literal["square"], is_reserved=False)
_FORMAT = Parameter("format", "With thumbnail: encode it as WebP.", Literal["webp"], is_reserved=False)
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
    # Without a size, fit and format are ignored, as in every release. Image proxies add parameters of these names.
    return THUMBNAIL.name in request.parameters


def _variant_of(request: Request) -> Variant:
    name = request.parameters[THUMBNAIL.name]
    if name not in _SIZES:
        raise BadRequest(f"thumbnail must be one of {', '.join(_SIZES)}")
    is_square = _FIT.of(request) is not None
    is_webp = _FORMAT.of(request) is not None
    return Variant(_SIZES[name], is_cropped=is_square or name == SQUARE, is_square=is_square, is_webp=is_webp)


async def thumbnail_response(
    filesystem: Filesystem, request: Request, inode: Inode, via: Via, disposition: Disposition = AS_STORED
) -> Response:
    """
    Build the response to a GET or HEAD request for a thumbnail.

    Raises the errors of :meth:`callfs.fs.thumbnails.service.Thumbnails.get`.

    :param inode: the file, for which the caller has checked the permission to download.
    """
    variant = _variant_of(request)
    if "archive" in request.parameters or "manifest" in request.parameters:
        raise BadRequest("thumbnail can't be combined with archive or manifest")
    if (thumbnails := filesystem.thumbnails) is None:
        raise BadRequest("thumbnails are disabled on this node; see thumbnails.enabled")
    token, order = request.principal.token, order_for(inode, variant, current_client(request.principal))
    headers = {"ETag": f'"{order.key}"'}
    if via is Via.PUBLIC:
        headers["Cache-Control"], policy, audience = stored_policy(inode), Policy.EMBEDDABLE, Audience.ANYONE
    else:
        headers["Cache-Control"] = private_policy(inode, may_be_fresh=via is Via.CREDENTIALS)
        # The front end for tokens then caches and embeds the thumbnail like a picture with the file's headers.
        policy, audience = Policy.STORED if token is None else Policy.PASSIVE, Audience.CALLER
    if conditional.evaluate_read(request.headers, headers["ETag"], None) is conditional.ReadOutcome.NOT_MODIFIED:
        return Response(status=304, headers=headers, policy=policy, audience=audience)
    thumbnail = await thumbnails.get(order)
    if disposition != AS_STORED:
        # A token that cannot read the file learns none of its stored headers but the cache policy.
        own_name = name_of(inode) if token is None or "read" in token.ops else paths.name(inode.path)
        name = splitext(disposition.name or own_name)[0] + _EXTENSIONS[thumbnail.content_type]
        headers["Content-Disposition"] = Disposition(disposition.is_attachment).header(name)
    return Response(
        headers=headers | {"Content-Type": thumbnail.content_type},
        body=b"" if request.method == "HEAD" else thumbnail.data,
        content_length=len(thumbnail.data),
        policy=policy,
        audience=audience,
    )
