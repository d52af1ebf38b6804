"""
Access to inline content, which the metadata store holds for small files.

The content is in a table that only downloads read, which also holds the chunk checksums of erasure-coded files. The
command that changes the inode also writes, replaces or removes it, so it never becomes garbage and has no replica.

With Raft, each node writes inline content four times, every snapshot includes it, and up to 64 MiB of the log is
held in memory.
"""

from callfs.backends.interfaces import BlobDamaged, BlobMissing, ContentReader, IBlobReader
from callfs.encryption.inline import from_stored, to_stored
from callfs.encryption.keys import Keyring
from callfs.errors import KeyUnavailable
from callfs.ids import key_number
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.deferreds import returns_deferred


async def decrypt_inline(keys: Keyring, blob_id: str, stored: bytes | None) -> bytes | None:
    """Like :func:`callfs.encryption.inline.from_stored`, but also find a key that has just been enabled."""
    if stored is not None and (number := key_number(blob_id)):
        await keys.require(number)
    return from_stored(keys, blob_id, stored)


async def encrypt_inline(keys: Keyring, blob_id: str, content: bytes) -> bytes:
    """Like :func:`callfs.encryption.inline.to_stored`, but also find a key that has just been enabled."""
    try:
        return to_stored(keys, blob_id, content)
    except KeyUnavailable:
        await keys.require(key_number(blob_id))
        return to_stored(keys, blob_id, content)


@returns_deferred
async def open_inline_content(metadata: IMetadataStore, keys: Keyring, blob_id: str) -> IBlobReader:
    """
    Open a file's inline content.

    :raises callfs.backends.interfaces.BlobMissing: the store has no content with this ID.
    :raises callfs.backends.interfaces.BlobDamaged: the content fails to decrypt.
    :raises callfs.errors.MetadataUnavailable: the store is unavailable.
    """
    stored = await metadata.get_content(blob_id)
    if (content := await decrypt_inline(keys, blob_id, stored)) is None:
        raise BlobMissing(blob_id) if stored is None else BlobDamaged
    return ContentReader(content)
