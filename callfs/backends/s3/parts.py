"""Part sizes within S3's limits (at most 10,000 parts of at least 5 MiB each), and the buffer for a part."""

from dataclasses import dataclass

from callfs.backends.s3.request import Chunks

MIB = 1 << 20
GIB = 1 << 30
MIN_PART_BYTES = 8 * MIB
MAX_PARTS = 10_000
MEMORY_BYTES = 4 * MIN_PART_BYTES
"""The memory budget of an upload, as long as two parts fit into it."""
MAX_LARGE_BUDGETS_BYTES = 2 * GIB
"""The limit on the sum of a process's :func:`large_budget_bytes`. Declaring a size costs a client nothing."""


_UNKNOWN_PART_BYTES = 32 * MIB
_EQUAL_PARTS = 6000
_GROW_EVERY_PARTS = 500
_MAX_PART_BYTES = 4 * GIB


@dataclass(frozen=True)
class CopyLimits:
    """
    Size limits for server-side copy requests.

    :param max_bytes: the largest object that CopyObject accepts. Larger objects are copied in parts.
    :param part_bytes: the size of those parts, as long as 10,000 of them are enough.
    """

    max_bytes: int = 5 * GIB
    part_bytes: int = 512 * MIB


def part_bytes(number: int, before_bytes: int, declared_size: int | None) -> int:
    """
    Return the size of a part.

    All parts have the same size, as Cloudflare R2 requires. It is the smallest size that fits the declared size, or
    32 MiB if none was declared. Parts grow only for undeclared content larger than 6,000 such parts (187 GiB),
    which allows up to 5 TiB.

    :param number: the part number, starting at 1.
    :param before_bytes: the total size of the preceding parts.
    """
    size = _UNKNOWN_PART_BYTES
    if declared_size is not None:
        size = max(MIN_PART_BYTES, _in_whole_mib(declared_size, MAX_PARTS))
        if before_bytes < declared_size:
            return size
    grown = max(0, number - 1 - _EQUAL_PARTS + _GROW_EVERY_PARTS) // _GROW_EVERY_PARTS
    return max(size, min(size << grown, _MAX_PART_BYTES))


def memory_bytes(next_part_bytes: int) -> int:
    """Return the memory budget of an upload: four parts, or two if the parts are large."""
    return max(MEMORY_BYTES, 2 * next_part_bytes)


def large_budget_bytes(declared_size: int | None) -> int:
    """Return the memory budget of an upload whose declared size needs large parts, and 0 for any other."""
    size = part_bytes(1, 0, declared_size)
    return memory_bytes(size) if size > _UNKNOWN_PART_BYTES else 0


def copy_ranges(size: int, limits: CopyLimits) -> list[tuple[int, int]]:
    """Return the parts of a copy as half-open ``(start, end)`` byte ranges."""
    step = max(limits.part_bytes, _in_whole_mib(size, MAX_PARTS))
    return [(start, min(start + step, size)) for start in range(0, size, step)]


def even_ranges(size: int, max_bytes: int) -> list[tuple[int, int]]:
    """Split an object into ranges of at most ``max_bytes``. They are equal, so none is too short for a part."""
    count = -(-size // max_bytes)
    return [(size * index // count, size * (index + 1) // count) for index in range(count)]


def _in_whole_mib(size: int, parts: int) -> int:
    """Return ``size`` divided by ``parts``, rounded up to a whole MiB."""
    return -(-size // (parts * MIB)) * MIB


_SMALL_BYTES = 16 * 1024
_MERGED_CHUNK_BYTES = 64 * 1024


class PartBuffer:
    """
    Buffers written content until it forms a part. Tiny chunks are merged, because each has a memory overhead.

    :ivar size: the number of buffered bytes.
    """

    def __init__(self) -> None:
        self.size = 0
        self._chunks: list[bytes | memoryview] = []
        self._tail = bytearray()

    def add(self, data: bytes | memoryview) -> None:
        """Add content."""
        self.size += len(data)
        if len(data) < _SMALL_BYTES:
            self._tail += data
            if len(self._tail) >= _MERGED_CHUNK_BYTES:
                self._flush_tail()
        else:
            self._flush_tail()
            self._chunks.append(data)

    def take(self) -> Chunks:
        """Empty the buffer, and return its content."""
        self._flush_tail()
        chunks, self._chunks, self.size = tuple(self._chunks), [], 0
        return chunks

    def _flush_tail(self) -> None:
        if self._tail:
            self._chunks.append(bytes(self._tail))
            self._tail = bytearray()
