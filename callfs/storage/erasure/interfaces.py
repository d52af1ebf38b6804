"""The services that erasure coding needs from the file system layer, and the result that it returns."""

from collections.abc import Sequence
from typing import Protocol

from twisted.internet.defer import Deferred

from callfs.backends.interfaces import CommittedBlob, IBlobReader, IStagedBlob
from callfs.model import BlobPlacement, Shard


class ShardStorage(Protocol):
    """Storage for shards, on this node and on its peers."""

    async def new_ids(self, placements: Sequence[BlobPlacement]) -> list[str]:
        """Return new IDs for the shards of one upload, one for each placement."""

    def stage(self, shard_id: str, placement: BlobPlacement, declared_size: int | None) -> Deferred[IStagedBlob]:
        """
        Stage a shard.

        :raises callfs.errors.InsufficientStorage: the location has too little free space.
        :raises callfs.errors.PeerUnavailable: the location is unreachable.
        """

    def open(self, shard: Shard, offset: int) -> Deferred[IBlobReader]:
        """
        Open a shard.

        :param offset: the position of the first read.
        :raises callfs.backends.interfaces.BlobMissing: the shard's backend does not have it.
        :raises callfs.errors.PeerUnavailable: the shard's backend is temporarily unavailable.
        """

    def delete(self, shard: Shard) -> Deferred[None]:
        """Delete a committed shard that will never be published. This never fails."""


class CodedBlob(CommittedBlob, frozen=True):
    """
    The result of committing erasure-coded content.

    :param shards: the durable shards, ordered by index.
    :param checksums: the checksums of all chunks, in stripe order.
    """

    shards: tuple[Shard, ...]
    checksums: bytes
