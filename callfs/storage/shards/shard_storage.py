"""Access to shards on this node and on its peers."""

from collections.abc import Sequence

from twisted.internet.defer import Deferred

from callfs.backends.interfaces import IBlobReader, IRangeBackend, ISeekingBackend, IStagedBlob
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.errors import PeerUnavailable
from callfs.ids import new_shard_ids, with_key_number
from callfs.model import BlobPlacement, BlobRef, ByteRange, Shard
from callfs.runtime.deferreds import release_if_cancelled, returns_deferred, with_timeout
from callfs.storage.context import StorageContext
from callfs.storage.discard import discard


class BackendShardStorage:
    """The :class:`callfs.storage.erasure.interfaces.ShardStorage` that uses this node's backends and its peers."""

    def __init__(self, context: StorageContext) -> None:
        self._context = context

    async def new_ids(self, placements: Sequence[BlobPlacement]) -> list[str]:
        encryption = await self._context.encryption()
        ids = new_shard_ids(self._context.now(), self._context.token_bytes, len(placements))
        return list(map(with_key_number, ids, map(encryption.key_for, placements), strict=True))

    def stage(self, shard_id: str, placement: BlobPlacement, declared_size: int | None) -> Deferred[IStagedBlob]:
        staging = release_if_cancelled(self._stage(shard_id, placement, declared_size), lambda late: late.abort())
        return self._with_timeout(staging)

    def open(self, shard: Shard, offset: int) -> Deferred[IBlobReader]:
        return self._with_timeout(release_if_cancelled(self._open(shard, offset), lambda late: late.close()))

    @returns_deferred
    async def delete(self, shard: Shard) -> None:
        await discard(self._context, BlobRef(shard.id, shard.size, shard.sha256, shard.placement))

    @returns_deferred
    async def _stage(self, shard_id: str, placement: BlobPlacement, declared_size: int | None) -> IStagedBlob:
        return await (await self._context.backend_at(placement)).stage(shard_id, declared_size)

    @returns_deferred
    async def _open(self, shard: Shard, offset: int) -> IBlobReader:
        blobs = await self._context.backend_at(shard.placement)
        if offset and IRangeBackend.providedBy(blobs):
            return await IRangeBackend(blobs).open_range(shard.id, ByteRange(offset, offset + CHUNK_BYTES))
        seeking = ISeekingBackend(blobs, None) if offset else None
        return await (blobs.open(shard.id) if seeking is None else seeking.open_at(shard.id, shard.size, offset))

    def _with_timeout[T](self, deferred: Deferred[T]) -> Deferred[T]:
        context = self._context
        return with_timeout(
            deferred,
            context.settings.file_op_timeout_seconds,
            context.clock,
            lambda: PeerUnavailable("the storage for a shard is not responding"),
        )
