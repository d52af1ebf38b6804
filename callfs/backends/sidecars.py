"""
Sidecars, which hold the checksums of the chunks of a blob, so that any range of it can be verified.

A sidecar consists of a magic number, the blob's size and SHA-256, one CRC-32 per chunk, and a CRC-32 of all of
that. It is used only if its size and SHA-256 match the metadata. It can be rebuilt from an intact blob, so it is
never synced, and a failure to write it is not an error. A blob of a single chunk has no sidecar.
"""

import hashlib
import struct
from collections.abc import Callable

import anycrc
import msgspec

from callfs.backends.shared_digest import Sha256

CHUNK_BYTES = 256 * 1024

_MAGIC = b"CFSSUM01"
_HEADER = struct.Struct(">8sQ32s")
_CRC_BYTES = 4

_CRC32 = anycrc.Model("CRC32")

crc32: Callable[[bytes | memoryview, int], int] = _CRC32.calc
"""
Return the CRC of data, given the CRC of the preceding data, or 0 at the start.

anycrc is about four times as fast as zlib. It holds the GIL, so pass one chunk at a time.
"""


class Checksums(msgspec.Struct, frozen=True):
    """
    The checksums of the chunks of a blob.

    :param size: the size of the blob. Only the last chunk may be shorter than ``chunk_bytes``.
    :param packed: one big-endian CRC-32 per chunk.
    """

    size: int
    packed: bytes
    chunk_bytes: int = CHUNK_BYTES

    def covering(self, start: int, end: int) -> tuple[int, int]:
        """Return the start and end of the chunks that overlap a range."""
        return start - start % self.chunk_bytes, min(end + -end % self.chunk_bytes, self.size)

    def intact_bytes(self, start: int, data: bytes | memoryview) -> int:
        """
        Return the length of the prefix of ``data`` that consists of complete, intact chunks.

        :param start: the offset of ``data`` in the blob, at the start of a chunk.
        """
        view, count = memoryview(data), 0
        while length := min(self.chunk_bytes, self.size - start - count):
            chunk, at = view[count : count + length], (start + count) // self.chunk_bytes * _CRC_BYTES
            if len(chunk) < length or _packed_crc(chunk) != self.packed[at : at + _CRC_BYTES]:
                break
            count += length
        return count

    def crc(self) -> int:
        """Return the CRC-32 of the whole blob."""
        crc, remaining = 0, self.size
        for (chunk_crc,) in struct.iter_unpack(">I", self.packed):
            crc = _CRC32.combine(crc, chunk_crc, min(self.chunk_bytes, remaining))
            remaining -= self.chunk_bytes
        return crc

    def sidecar(self, sha256: bytes) -> bytes | None:
        """Return the sidecar of the blob, which has the given digest, or ``None`` if it needs none."""
        if self.size <= CHUNK_BYTES:
            return None
        body = _HEADER.pack(_MAGIC, self.size, sha256) + self.packed
        return body + _packed_crc(body)


class ChunkHasher:
    """A hasher that computes the checksums of chunks. Its digest is their concatenation."""

    def __init__(self) -> None:
        self.size = 0
        self._complete = bytearray()
        self._crc = 0

    def update(self, data: bytes | memoryview, /) -> None:
        """Add the next part of the content."""
        rest = memoryview(data)
        while rest:
            part = rest[: CHUNK_BYTES - self.size % CHUNK_BYTES]
            self._crc = crc32(part, self._crc)
            self.size += len(part)
            rest = rest[len(part) :]
            if self.size % CHUNK_BYTES == 0:
                self._complete += self._crc.to_bytes(_CRC_BYTES)
                self._crc = 0

    def extend(self, known: Checksums) -> None:
        """Add content whose checksums are known. Both it and the content so far must consist of whole chunks."""
        assert not self.size % CHUNK_BYTES
        assert not known.size % CHUNK_BYTES
        self._complete += known.packed
        self.size += known.size

    def digest(self) -> bytes:
        """Return the checksums of the content so far."""
        return bytes(self._complete) + (self._crc.to_bytes(_CRC_BYTES) if self.size % CHUNK_BYTES else b"")

    def copy(self) -> ChunkHasher:
        """Return an independent hasher with the same state."""
        other = ChunkHasher()
        other.size, other._complete, other._crc = self.size, self._complete.copy(), self._crc
        return other

    def checkpoint(self) -> Callable[[], None]:
        """Return a function that restores the present state. Unlike :meth:`copy`, this takes constant time."""
        size, length, crc = self.size, len(self._complete), self._crc

        def restore() -> None:
            self.size, self._crc = size, crc
            del self._complete[length:]

        return restore

    def sidecar(self, sha256: bytes) -> bytes | None:
        """Return the sidecar of the content, which has the given digest, or ``None`` if it needs none."""
        return Checksums(self.size, self.digest()).sidecar(sha256)


class BlobHasher:
    """A hasher that computes both the digest of a blob, by default its SHA-256, and its sidecar."""

    def __init__(self, sha256: Sha256 | None = None) -> None:
        self._sha256 = sha256 or hashlib.sha256()
        self.chunks = ChunkHasher()

    @property
    def size(self) -> int:
        """The number of bytes hashed."""
        return self.chunks.size

    def update(self, data: bytes | memoryview, /) -> None:
        """Add the next part of the content."""
        self._sha256.update(data)
        self.chunks.update(data)

    def digest(self) -> bytes:
        """Return the SHA-256 of the content so far."""
        return self._sha256.digest()

    def copy(self) -> BlobHasher:
        """Return an independent hasher with the same state."""
        other = BlobHasher()
        other._sha256, other.chunks = self._sha256.copy(), self.chunks.copy()
        return other

    def checkpoint(self) -> Callable[[], None]:
        """See :meth:`ChunkHasher.checkpoint`."""
        sha256, restore_chunks = self._sha256.copy(), self.chunks.checkpoint()

        def restore() -> None:
            self._sha256 = sha256
            restore_chunks()

        return restore

    def sidecar(self) -> bytes | None:
        """Return the sidecar of the content so far, or ``None`` if it needs none."""
        return self.chunks.sidecar(self.digest()) if self.size > CHUNK_BYTES else None


def is_complete_sidecar(sidecar: bytes) -> bool:
    """Return whether a sidecar matches its own checksum, whichever content it describes."""
    return len(sidecar) > _HEADER.size and _packed_crc(memoryview(sidecar)[:-_CRC_BYTES]) == sidecar[-_CRC_BYTES:]


def parse_sidecar(sidecar: bytes | None, size: int, sha256: bytes) -> Checksums | None:
    """Return the checksums in a sidecar, or ``None`` if it is missing, damaged or describes other content."""
    if sidecar is None or len(sidecar) != _HEADER.size + (-(-size // CHUNK_BYTES) + 1) * _CRC_BYTES:
        return None
    body = memoryview(sidecar)[:-_CRC_BYTES]
    if not is_complete_sidecar(sidecar) or _HEADER.unpack_from(body) != (_MAGIC, size, sha256):
        return None
    return Checksums(size, sidecar[_HEADER.size : -_CRC_BYTES])


def _packed_crc(data: bytes | memoryview) -> bytes:
    return crc32(data, 0).to_bytes(_CRC_BYTES)
