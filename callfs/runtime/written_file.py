"""
Tracks which file the current code is writing, even across nodes. The local backend labels blobs with the path.
"""

import re
from collections.abc import Mapping
from contextvars import ContextVar
from typing import NamedTuple
from urllib.parse import quote, unquote

from callfs.telemetry import tracing

HEADER = "X-CallFS-Written-Path"
TIME_HEADER = "X-CallFS-Written-At"
USER_HEADER = "X-CallFS-Written-By"

PART_PREFIX = "part of an upload to "
"""Precedes the path in the label of a part. The result is not a valid path, so no version takes it for the file."""

_MAX_HEADER_LENGTH = 4096
_TIMESTAMP = re.compile(r"[0-9]{1,18}")
_file: ContextVar[tuple[str | None, int, str]] = ContextVar("callfs_written_file", default=(None, 0, ""))


class WrittenFile(NamedTuple):
    """
    The file that a new blob belongs to.

    :param user: the user who writes the blob, or an empty string if a node writes it on its own behalf.
    :param written_at: the time at which relocated content was first written, or 0 for new content.
    """

    path: str
    user: str
    written_at: int = 0


def set_written_path(path: str | None, written_at: int = 0, user: str = "") -> None:
    """
    Set the file that new blobs belong to, for this coroutine and the coroutines that it starts.

    :param path: the file's path, or ``None`` for blobs that do not hold a whole file.
    :param written_at: see :class:`WrittenFile`. Without it, a repaired old version would look like the newest one.
    :param user: the writer, unless it is the user of the current request.
    """
    _file.set((path, written_at, user))


def current_file() -> WrittenFile | None:
    """Return the file that blobs created in the current context belong to, or ``None`` if no path is set."""
    path, written_at, user = _file.get()
    if path is None:
        return None
    origin = tracing.current()
    return WrittenFile(path, user or ("" if origin is None else origin.user), written_at)


def headers() -> dict[str, str]:
    """Return the headers that pass the file to another node. A path that is too long for a header is omitted."""
    path, written_at, user = _file.get()
    quoted = quote(path or "")
    if not 0 < len(quoted) <= _MAX_HEADER_LENGTH:
        return {}
    optional = {TIME_HEADER: str(written_at or ""), USER_HEADER: quote(user)}
    return {HEADER: quoted} | {name: value for name, value in optional.items() if value}


def from_headers(given: Mapping[str, str]) -> tuple[str | None, int, str]:
    """
    Return the arguments for :func:`set_written_path` that another node sent.

    :param given: the request headers, keyed by lowercase name.
    """
    path, time, user = (unquote(given.get(name.lower(), "")) for name in (HEADER, TIME_HEADER, USER_HEADER))
    return path or None, int(time) if _TIMESTAMP.fullmatch(time) else 0, user
