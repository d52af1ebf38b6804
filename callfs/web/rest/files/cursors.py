"""
Opaque pagination cursors, which mark where the next page of a listing begins.

A cursor includes a checksum over its position and the listing it belongs to. A cursor that is truncated, modified
or used with another listing is therefore rejected instead of resuming at an arbitrary position. A cursor is not a
secret and grants no access: permissions are checked for every page.
"""

import base64
import binascii
import hashlib
import re
from typing import Annotated

from msgspec import UNSET, Meta, UnsetType

from callfs.errors import BadRequest
from callfs.paths import MAX_PATH_BYTES, MAX_SEGMENT_BYTES
from callfs.web.messages import Request
from callfs.web.query import Parameter
from callfs.web.schemas import Cursor

MAX_LIMIT = 10_000
DEFAULT_LIMIT = 1000
LIMIT = Parameter("limit", "The maximum number of items in this page.", Annotated[int, Meta(ge=1, le=MAX_LIMIT)])
CURSOR = Parameter("cursor", "The next_cursor value of the previous page.", Cursor)

_VERSION = b"\x01"
_CHECKSUM_BYTES = 8
# A listing also includes the children of a directory whose own path has the maximum length.
_MAX_BYTES = _CHECKSUM_BYTES + MAX_PATH_BYTES + 1 + MAX_SEGMENT_BYTES
_CURSOR_PATTERN = re.compile(rf"[A-Za-z0-9_-]{{12,{-(-_MAX_BYTES * 4 // 3)}}}")


def position(request: Request, directory: str, recursive: bool) -> str:
    """Return the decoded ``cursor`` of a request, or an empty string for the first page."""
    cursor = CURSOR.of(request)
    return "" if cursor is None else decode_cursor(cursor, directory, recursive)


def next_cursor(directory: str, recursive: bool, after: str | None) -> str | UnsetType:
    """Return the field ``next_cursor`` of a page, which is absent from the last one."""
    return UNSET if after is None else encode_cursor(directory, recursive, after)


def encode_cursor(directory: str, recursive: bool, after: str) -> str:
    """
    Encode a cursor as a string that matches ``[A-Za-z0-9_-]+``.

    :param directory: the canonical path of the listed directory.
    :param after: the continuation key that the file system returned for the next page.
    """
    payload = after.encode("utf-8")
    return base64.urlsafe_b64encode(_checksum(directory, recursive, payload) + payload, padded=False).decode(
        "ascii"
    )


def decode_cursor(cursor: str, directory: str, recursive: bool) -> str:
    """
    Return the ``after`` value that was passed to :func:`encode_cursor`.

    :raises BadRequest: the cursor is malformed or belongs to another listing.
    """
    invalid = BadRequest("invalid cursor: use the next_cursor value that this listing returned")
    if _CURSOR_PATTERN.fullmatch(cursor) is None:
        raise invalid
    try:
        raw = base64.b64decode(cursor, b"-_", padded=False, ignorechars=b"")
        after = raw[_CHECKSUM_BYTES:].decode("utf-8")
    except binascii.Error, ValueError:
        raise invalid from None
    if not after or encode_cursor(directory, recursive, after) != cursor:
        raise invalid
    return after


def _checksum(directory: str, recursive: bool, payload: bytes) -> bytes:
    listing = _VERSION + (b"r" if recursive else b"c") + directory.encode("utf-8") + b"\0"
    return hashlib.sha256(listing + payload).digest()[:_CHECKSUM_BYTES]
