"""
Tracks which file the current code is writing, even across nodes. The local backend labels blobs with the path.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from urllib.parse import quote, unquote

HEADER = "X-CallFS-Written-Path"

_MAX_HEADER_LENGTH = 4096
_path: ContextVar[str | None] = ContextVar("callfs_written_file", default=None)


def set_written_path(path: str | None) -> None:
    """
    Set the file that new blobs belong to, for this coroutine and the coroutines that it starts.

    :param path: the file's path, or ``None`` for blobs that do not hold a whole file.
    """
    _path.set(path)


def written_path() -> str | None:
    """Return the path of the file that blobs created in the current context belong to."""
    return _path.get()


def headers() -> dict[str, str]:
    """Return the headers that pass the path to another node. A path that is too long for a header is omitted."""
    path = quote(_path.get() or "")
    return {HEADER: path} if 0 < len(path) <= _MAX_HEADER_LENGTH else {}


def from_headers(given: Mapping[str, str]) -> str | None:
    """
    Return the path that another node sent, if any.

    :param given: the request headers, keyed by lowercase name.
    """
    return unquote(given.get(HEADER.lower(), "")) or None
