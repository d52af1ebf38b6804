"""Verification of an erasure-coded file whose metadata is lost, from the shards that were found on the disks."""

import hashlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import NamedTuple

from msgspec.structs import replace

from callfs.backends.labels import ShardLabel
from callfs.backends.shared_digest import Sha256
from callfs.crc_digests import is_crc_digest
from callfs.ids import is_blob_id
from callfs.metadata.export_format import InodeRecord
from callfs.metadata.storage.layout import placement_at
from callfs.model import MAX_SHARDS, ROOT_INODE, BlobRef, ErasurePlacement, Placement
from callfs.offline.content import Chunks, ContentReader, ContentUnreadable, ReadAt, encode_stripes
from callfs.offline.salvage.survey import MAX_READ_BYTES, BlobSource
from callfs.storage.erasure.stripes import checksums


class Reassembled(NamedTuple):
    """
    The metadata that is computed from verified content.

    :param checksums: the checksums of all chunks.
    :param shard_digests: the SHA-256 of every shard, including lost ones, in index order.
    :param sha256: the SHA-256 of the content, even if a CRC digest has verified it.
    """

    checksums: bytes
    shard_digests: list[bytes]
    sha256: bytes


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


def reassemble(content: BlobRef, disks: Mapping[str, BlobSource]) -> Reassembled | None:
    """
    Decode a file. Return ``None`` if there are too few shards or its digest does not match. This call blocks.

    :param disks: the sources of the shards, by location.
    """
    layout, result = content.placement, None
    assert isinstance(layout, ErasurePlacement)

    def compute(buffers: Chunks) -> None:
        nonlocal result
        hashers, packed = [hashlib.sha256() for _ in range(layout.total_shards)], bytearray()
        whole = None
        if is_crc_digest(content.sha256):
            whole = hashlib.sha256()
            buffers = _hashed(buffers, whole)
        for chunks in encode_stripes(buffers, content, range(layout.total_shards)):
            packed += checksums(chunks)
            for hasher, chunk in zip(hashers, chunks, strict=True):
                hasher.update(chunk)
        sha256 = content.sha256 if whole is None else whole.digest()
        result = Reassembled(bytes(packed), [hasher.digest() for hasher in hashers], sha256)

    if len(content.shards) >= layout.data_shards:
        reader = ContentReader((), _DiskBlobs(disks, MAX_READ_BYTES // layout.data_shards))
        with suppress(ContentUnreadable):
            reader.read(InodeRecord(inode=replace(ROOT_INODE, blob=content)), compute)
    return result


def _hashed(buffers: Chunks, hasher: Sha256) -> Chunks:
    for buffer in buffers:
        hasher.update(buffer)
        yield buffer


class _DiskBlobs:
    """The :class:`callfs.offline.content.RemoteBlobs` of stopped nodes. It reads ahead to save requests."""

    def __init__(self, disks: Mapping[str, BlobSource], block_bytes: int) -> None:
        self._disks: dict[Placement, BlobSource] = {placement_at(node): disk for node, disk in disks.items()}
        self._block_bytes = block_bytes

    def reaches(self, placement: Placement) -> bool:
        return placement in self._disks

    @contextmanager
    def open_blob(self, blob: BlobRef) -> Iterator[ReadAt]:
        disk, start, block = self._disks[blob.placement], 0, b""

        def read(offset: int, length: int) -> bytes:
            nonlocal start, block
            if not start <= offset <= start + len(block) - length:
                start, block = offset, disk.read(blob.id, offset, max(length, self._block_bytes))
            return block[offset - start : offset - start + length]

        yield read
