"""
The SHA-256 of a file whose blob has a CRC digest; see :mod:`callfs.crc_digests`.

The write *requests* it, and the scrubber stores it later. The attribute ``:sha256`` has either state:

- ``?`` and the ID of the node that wrote the file, which is empty after a salvage;
- the nonce of the CRC digest and the SHA-256, both in hex. It therefore says nothing about any other content.

:data:`UNHASHED` is derived from the attribute, so it follows the content into the history and through an export.
"""

from callfs.crc_digests import is_crc_digest, nonce_of
from callfs.metadata.records import RecordKind, SetRecord
from callfs.metadata.system_attributes import SHA256, with_attribute
from callfs.model import Inode

UNHASHED = RecordKind("job/unhashed", bytes)
"""The CRC digests of the files whose SHA-256 is requested, by inode ID."""

_REQUESTED = "?"


def known_sha256(file: Inode) -> bytes | None:
    """Return the SHA-256 of a file's content, or ``None`` if it is not known yet. Clients see only this digest."""
    if file.blob is None:
        return None
    if (nonce := nonce_of(file.blob.sha256)) is None:
        return file.blob.sha256
    subject, _, sha256 = _attribute(file).partition(" ")
    return bytes.fromhex(sha256) if subject == nonce.hex() else None


def is_same_content(file: Inode, other: Inode) -> bool:
    """Return whether the digests of two files prove that they have the same content."""
    if file.blob is None or other.blob is None:
        return False
    sha256 = known_sha256(file)
    return file.blob.sha256 == other.blob.sha256 or (sha256 is not None and sha256 == known_sha256(other))


def with_sha256(file: Inode, sha256: bytes) -> Inode:
    """Return a file that has a CRC digest with the SHA-256 of its content."""
    assert file.blob is not None
    nonce = nonce_of(file.blob.sha256)
    assert nonce is not None
    return with_attribute(file, SHA256, f"{nonce.hex()} {sha256.hex()}")


def sha256_request(instance_id: str) -> dict[str, str]:
    """Return the header with which a write on a node requests the SHA-256."""
    return {SHA256: _REQUESTED + instance_id}


def with_sha256_requested(file: Inode) -> Inode:
    """Return a recovered file with a request for its SHA-256, unless that is known."""
    return file if known_sha256(file) is not None else with_attribute(file, SHA256, _REQUESTED)


def requesting_node(file: Inode) -> str:
    """Return the node that has requested the SHA-256 of a file that still lacks it."""
    return _attribute(file).removeprefix(_REQUESTED)


def unhashed_record(file: Inode) -> SetRecord | None:
    """Return the effect that adds a file to :data:`UNHASHED`, or ``None`` if it does not belong there."""
    if not _attribute(file).startswith(_REQUESTED) or file.blob is None or not is_crc_digest(file.blob.sha256):
        return None
    return UNHASHED.create(file.id, file.blob.sha256)


def _attribute(file: Inode) -> str:
    return file.headers.get(SHA256, "") if file.headers else ""
