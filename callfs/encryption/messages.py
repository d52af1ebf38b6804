"""
Cobblestone-256 messages (C2SP chunked encryption): a header, followed by chunks that each end with a tag.

Every message has a new random salt, and is bound to a *context* that says what it is. ``cryptography`` does all
encryption. It decrypts only from the start of a message, so :class:`RangeDecryptor` repeats its key derivation.
"""

import hmac

from cryptography.cobblestone import Cobblestone256Decryptor, Cobblestone256Encryptor
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA512
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from callfs.encryption.keys import Key
from callfs.model import encrypted_size

HEADER_BYTES = 56
CHUNK_BYTES = 16 * 1024
_TAG_BYTES = 16
_STORED_CHUNK_BYTES = CHUNK_BYTES + _TAG_BYTES
_SALT_BYTES = 24
_INFO = b"c2sp.org/chunked-encryption@v1+AEAD_AES_256_GCM\0"


class MessageDamaged(Exception):
    """A message was altered or truncated, or belongs to another context."""


def context_of(use: str, name: str) -> bytes:
    """Return the context of a message. Each ``use``, such as ``blob``, is one word, and is permanent."""
    return f"callfs {use} {name}".encode()


def plaintext_size(stored_size: int) -> int | None:
    """Return the size of a message's plaintext, or ``None`` if no message has this size."""
    chunks, rest = divmod(stored_size - HEADER_BYTES, _STORED_CHUNK_BYTES)
    return None if chunks < 0 or rest < _TAG_BYTES else chunks * CHUNK_BYTES + rest - _TAG_BYTES


def encryptor(key: Key, context: bytes) -> Cobblestone256Encryptor:
    """Start a message. It consists of the results of ``update`` and of one ``finalize``."""
    return Cobblestone256Encryptor(key.message_key, context)


def encrypt(key: Key, context: bytes, data: bytes) -> bytes:
    """Return a whole message."""
    message = Cobblestone256Encryptor(key.message_key, context)
    return message.update(data) + message.finalize()


def decrypt(key: Key, context: bytes, message: bytes) -> bytes:
    """Return the plaintext of a whole message, or raise :class:`MessageDamaged`."""
    decryptor = Cobblestone256Decryptor(key.message_key, context)
    try:
        return decryptor.update(message) + decryptor.finalize()
    except InvalidTag:
        raise MessageDamaged from None


def stored_range(start: int, end: int, size: int) -> tuple[int, int]:
    """
    Return the start and end in a message of the chunks that hold a range of its plaintext.

    The last chunk with data comes with the final chunk even if that is empty, because it rules out truncation.

    :param size: the size of the whole plaintext.
    """
    first, after = start // CHUNK_BYTES, -(-end // CHUNK_BYTES)
    stop = encrypted_size(size) if after * CHUNK_BYTES >= size else HEADER_BYTES + after * _STORED_CHUNK_BYTES
    return HEADER_BYTES + first * _STORED_CHUNK_BYTES, stop


class RangeDecryptor:
    """
    A decryptor for any chunks of one message. Several threads may use it at once.

    :raises MessageDamaged: the header is damaged.
    """

    def __init__(self, key: Key, context: bytes, header: bytes) -> None:
        derived = HKDFExpand(SHA512(), 76, _INFO + header[:_SALT_BYTES] + context).derive(key.message_key)
        if not hmac.compare_digest(derived[44:], header[_SALT_BYTES:]):
            raise MessageDamaged
        self._decrypt = AESGCM(derived[:32]).decrypt
        self._nonce = int.from_bytes(derived[32:44])

    def decrypt(self, stored: tuple[int, int], data: bytes) -> bytes:
        """
        Return the plaintext of whole chunks.

        :param stored: the result of :func:`stored_range`.
        :param data: the bytes of the message in that range.
        :raises MessageDamaged: a chunk is damaged or missing.
        """
        if len(data) != stored[1] - stored[0]:
            raise MessageDamaged
        view, decrypt, nonce = memoryview(data), self._decrypt, self._nonce
        chunks = enumerate(range(0, len(data), _STORED_CHUNK_BYTES), stored[0] // _STORED_CHUNK_BYTES)
        try:
            return b"".join(
                [
                    decrypt((nonce ^ index).to_bytes(12), view[at : at + _STORED_CHUNK_BYTES], None)
                    for index, at in chunks
                ]
            )
        except InvalidTag:
            raise MessageDamaged from None
