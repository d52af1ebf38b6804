"""Verification of an erasure-coded file whose metadata is lost, from the shards that were found on the disks."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import NamedTuple

from callfs.backends.labels import ShardLabel
from callfs.cli.fsck.remote_disk import MAX_READ_BYTES
from callfs.cli.fsck.survey import NodeDisk
from callfs.fs.erasure.offline import ReadNext, all_chunks
from callfs.fs.erasure.stripes import Stripes, checksums
from callfs.ids import is_blob_id
from callfs.model import MAX_SHARDS


class Reassembled(NamedTuple):
    """
    The metadata that is computed from verified content.

    :param checksums: the checksums of all chunks.
    :param shard_digests: the SHA-256 of every shard, including lost ones, in index order.
    """

    checksums: bytes
    shard_digests: list[bytes]


def is_plausible(label: ShardLabel) -> bool:
    """Return whether a label describes content that could have been stored."""
    layout = label.layout
    return (
        is_blob_id(label.coding_id)
        and min(layout.data_shards, layout.parity_shards, layout.chunk_size) > 0
        and 0 <= label.index < layout.total_shards <= MAX_SHARDS
        and layout.chunk_size <= MAX_READ_BYTES
        and 0 <= label.size <= layout.max_size
    )


def reassemble(label: ShardLabel, shards: Mapping[int, tuple[NodeDisk, str]]) -> Reassembled | None:
    """
    Decode a file. Return ``None`` if there are too few shards or its SHA-256 does not match. This call blocks.

    :param shards: the disk and ID of each intact shard, by index.
    """
    layout = label.layout
    if len(shards) < layout.data_shards:
        return None
    block_bytes = max(MAX_READ_BYTES // layout.data_shards // layout.chunk_size, 1) * layout.chunk_size
    readers = {index: _reader(*shards[index], block_bytes) for index in sorted(shards)[: layout.data_shards]}
    stripes, content, packed = Stripes(layout, label.size), hashlib.sha256(), bytearray()
    hashers = [hashlib.sha256() for _ in range(layout.total_shards)]
    for stripe, chunks in enumerate(all_chunks(stripes, readers)):
        content.update(b"".join(chunks[: layout.data_shards])[: stripes.length(stripe)])
        packed += checksums(chunks)
        for hasher, chunk in zip(hashers, chunks, strict=True):
            hasher.update(chunk)
    if content.digest() != label.sha256:
        return None
    return Reassembled(bytes(packed), [hasher.digest() for hasher in hashers])


def _reader(disk: NodeDisk, blob_id: str, block_bytes: int) -> ReadNext:
    """Return a reader that fetches whole blocks. No read may span two of them."""
    offset, block = 0, b""

    def read(length: int) -> bytes:
        nonlocal offset, block
        if (start := offset % block_bytes) == 0:
            block = disk.read(blob_id, offset, block_bytes)
        offset += length
        return block[start : start + length]

    return read
