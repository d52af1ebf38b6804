"""
The values that the client returns: directory entries and write results.

The values that few commands need are in the submodules, which are imported lazily: each dataclass delays the start.
"""

import base64
import binascii
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import parse_qsl, unquote

from callfs.client.errors import NotCallFS

NOT_CALLFS = "the server at this URL is not a CallFS server, or a proxy has responded in its place"
OTHERS_MAY_READ = 0o004
READERS_HEADER = "X-CallFS-Readers"
TAGS_HEADER = "X-CallFS-Tags"
METADATA_PREFIX = "X-CallFS-Meta-"
STORED_HEADERS = frozenset(("cache-control", "content-disposition", "content-encoding", "content-language"))
_SHA256 = "sha-256=:"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND = timedelta(microseconds=1)


def from_microseconds(microseconds: int) -> datetime:
    """Convert microseconds since the Unix epoch, the server's time resolution, to a UTC datetime."""
    return _EPOCH + timedelta(microseconds=microseconds)


def to_microseconds(when: datetime) -> int:
    """Convert a datetime to microseconds since the Unix epoch."""
    return (when - _EPOCH) // _MICROSECOND


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """
    A file or a directory.

    :ivar mode: the permission bits.
    :ivar mtime: the modification time, in UTC.
    :ivar etag: the entity tag of a file. It changes with every write of the content, but not on a rename or move.
    :ivar backend: the backend that stores a file's content.
    :ivar instance_id: the node that stores the content.
    :ivar sha256: the digest of a file's content. Listings include it only with ``details``.
    :ivar tags: a file's tags. Listings include them only with ``details``, but search results always do.
    :ivar metadata: a file's user metadata, with lowercase keys. It is included where ``tags`` is.
    :ivar headers: a file's stored headers, such as ``content-encoding``. They are included where ``sha256`` is.
    :ivar is_lost: whether the server knows that the file has no intact content.
    """

    path: str
    is_directory: bool
    size: int
    mode: int
    owner: str
    mtime: datetime
    etag: str | None = None
    content_type: str | None = None
    backend: str | None = None
    instance_id: str | None = None
    sha256: bytes | None = None
    tags: Mapping[str, str] = field(default_factory=dict, hash=False)
    metadata: Mapping[str, str] = field(default_factory=dict, hash=False)
    headers: Mapping[str, str] = field(default_factory=dict, hash=False)
    is_lost: bool = False

    @property
    def name(self) -> str:
        """The last segment of the path, or an empty string for the root."""
        return self.path.rpartition("/")[2]

    @property
    def is_private(self) -> bool:
        """Whether the entry's own mode denies access to other users. A private ancestor also denies it."""
        return not self.mode & OTHERS_MAY_READ


@dataclass(frozen=True, slots=True)
class Stored:
    """
    The result of writing a file.

    :ivar created: whether the write created the file instead of replacing an existing file's content.
    :ivar readers: ``directory`` if the file has the readers of its directory, ``private``, or ``closed`` if the
        write has made an existing file private. It is ``None`` without the argument ``readers`` or ``private``.
    """

    path: str
    etag: str
    created: bool
    readers: str | None = field(default=None, compare=False, repr=False)


def from_listing(item: Mapping[str, Any]) -> Entry:
    """Parse an item of a directory listing."""
    details = item.get("details", item)
    return Entry(
        path=item["path"],
        is_directory=item["type"] == "directory",
        size=item["size"],
        mode=int(item["mode"], 8),
        owner=item["owner"],
        mtime=datetime.fromisoformat(item["mtime"]),
        etag=item["etag"],
        content_type=item["content_type"],
        backend=item["backend"],
        instance_id=item["instance_id"],
        sha256=bytes.fromhex(details["sha256"]) if "sha256" in details else None,
        tags=details.get("tags", {}),
        metadata=details.get("metadata", {}),
        headers=_stored_headers(details["headers"]) if "headers" in details else {},
        is_lost=item.get("is_lost", False),
    )


def from_headers(path: str, headers: Mapping[str, str]) -> Entry:
    """
    Parse the metadata of a file or directory from response headers.

    :raises NotCallFS: the headers did not come from a CallFS server.
    """
    try:
        return _from_headers(path, headers)
    except (KeyError, ValueError) as error:
        raise NotCallFS(NOT_CALLFS) from error


def _from_headers(path: str, headers: Mapping[str, str]) -> Entry:
    is_directory = headers["X-CallFS-Type"] == "directory"
    prefix, tags = METADATA_PREFIX.lower(), headers.get(TAGS_HEADER)
    return Entry(
        path="/" + path.strip("/"),
        is_directory=is_directory,
        size=int(headers["X-CallFS-Size"]),
        mode=int(headers["X-CallFS-Mode"], 8),
        owner=unquote(headers["X-CallFS-Owner"]),
        mtime=datetime.fromisoformat(headers["X-CallFS-MTime"]),
        etag=headers.get("ETag"),
        content_type=None if is_directory else headers.get("Content-Type"),
        backend=headers.get("X-CallFS-Backend"),
        instance_id=headers.get("X-CallFS-Instance-ID"),
        is_lost=headers.get("X-CallFS-Lost") == "true",
        sha256=_sha256(headers.get("Repr-Digest") or ""),
        tags=dict(parse_qsl(tags, keep_blank_values=True)) if tags else {},
        metadata={
            name[len(prefix) :].lower(): value for name, value in headers.items() if name.lower().startswith(prefix)
        },
        headers={}
        if is_directory
        else _stored_headers({name: header_text(value) for name, value in headers.items()}),
    )


def _stored_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """Select the stored headers, except the value that a file without one is served with."""
    found = {name.lower(): value for name, value in headers.items() if name.lower() in STORED_HEADERS}
    return {name: value for name, value in found.items() if (name, value) != ("cache-control", "no-cache")}


def header_text(value: str) -> str:
    """Return the text in a header's value, which is taken for Latin-1 if it is not UTF-8."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value


def _sha256(digests: str) -> bytes | None:
    """Extract the SHA-256 from a ``Repr-Digest`` header (RFC 9530, section 3)."""
    for digest in digests.split(","):
        text = digest.strip()
        if text.lower().startswith(_SHA256):
            try:
                return base64.b64decode(text[len(_SHA256) :].rstrip(":"), validate=True)
            except binascii.Error:
                return None
    return None
