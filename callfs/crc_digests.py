"""
The *CRC digest*, which a blob of a multipart upload can have in place of its SHA-256.

It has the same length: a random nonce, a marker that no SHA-256 can be expected to contain, and the CRC-32 of the
content. Backups and repairs take equal digests for equal content. CRCs collide easily, so each upload of a part and
each completion has a new nonce. All replicas and relocations of that blob share it. A copied file has a SHA-256.

The nonce has 12 bytes, the marker is ``callfs-part-crc1``, and the CRC is big-endian. In an encrypted backup, a
name that derives from such a digest keeps its first 28 bytes, followed by the last 4 of the HMAC. It shows that the
blob comes from a multipart upload, and nothing about the content.

A part gets one if it exceeds 256 KiB and its request declares no SHA-256 in a header, such as
``x-amz-content-sha256``. So does an object whose parts are joined without hashing. The digest names sidecars and
backups, so it is permanent, and the file gets its SHA-256 as an attribute; see :mod:`callfs.metadata.file_digests`.
"""

NONCE_BYTES = 12
CRC_BYTES = 4
_MARKER = b"callfs-part-crc1"


def crc_digest(nonce: bytes, crc: int) -> bytes:
    """Return the digest of content with the given CRC-32."""
    return nonce + _MARKER + crc.to_bytes(CRC_BYTES)


def nonce_of(digest: bytes) -> bytes | None:
    """Return the nonce of a CRC digest, or ``None`` for a SHA-256."""
    return digest[:NONCE_BYTES] if digest[NONCE_BYTES:-CRC_BYTES] == _MARKER else None


def is_crc_digest(digest: bytes) -> bool:
    """Return whether a blob's digest is not a SHA-256."""
    return nonce_of(digest) is not None
