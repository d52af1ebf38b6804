"""
Encodes and decodes the records of the Redis store.

A record starts with a header that the Lua scripts read and update in place, followed by data that is opaque to
them. See ``parse`` and ``copies_of`` in ``lua/common.lua``.

Numbers are big-endian. A string is prefixed with its length in two bytes, or in one byte if it is always short. The
opaque part can exceed what two bytes can express. IDs of 32 hex digits are stored as 16 bytes.
"""

import struct
from collections.abc import Iterator, Sequence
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

_HEAD = struct.Struct(">qqqIB")
_BLOB = struct.Struct(">q")
_LAYOUT = struct.Struct(">qBBH")
_LINK = struct.Struct(">qqq")
_TIMESTAMP = struct.Struct(">q")
_TIMESTAMPS = struct.Struct(">qq")
_ID_BYTES = 16
_LENGTH = struct.Struct(">H")
_LONG = struct.Struct(">HI")
_LONG_MARKER = 0xFFFF
"""A marker in place of a two-byte length, meaning that the actual length follows in four bytes."""
_ID_LENGTH = 32
_NEVER = -(1 << 63)

_LOCAL = "localfs:"
_S3 = "s3"
_INLINE = "inline"
ERASURE_LOCATION = b"erasure"
"""The location of erasure-coded content as a whole. No data is stored there; the shards hold it."""


class _OpaqueFields(msgspec.Struct, frozen=True, array_like=True):
    """The part of an inode record that is opaque to the scripts."""

    mode: int
    created_at: int
    content_type: str | None
    content_id: Any  # bytes, str or None; msgspec does not support a union of bytes and str
    headers: dict[str, str] | None = None


_pack_rest = msgspec.msgpack.Encoder().encode
_read_rest = msgspec.msgpack.Decoder(_OpaqueFields).decode


def decode_reply(reply: bytes) -> list[bytes]:
    """Split a script's reply into its parts. See ``frame`` in ``common.lua``."""
    count = int.from_bytes(reply[:4])
    at = 4 + 4 * count
    parts = []
    for length in struct.unpack_from(f">{count}I", reply, 4):
        parts.append(reply[at : at + length])
        at += length
    return parts


def packed_id(text: str) -> bytes:
    """Return the stored form of an inode ID."""
    return bytes.fromhex(text)


def packed_ids(joined: bytes) -> list[bytes]:
    """Split concatenated inode IDs, leaving each in its stored form."""
    return [joined[start : start + _ID_BYTES] for start in range(0, len(joined), _ID_BYTES)]


def _text(value: bytes) -> bytes:
    return _LENGTH.pack(len(value)) + value


def short_text(value: bytes) -> bytes:
    """Prefix a string of at most 255 bytes with its length."""
    return bytes([len(value)]) + value


def _read_text(record: bytes, at: int) -> tuple[bytes, int]:
    start = at + 2
    end = start + int.from_bytes(record[at:start])
    return record[start:end], end


def _long_text(value: bytes) -> bytes:
    return _text(value) if len(value) < _LONG_MARKER else _LONG.pack(_LONG_MARKER, len(value)) + value


def _read_long_text(record: bytes, at: int) -> tuple[bytes, int]:
    if int.from_bytes(record[at : at + _LENGTH.size]) != _LONG_MARKER:
        return _read_text(record, at)
    start = at + _LONG.size
    end = start + _LONG.unpack_from(record, at)[1]
    return record[start:end], end


def _read_short_text(record: bytes, at: int) -> tuple[bytes, int]:
    end = at + 1 + record[at]
    return record[at + 1 : end], end


def packed_content_id(text: str | None) -> bytes | str | None:
    """Return the stored form of a content ID. An imported ID that is not 32 hex digits is stored unchanged."""
    if text is None or len(text) != _ID_LENGTH:
        return text
    try:
        data = bytes.fromhex(text)
    except ValueError:
        return text
    return data if data.hex() == text else text


def encode_placement(placement: Placement) -> str:
    """Encode a placement as a string, which is also the name of its garbage queue."""
    match placement:
        case LocalPlacement(instance_id):
            return _LOCAL + instance_id
        case S3Placement():
            return _S3
        case InlinePlacement():
            return _INLINE
        case ErasurePlacement():
            return ERASURE_LOCATION.decode()
        case _:
            assert_never(placement)


def garbage_queue_name(kind: str, instance_id: str | None) -> str:
    """Return the name of the garbage queue for a placement kind and node."""
    return kind if instance_id is None else f"{kind}:{instance_id}"


def decode_placement(text: str) -> Placement:
    """Decode a placement string. Erasure placements are not supported."""
    return INLINE if text == _INLINE else _blob_placement(text)


def _blob_placement(text: str) -> BlobPlacement:
    if text.startswith(_LOCAL):
        return LocalPlacement(text.removeprefix(_LOCAL))
    if text == _S3:
        return S3Placement()
    raise ValueError(f"unknown placement {text!r}")


def packed_timestamps(mtime: int, ctime: int) -> bytes:
    """Encode the two timestamps at the start of an inode record."""
    return _TIMESTAMPS.pack(mtime, ctime)


def packed_timestamp(at: int) -> bytes:
    """Encode a timestamp as it appears in a record."""
    return _TIMESTAMP.pack(at)


def inode_head(inode: Inode) -> bytes:
    """Encode an inode's record without its blob."""
    head = _HEAD.pack(inode.mtime, inode.ctime, inode.generation, 0, inode.is_directory)
    content_id = packed_content_id(inode.content_id)
    rest = _pack_rest(_OpaqueFields(inode.mode, inode.created_at, inode.content_type, content_id, inode.headers))
    names = short_text(packed_id(inode.parent_id)) + short_text(paths.name(inode.path).encode())
    return head + names + _text(inode.owner.encode()) + _long_text(rest)


def inode_record(inode: Inode) -> bytes:
    """Encode an inode's complete record."""
    return inode_head(inode) + (b"" if inode.blob is None else blob_record(inode.blob))


def blob_record(blob: BlobRef) -> bytes:
    """Encode the blob part at the end of a file's record. See ``copies_of`` in ``lua/common.lua``."""
    copies = (blob, *blob.replicas)
    locations = b"".join(_location_and_id(copy) for copy in copies)
    record = _BLOB.pack(blob.size) + short_text(blob.sha256) + bytes([len(copies)]) + locations
    if not isinstance(blob.placement, ErasurePlacement):
        return record
    layout = blob.placement
    layout_header = _LAYOUT.pack(layout.chunk_size, layout.data_shards, layout.parity_shards, len(blob.shards))
    return record + layout_header + b"".join(map(_shard_record, blob.shards))


def _location_and_id(copy: BlobRef | Shard) -> bytes:
    return _text(encode_placement(copy.placement).encode()) + short_text(copy.id.encode())


def _shard_record(shard: Shard) -> bytes:
    return bytes([shard.index]) + _location_and_id(shard) + _BLOB.pack(shard.size) + short_text(shard.sha256)


def inode_from(inode_id: bytes, path: str, record: bytes) -> Inode:
    """
    Decode an inode record.

    :param inode_id: the ID in its stored form.
    """
    mtime, ctime, generation, _, is_directory = _HEAD.unpack_from(record)
    parent_id, at = _read_short_text(record, _HEAD.size)
    _, at = _read_short_text(record, at)
    owner, at = _read_text(record, at)
    packed, at = _read_long_text(record, at)
    rest = _read_rest(packed)
    return Inode(
        id=inode_id.hex(),
        path=path,
        parent_id=parent_id.hex(),
        type=InodeType.DIRECTORY if is_directory else InodeType.FILE,
        mode=rest.mode,
        owner=owner.decode(),
        mtime=mtime,
        ctime=ctime,
        created_at=rest.created_at,
        generation=generation,
        content_type=rest.content_type,
        content_id=rest.content_id.hex() if isinstance(rest.content_id, bytes) else rest.content_id,
        blob=blob_from(record[at:]) if at < len(record) else None,
        headers=rest.headers,
    )


def blob_from(record: bytes) -> BlobRef:
    """Decode the blob part of a file's record, including replicas or shards."""
    (size,) = _BLOB.unpack_from(record)
    sha256, at = _read_short_text(record, _BLOB.size)
    copies = []
    count = record[at]
    at += 1
    for _ in range(count):
        location, at = _read_text(record, at)
        blob_id, at = _read_short_text(record, at)
        if location == ERASURE_LOCATION:
            return _erasure_blob_from(BlobRef(blob_id.decode(), size, sha256, INLINE), record, at)
        copies.append(BlobRef(blob_id.decode(), size, sha256, decode_placement(location.decode())))
    first, *replicas = copies
    return msgspec.structs.replace(first, replicas=tuple(replicas)) if replicas else first


def _erasure_blob_from(blob: BlobRef, record: bytes, at: int) -> BlobRef:
    """
    Decode an erasure-coded blob.

    :param blob: the blob's ID, size and digest, which are already decoded.
    :param at: the offset of the erasure layout in ``record``.
    """
    chunk_size, data_shards, parity_shards, count = _LAYOUT.unpack_from(record, at)
    at += _LAYOUT.size
    shards = []
    for _ in range(count):
        index = record[at]
        location, at = _read_text(record, at + 1)
        blob_id, at = _read_short_text(record, at)
        (size,) = _BLOB.unpack_from(record, at)
        sha256, at = _read_short_text(record, at + _BLOB.size)
        shards.append(Shard(index, blob_id.decode(), size, sha256, _blob_placement(location.decode())))
    layout = ErasurePlacement(data_shards, parity_shards, chunk_size)
    return msgspec.structs.replace(blob, placement=layout, shards=tuple(shards))


def inodes_from_members(parts: Sequence[bytes], directory: str | None = None) -> Iterator[Inode]:
    """
    Decode the inodes in a reply of alternating members and records.

    :param directory: the path of the parent directory, if the members start with a name rather than a full path.
    """
    for member, record in zip(parts[::2], parts[1::2], strict=True):
        name, _, inode_id = member.partition(b"\0")
        text = name.decode()
        yield inode_from(inode_id, text if directory is None else paths.join(directory, text), record)


def rows_from(reply: bytes) -> list[tuple[str, bytes]]:
    """Decode a reply that lists members of the record table."""
    return [(key.decode(), value) for key, _, value in (member.partition(b"\0") for member in decode_reply(reply))]


def link_record(link: Link) -> bytes:
    """Encode a link. The record is stored under the token hash."""
    used_at = _NEVER if link.used_at is None else link.used_at
    timestamps = _LINK.pack(link.created_at, link.expires_at, used_at)
    record = timestamps + _text(link.inode_id.encode()) + _text(link.created_by.encode())
    return record if isinstance(link.more, msgspec.UnsetType) else record + msgspec.json.encode(link.more)


def link_from(token_hash: bytes, record: bytes) -> Link:
    """Decode a link record."""
    created_at, expires_at, used_at = _LINK.unpack_from(record)
    inode_id, at = _read_text(record, _LINK.size)
    created_by, at = _read_text(record, at)
    return Link(
        token_hash=token_hash,
        inode_id=inode_id.decode(),
        created_by=created_by.decode(),
        created_at=created_at,
        expires_at=expires_at,
        used_at=None if used_at == _NEVER else used_at,
        more=_read_terms(record[at:]) if at < len(record) else msgspec.UNSET,
    )


_read_terms = msgspec.json.Decoder(LinkTerms).decode


def garbage_from(number: bytes, record: bytes) -> Garbage:
    """Decode a garbage queue record, which a script wrote."""
    at_text, at = _read_text(record, 0)
    location, at = _read_text(record, at)
    blob_id, at = _read_text(record, at)
    (size,) = _BLOB.unpack_from(record, at)
    sha256, _ = _read_text(record, at + _BLOB.size)
    return Garbage(
        int(number), BlobRef(blob_id.decode(), size, sha256, decode_placement(location.decode())), int(at_text)
    )


def garbage_number(entry_id: int) -> str:
    """Format a garbage entry's ID as the scripts do: zero-padded, so that text order is numeric order."""
    return f"{entry_id:016d}"


def instance_record(instance: Instance) -> bytes:
    """Encode a node. The record is stored under the node ID."""
    return msgspec.msgpack.encode((instance.root_id, instance.api_endpoint, instance.last_seen_at))


def instance_from(instance_id: str, record: bytes) -> Instance:
    """Decode a node record."""
    root_id, api_endpoint, last_seen_at = msgspec.msgpack.decode(record, type=tuple[str | None, str, int])
    return Instance(instance_id, root_id, api_endpoint, last_seen_at)
