"""Turns a Redis store into one as older versions wrote it, which had a list of all paths."""

import struct
from collections import defaultdict
from collections.abc import Sequence

import msgspec

from callfs import paths
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import BlobRef, Inode, LocalPlacement
from tests.support.redis import RedisServer


async def make_older(server: RedisServer, prefix: str, store: IMetadataStore, form: int) -> None:
    """
    Replace the keys in which the formats differ; links and queues are the same in all.

    :param store: what is behind the prefix; it can't be used any more.
    :param form: 1 or 2.
    """
    root = await store.get("/")
    assert root is not None
    inodes = [root, *await store.walk("/", limit=100_000)]
    key = prefix.encode() + b"{fs}:"
    new = [b"places", b"records", b"b:s3", *(b"b:localfs:node-%d" % number for number in range(1, 4))]
    new += [kind + bytes.fromhex(inode.id) for inode in inodes for kind in (b"i:", b"c:", b"f:")]
    server.command("DEL", *(key + name for name in new))
    server.command(
        "MSET", *(word for inode in inodes for word in (key + b"i:" + inode.id.encode(), _record(inode)))
    )
    for name, members in _lists(inodes, form).items():
        server.command("ZADD", key + name.encode(), *(word for member in members for word in (0, member)))
    server.command("HDEL", key + b"store", "metadata_id", "fs_id", "store_id", "id")
    server.command("HSET", key + b"store", "format", form, "identity" if form > 1 else "id", store.store_id)


def _lists(inodes: Sequence[Inode], form: int) -> dict[str, list[str]]:
    """The sorted sets by their names."""
    lists: dict[str, list[str]] = defaultdict(list)
    for inode in inodes:
        lists["paths"].append(f"{inode.path}\0{inode.id}")
        if inode.path != paths.ROOT:
            lists[f"c:{inode.parent_id}"].append(f"{paths.name(inode.path)}\0{inode.id}")
        for copy in () if inode.blob is None else inode.blob.copies():
            lists["blobs"].append(f"{copy.id}\0{inode.id}")
            if form > 1 and isinstance(copy.placement, LocalPlacement):
                lists["blobs:local"].append(f"{_place(copy)}\0{copy.id}\0{inode.id}")
    return lists


def _place(copy: BlobRef) -> str:
    return f"localfs:{copy.placement.instance_id}" if isinstance(copy.placement, LocalPlacement) else "s3"


def _text(value: bytes) -> bytes:
    return struct.pack(">H", len(value)) + value


def _record(inode: Inode) -> bytes:
    head = struct.pack(">qqqIB", inode.mtime, inode.ctime, inode.generation, 7, inode.is_directory)
    rest = msgspec.msgpack.encode(
        (inode.mode, inode.created_at, inode.content_type, inode.content_id, inode.headers)
    )
    texts = (inode.parent_id.encode(), paths.name(inode.path).encode(), inode.owner.encode(), rest)
    record = head + b"".join(map(_text, texts))
    if inode.blob is None:
        return record
    copies = inode.blob.copies()
    places = (text.encode() for copy in copies for text in (_place(copy), copy.id))
    size = struct.pack(">q", inode.blob.size)
    return record + size + _text(inode.blob.sha256) + bytes([len(copies)]) + b"".join(map(_text, places))
