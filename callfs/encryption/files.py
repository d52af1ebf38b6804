"""
Reads and writes files that are one message each, in constant memory. This module blocks.

The name of a blob's file, without any suffix, determines its key and its context. It is a blob ID or, in a backup,
the result of :func:`digest_name` or a SHA-256 in hex.
"""

import errno
import hmac
import io
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, BinaryIO, cast

from callfs.crc_digests import CRC_BYTES, is_crc_digest
from callfs.encryption.keys import Key, Keyring
from callfs.encryption.messages import (
    CHUNK_BYTES,
    HEADER_BYTES,
    MessageDamaged,
    RangeDecryptor,
    context_of,
    encryptor,
    plaintext_size,
    stored_range,
)
from callfs.ids import content_range, key_number, slot_of, with_key_number

ReadAt = Callable[[int, int], bytes]
"""A function that takes an offset and a length, and returns that part of a file. It raises ``OSError``."""

_READ_FLAGS = os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
_DIGEST_NAME_LENGTH = 65
_BLOB_ID_LENGTH = 26


class FileDamaged(OSError):
    """A file fails to decrypt with its confirmed key."""

    def __init__(self) -> None:
        super().__init__(errno.EBADMSG, "damaged")


def digest_name(key: Key, sha256: bytes) -> str:
    """Return a name for content that does not reveal its digest: the key's number and an HMAC."""
    name = hmac.digest(key.naming_key, sha256, "sha256")
    if is_crc_digest(sha256):  # a blob is verified by its name alone, and the nonce says nothing about the content
        name = sha256[:-CRC_BYTES] + name[-CRC_BYTES:]
    return with_key_number("0" + name.hex(), key.number)


def key_of(name: str) -> int:
    """Return the number of the key that encrypts the blob with a name, or 0 if it is plaintext."""
    return key_number(name[:_BLOB_ID_LENGTH] if len(name) == _DIGEST_NAME_LENGTH else name)


def name_in(path: os.PathLike[str] | str) -> str:
    """Return the name of the blob in a file."""
    return os.fspath(path).rpartition("/")[2].partition(".")[0]


@contextmanager
def open_blob_file(path: os.PathLike[str] | str, keys: Keyring) -> Iterator[ReadAt]:
    """
    Open the plaintext of a blob's file, whether or not it is encrypted.

    :raises OSError: the file is unreadable. This includes :class:`FileDamaged`.
    :raises callfs.errors.KeyUnavailable: the blob's key is not confirmed.
    """
    key = keys.key(number) if (number := key_of(name := name_in(path))) else None
    descriptor = os.open(path, _READ_FLAGS)
    try:
        if slot_of(name):
            start, size = content_range(name, os.fstat(descriptor).st_size)
            yield lambda offset, length: os.pread(descriptor, max(0, min(length, size - offset)), start + offset)
        else:
            yield read_at(descriptor, key, context_of("blob", name))
    finally:
        os.close(descriptor)


def blob_writer(file: BinaryIO, name: str, keys: Keyring) -> BinaryIO:
    """Return a stream that stores plaintext in a new file as the blob with a name. See :func:`writer`."""
    return writer(file, keys.key(number) if (number := key_of(name)) else None, context_of("blob", name))


def read_at(descriptor: int, key: Key | None, context: bytes) -> ReadAt:
    """
    Return a function that reads the plaintext of an open file. Several threads may call it.

    :param key: ``None`` if the file is not encrypted.
    :raises FileDamaged: the size or the header of the message is wrong. Reads find other damage.
    """
    if key is None:
        return lambda offset, length: os.pread(descriptor, length, offset)
    if (size := plaintext_size(os.fstat(descriptor).st_size)) is None:
        raise FileDamaged
    with _reporting_damage():
        decryptor = RangeDecryptor(key, context, os.pread(descriptor, HEADER_BYTES, 0))

    def chunks(start: int, end: int) -> bytes:
        stored = stored_range(start, end, size)
        with _reporting_damage():
            return decryptor.decrypt(stored, os.pread(descriptor, stored[1] - stored[0], stored[0]))

    def read(offset: int, length: int) -> bytes:
        if (end := min(offset + length, size)) <= offset:
            return b""
        return chunks(offset, end)[offset % CHUNK_BYTES :][: end - offset]

    if not size:
        chunks(0, 0)  # no read would authenticate the final chunk
    return read


def reader(file: BinaryIO, key: Key | None, context: bytes) -> BinaryIO:
    """Return a stream of the plaintext of a file, and take ownership of the file. See :func:`read_at`."""
    if key is None:
        return file
    try:
        return io.BufferedReader(_Reader(file, read_at(file.fileno(), key, context)), 16 * CHUNK_BYTES)
    except BaseException:
        file.close()
        raise


def writer(file: BinaryIO, key: Key | None, context: bytes) -> BinaryIO:
    """Return a stream that writes a message with a new salt. Closing it ends the message and closes the file."""
    return file if key is None else cast(BinaryIO, _Writer(file, key, context))


@contextmanager
def _reporting_damage() -> Iterator[None]:
    try:
        yield
    except MessageDamaged:
        raise FileDamaged from None


class _Reader(io.RawIOBase):
    def __init__(self, file: BinaryIO, read: ReadAt) -> None:
        self._file = file
        self._read = read
        self._offset = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self._read(self._offset, len(buffer))
        buffer[: len(data)] = data
        self._offset += len(data)
        return len(data)

    def fileno(self) -> int:
        return self._file.fileno()

    def close(self) -> None:
        self._file.close()
        super().close()


class _Writer(io.BufferedIOBase):
    def __init__(self, file: BinaryIO, key: Key, context: bytes) -> None:
        self.name = file.name
        self._file = file
        self._message = encryptor(key, context)

    def write(self, data: Any) -> int:
        self._file.write(self._message.update(data))
        return len(data)

    def fileno(self) -> int:
        return self._file.fileno()

    def close(self) -> None:
        if not self._file.closed:
            with self._file:
                self._file.write(self._message.finalize())
        super().close()
