"""Converts the records of format 1, which kept a list of all paths. ``upgrade.lua`` stores the result."""

import struct
from collections.abc import Awaitable, Callable, Iterator

import msgspec

from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.redis.records import decode_placement, inode_record, packed_id
from callfs.metadata.upgrade_progress import UpgradeProgress
from callfs.model import ROOT_INODE_ID, BlobRef, Inode, InodeType
from callfs.redis.connection import Argument

BATCH_SIZE = 500

RunStep = Callable[..., Awaitable[list[bytes]]]
"""A function that runs one upgrade step, given its name and arguments."""


async def convert(run_step: RunStep, progress: UpgradeProgress) -> None:
    """Create the new keys, page by page."""
    while True:
        total, done, at, *parts = await run_step("read", BATCH_SIZE)
        if not parts:
            return
        effects = [_effect(member, record) for member, record in zip(parts[::2], parts[1::2], strict=True)]
        await run_step("write", at, parts[-2], len(effects), *(arg for args in effects for arg in args))
        progress.report(int(done), int(total))


def _effect(member: bytes, record: bytes) -> tuple[Argument, ...]:
    """Return the effect that creates an inode from an entry in the path list and its old record."""
    path, _, inode_id = member.decode().partition("\0")
    if not record:
        raise StoreUnusable(f"the metadata in Redis is damaged: {path} has no record; restore a backup")
    inode = _inode(inode_id, path, record)
    if inode_id == ROOT_INODE_ID:
        return "root", inode_record(inode)
    return "add", packed_id(inode_id), inode_record(inode)


_HEAD = struct.Struct(">qqqIB")


class _OpaqueFields(msgspec.Struct, frozen=True, array_like=True):
    mode: int
    created_at: int
    content_type: str | None
    content_id: str | None
    headers: dict[str, str] | None = None


_read_rest = msgspec.msgpack.Decoder(_OpaqueFields).decode


def _inode(inode_id: str, path: str, record: bytes) -> Inode:
    """Decode an old inode record, in which every string has a two-byte length prefix."""
    mtime, ctime, generation, _, is_directory = _HEAD.unpack_from(record)
    fields = texts(record, _HEAD.size)
    parent_id, _, owner = (next(fields)[0].decode() for _ in range(3))
    packed, at = next(fields)
    rest = _read_rest(packed)
    return Inode(
        id=inode_id,
        path=path,
        parent_id=parent_id,
        type=InodeType.DIRECTORY if is_directory else InodeType.FILE,
        mode=rest.mode,
        owner=owner,
        mtime=mtime,
        ctime=ctime,
        created_at=rest.created_at,
        generation=generation,
        content_type=rest.content_type,
        content_id=rest.content_id,
        blob=_blob(record, at) if at < len(record) else None,
        headers=rest.headers,
    )


def texts(record: bytes, at: int) -> Iterator[tuple[bytes, int]]:
    """Yield the strings from offset ``at`` onward, each with the offset that follows it."""
    while True:
        start = at + 2
        at = start + int.from_bytes(record[at:start])
        yield record[start:at], at


def _blob(record: bytes, at: int) -> BlobRef:
    """Decode the blob part of an old record: size, digest, and the location and ID of each copy."""
    size = int.from_bytes(record[at : at + 8])
    sha256, at = next(texts(record, at + 8))
    fields = texts(record, at + 1)
    locations = [(next(fields)[0].decode(), next(fields)[0].decode()) for _ in range(record[at])]
    first, *replicas = (
        BlobRef(blob_id, size, sha256, decode_placement(location)) for location, blob_id in locations
    )
    return msgspec.structs.replace(first, replicas=tuple(replicas))
