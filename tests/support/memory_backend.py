"""Blobs in memory: the fast twin for tests of what stands above the port."""

import hashlib
from collections.abc import Callable, Sequence

from twisted.internet.defer import Deferred
from zope.interface import implementer

from callfs.backends.crc_hasher import CrcHasher
from callfs.backends.interfaces import (
    BlobMissing,
    BlobStat,
    CommittedBlob,
    Hasher,
    IBlobBackend,
    IBlobReader,
    IJoiningDisk,
    ISidecarBackend,
    IStagedBlob,
    Joining,
)
from callfs.backends.localfs.disk import no_space_error
from callfs.backends.shared_digest import SharedDigest, new_sha256
from callfs.backends.sidecars import ChunkHasher, parse_sidecar
from callfs.backends.whole_blobs import store_in_steps
from callfs.runtime.deferreds import returns_deferred


class _Content:
    """A committed blob."""

    def __init__(self, data: bytes, at: int, sidecar: bytes | None) -> None:
        self.data = data
        self.at = at
        self.sidecar = sidecar


@implementer(IStagedBlob)
class _MemoryStagedBlob:
    """A blob under way."""

    def __init__(
        self, backend: MemoryBackend, blob_id: str, hashers: Sequence[Hasher], sha256: SharedDigest | None
    ) -> None:
        self._backend = backend
        self._blob_id = blob_id
        self._sha256 = new_sha256(sha256)
        self._hashers: tuple[Hasher, ...] = (self._sha256, *hashers)
        self._data = bytearray()
        self._spent = False
        self.written_at = backend.now()

    @property
    def size(self) -> int:
        """Bytes so far."""
        return len(self._data)

    @returns_deferred
    async def write(self, data: bytes) -> None:
        self._check_usable()
        self._backend.check_room(len(data))
        self._data += data
        self.written_at = self._backend.now()
        for hasher in self._hashers:
            hasher.update(data)

    @returns_deferred
    async def commit(self) -> CommittedBlob:
        self._check_usable()
        self._spent = True
        self._backend.publish(self._blob_id, bytes(self._data), self._sha256.digest())
        return CommittedBlob(size=len(self._data), sha256=self._sha256.digest())

    @returns_deferred
    async def abort(self) -> None:
        if not self._spent:
            self._spent = True
            self._backend.forget(self._blob_id)

    def _check_usable(self) -> None:
        if self._spent:
            raise ValueError("this blob was committed or aborted")


@implementer(IBlobReader)
class _MemoryBlobReader:
    """An open blob."""

    def __init__(self, data: bytes) -> None:
        self.size = len(data)
        self._data: bytes | None = data

    @returns_deferred
    async def read(self, offset: int, length: int) -> bytes:
        if self._data is None:
            raise ValueError("the reader is closed")
        return self._data[offset : offset + length]

    def fileno(self) -> int | None:
        return None

    def close(self) -> None:
        self._data = None


@implementer(IBlobBackend, IJoiningDisk, ISidecarBackend)
class MemoryBackend:
    """
    Keeps what the port promises but durability.

    :param now: the instant, in microseconds.
    :param name: what requests and metrics call it.
    :param capacity_bytes: room in all, staged blobs included; ``None`` without limit.
    """

    def __init__(self, *, now: Callable[[], int], name: str = "memory", capacity_bytes: int | None = None) -> None:
        self.name = name
        self.now = now
        self._capacity_bytes = capacity_bytes
        self._staged: dict[str, _MemoryStagedBlob] = {}
        self._blobs: dict[str, _Content] = {}
        self._aside: dict[str, _Content] = {}

    @returns_deferred
    async def stage(
        self,
        blob_id: str,
        declared_size: int | None = None,
        hashers: Sequence[Hasher] = (),
        sha256: SharedDigest | None = None,
    ) -> IStagedBlob:
        if blob_id in self._staged or blob_id in self._blobs:
            raise ValueError(f"not an id for a new blob: {blob_id!r}")
        self.check_room(declared_size or 0)
        self._staged[blob_id] = staged = _MemoryStagedBlob(self, blob_id, hashers, sha256)
        return staged

    def store(self, blob_id: str, data: bytes, sha256: SharedDigest | None = None) -> Deferred[CommittedBlob]:
        """See :meth:`IBlobBackend.store`."""
        return store_in_steps(self, blob_id, data)

    @returns_deferred
    async def join_parts(self, blob_id: str, joining: Joining) -> CommittedBlob | None:
        data = bytearray()
        for part in joining.parts:
            checksums = parse_sidecar(await self.read_sidecar(part.id), part.size, part.sha256)
            found = self._blobs.get(part.id)
            if checksums is None or found is None or checksums.intact_bytes(0, found.data) != part.size:
                return None
            data += found.data
        self.check_room(len(joining.tail))
        (crc := CrcHasher(joining.nonce)).update(data := data + joining.tail)
        self.publish(blob_id, bytes(data), crc.digest())
        return CommittedBlob(size=len(data), sha256=crc.digest())

    @returns_deferred
    async def open(self, blob_id: str) -> IBlobReader:
        return _MemoryBlobReader(self._find(blob_id).data)

    @returns_deferred
    async def read_sidecar(self, blob_id: str) -> bytes | None:
        return self._blobs[blob_id].sidecar if blob_id in self._blobs else None

    @returns_deferred
    async def write_sidecar(self, blob_id: str, sidecar: bytes) -> None:
        if blob_id in self._blobs:
            self._blobs[blob_id].sidecar = sidecar

    @returns_deferred
    async def delete(self, blob_id: str, size: int | None = None) -> None:
        self._blobs.pop(blob_id, None)

    @returns_deferred
    async def set_aside(self, blob_id: str) -> None:
        """See :meth:`IBlobBackend.set_aside`; a blob that isn't there is no error."""
        content = self._blobs.pop(blob_id, None)
        if content is not None:
            self._aside[blob_id] = _Content(content.data, self.now(), content.sidecar)

    @returns_deferred
    async def list_set_aside(self, after: str = "", limit: int = 1000) -> list[BlobStat]:
        """See :meth:`IBlobBackend.list_set_aside`: by id."""
        ids = sorted(blob_id for blob_id in self._aside if blob_id > after)[:limit]
        return [self._stat(blob_id, self._aside[blob_id]) for blob_id in ids]

    @returns_deferred
    async def put_back(self, blob_id: str) -> None:
        content = self._aside.pop(blob_id, None)
        if content is not None:
            self._blobs[blob_id] = content

    @returns_deferred
    async def purge_set_aside(self, before_at: int) -> int:
        old = [blob_id for blob_id, content in self._aside.items() if content.at < before_at]
        for blob_id in old:
            del self._aside[blob_id]
        return len(old)

    @returns_deferred
    async def stat(self, blob_id: str) -> BlobStat:
        return self._stat(blob_id, self._find(blob_id))

    @returns_deferred
    async def list_blobs(self, after: str = "", limit: int = 1000) -> list[BlobStat]:
        """See :meth:`IBlobBackend.list_blobs`: by id."""
        ids = sorted(blob_id for blob_id in self._blobs if blob_id > after)[:limit]
        return [self._stat(blob_id, self._blobs[blob_id]) for blob_id in ids]

    @returns_deferred
    async def remove_stale_staged(self, before_at: int) -> int:
        """See :meth:`IBlobBackend.remove_stale_staged`: all that is staged is of this process."""
        return 0

    @returns_deferred
    async def close(self) -> None:
        for staged in list(self._staged.values()):
            await staged.abort()

    def publish(self, blob_id: str, data: bytes, digest: bytes | None = None) -> None:
        """For a staged blob: it is complete."""
        self.forget(blob_id)
        hasher = ChunkHasher()
        hasher.update(data)
        self._blobs[blob_id] = _Content(data, self.now(), hasher.sidecar(digest or hashlib.sha256(data).digest()))

    def forget(self, blob_id: str) -> None:
        """For a staged blob: it is over."""
        self._staged.pop(blob_id, None)

    def check_room(self, wanted_bytes: int) -> None:
        """
        Whether so many bytes more fit.

        :raises callfs.errors.InsufficientStorage: they don't.
        """
        if self._capacity_bytes is None:
            return
        kept = (len(content.data) for blobs in (self._blobs, self._aside) for content in blobs.values())
        staged = (blob.size for blob in self._staged.values())
        if sum(kept) + sum(staged) + wanted_bytes > self._capacity_bytes:
            raise no_space_error()

    def _find(self, blob_id: str) -> _Content:
        content = self._blobs.get(blob_id)
        if content is None:
            raise BlobMissing(blob_id)
        return content

    @staticmethod
    def _stat(blob_id: str, content: _Content) -> BlobStat:
        return BlobStat(id=blob_id, size=len(content.data), modified_at=content.at)
