"""
The bucket, as a source of blobs that no file references.

An object has a path only if it was written with ``backend.s3_labels`` and the path is under about 1,400 bytes.
"""

import hashlib
from collections.abc import Callable
from contextlib import closing
from typing import Any

from callfs.backends.interfaces import BlobDamaged, BlobMissing, BlobStat, IBlobBackend
from callfs.backends.s3.backend import S3Backend
from callfs.encryption.keys import Fingerprints
from callfs.errors import InternalError, PeerUnavailable
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import ByteRange
from callfs.offline.reporting import CommandFailed
from callfs.offline.salvage.survey import FoundBlob
from callfs.runtime.deferreds import returns_deferred
from callfs.storage.content.copy_blob import iter_chunks


class BucketBlobs:
    """
    The :class:`callfs.offline.salvage.survey.BlobSource` of a bucket that belongs to an open store.

    An outage raises :class:`callfs.errors.PeerUnavailable`, so that it is never taken for damage.

    :param fingerprints: the keys in the bucket's marker, which must be confirmed.
    :param call: runs a function on the reactor thread, and waits for its result.
    :ivar skipped: a message for each object that the bucket refuses to return, such as an archived one.
    """

    def __init__(
        self,
        blobs: IBlobBackend,
        backend: S3Backend,
        fingerprints: Fingerprints,
        store: IMetadataStore,
        call: Callable[..., Any],
    ) -> None:
        self.skipped: list[str] = []
        self._blobs = blobs
        self._backend = backend
        self._fingerprints = fingerprints
        self._store = store
        self._call = call

    def survey(self, after: str, is_wanted: Callable[[str], bool] = bool) -> list[FoundBlob]:
        while page := self._call(self._blobs.list_blobs, after):
            referenced = self._call(self._store.named_blobs, [blob.id for blob in page])
            wanted = [blob for blob in page if blob.id not in referenced and is_wanted(blob.id)]
            if found := [each for blob in wanted if (each := self._call(self._examine, blob)) is not None]:
                return found
            after = page[-1].id
        return []

    def read(self, blob_id: str, offset: int, length: int) -> bytes:
        data: bytes = self._call(self._read, blob_id, offset, length)
        return data

    def fingerprints(self) -> Fingerprints:
        return self._fingerprints

    @returns_deferred
    async def _examine(self, blob: BlobStat) -> FoundBlob | None:
        try:
            return await self._download(blob)
        except BlobMissing:
            return None  # it was garbage, which a running node has deleted since the listing
        except (PeerUnavailable, InternalError) as error:
            await self._backend.check()
            self.skipped.append(f"not adopted ({error}): the object {blob.id}")
            return None

    async def _download(self, blob: BlobStat) -> FoundBlob:
        hasher = hashlib.sha256()
        try:
            with closing(await self._blobs.open(blob.id)) as reader:
                async for chunk in iter_chunks(reader):
                    hasher.update(chunk)
            sha256, error = hasher.digest(), ""
        except BlobDamaged:
            sha256, error = bytes(32), "it cannot be decrypted"
        label = await self._backend.read_label(blob.id)
        return FoundBlob(blob.id, max(blob.size, 0), blob.modified_at, sha256, label, error=error)

    @returns_deferred
    async def _read(self, blob_id: str, offset: int, length: int) -> bytes:
        try:
            with closing(await self._blobs.open(blob_id)) as reader:
                span = ByteRange(offset, min(offset + length, reader.size))
                return b"".join([chunk async for chunk in iter_chunks(reader, span)])
        except (BlobMissing, BlobDamaged) as error:
            raise CommandFailed(f"the blob {blob_id} in the bucket is missing or damaged") from error
