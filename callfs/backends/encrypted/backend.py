"""The backend wrapper that encrypts the blobs whose IDs have a key number."""

from collections.abc import Sequence
from typing import Any, cast

from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail, succeed
from zope.interface import directlyProvides, providedBy

from callfs.backends.encrypted.reader import open_message
from callfs.backends.encrypted.upload import EncryptedStagedBlob
from callfs.backends.interfaces import (
    IMPOSSIBLE_SIZE,
    BlobStat,
    CommittedBlob,
    Hasher,
    IBlobBackend,
    IBlobReader,
    IRangeReader,
    IStagedBlob,
)
from callfs.backends.labels import ShardLabel
from callfs.backends.shared_digest import SharedDigest, new_sha256
from callfs.encryption.keys import Key, Keyring
from callfs.encryption.messages import HEADER_BYTES, context_of, encrypt, encryptor, plaintext_size
from callfs.ids import key_number
from callfs.model import ByteRange, encrypted_size
from callfs.runtime.deferreds import BackgroundTasks, returns_deferred
from callfs.runtime.threads import JobRunner

_MAX_UNTHREADED_BYTES = 32 * 1024
"""Up to this size, hashing and encrypting a blob costs less than passing it to a thread."""


def encrypted_backend(backend: IBlobBackend, keys: Keyring, jobs: JobRunner) -> IBlobBackend:
    """
    Wrap a backend. The result provides the same interfaces.

    Operations that need a key raise :class:`callfs.errors.KeyUnavailable` if it is not confirmed.
    """
    wrapper = _EncryptedBackend(backend, keys, jobs)
    directlyProvides(wrapper, providedBy(backend))
    return cast(IBlobBackend, wrapper)


class _EncryptedBackend:
    """The methods of the backend interfaces that depend on content. The others are those of the wrapped backend."""

    def __init__(self, backend: Any, keys: Keyring, jobs: JobRunner) -> None:
        self._backend = backend
        self._keys = keys
        self._jobs = jobs
        self._commits = BackgroundTasks()
        self._active: set[EncryptedStagedBlob] = set()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._backend, name)

    def stage(
        self,
        blob_id: str,
        declared_size: int | None = None,
        hashers: Sequence[Hasher] = (),
        sha256: SharedDigest | None = None,
    ) -> Deferred[IStagedBlob]:
        if key_number(blob_id):
            return self._stage(blob_id, declared_size, hashers, sha256)
        staging: Deferred[IStagedBlob] = self._backend.stage(blob_id, declared_size, hashers, sha256)
        return staging

    @returns_deferred
    async def _stage(
        self, blob_id: str, size: int | None, hashers: Sequence[Hasher], sha256: SharedDigest | None
    ) -> IStagedBlob:
        message = encryptor(await self._keys.require(key_number(blob_id)), context_of("blob", blob_id))
        staged = await self._backend.stage(blob_id, None if size is None else encrypted_size(size))
        return EncryptedStagedBlob(staged, message, hashers, self._jobs, self._commits, self._active, sha256)

    def store(self, blob_id: str, data: bytes, sha256: SharedDigest | None = None) -> Deferred[CommittedBlob]:
        if key_number(blob_id):
            return self._commits.run(self._store(blob_id, data, sha256))
        storing: Deferred[CommittedBlob] = self._backend.store(blob_id, data, sha256)
        return storing

    async def _store(self, blob_id: str, data: bytes, shared: SharedDigest | None) -> CommittedBlob:
        key = await self._keys.require(key_number(blob_id))
        if len(data) <= _MAX_UNTHREADED_BYTES:
            message, sha256 = _encrypt_and_hash(key, blob_id, data, shared)
        else:
            message, sha256 = await self._jobs.run(_encrypt_and_hash, key, blob_id, data, shared)
        await self._backend.store(blob_id, message)
        return CommittedBlob(len(data), sha256)

    def open(self, blob_id: str) -> Deferred[IBlobReader]:
        opening: Deferred[IBlobReader] = self._backend.open(blob_id)
        return self._open(blob_id, opening) if key_number(blob_id) else opening

    @returns_deferred
    async def _open(self, blob_id: str, opening: Deferred[IBlobReader]) -> IBlobReader:
        stored = await opening
        try:
            key = await self._keys.require(key_number(blob_id))
            return await open_message(stored, key, context_of("blob", blob_id), self._jobs)
        except BaseException:
            stored.close()
            raise

    @returns_deferred
    async def open_range(self, blob_id: str, span: ByteRange) -> IBlobReader:
        if not key_number(blob_id):
            return cast(IBlobReader, await self._backend.open_range(blob_id, span))
        reader = await self._open(blob_id, self._backend.open_range(blob_id, ByteRange(0, HEADER_BYTES)))
        if IRangeReader.providedBy(reader):
            reader.announce(span)
        return reader

    def stat(self, blob_id: str) -> Deferred[BlobStat]:
        found: Deferred[BlobStat] = self._backend.stat(blob_id)
        return found.addCallback(_plaintext_stat)

    def list_blobs(self, after: str = "", limit: int = 1000) -> Deferred[list[BlobStat]]:
        page: Deferred[list[BlobStat]] = self._backend.list_blobs(after, limit)
        return page.addCallback(_plaintext_stats)

    def list_set_aside(self, after: str = "", limit: int = 1000) -> Deferred[list[BlobStat]]:
        page: Deferred[list[BlobStat]] = self._backend.list_set_aside(after, limit)
        return page.addCallback(_plaintext_stats)

    def copy(self, from_blob_id: str, to_blob_id: str) -> Deferred[BlobStat]:
        if key_number(from_blob_id) or key_number(to_blob_id):
            return fail(ValueError("a message is bound to its blob ID, so encrypted content must be streamed"))
        copying: Deferred[BlobStat] = self._backend.copy(from_blob_id, to_blob_id)
        return copying

    def read_sidecar(self, blob_id: str) -> Deferred[bytes | None]:
        return succeed(None) if key_number(blob_id) else self._backend.read_sidecar(blob_id)

    def write_sidecar(self, blob_id: str, sidecar: bytes) -> Deferred[None]:
        """Store the sidecar of a plaintext blob. That of an encrypted one would reveal its digest."""
        return succeed(None) if key_number(blob_id) else self._backend.write_sidecar(blob_id, sidecar)

    @returns_deferred
    async def label_shard(self, blob_id: str, label: ShardLabel) -> None:
        if number := key_number(blob_id):
            await self._keys.require(number)  # the disk encrypts the label
        await self._backend.label_shard(blob_id, label)

    @returns_deferred
    async def relabel(self, blob_id: str, path: str) -> None:
        if number := key_number(blob_id):
            await self._keys.require(number)
        await self._backend.relabel(blob_id, path)

    @returns_deferred
    async def close(self) -> None:
        await self._commits.wait_idle()
        await self._backend.close()


def _encrypt_and_hash(key: Key, blob_id: str, data: bytes, shared: SharedDigest | None) -> tuple[bytes, bytes]:
    sha256 = new_sha256(shared)
    sha256.update(data)
    return encrypt(key, context_of("blob", blob_id), data), sha256.digest()


def _plaintext_stat(stat: BlobStat) -> BlobStat:
    if not key_number(stat.id):
        return stat
    size = plaintext_size(stat.size)
    return replace(stat, size=IMPOSSIBLE_SIZE if size is None else size)


def _plaintext_stats(page: list[BlobStat]) -> list[BlobStat]:
    return list(map(_plaintext_stat, page))
