"""Conversion between the rows of the SQL stores and frozen values."""

import json
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from json.encoder import encode_basestring_ascii as _quoted
from typing import Any, assert_never

import msgspec

from callfs import paths
from callfs.model import (
    INLINE,
    BlobPlacement,
    BlobRef,
    ErasurePlacement,
    Garbage,
    InlinePlacement,
    Inode,
    InodeType,
    Instance,
    Link,
    LinkTerms,
    LocalPlacement,
    Placement,
    S3Placement,
    Shard,
)

LOCAL_KIND = "localfs"
S3_KIND = "s3"
INLINE_KIND = "inline"
ERASURE_KIND = "erasure"
INLINE_DATA_KINDS = f"('{INLINE_KIND}', '{ERASURE_KIND}')"
"""An SQL list of the placement kinds that have inline data under the blob ID instead of data on a backend."""

_FILE, _DIRECTORY = InodeType.FILE, InodeType.DIRECTORY


def placement(kind: str, instance_id: str | None, layout: str | None = None) -> Placement:
    """
    Decode a placement from its columns. ``layout`` is set only for erasure-coded content.

    :raises ValueError: the kind is unknown to this version.
    """
    if kind == INLINE_KIND:
        return INLINE
    if kind == ERASURE_KIND and layout is not None:
        return _read_layout(layout)
    return _blob_placement(kind, instance_id)


@lru_cache(256)
def _blob_placement(kind: str, instance_id: str | None) -> BlobPlacement:
    if kind == LOCAL_KIND and instance_id is not None:
        return LocalPlacement(instance_id)
    if kind == S3_KIND:
        return S3Placement()
    raise ValueError(f"unknown placement {kind!r}")


def placement_columns(place: Placement) -> tuple[str, str | None]:
    """Return the ``kind`` and ``instance_id`` columns that :func:`placement` decodes."""
    match place:
        case LocalPlacement(instance_id):
            return LOCAL_KIND, instance_id
        case S3Placement():
            return S3_KIND, None
        case InlinePlacement():
            return INLINE_KIND, None
        case ErasurePlacement():
            return ERASURE_KIND, None
        case _:
            assert_never(place)


_read_headers = msgspec.json.Decoder(dict[str, str]).decode
_read_layout = msgspec.json.Decoder(ErasurePlacement).decode


def layout_column(place: Placement) -> str | None:
    """Return the ``layout`` column: the erasure coding parameters as JSON, or ``None``."""
    return msgspec.json.encode(place).decode() if isinstance(place, ErasurePlacement) else None


def with_roles(blob: BlobRef) -> Iterator[tuple[int, BlobRef]]:
    """
    Yield the role and blob of each row. Role 0 is the content, positive roles are replicas, negative are shards.
    """
    yield 0, blob
    yield from enumerate(blob.replicas, 1)
    for shard in blob.shards:
        yield -1 - shard.index, BlobRef(shard.id, shard.size, shard.sha256, shard.placement)


def headers_from(stored: str | None) -> dict[str, str] | None:
    """Decode the ``headers`` column."""
    try:
        return None if stored is None else _read_headers(stored)
    except msgspec.DecodeError:  # it is faster, but refuses unpaired surrogates
        return dict(json.loads(stored or ""))


def headers_column(inode: Inode) -> str | None:
    """Encode the ``headers`` column. The result is that of ``json.dumps`` with sorted keys, which is slower."""
    if inode.headers is None:
        return None
    members = [f"{_quoted(name)}: {_quoted(value)}" for name, value in sorted(inode.headers.items())]
    return "{" + ", ".join(members) + "}"


def unpack_id(stored: bytes | str) -> str:
    """Return the text form of an ID that may be stored as 16 raw bytes."""
    return stored.hex() if isinstance(stored, bytes) else stored


def inode_from_row(row: Sequence[Any], path: str) -> Inode:
    """
    Decode an inode from a row.

    The columns are: id, parent_id, name, is_directory, mode, owner, mtime, ctime, created_at, generation,
    content_type, content_id, blob_id, size, sha256, kind, instance_id, replicas or shards, headers, layout.

    :param path: the inode's path, which is not stored in the row.
    """
    is_directory = row[3]
    return Inode(
        id=unpack_id(row[0]),
        path=path,
        parent_id=unpack_id(row[1]),
        type=_DIRECTORY if is_directory else _FILE,
        mode=row[4],
        owner=row[5],
        mtime=row[6],
        ctime=row[7],
        created_at=row[8],
        generation=row[9],
        content_type=row[10],
        content_id=None if is_directory else unpack_id(row[11]),
        blob=None if row[12] is None else _blob(row),
        headers=headers_from(row[18]),
    )


def _blob(row: Sequence[Any]) -> BlobRef:
    """
    Decode the blob of an inode row.

    Replicas are JSON arrays of role, blob_id, kind and instance_id. Shards also have size and sha256.
    """
    size, sha256, copies, layout = row[13], row[14], row[17], row[19]
    if layout is not None:
        return BlobRef(row[12], size, sha256, placement(row[15], row[16], layout), shards=_shards(copies))
    replicas: tuple[BlobRef, ...] = ()
    if copies != "[]":
        replicas = tuple(
            BlobRef(blob_id, size, sha256, placement(kind, instance_id))
            for _, blob_id, kind, instance_id in sorted(json.loads(copies))
        )
    return BlobRef(row[12], size, sha256, placement(row[15], row[16]), replicas)


def _shards(rows: str) -> tuple[Shard, ...]:
    return tuple(
        Shard(-1 - role, blob_id, size, bytes.fromhex(sha256), _blob_placement(kind, instance_id))
        for role, blob_id, kind, instance_id, size, sha256 in sorted(json.loads(rows), reverse=True)
    )


def inode_values(inode: Inode, encode_id: Callable[[str], Any] = str) -> tuple[Any, ...]:
    """
    Return an inode's columns without its blob, in the order of ``statements.ADD_INODE`` (ID last).

    :param encode_id: converts an ID to its stored form.
    """
    return (
        encode_id(inode.parent_id),
        paths.name(inode.path),
        inode.is_directory,
        inode.mode,
        inode.owner,
        inode.mtime,
        inode.ctime,
        inode.created_at,
        inode.generation,
        inode.content_type,
        None if inode.content_id is None else encode_id(inode.content_id),
        headers_column(inode),
        encode_id(inode.id),
    )


def link_from_row(row: Sequence[Any]) -> Link:
    """Decode a link from a row of token_hash, inode_id, created_by, created_at, expires_at, used_at, terms."""
    return Link(
        token_hash=row[0],
        inode_id=row[1],
        created_by=row[2],
        created_at=row[3],
        expires_at=row[4],
        used_at=row[5],
        more=msgspec.UNSET if row[6] is None else _terms(row[6]),
    )


_terms = msgspec.json.Decoder(LinkTerms).decode


def terms_column(link: Link) -> str | None:
    """Return a link's terms as a JSON object, or ``None`` for a plain single-use download link."""
    return None if isinstance(link.more, msgspec.UnsetType) else msgspec.json.encode(link.more).decode()


def link_values(link: Link, encode_id: Callable[[str], Any] = str) -> tuple[Any, ...]:
    """
    Return a link's columns in the order of ``statements.ADD_LINK``.

    :param encode_id: converts an ID to its stored form.
    """
    return (
        link.token_hash,
        encode_id(link.inode_id),
        link.created_by,
        link.created_at,
        link.expires_at,
        link.used_at,
        terms_column(link),
    )


def garbage_from_row(row: Sequence[Any]) -> Garbage:
    """Decode a garbage queue entry from a row of id, blob_id, size, sha256, kind, instance_id, not_before_at."""
    return Garbage(row[0], BlobRef(row[1], row[2], row[3], placement(row[4], row[5])), row[6])


def garbage_values(blob: BlobRef, not_before_at: int) -> tuple[Any, ...]:
    """Return the columns of a new garbage entry: blob_id, kind, instance_id, size, sha256, not_before_at."""
    return (blob.id, *placement_columns(blob.placement), blob.size, blob.sha256, not_before_at)


def instance_from_row(row: Sequence[Any]) -> Instance:
    """Decode a node from a row of id, root_id, api_endpoint, last_seen_at."""
    return Instance(row[0], row[1], row[2], row[3])
