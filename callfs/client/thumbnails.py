"""Thumbnails: the value, and the client's method."""

__lazy_modules__ = ["callfs.client.values.thumbnails"]

import struct
from typing import Literal

from callfs.client.arguments import ServerPath, path_text
from callfs.client.base import BaseClient, path_target
from callfs.client.connections import Request
from callfs.client.errors import ContentDamaged
from callfs.client.values.thumbnails import Thumbnail

_JPEG = "image/jpeg"
_JPEG_FRAME_MARKERS = (0xFFC0, 0xFFC1, 0xFFC2)


class ThumbnailMethods(BaseClient):
    """The method of :class:`~callfs.client.Client` for thumbnails."""

    def thumbnail(
        self,
        path: ServerPath,
        size: int = 320,
        *,
        fit: Literal["square"] | None = None,
        format: Literal["webp"] | None = None,
    ) -> Thumbnail:
        """
        Return a thumbnail of a picture, or of a PDF's first page.

        :param size: the longer side in pixels: 160, 320, 640, 1600, 2560 or 4096.
        :param fit: ``square`` to crop the picture.
        :param format: ``webp`` to always get WebP. By default, only a transparent picture is not a JPEG.
        :raises UnsupportedMediaType: the file has no thumbnail.
        :raises BadRequest: the server cannot make this thumbnail.
        """
        if fit not in (None, "square"):
            raise ValueError(f"fit must be 'square' or None, not {fit!r}")
        if format not in (None, "webp"):
            raise ValueError(f"format must be 'webp' or None, not {format!r}")
        options = {"thumbnail": str(size), "fit": fit, "format": format}
        target = path_target(path, {name: value for name, value in options.items() if value is not None})
        request = Request(method="GET", target=target, repeatable=True)

        def fetch() -> tuple[bytes, str]:
            response = self._send_once(request)
            return response.read(), response.headers.get("Content-Type", "")

        data, content_type = self._retries.run(fetch, self._retry_predicate(request))
        try:
            width, height = _jpeg_size(data) if content_type == _JPEG else _webp_size(data)
        except ValueError, struct.error:
            raise ContentDamaged(f"the thumbnail of {path_text(path)} is not a JPEG or WebP image") from None
        return Thumbnail(data, content_type, width, height)


def _jpeg_size(data: bytes) -> tuple[int, int]:
    offset = 2
    while True:
        marker, length, height, width = struct.unpack_from(">HHxHH", data, offset)
        if marker in _JPEG_FRAME_MARKERS:
            return width, height
        offset += 2 + length


def _webp_size(data: bytes) -> tuple[int, int]:
    """Return the size of a lossy image in the simple or the extended format."""
    if data[8:16] == b"WEBPVP8 ":
        width, height = struct.unpack_from("<HH", data, 26)
        return width & 0x3FFF, height & 0x3FFF
    if data[8:16] == b"WEBPVP8X":
        return int.from_bytes(data[24:27], "little") + 1, int.from_bytes(data[27:30], "little") + 1
    raise ValueError("unknown format")
