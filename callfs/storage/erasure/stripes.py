"""
Division of content into stripes, and of each stripe into one chunk per data shard.

Chunks are ``chunk_size`` bytes long, except in the last stripe. That stripe holds the remainder, divided equally
and padded with zeros.
"""

import zlib
from collections.abc import Sequence

import msgspec

from callfs.model import CHECKSUM_BYTES, ErasurePlacement


class Stripes(msgspec.Struct, frozen=True):
    """The stripe geometry for content of ``size`` bytes."""

    placement: ErasurePlacement
    size: int

    @property
    def full_length(self) -> int:
        """The number of content bytes in every stripe except the last."""
        return self.placement.data_shards * self.placement.chunk_size

    @property
    def count(self) -> int:
        """The number of stripes, which is 0 for empty content."""
        return -(-self.size // self.full_length)

    @property
    def shard_size(self) -> int:
        """The size of each shard in bytes."""
        full, rest = divmod(self.size, self.full_length)
        return full * self.placement.chunk_size + -(-rest // self.placement.data_shards)

    def length(self, stripe: int) -> int:
        """Return the number of content bytes in a stripe."""
        return max(0, min(self.full_length, self.size - stripe * self.full_length))

    def chunk_offset(self, stripe: int) -> int:
        """Return the offset of a stripe's chunk within each shard."""
        return stripe * self.placement.chunk_size

    def chunk_length(self, stripe: int) -> int:
        """Return the length of each of a stripe's chunks."""
        return -(-self.length(stripe) // self.placement.data_shards)

    def chunks_of(self, stripe: int, start: int, end: int) -> range:
        """
        Return the indexes of the data chunks that overlap a byte range of a stripe.

        :param start: the start of the range, relative to the start of the stripe.
        :param end: the exclusive end of the range.
        """
        length = self.chunk_length(stripe)
        return range(start // length, -(-end // length)) if start < end else range(0)


class StripeSplitter:
    """
    A splitter of content into data chunks that copies the content at most once.

    :param buffers: the content, as buffers of any length.
    """

    def __init__(self, buffers: Sequence[bytes]) -> None:
        self._remaining = [memoryview(buffer) for buffer in reversed(buffers) if buffer]
        self.size = sum(map(len, buffers))

    def next_stripe(self, placement: ErasurePlacement) -> list[bytes]:
        """Return the data chunks of the next stripe, which is partial at the end of the content."""
        content_bytes = min(self.size, placement.data_shards * placement.chunk_size)
        length = -(-content_bytes // placement.data_shards)
        return [self._next_chunk(length) for _ in range(placement.data_shards)]

    def _next_chunk(self, length: int) -> bytes:
        """Return the next ``length`` bytes, padded with zeros beyond the end of the content."""
        parts: list[memoryview | bytes] = []
        missing = length
        while missing and self._remaining:
            buffer = self._remaining.pop()
            if len(buffer) > missing:
                self._remaining.append(buffer[missing:])
                buffer = buffer[:missing]
            parts.append(buffer)
            missing -= len(buffer)
        self.size -= length - missing
        return b"".join([*parts, bytes(missing)])


def checksums(chunks: Sequence[bytes]) -> bytes:
    """Return the concatenated checksums of a stripe's chunks."""
    return b"".join(zlib.crc32(chunk).to_bytes(CHECKSUM_BYTES) for chunk in chunks)


class ChunkChecksums:
    """
    The checksums of all chunks of a file.

    :param packed: the concatenated checksums, ordered by stripe and then by shard index.
    """

    def __init__(self, packed: bytes, total_shards: int) -> None:
        self._packed = packed
        self._total_shards = total_shards

    def of_shard(self, index: int) -> bytes:
        """Return the concatenated checksums of one shard's chunks."""
        return memoryview(self._packed).cast("I")[index :: self._total_shards].tobytes()

    def is_intact(self, chunk: bytes, stripe: int, index: int) -> bool:
        """Return whether a chunk matches its checksum."""
        start = (stripe * self._total_shards + index) * CHECKSUM_BYTES
        return zlib.crc32(chunk).to_bytes(CHECKSUM_BYTES) == self._packed[start : start + CHECKSUM_BYTES]
