"""The headers that set the mode and mtime as part of a write. An ``append`` key cannot set them afterwards."""

from __future__ import annotations

import re
from collections.abc import Mapping

from callfs.errors import BadRequest
from callfs.web.semantics.dates import parse_rfc3339

CREATE_MODE = "X-CallFS-Create-Mode"
SET_MTIME = "X-CallFS-Set-MTime"

_CREATE_MODE, _SET_MTIME = CREATE_MODE.lower(), SET_MTIME.lower()
_MODE = re.compile(r"[0-7]{3,4}")


def mode_of(headers: Mapping[str, str]) -> int | None:
    """Return the mode that a request specifies for a new entry."""
    return parse_mode(headers[_CREATE_MODE], CREATE_MODE) if _CREATE_MODE in headers else None


def mtime_of(headers: Mapping[str, str]) -> int | None:
    """Return the modification time that a request specifies for the file that it writes."""
    return parse_mtime(headers[_SET_MTIME], SET_MTIME) if _SET_MTIME in headers else None


def parse_mode(text: str, field: str = "mode") -> int:
    """Parse an octal mode, or raise :class:`BadRequest`."""
    if _MODE.fullmatch(text) is None:
        raise BadRequest(f'{field} must be a string of three or four octal digits, for example "0644"')
    return int(text, 8)


def parse_mtime(text: str, field: str = "mtime") -> int:
    """Parse a modification time, or raise :class:`BadRequest`."""
    timestamp = parse_rfc3339(text)
    if timestamp is None:
        raise BadRequest(f'{field} must be an RFC 3339 date and time, for example "2026-01-31T08:15:00Z"')
    return timestamp
