"""
Upgrades a store to the current format. Formats 1 and 2, which kept a list of all paths, are converted.

``lua/upgrade.lua`` performs the steps. Each step is atomic, and the state between steps survives a crash.
"""

import struct
from collections.abc import Awaitable, Callable, Iterator

import msgspec

from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.redis.lua import UPGRADE
from callfs.metadata.redis.records import decode_placement, decode_reply, inode_record, packed_id
from callfs.metadata.upgrade_progress import UpgradeProgress
from callfs.model import ROOT_INODE_ID, BlobRef, Inode, InodeType
from callfs.redis.connection import Argument
from callfs.redis.pool import RedisPool

FORMAT = 4
"""
The version of the key and record format. Enabling encryption raises it to ``ENCRYPTED_FORMAT``.

Format 1 had no per-node list of blobs and no replication queue. Format 2 stored the path of each inode. Format 3
had no record table and no change feed.
"""

UPGRADED_MARKER = "one that a newer CallFS has upgraded"
"""
The text that replaces the store ID at its old locations. Older versions show it in their error message.

It must differ from the text of each earlier format, because a version that finds its own text reports damage.
"""

_BATCH_SIZE = 500

RunStep = Callable[..., Awaitable[list[bytes]]]
"""A function that runs one upgrade step, given its name and arguments."""


async def upgrade(pool: RedisPool, key: str, store_id: str) -> None:
    """
    Upgrade a store to the current format, or resume an interrupted upgrade.

    The operation timeout applies to each step.

    :param key: the prefix of all keys.
    :raises StoreUnusable: the store is damaged.
    :raises callfs.redis.errors.RedisFault: the server returned an error or did not respond.
    """

    async def run_step(step: str, *args: Argument) -> list[bytes]:
        reply = await pool.run_idempotent(UPGRADE, (key,), store_id, step, *args, deadline=pool.deadline())
        return decode_reply(reply)

    while await run_step("finish", FORMAT, UPGRADED_MARKER) != [b"finished"]:
        await run_step("begin", FORMAT, UPGRADED_MARKER)
        await _convert(run_step, UpgradeProgress(pool.clock.seconds))
    while await run_step("clean", _BATCH_SIZE) == [b"more"]:
        pass


async def _convert(run_step: RunStep, progress: UpgradeProgress) -> None:
    """Create the new keys, page by page."""
    while True:
        total, done, at, *parts = await run_step("read", _BATCH_SIZE)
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
    texts = _texts(record, _HEAD.size)
    parent_id, _, owner = (next(texts)[0].decode() for _ in range(3))
    packed, at = next(texts)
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


def _texts(record: bytes, at: int) -> Iterator[tuple[bytes, int]]:
    """Yield the strings from offset ``at`` onward, each with the offset that follows it."""
    while True:
        start = at + 2
        at = start + int.from_bytes(record[at:start])
        yield record[start:at], at


def _blob(record: bytes, at: int) -> BlobRef:
    """Decode the blob part of an old record: size, digest, and the location and ID of each copy."""
    size = int.from_bytes(record[at : at + 8])
    sha256, at = next(_texts(record, at + 8))
    texts = _texts(record, at + 1)
    locations = [(next(texts)[0].decode(), next(texts)[0].decode()) for _ in range(record[at])]
    first, *replicas = (
        BlobRef(blob_id, size, sha256, decode_placement(location)) for location, blob_id in locations
    )
    return msgspec.structs.replace(first, replicas=tuple(replicas))
