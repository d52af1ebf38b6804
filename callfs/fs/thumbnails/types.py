"""The sizes, limits and results of thumbnails."""

from typing import Literal

import msgspec

from callfs.runtime.requesters import Client

SMALL, LARGE = 320, 1600
SIZES = (160, SMALL, 640, LARGE, 2560, 4096)
"""The lengths of the longer side that clients can request, in pixels."""

SQUARE = "square"
"""The name by which clients request a cropped thumbnail of the size ``SMALL``."""

MAX_SOURCE_BYTES = 64 << 20
_REVISION = 4
"""Increase this when the decoder's results change, so that nodes and browsers do not use cached ones."""


class Thumbnail(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """
    An encoded image.

    :param is_cached: whether the node's cache has it. Only then may a process keep it in memory.
    """

    content_type: str
    data: bytes
    is_cached: bool = True


class NoThumbnail(msgspec.Struct, frozen=True, tag=True):
    """
    The reason why a file has no thumbnail.

    :param kind: ``unsupported`` is attributed to the content, so it is cached. The others can change.
    :param expires_seconds: the Unix time until which a cached result is used.
    """

    kind: Literal["unsupported", "unavailable", "busy", "lost"]
    reason: str
    expires_seconds: float = 0


class Variant(msgspec.Struct, frozen=True):
    """
    The shape and encoding of a thumbnail.

    :param is_cropped: whether ``size`` applies to the shorter side, and the longer side is cropped to it.
    :param is_square: whether a cropped image is square even if its shorter side is less than ``size``.
    :param is_webp: whether to use WebP even without transparency.
    """

    size: int
    is_cropped: bool = False
    is_square: bool = False
    is_webp: bool = False


class Order(msgspec.Struct, frozen=True):
    """
    A request for a thumbnail of the content that a file had when the caller's permission was checked.

    :param client: the party whose turn it takes.
    """

    inode_id: str
    content_id: str
    variant: Variant
    client: Client

    @property
    def key(self) -> str:
        """The name of the thumbnail in the cache, and its entity tag."""
        variant = self.variant
        options = "c" * variant.is_cropped + "s" * variant.is_square + "w" * variant.is_webp
        return f"{self.content_id}-{variant.size}{options}-{_REVISION}"


Result = Thumbnail | NoThumbnail
encode = msgspec.msgpack.encode
decode_result = msgspec.msgpack.Decoder(Result).decode
