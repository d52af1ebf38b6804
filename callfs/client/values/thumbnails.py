"""The values of the methods for thumbnails."""

from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Thumbnail:
    """
    A reduced copy of a picture.

    :ivar content_type: ``image/jpeg`` or ``image/webp``.
    :ivar width: the width in pixels. A small picture is not enlarged.
    """

    data: bytes = field(repr=False)
    content_type: str
    width: int
    height: int
