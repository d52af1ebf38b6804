"""
The wrapper that encrypts the resumable uploads whose IDs have a key number.

The data is a series of *records*. Each holds one message, which is bound to the upload's ID and to its offset. A
single message for the whole upload would reuse nonces after a rollback or a crash. A record starts with the length
of its plaintext, and ends with that length and its end offset, so the last record alone gives the upload's size.
The lengths have 4 bytes and the offset 8, all big-endian. A record has up to 1 MiB of plaintext.

The messages have the contexts ``callfs upload <id> <offset>`` for the record at that decimal offset,
``callfs upload-note <id>`` for the note, which the log has in base64, and ``callfs upload-result <id>``.
"""

import struct
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from twisted.internet.defer import Deferred, DeferredLock, succeed
from zope.interface import implementer

from callfs.backends.interfaces import CommittedBlob, Hasher, IPartialUpload, IPartialUploadStore, WriteNext
from callfs.encryption.keys import Key, Keyring
from callfs.encryption.messages import MessageDamaged, context_of, decrypt, encrypt
from callfs.errors import ContentLost
from callfs.ids import key_number
from callfs.model import encrypted_size
from callfs.runtime.deferreds import returns_deferred, shielded
from callfs.runtime.threads import JobRunner

_HEAD = struct.Struct(">I")
_TAIL = struct.Struct(">IQ")
_MIN_RECORD_BYTES = 64 * 1024
"""Smaller writes are collected until a checkpoint, because every record adds at least 88 bytes."""
_MAX_RECORD_BYTES = 1024 * 1024
_MAX_READERS = 64
"""The number of concurrent sequential reads of one upload that keep their positions."""


def _stored_size(length: int) -> int:
    """Return the size of a record with this much plaintext."""
    return _HEAD.size + encrypted_size(length) + _TAIL.size


def _damaged() -> ContentLost:
    return ContentLost("the upload is damaged on the server's disk and cannot be decrypted; start a new one")


def _decrypt(key: Key, use: str, name: str, message: bytes) -> bytes:
    try:
        return decrypt(key, context_of(use, name), message)
    except MessageDamaged:
        raise _damaged() from None


def _encrypt_note(key: Key, upload_id: str, note: bytes) -> bytes:
    return b64encode(encrypt(key, context_of("upload-note", upload_id), note))  # a note is one line


@implementer(IPartialUploadStore)
class EncryptedPartialUploadStore:
    """A wrapper of a store, which returns uploads without a key number as they are."""

    def __init__(self, store: IPartialUploadStore, keys: Keyring, jobs: JobRunner) -> None:
        self._store = store
        self._keys = keys
        self._jobs = jobs

    @returns_deferred
    async def create(self, content_id: str, note: bytes, size: int | None) -> IPartialUpload:
        """See :meth:`IPartialUploadStore.create`."""
        if not (number := key_number(content_id)):
            return await self._store.create(content_id, note, size)
        key = await self._keys.require(number)
        if size:
            records, rest = divmod(size, _MIN_RECORD_BYTES)
            size = records * _stored_size(_MIN_RECORD_BYTES) + _stored_size(rest)
        stored = await self._store.create(content_id, _encrypt_note(key, content_id, note), size)
        return _EncryptedUpload(stored, self._keys, self._jobs, note)

    @returns_deferred
    async def create_transient(self, content_id: str) -> IPartialUpload:
        """See :meth:`IPartialUploadStore.create_transient`."""
        stored = await self._store.create_transient(content_id)
        if not (number := key_number(content_id)):
            return stored
        await self._keys.require(number)
        return _EncryptedUpload(stored, self._keys, self._jobs)

    def prepare_staging(self) -> Deferred[None]:
        """See :meth:`IPartialUploadStore.prepare_staging`."""
        return self._store.prepare_staging()

    def adopt(self, blob_id: str) -> Deferred[IPartialUpload]:
        """See :meth:`IPartialUploadStore.adopt`."""
        return self._store.adopt(blob_id)

    @returns_deferred
    async def load_unfinished(self) -> list[IPartialUpload]:
        """See :meth:`IPartialUploadStore.load_unfinished`."""
        return [
            _EncryptedUpload(stored, self._keys, self._jobs) if key_number(stored.id) else stored
            for stored in await self._store.load_unfinished()
        ]

    @returns_deferred
    async def result(self, content_id: str) -> bytes | None:
        """See :meth:`IPartialUploadStore.result`."""
        stored = await self._store.result(content_id)
        if stored is None or not (number := key_number(content_id)):
            return stored
        return _decrypt(await self._keys.require(number), "upload-result", content_id, stored)

    def purge_results(self, before_at: int) -> Deferred[int]:
        """See :meth:`IPartialUploadStore.purge_results`."""
        return self._store.purge_results(before_at)


@implementer(IPartialUpload)
class _EncryptedUpload:
    """
    An upload that keeps its records in another one. Its sizes and offsets are those of the plaintext.

    See :class:`IPartialUpload` for the methods.
    """

    def __init__(self, stored: IPartialUpload, keys: Keyring, jobs: JobRunner, note: bytes = b"") -> None:
        self.id = stored.id
        self.note = note
        self.size = 0
        self._stored = stored
        self._keys = keys
        self._jobs = jobs
        self._lock = DeferredLock()
        self._end = 0  # the end offset of the last record, durable or not
        self._pending = bytearray()  # written data that is in no record yet
        # Offsets at which reads ended, each with the position and start offset of the record that continues it.
        self._positions: list[tuple[int, int, int]] = []

    @property
    def written_bytes(self) -> int:
        return self._end + len(self._pending)

    @property
    def changed_at(self) -> int:
        return self._stored.changed_at

    @property
    def _key(self) -> Key:
        return self._keys.key(key_number(self.id))

    def _in_turn[T](self, operation: Callable[..., Awaitable[T]], *args: Any) -> Deferred[T]:
        async def run() -> T:
            async with self._lock:
                return await operation(*args)

        return shielded(Deferred.fromCoroutine(run()))

    def open(self) -> Deferred[None]:
        return self._in_turn(self._open)

    async def _open(self) -> None:
        if self.note:
            return
        key, stored = await self._keys.require(key_number(self.id)), self._stored
        try:
            note = _decrypt(key, "upload-note", self.id, b64decode(stored.note, validate=True))
        except ValueError:
            raise _damaged() from None
        if stored.size:
            if stored.size < _stored_size(1):
                raise _damaged()
            length, end = _TAIL.unpack(await stored.read(stored.size - _TAIL.size, _TAIL.size))
            if (position := stored.size - _stored_size(length)) < 0:
                raise _damaged()
            # The message confirms its start offset and its length, and thus the size.
            if (await self._read_records(position, end - length))[1] != stored.size:
                raise _damaged()
            self.size = self._end = end
        self.note = note

    def write(self, data: bytes, hashers: Sequence[Hasher] = ()) -> Deferred[None]:
        return self._in_turn(self._write, data, hashers)

    async def _write(self, data: bytes, hashers: Sequence[Hasher]) -> None:
        if len(self._pending) + len(data) >= _MIN_RECORD_BYTES:
            await self._flush(data, hashers)
            return
        self._pending += data
        for hasher in hashers:
            hasher.update(data)

    async def _flush(self, data: bytes = b"", hashers: Sequence[Hasher] = ()) -> None:
        """Append records with the pending data and ``data``. If this fails, both are discarded."""
        try:
            await self._stored.write(await self._jobs.run(self._encrypt, data, hashers))
            self._end += len(self._pending) + len(data)
        finally:
            self._pending = bytearray()

    def _encrypt(self, data: bytes, hashers: Sequence[Hasher]) -> bytes:
        """Return the next records. Runs in a thread."""
        for hasher in hashers:
            hasher.update(data)
        data, parts = bytes(self._pending) + data, []
        for at in range(0, len(data), _MAX_RECORD_BYTES):
            piece, start = data[at : at + _MAX_RECORD_BYTES], self._end + at
            message = encrypt(self._key, context_of("upload", f"{self.id} {start}"), piece)
            parts += [_HEAD.pack(len(piece)), message, _TAIL.pack(len(piece), start + len(piece))]
        return b"".join(parts)

    @returns_deferred
    async def append_from(self, write_next: WriteNext, max_bytes: int) -> int:
        chunk = await write_next("", 0, 0)  # with a limit of 0, the other process returns the plaintext
        assert not isinstance(chunk, int)
        if 0 < len(chunk) <= max_bytes:
            await self.write(chunk)
        return len(chunk)

    def set_note(self, note: bytes) -> Deferred[None]:
        return self._in_turn(self._set_note, note)

    async def _set_note(self, note: bytes) -> None:
        await self._stored.set_note(_encrypt_note(self._key, self.id, note))
        self.note = note

    def checkpoint(self) -> Deferred[int]:
        return self._in_turn(self._checkpoint)

    async def _checkpoint(self) -> int:
        if self._pending:
            try:
                await self._flush()
            except Exception:
                await self._rollback()  # a body with a checksum must not be kept in part
                raise
        try:
            await self._stored.checkpoint()
        except Exception:
            if self._stored.written_bytes == self._stored.size:  # a failed sync has rolled it back
                self._end = self.size
            raise
        self.size = self._end
        return self.size

    def rollback(self) -> Deferred[None]:
        return self._in_turn(self._rollback)

    async def _rollback(self) -> None:
        await self._stored.rollback()
        self._end, self._pending = self.size, bytearray()

    def release_space(self) -> Deferred[None]:
        return self._stored.release_space()

    def read(self, offset: int, length: int) -> Deferred[bytes]:
        return self._in_turn(self._read, offset, length)

    async def _read(self, offset: int, length: int) -> bytes:
        if offset >= self.size:
            return b""
        position = start = 0
        if (known := next((each for each in self._positions if each[0] == offset), None)) is not None:
            self._positions.remove(known)
            _, position, start = known
        while True:
            data, next_position = await self._read_records(position, start)
            if offset < (end := start + len(data)):
                break
            position, start = next_position, end
        resumed = (offset + length, position, start) if offset + length < end else (end, next_position, end)
        self._positions = [*self._positions[1 - _MAX_READERS :], resumed]
        return data[offset - start : offset - start + length]

    async def _read_records(self, position: int, start: int) -> tuple[bytes, int]:
        """Return the plaintext of one or more records from a position, and the position that follows them."""
        window = await self._stored.read(position, _stored_size(_MAX_RECORD_BYTES))
        data, used = await self._jobs.run(self._decrypt_records, window, start)
        return data, position + used

    def _decrypt_records(self, window: bytes, start: int) -> tuple[bytes, int]:
        """Return the plaintext of the whole records in a window, and their stored size. Runs in a thread."""
        pieces, used = [], 0
        while used + _HEAD.size <= len(window):
            (length,) = _HEAD.unpack_from(window, used)
            if (after := used + _stored_size(length)) > len(window):
                break
            message = window[used + _HEAD.size : after - _TAIL.size]
            pieces.append(_decrypt(self._key, "upload", f"{self.id} {start}", message))
            used, start = after, start + length
        if not pieces:
            raise _damaged()
        return b"".join(pieces), used

    def start_hashing(self) -> None:
        """Do nothing, because every read is authenticated."""

    def sha256(self) -> Deferred[bytes | None]:
        return succeed(None)

    def as_blob(self, blob_id: str) -> Deferred[CommittedBlob | None]:
        return succeed(None)

    def finish(self, result: bytes) -> Deferred[None]:
        message = encrypt(self._key, context_of("upload-result", self.id), result)
        return self._in_turn(self._stored.finish, message)

    def remove(self) -> Deferred[None]:
        return self._in_turn(self._stored.remove)
