"""The stored form of inline content, which is that of a blob with the same ID."""

from callfs.encryption.keys import Keyring
from callfs.encryption.messages import MessageDamaged, context_of, decrypt, encrypt
from callfs.ids import key_number


def to_stored(keys: Keyring, blob_id: str, content: bytes) -> bytes:
    """Return the bytes to store under a blob ID, or raise :class:`callfs.errors.KeyUnavailable`."""
    number = key_number(blob_id)
    return encrypt(keys.key(number), context_of("blob", blob_id), content) if number else content


def from_stored(keys: Keyring, blob_id: str, stored: bytes | None) -> bytes | None:
    """
    Return the content of the bytes stored under a blob ID, or ``None`` if they are missing or fail to decrypt.

    :raises callfs.errors.KeyUnavailable: the blob's key is not confirmed.
    """
    if stored is None or not (number := key_number(blob_id)):
        return stored
    try:
        return decrypt(keys.key(number), context_of("blob", blob_id), stored)
    except MessageDamaged:
        return None
