"""Places for shards in memory: nodes that can be full, slow or away, and shards that can be damaged."""

import itertools
from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.task import Clock
from zope.interface import implementer

from callfs.backends.interfaces import CommittedBlob, IBlobReader, IStagedBlob
from callfs.errors import InsufficientStorage, PeerUnavailable
from callfs.model import BlobPlacement, ErasurePlacement, LocalPlacement, Shard
from callfs.runtime.deferreds import returns_deferred
from callfs.storage.erasure.interfaces import CodedBlob
from callfs.storage.erasure.reader import CodedContent, CodedReader, ShardAccess
from callfs.storage.shards.staged_shards import StagedShards
from callfs.storage.shards.upload import CodedUpload, EnsureMinShards
from tests.support.memory_backend import MemoryBackend


class JobsAtOnce:
    """Runs each job when it is asked for."""

    def run(self, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Deferred[Any]:
        """See :class:`callfs.runtime.threads.JobRunner`."""
        return maybeDeferred(function, *args, **kwargs)


class MemoryShards:
    """
    Keeps shards in memory.

    :ivar away: nodes that don't answer.
    :ivar full: nodes that take nothing.
    :ivar broken: nodes that take bytes and can't keep them.
    :ivar slow: nodes whose reads wait until :meth:`answer`.
    :ivar bad_sectors: the offset that can't be read in a shard, by its index.
    :ivar reads: which shards were read, by their indexes.
    """

    def __init__(self, *nodes: str) -> None:
        self.nodes = nodes
        self.away: set[str] = set()
        self.full: set[str] = set()
        self.broken: set[str] = set()
        self.slow: set[str] = set()
        self.bad_sectors: dict[int, int] = {}
        self.reads: list[int] = []
        self.disks = {node: MemoryBackend(now=lambda: 0) for node in nodes}
        self.clock = Clock()
        self._ids = itertools.count()
        self._waiting: list[Deferred[None]] = []

    @property
    def places(self) -> list[BlobPlacement]:
        """All nodes, the first one first."""
        return [LocalPlacement(node) for node in self.nodes]

    async def new_ids(self, placements) -> list[str]:
        count = len(placements)
        return [f"shard-{next(self._ids)}" for _ in range(count)]

    @returns_deferred
    async def stage(self, shard_id: str, placement: BlobPlacement, declared_size: int | None) -> IStagedBlob:
        node = self.reached(placement)
        if node in self.full:
            raise InsufficientStorage("full")
        return _Staged(self, node, await self.disks[node].stage(shard_id, declared_size))

    @returns_deferred
    async def open(self, shard: Shard, offset: int) -> IBlobReader:
        node = self.reached(shard.placement)
        return _Reader(self, node, shard.index, await self.disks[node].open(shard.id))

    @returns_deferred
    async def delete(self, shard: Shard) -> None:
        assert isinstance(shard.placement, LocalPlacement)
        await self.disks[shard.placement.instance_id].delete(shard.id)

    def reached(self, placement: BlobPlacement) -> str:
        """The node of a place, if it answers."""
        assert isinstance(placement, LocalPlacement)
        if placement.instance_id in self.away:
            raise PeerUnavailable("away")
        return placement.instance_id

    async def patience(self, node: str) -> None:
        """Wait as long as the node is slow."""
        if node in self.slow:
            waiting: Deferred[None] = Deferred()
            self._waiting.append(waiting)
            await waiting

    def answer(self) -> None:
        """Let all reads go on that wait."""
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            if not each.called:
                each.callback(None)

    async def bytes_of(self, shard: Shard) -> bytes:
        """A shard's bytes."""
        assert isinstance(shard.placement, LocalPlacement)
        reader = await self.disks[shard.placement.instance_id].open(shard.id)
        return await reader.read(0, reader.size)

    async def damage(self, shard: Shard, position: int) -> None:
        """Flip a bit of a shard."""
        data = bytearray(await self.bytes_of(shard))
        data[position] ^= 1
        assert isinstance(shard.placement, LocalPlacement)
        disk = self.disks[shard.placement.instance_id]
        await disk.delete(shard.id)
        await disk.store(shard.id, bytes(data))

    async def count(self) -> int:
        """How many shards there are."""
        return sum([len(await disk.list_blobs()) for disk in self.disks.values()])

    async def upload(self, placement: ErasurePlacement, make_whole: EnsureMinShards | None = None) -> CodedUpload:
        """Begin an upload."""
        staged = StagedShards(self, placement.data_shards)
        await staged.stage(range(placement.total_shards), self.places)
        return CodedUpload(placement, staged, JobsAtOnce(), (), make_whole or _as_it_is)

    async def stored(self, placement: ErasurePlacement, content: bytes, piece: int = 1 << 20) -> CodedContent:
        """Store content in shards."""
        upload = await self.upload(placement)
        for start in range(0, len(content), piece):
            await upload.write(content[start : start + piece])
        coded = await upload.commit()
        assert isinstance(coded, CodedBlob)
        return content_of(placement, coded)

    def access(self, **options: Any) -> ShardAccess:
        """How these shards are read."""
        return ShardAccess(**{"storage": self, "jobs": JobsAtOnce(), "clock": self.clock, **options})

    def reader(self, content: CodedContent, **options: Any) -> CodedReader:
        """Open content in shards."""
        return CodedReader(self.access(**options), content, may_reopen=lambda: True)


def content_of(placement: ErasurePlacement, coded: CodedBlob) -> CodedContent:
    """What was committed, for reading."""
    return CodedContent(placement=placement, size=coded.size, shards=coded.shards, checksums=coded.checksums)


def lacking(content: CodedContent, indexes: Sequence[int]) -> CodedContent:
    """The same content without some of its shards."""
    return CodedContent(
        placement=content.placement,
        size=content.size,
        shards=[shard for shard in content.shards if shard.index not in indexes],
        checksums=content.checksums,
    )


@returns_deferred
async def _as_it_is(coded: CodedBlob) -> CodedBlob:
    return coded


@implementer(IStagedBlob)
class _Staged:
    def __init__(self, shards: MemoryShards, node: str, staged: IStagedBlob) -> None:
        self._shards = shards
        self._node = node
        self._staged = staged

    @returns_deferred
    async def write(self, data: bytes) -> None:
        self._check()
        await self._staged.write(data)

    @returns_deferred
    async def commit(self) -> CommittedBlob:
        self._check()
        if self._node in self._shards.broken:
            raise PeerUnavailable("no disk")
        return await self._staged.commit()

    @returns_deferred
    async def abort(self) -> None:
        await self._staged.abort()

    def _check(self) -> None:
        if self._node in self._shards.away:
            raise PeerUnavailable("away")
        if self._node in self._shards.full:
            raise InsufficientStorage("full")


@implementer(IBlobReader)
class _Reader:
    def __init__(self, shards: MemoryShards, node: str, index: int, reader: IBlobReader) -> None:
        self.size = reader.size
        self._shards = shards
        self._node = node
        self._index = index
        self._reader = reader

    @returns_deferred
    async def read(self, offset: int, length: int) -> bytes:
        self._shards.reads.append(self._index)
        await self._shards.patience(self._node)
        if self._node in self._shards.away:
            raise PeerUnavailable("away")
        if offset <= self._shards.bad_sectors.get(self._index, -1) < offset + length:
            raise PeerUnavailable("a bad sector")
        return await self._reader.read(offset, length)

    def fileno(self) -> int | None:
        return None

    def close(self) -> None:
        self._reader.close()
