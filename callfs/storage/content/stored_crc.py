"""
The CRC that verifies reads of a file of a single chunk, as a sidecar does for a larger file.

It is the content attribute ``:crc``, and covers the content followed by its SHA-256. An attribute that was made for
other content therefore matches nothing. Only the SHA-256 proves damage, so it decides if the CRC does not match.

Files above 4 KiB and up to 256 KiB have it. Its value is the CRC-32 as 8 hex digits.
"""

from callfs.backends.sidecars import CHUNK_BYTES, crc32
from callfs.metadata.system_attributes import CRC
from callfs.model import BlobRef, Inode

_MAX_HASHED_BYTES = 4096
"""Up to this size, a CRC saves a read only microseconds, and its attribute would cost every write and listing."""


def needs_crc(size: int) -> bool:
    """Return whether content of this size is stored with a CRC."""
    return _MAX_HASHED_BYTES < size <= CHUNK_BYTES


def encode_crc(content_crc: int, blob: BlobRef) -> str:
    """Return the attribute for a blob whose content has the given CRC-32."""
    return f"{crc32(blob.sha256, content_crc):08x}"


def crc_of(file: Inode) -> str | None:
    """Return the attribute of a file, if it has one."""
    return file.headers.get(CRC) if file.headers else None


def matches_crc(content: bytes, blob: BlobRef, crc: str | None) -> bool:
    """Return whether an attribute confirms that ``content`` is that of a blob."""
    return crc is not None and len(content) == blob.size and encode_crc(crc32(content, 0), blob) == crc
