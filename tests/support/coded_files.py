"""Makes files in shards without the code that writes them, and puts their content together again."""

import hashlib
import os
import zlib
from collections.abc import Callable, Sequence

from callfs.backends.interfaces import IBlobBackend
from callfs.ids import new_blob_id, new_shard_ids
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import BlobPlacement, BlobRef, ErasurePlacement, Shard
from callfs.storage.erasure.codec import decode, encode
from callfs.storage.erasure.stripes import checksums
from tests.support.commands import Commands

Backends = Callable[[BlobPlacement], IBlobBackend]
"""The backend that has the blobs of a place."""


async def put_coded(
    store: IMetadataStore,
    backends: Backends,
    path: str,
    data: bytes,
    places: Sequence[BlobPlacement],
    now: int,
) -> BlobRef:
    """
    Make a file of one stripe.

    :param places: one for each shard; the last two are for parity.
    """
    layout = ErasurePlacement(len(places) - 2, 2, 4096)
    chunks = encode(_cut(data, layout.data_shards), layout.total_shards, range(layout.total_shards))
    shards = []
    for index, (shard_id, chunk) in enumerate(
        zip(new_shard_ids(now, os.urandom, len(places)), chunks, strict=True)
    ):
        stored = await backends(places[index]).store(shard_id, chunk)
        shards.append(Shard(index, shard_id, stored.size, stored.sha256, places[index]))
    digest = hashlib.sha256(data).digest()
    blob = BlobRef(new_blob_id(now, os.urandom), len(data), digest, layout, shards=tuple(shards))
    await store.apply(Commands(zlib.crc32(path.encode())).create(path, blob=blob, content=checksums(chunks)))
    return blob


def _cut(data: bytes, data_shards: int) -> list[bytes]:
    """The chunks of a stripe, the last ones filled up with zeros."""
    length = -(-len(data) // data_shards)
    return [data[index * length : (index + 1) * length].ljust(length, b"\0") for index in range(data_shards)]


async def content_of(store: IMetadataStore, backends: Backends, path: str) -> bytes:
    """The content of such a file, from the shards that it has by its metadata, each of which has to be intact."""
    inode = await store.get(path)
    assert inode is not None
    assert inode.blob is not None
    layout, chunks = inode.blob.placement, {}
    assert isinstance(layout, ErasurePlacement)
    for shard in inode.blob.shards:
        reader = await backends(shard.placement).open(shard.id)
        chunks[shard.index] = await reader.read(0, shard.size)
        reader.close()
        assert hashlib.sha256(chunks[shard.index]).digest() == shard.sha256
    kept = await store.get_content(inode.blob.id)
    assert kept is not None
    assert len(kept) == inode.blob.metadata_bytes
    return b"".join(decode(chunks, layout.data_shards, layout.total_shards))[: inode.blob.size]
