"""The response headers and listing entry of a file or directory, and content negotiation with ``Accept``."""

import re
import unicodedata
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Annotated
from urllib.parse import quote

import msgspec
from msgspec import UNSET, Meta, UnsetType

from callfs import paths
from callfs.errors import BadRequest
from callfs.fs.history_items import Item
from callfs.metadata import user_attributes
from callfs.metadata.file_digests import known_sha256
from callfs.metadata.storage.layout import BUCKET, Layout, is_lost
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import (
    DEFAULT_CONTENT_TYPE,
    ErasurePlacement,
    InlinePlacement,
    Inode,
    InodeType,
    LocalPlacement,
    Principal,
    S3Placement,
)
from callfs.permissions import may_read_entry
from callfs.web.schemas import Count, DateTime, documented
from callfs.web.semantics import user_headers
from callfs.web.semantics.dates import http_date, rfc3339
from callfs.web.semantics.digests import repr_digest

JSON = "application/json"
NDJSON = "application/x-ndjson"

MAX_CONTENT_TYPE_CHARACTERS = 255

REVALIDATE = "no-cache"
"""The default ``Cache-Control``. Without it, caches reuse a response for a time that grows with the file's age."""

_NAME = r"[!#$%&'*+.^_`|~0-9A-Za-z-]+"
_QUOTED = r'"(?:[\t !#-\[\]-~]|\\[\t -~])*"'
# Whitespace can match in only one way, which prevents catastrophic backtracking.
_MEDIA_TYPE = re.compile(rf"{_NAME}/{_NAME}(?:[ \t]*;(?:[ \t]*{_NAME}=(?:{_NAME}|{_QUOTED}))?)*[ \t]*", re.ASCII)
_UNQUOTED_CODECS = re.compile(r"(?<=codecs=)[A-Za-z0-9.-]+(?:, ?[A-Za-z0-9.-]+)+\Z")
_ATTR_CHARS = "!#$&+-.^_`|~"  # RFC 8187 attr-char, apart from letters and digits
_PATH_CHARS = "/-._~!$&'()*+,;=:@"  # the characters that RFC 3986 allows in a path
_NEEDS_QUOTING = re.compile(f"[^A-Za-z0-9{re.escape(_PATH_CHARS)}]")


# Some clients decode anything that looks like percent-encoding, and clients disagree about backslashes.
_NOT_PLAIN = re.compile(r'[^ -~]|["\\/]|%(?=[0-9A-Fa-f]{2})')

Actions = Annotated[
    list[Annotated[str, documented(enum=["read", "create", "write", "delete", "manage", "share"])]],
    Meta(description="The actions that the caller's permissions allow. Present only with actions=true."),
]


class EntryDetails(msgspec.Struct, frozen=True, kw_only=True):
    """
    The attributes of a file that otherwise take a HEAD request.

    :param sha256: the digest of the content, in hexadecimal. An S3 multipart upload gets it in the background.
    :param headers: the stored headers, such as content-encoding.
    """

    sha256: Annotated[str, documented(pattern="^[0-9a-f]{64}$", examples=["5f" * 32])] | UnsetType = UNSET
    tags: dict[str, str]
    metadata: dict[str, str]
    headers: dict[str, str]


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """
    An entry in a directory listing. etag, content_type, backend and instance_id are null for a directory.

    :param name: the last segment of the path.
    :param path: the canonical path.
    :param size: the size in bytes; 0 for a directory.
    :param mode: four octal digits.
    :param etag: the value of the ETag header, including its quotes.
    :param backend: the backend that stores the content.
    :param instance_id: the node that stores the content.
    :param details: present only with details=true, for a file that the caller can read.
    :param is_shared: present only in a listing with actions=true, for a readable directory that has a grant of its
        own for others than its owner.
    :param is_lost: present only for a file that is known to have no intact content.
    """

    name: str
    path: str
    type: InodeType
    size: Count
    mode: Annotated[str, Meta(examples=["0644"])]
    owner: str
    mtime: DateTime
    etag: str | None
    content_type: str | None
    backend: str | None
    instance_id: str | None
    actions: Actions | UnsetType = UNSET
    details: EntryDetails | UnsetType = UNSET
    is_shared: bool | UnsetType = UNSET
    is_lost: bool | UnsetType = UNSET


def entry(inode: Inode, instance_id: str) -> Entry:
    """
    Return the listing entry for an inode.

    :param instance_id: this node's ID, which is reported for content that is not stored on a single node's disk.
    """
    storage = backend_and_instance(inode, instance_id)
    return Entry(
        name=paths.name(inode.path),
        path=inode.path,
        type=inode.type,
        size=inode.size,
        mode=mode_text(inode.mode),
        owner=inode.owner,
        mtime=rfc3339(inode.mtime),
        etag=inode.etag,
        content_type=None if inode.is_directory else content_type_of(inode),
        backend=storage and storage[0],
        instance_id=storage and storage[1],
        is_lost=is_lost(inode) or UNSET,
    )


def details(inode: Inode, principal: Principal) -> EntryDetails | UnsetType:
    """Return the details of a listed entry, unless it is a directory or the principal cannot read it."""
    if inode.blob is None or not may_read_entry(principal, inode):
        return UNSET
    stored = inode.headers or {}
    return EntryDetails(
        sha256=sha256_field(inode),
        tags=user_attributes.tags_in(stored),
        metadata=user_attributes.metadata_in(stored),
        headers={name: header_text(stored[name]) for name in map(str.lower, STORED_HEADERS) if name in stored},
    )


def sha256_field(file: Inode) -> str | UnsetType:
    """Return the SHA-256 of a file in hexadecimal, if it is known."""
    sha256 = known_sha256(file)
    return UNSET if sha256 is None else sha256.hex()


def backend_and_instance(inode: Inode, instance_id: str) -> tuple[str, str] | None:
    """Return the backend and instance ID of a file's content, or ``None`` for a directory."""
    if inode.blob is None:
        return None
    match inode.blob.placement:
        case LocalPlacement(owner):
            return "localfs", owner
        case S3Placement():
            return "s3", instance_id
        case InlinePlacement():
            return "inline", instance_id
        case ErasurePlacement():
            return "erasure", instance_id


def mode_text(mode: int) -> str:
    """Format permission bits as four octal digits, such as ``0644``."""
    return f"{mode:04o}"


def content_type_of(inode: Inode) -> str:
    """Return the media type that a file is served with."""
    return inode.content_type or DEFAULT_CONTENT_TYPE


def storable_content_type(text: str | None) -> str | None:
    """
    Validate a media type so that it can be stored and served later (RFC 9110, section 8.3.1).

    :return: the trimmed media type, or ``None`` if it is invalid or longer than
        :data:`MAX_CONTENT_TYPE_CHARACTERS`.
    """
    if text is None:
        return None
    stripped = text.strip(" \t")
    if len(stripped) > MAX_CONTENT_TYPE_CHARACTERS or _MEDIA_TYPE.fullmatch(stripped) is None:
        return None
    return stripped


def content_type_to_store(text: str | None) -> str | None:
    """
    Return the media type of an upload. A value without a slash, such as ``undefined``, specifies none.

    :raises BadRequest: the media type could not be served later.
    """
    media_type = storable_content_type(text)
    if media_type is None and text is not None:
        # Browsers give their recordings a type such as video/webm;codecs=vp8,opus, which lacks the quotes.
        media_type = storable_content_type(_UNQUOTED_CODECS.sub(r'"\g<0>"', text))
    if media_type is None and text is not None and "/" in text:
        raise BadRequest(
            f"the content type must be a media type of at most {MAX_CONTENT_TYPE_CHARACTERS} ASCII characters, "
            'such as "text/plain; charset=utf-8"'
        )
    return media_type


STORED_HEADERS = ("Content-Encoding", "Content-Language", "Content-Disposition", "Cache-Control")
"""The upload headers, other than ``Content-Type``, that are stored with a file and sent with every download."""
MAX_STORED_HEADER_BYTES = 1024
MAX_DISPOSITION_BYTES = 4096
"""Enough for a name of 255 Chinese characters, both in UTF-8 and percent-encoded."""
_CONTROL = re.compile(r"[\x00-\x1f\x7f]|\xc2[\x80-\x9f]|\xef\xbf[\xbe\xbf]")  # XML cannot hold U+FFFE and U+FFFF


def stored_headers(request: Mapping[str, str]) -> dict[str, str] | None:
    """
    Return the upload headers to store with the file, including its tags and user metadata.

    :raises BadRequest: see :func:`storable_header`.
    """
    found = {
        name.lower(): storable_header(name, request[name.lower()])
        for name in STORED_HEADERS
        if name.lower() in request
    }
    return {name: value for name, value in found.items() if value} | user_headers.from_request(request) or None


def storable_header(name: str, text: str) -> str:
    """
    Return the trimmed value of a stored header. It is stored and served as the bytes that the client sent.

    :param text: the bytes, read as Latin-1.
    :raises BadRequest: the value could not be served later.
    """
    value = text.strip(" \t").replace("\t", " ")
    limit = MAX_DISPOSITION_BYTES if name.lower() == "content-disposition" else MAX_STORED_HEADER_BYTES
    if len(value) > limit or has_control_character(value):
        raise BadRequest(f"{name} must have at most {limit} bytes, and no control characters")
    return value


def header_value(text: str) -> str:
    """Return text as the value of a header: its UTF-8, read as Latin-1."""
    return text.encode().decode("latin-1")


def header_text(value: str) -> str:
    """Return the text in a header's value, which is taken for Latin-1 if it is not UTF-8."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value


def has_control_character(value: str) -> bool:
    """Return whether a header's value has a control character of ASCII, or one of Unicode in UTF-8."""
    return _CONTROL.search(value) is not None


def modified_at(inode: Inode) -> int:
    """
    Return the ``Last-Modified`` timestamp.

    This is the mtime, or the ctime if the mtime was set to a future time, because ``Last-Modified`` must not be
    later than the response (RFC 9110, section 8.8.2.1).
    """
    return min(inode.mtime, inode.ctime)


def common_headers(inode: Inode) -> dict[str, str]:
    """Return the headers included in every response about a file or directory."""
    mode, owner = _shared_values(inode.mode, inode.owner)
    return {
        "X-CallFS-Type": "directory" if inode.type is InodeType.DIRECTORY else "file",
        "X-CallFS-Size": str(inode.size),
        "X-CallFS-Mode": mode,
        "X-CallFS-Owner": owner,
        "X-CallFS-MTime": rfc3339(inode.mtime),
    }


@lru_cache(1024)
def _shared_values(mode: int, owner: str) -> tuple[str, str]:
    """Format the header values that many files share."""
    return mode_text(mode), quote(owner, safe="@")


def validators(inode: Inode) -> dict[str, str]:
    """Return a file's ``ETag`` and ``Last-Modified`` headers, which a 304 response repeats."""
    return {"ETag": inode.etag or '""', "Last-Modified": http_date(modified_at(inode))}


def file_headers(inode: Inode, instance_id: str) -> dict[str, str]:
    """Return all of a file's representation headers except ``Content-Length``, which the transport sets."""
    headers = {
        "Content-Type": content_type_of(inode),
        "Accept-Ranges": "bytes",
        "Cache-Control": REVALIDATE,
        **validators(inode),
        **common_headers(inode),
    }
    if stored := inode.headers:
        headers |= {name: stored[name.lower()] for name in STORED_HEADERS if name.lower() in stored}
        headers |= user_headers.for_response(stored)
    if (storage := backend_and_instance(inode, instance_id)) is not None:
        headers["X-CallFS-Backend"], headers["X-CallFS-Instance-ID"] = storage
    if inode.blob is not None:
        if (sha256 := known_sha256(inode)) is not None:
            headers["Repr-Digest"] = repr_digest(sha256)
        if inode.blob.shards:
            headers |= tolerance_header(inode)
        if inode.headers and is_lost(inode):
            headers["X-CallFS-Lost"] = "true"
    return headers


def erasure_tolerance(inode: Inode) -> int | None:
    """Return how many nodes a file's intact shards can lose, or ``None`` if it has no shards on nodes."""
    if inode.blob is None or not isinstance(inode.blob.placement, ErasurePlacement):
        return None
    layout = Layout.of(inode.blob, damaged_ids(inode))
    nodes = {*layout.intact, *layout.damaged} - {BUCKET}
    return min(max(0, layout.tolerance(zone_of=str)), len(nodes)) if nodes else None


def tolerance_header(inode: Inode) -> dict[str, str]:
    """Return the header that reports how many node failures an erasure-coded file tolerates, if applicable."""
    nodes = erasure_tolerance(inode)
    return {} if nodes is None else {"X-CallFS-Erasure-Tolerance": str(nodes)}


def readers_header(outcome: str | None) -> dict[str, str]:
    """Return the header that answers ``X-CallFS-Readers``; see :meth:`callfs.fs.write.spec.WriteSpec.outcome`."""
    return {} if outcome is None else {"X-CallFS-Readers": outcome}


def retention_headers(item: Item, shortages: tuple[str, ...]) -> dict[str, str]:
    """Return the headers that tell a client how to undo its DELETE request, and what can purge the entry early."""
    return ({"X-CallFS-Retained-Unless-Full": ", ".join(shortages)} if shortages else {}) | {
        "X-CallFS-Version": item.version,
        "X-CallFS-Retained-At": rfc3339(item.retained.at),
        "X-CallFS-Retained-Until": rfc3339(item.retained.expires_at),
    }


def attachment(name: str) -> str:
    """
    Return the ``Content-Disposition`` value that saves a file under its name (RFC 6266, RFC 8187).

    Clients that do not support ``filename*``, such as ``curl -OJ``, use ``filename``, which is an ASCII
    approximation of the name.
    """
    unaccented = "".join(
        character for character in unicodedata.normalize("NFKD", name) if not unicodedata.combining(character)
    )
    plain = _NOT_PLAIN.sub("_", unaccented)
    if not plain.strip(". ") or (plain[0] == "." and name[0] != "."):
        # Decomposition turns characters such as U+FF0E into dots, which must not form ".." or hide the file.
        plain = "_" + plain[1:]
    return f"attachment; filename=\"{plain}\"; filename*=UTF-8''{quote(name, safe=_ATTR_CHARS)}"


def file_location(path: str) -> str:
    """Return the URL path of a file."""
    return f"/v1/files{quote(path, safe=_PATH_CHARS) if _NEEDS_QUOTING.search(path) else path}"


def shard_location(path: str, index: int) -> str:
    """Return the URL path of a shard."""
    return f"/v1/shards{quote(path, safe=_PATH_CHARS)}/{index}"


def location(inode: Inode) -> str:
    """Return the URL path of a file or directory."""
    return file_location(inode.path) + ("/" if inode.is_directory and inode.path != paths.ROOT else "")


_encoder = msgspec.json.Encoder()


def encode_entries(inodes: Iterable[Inode], instance_id: str) -> list[bytes]:
    """Encode the listing entry of each inode as a single line of JSON."""
    return [_encoder.encode(entry(inode, instance_id)) for inode in inodes]


_WEIGHT = re.compile(r"[ \t]*q=([01](?:\.[0-9]{0,3})?)[ \t]*", re.IGNORECASE)


def prefers(accept: str | None, wanted: str, default: str) -> bool:
    """
    Return whether ``Accept`` lists ``wanted`` with a nonzero weight at least as high as that of ``default``.

    :param accept: the header value, or ``None`` if the header is absent. A wildcard selects the default.
    """
    weights = _weights(accept or "")
    return weights.get(wanted, 0.0) > 0 and weights[wanted] >= weights.get(default, 0.0)


def _weights(accept: str) -> dict[str, float]:
    weights: dict[str, float] = {}
    for element in accept.split(","):
        name, *parameters = element.split(";")
        matches = [match for parameter in parameters if (match := _WEIGHT.fullmatch(parameter))]
        weights[name.strip(" \t").lower()] = float(matches[-1][1]) if matches else 1.0
    return weights
