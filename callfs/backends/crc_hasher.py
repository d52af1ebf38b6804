"""Computes the digests of :mod:`callfs.crc_digests`, and selects the hasher that verifies a blob."""

import copy
import hashlib
from typing import Self

from callfs.backends.shared_digest import Sha256
from callfs.backends.sidecars import CHUNK_BYTES, crc32
from callfs.crc_digests import crc_digest, nonce_of

NONCE_HEADER = "X-CallFS-CRC-Nonce"
"""Asks a peer to store a blob with a CRC digest. The value is the nonce in hex."""


class CrcHasher:
    """
    A hasher for a CRC digest, which is also a :data:`callfs.backends.shared_digest.SharedDigest`.

    Content of a single chunk still gets its SHA-256, so code for small blobs never meets a CRC digest.
    """

    def __init__(self, nonce: bytes) -> None:
        self.nonce = nonce
        self._crc = 0
        self._only_chunk: bytearray | None = bytearray()

    def update(self, data: bytes | memoryview, /) -> None:
        """Add the next part of the content."""
        self._crc = crc32(data, self._crc)
        if self._only_chunk is not None and len(self._only_chunk) + len(data) <= CHUNK_BYTES:
            self._only_chunk += data
        else:
            self._only_chunk = None

    def digest(self) -> bytes:
        """Return the digest of the content so far."""
        if self._only_chunk is not None:
            return hashlib.sha256(self._only_chunk).digest()
        return crc_digest(self.nonce, self._crc)

    __call__ = digest

    def copy(self) -> Self:
        """Return an independent hasher with the same state."""
        return copy.deepcopy(self)


def new_hasher(nonce: bytes | None) -> Sha256:
    """Return a hasher for a CRC digest, or for a SHA-256 if there is no nonce."""
    return hashlib.sha256() if nonce is None else CrcHasher(nonce)


def hasher_for(digest: bytes) -> Sha256:
    """Return a hasher that reproduces a blob's digest from intact content."""
    return new_hasher(nonce_of(digest))
