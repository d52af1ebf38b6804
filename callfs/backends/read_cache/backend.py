"""The backend wrapper that reads the bucket's blobs and sidecars through the cache."""

from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from zope.interface import directlyProvides, providedBy

from callfs.backends.interfaces import BlobMissing, ContentReader, IBlobBackend, IBlobReader
from callfs.backends.read_cache.fetches import Fetches, OpenRange
from callfs.backends.read_cache.files import BLOCK_BYTES, SIDECAR_SUFFIX
from callfs.backends.read_cache.reader import FIRST_REQUEST_BLOCKS, CacheReader
from callfs.backends.read_cache.store import BlockStore
from callfs.backends.sidecars import is_complete_sidecar
from callfs.ids import is_blob_id, key_number
from callfs.model import ByteRange, encrypted_size
from callfs.runtime.deferreds import returns_deferred

_FIRST_REQUEST_BYTES = FIRST_REQUEST_BLOCKS * BLOCK_BYTES


class CachingBackend:
    """
    A wrapper around the bucket's backend. It provides the same interfaces, and passes on everything but reads.

    :param backend: it must be an :class:`IRangeBackend` and an :class:`ISidecarBackend`.
    """

    def __init__(self, backend: IBlobBackend, store: BlockStore, fetches: Fetches) -> None:
        self._backend: Any = backend
        self._store = store
        self._fetches = fetches
        directlyProvides(self, providedBy(backend))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._backend, name)

    def read_now(self, blob_id: str) -> bytes | None:
        """See :meth:`callfs.backends.read_cache.interfaces.CachedBlobs.read_now`."""
        block = self._store.get_now(blob_id, 0) if is_blob_id(blob_id) else None
        if block is None or block.object_size > BLOCK_BYTES:
            return None
        self._store.count_hit(blob_id, 0, is_reread=True)
        return block.data

    def open(self, blob_id: str) -> Deferred[IBlobReader]:
        """See :meth:`IBlobBackend.open`."""
        if (content := self.read_now(blob_id)) is not None:
            return succeed(ContentReader(content))
        first_bytes = encrypted_size(_FIRST_REQUEST_BYTES) if key_number(blob_id) else _FIRST_REQUEST_BYTES
        return self._open_blob(blob_id, ByteRange(0, first_bytes), is_range=False)

    def open_range(self, blob_id: str, span: ByteRange) -> Deferred[IBlobReader]:
        """See :meth:`IRangeBackend.open_range`."""
        return self._open_blob(blob_id, span, is_range=True)

    def _open_blob(self, blob_id: str, span: ByteRange, is_range: bool) -> Deferred[IBlobReader]:
        if not is_blob_id(blob_id):
            return fail(BlobMissing(blob_id))
        return self._open(blob_id, partial(self._backend.open_range, blob_id), span, is_range)

    @returns_deferred
    async def _open(self, name: str, open_range: OpenRange, span: ByteRange, is_range: bool) -> IBlobReader:
        reader = CacheReader(name, open_range, self._store, self._fetches)
        try:
            await reader.open(span, is_range)
        except BaseException:
            reader.close()
            raise
        if span.start >= BLOCK_BYTES or reader.size > BLOCK_BYTES:
            return reader
        with closing(reader):
            return ContentReader(reader.read_cached(0, reader.size))

    @returns_deferred
    async def read_sidecar(self, blob_id: str) -> bytes | None:
        """See :meth:`ISidecarBackend.read_sidecar`. A missing or damaged one is not cached, since it is rebuilt."""

        async def fetch(_span: ByteRange) -> IBlobReader:
            sidecar = await self._backend.read_sidecar(blob_id)
            if sidecar is None or not is_complete_sidecar(sidecar):
                raise BlobMissing(blob_id)
            return ContentReader(sidecar)

        if not is_blob_id(blob_id):
            return None
        try:
            reader = await self._open(blob_id + SIDECAR_SUFFIX, fetch, ByteRange(0, _FIRST_REQUEST_BYTES), False)
        except BlobMissing:
            return None
        with closing(reader):
            sidecar: bytes = await reader.read(0, reader.size)
        return sidecar

    def discard(self, blob_ids: Iterable[str]) -> None:
        """See :meth:`callfs.backends.read_cache.interfaces.CachedBlobs.discard`."""
        self._store.discard(blob_ids)

    @returns_deferred
    async def close(self) -> None:
        """End the cache's work. The wrapped backend stays open."""
        self._fetches.close()
        await self._store.close()


@dataclass(frozen=True)
class ReadCache:
    """See :class:`callfs.backends.read_cache.interfaces.IReadCache`."""

    blobs: IBlobBackend
    stored: CachingBackend
