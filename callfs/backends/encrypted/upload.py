"""A staged blob that encrypts its content on the way to another staged blob."""

from collections.abc import Sequence

from cryptography.cobblestone import Cobblestone256Encryptor
from twisted.internet.defer import Deferred, succeed
from zope.interface import implementer

from callfs.backends.interfaces import CommittedBlob, Hasher, IStagedBlob
from callfs.backends.shared_digest import SharedDigest, new_sha256
from callfs.runtime.deferreds import BackgroundTasks, returns_deferred, shielded
from callfs.runtime.threads import JobRunner

_MIN_BATCH_BYTES = 128 * 1024
_MAX_BATCH_BYTES = 512 * 1024
_TOTAL_BATCH_BYTES = 4 * 1024 * 1024
"""Shared by all staged blobs of a backend, because an erasure-coded upload stages one for each shard."""


@implementer(IStagedBlob)
class EncryptedStagedBlob:
    """
    A staged blob that buffers one batch while a thread hashes and encrypts the previous one.

    :param staged: receives the message.
    :param hashers: hash objects to update with the plaintext, in addition to SHA-256.
    :param commits: runs the commit, which the backend waits for before it closes.
    :param active: the backend's unfinished staged blobs. This one adds and removes itself.
    """

    def __init__(
        self,
        staged: IStagedBlob,
        encryptor: Cobblestone256Encryptor,
        hashers: Sequence[Hasher],
        jobs: JobRunner,
        commits: BackgroundTasks,
        active: set[EncryptedStagedBlob],
        sha256: SharedDigest | None = None,
    ) -> None:
        self._staged = staged
        self._encryptor = encryptor
        self._sha256 = new_sha256(sha256)
        self._hashers = (self._sha256, *hashers)
        self._jobs = jobs
        self._commits = commits
        self._active = active
        active.add(self)
        self._chunks: list[bytes] = []
        self._size = 0
        self._sent_size = 0
        self._sending: Deferred[None] = succeed(None)
        self._committing: Deferred[object] | None = None
        self._failure: Exception | None = None
        self._is_aborted = False

    def write(self, data: bytes) -> Deferred[None]:
        """See :meth:`IStagedBlob.write`. A failure is reported by a later call."""
        batch_bytes = min(max(_TOTAL_BATCH_BYTES // max(len(self._active), 1), _MIN_BATCH_BYTES), _MAX_BATCH_BYTES)
        if self._size + len(data) - self._sent_size < batch_bytes and self._is_usable:
            self._buffer(data)
            return succeed(None)
        return self._write(data)

    @returns_deferred
    async def _write(self, data: bytes) -> None:
        self._check_usable()
        self._buffer(data)
        await shielded(self._sending)
        self._check_usable()
        self._sending = self._send(is_last=False)

    def _buffer(self, data: bytes) -> None:
        self._chunks.append(data)
        self._size += len(data)

    @returns_deferred
    async def _send(self, is_last: bool) -> None:
        """Encrypt and write the buffered content. A failure is stored for the next call."""
        chunks, self._chunks, self._sent_size = self._chunks, [], self._size
        try:
            parts = await self._jobs.run(self._encrypt, chunks, is_last)
            chunks.clear()  # frees the memory while the writes wait
            for part in parts:
                if part and not self._is_aborted:
                    await self._staged.write(part)
        except Exception as error:
            self._failure = error

    def _encrypt(self, chunks: Sequence[bytes], is_last: bool) -> list[bytes]:
        """Hash chunks, and return the next parts of the message. Runs in a thread."""
        parts = []
        for chunk in chunks:
            for hasher in self._hashers:
                hasher.update(chunk)
            parts.append(self._encryptor.update(chunk))
        return [*parts, self._encryptor.finalize()] if is_last else parts

    @returns_deferred
    async def commit(self) -> CommittedBlob:
        """See :meth:`IStagedBlob.commit`. This implementation shields itself from cancellation."""
        if self._committing is not None or self._is_aborted:
            raise ValueError("this blob was committed or aborted")
        self._committing = Deferred()
        self._active.discard(self)
        return await self._commits.run(self._commit(self._committing))

    async def _commit(self, ended: Deferred[object]) -> CommittedBlob:
        try:
            await shielded(self._sending)
            if self._failure is None:
                await self._send(is_last=True)
            if self._failure is not None:
                await self._staged.abort()
                raise self._failure
            await self._staged.commit()
            return CommittedBlob(self._size, self._sha256.digest())
        finally:
            ended.callback(None)

    def abort(self) -> Deferred[None]:
        """See :meth:`IStagedBlob.abort`. Waits for an in-flight commit."""
        return shielded(self._abort())

    @returns_deferred
    async def _abort(self) -> None:
        if self._committing is not None:
            await shielded(self._committing)
        self._is_aborted, self._chunks = True, []
        self._active.discard(self)
        await self._staged.abort()  # first, because it ends a write that has stalled
        await shielded(self._sending)

    @property
    def _is_usable(self) -> bool:
        return self._failure is None and self._committing is None and not self._is_aborted

    def _check_usable(self) -> None:
        if not self._is_usable:
            raise self._failure or ValueError("this blob was committed or aborted")
