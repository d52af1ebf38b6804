"""Reading of a single shard, verified against the checksums of its file's stripes."""

from functools import partial

from callfs.backends.interfaces import BlobDamaged, BlobMissing, IBlobReader
from callfs.backends.sidecars import Checksums
from callfs.errors import PeerUnavailable
from callfs.model import BlobRef, ErasurePlacement, Inode, Shard
from callfs.storage.content.one_copy import report_corrupt
from callfs.storage.content.read import require_blob
from callfs.storage.content.verified import CopyReader
from callfs.storage.context import StorageContext
from callfs.storage.erasure.stripes import ChunkChecksums
from callfs.storage.marks import report_damaged
from callfs.storage.shards.shard_storage import BackendShardStorage


async def open_shard(context: StorageContext, inode: Inode, shard: Shard) -> IBlobReader:
    """
    Open one shard of a file.

    :raises callfs.errors.PeerUnavailable: the shard is temporarily unreadable, missing or damaged.
    """
    blob, stored = require_blob(inode), BlobRef(shard.id, shard.size, shard.sha256, shard.placement)
    assert isinstance(blob.placement, ErasurePlacement)
    packed = await context.metadata.get_content(blob.id) if blob.size else b""
    if packed is None:
        raise PeerUnavailable(f"{inode.path} was replaced while its shard was being opened")
    try:
        reader = await BackendShardStorage(context).open(shard, 0)
    except BlobMissing, BlobDamaged:
        report_damaged(context, [shard.id])
        raise PeerUnavailable("the shard is missing until it is repaired; use another shard") from None
    if reader.size != shard.size:
        reader.close()
        report_damaged(context, [shard.id])
        raise PeerUnavailable("the shard is damaged until it is repaired; use another shard")
    own = ChunkChecksums(packed, blob.placement.total_shards).of_shard(shard.index)
    checksums = Checksums(shard.size, own, blob.placement.chunk_size)
    return CopyReader(reader, checksums, on_damaged=partial(report_corrupt, context, inode.path, stored))
