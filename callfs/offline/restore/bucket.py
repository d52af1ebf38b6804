"""The bucket that a backup is restored to. Objects get their former IDs, so a repeated restore skips them."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import closing

from twisted.internet.defer import succeed

from callfs.backends.crc_hasher import CrcHasher, hasher_for
from callfs.backends.interfaces import BlobDamaged, BlobMissing, IBlobBackend
from callfs.crc_digests import nonce_of
from callfs.encryption.keys import Fingerprints
from callfs.errors import CallFSError, ContentLost, S3Unusable
from callfs.metadata.export_format import InodeRecord
from callfs.metadata.storage.stored import damaged_ids, written_at
from callfs.model import BlobRef
from callfs.offline.catalog import File
from callfs.offline.content import Chunks
from callfs.offline.reporting import CommandFailed, Environment, Total
from callfs.offline.restore.cluster_content import ClusterContent
from callfs.runtime.in_flight import filter_in_order, map_in_order
from callfs.runtime.written_file import set_written_path
from callfs.storage.content.copy_blob import iter_chunks
lazy from callfs.backends.s3.backend import S3Backend

Entry = tuple[File, BlobRef]

_CONCURRENT_OBJECTS = 8
_LARGE_BYTES = 64 << 20
"""Larger objects are uploaded one at a time, because each buffers several parts."""


class BucketTarget:
    """
    The configured bucket.

    :param blobs: the objects of ``backend``, with encryption.
    :ivar restored: the objects that were written.
    """

    def __init__(self, backend: S3Backend, blobs: IBlobBackend, environment: Environment) -> None:
        self.restored = Total("object")
        self._backend = backend
        self._blobs = blobs
        self._in_thread = environment.in_thread

    async def is_new(self, store_id: str) -> bool:
        """
        Return whether no store has claimed the prefix. This changes nothing.

        :raises CommandFailed: another store has.
        :raises callfs.errors.S3Unusable: the bucket cannot be read.
        :raises callfs.errors.PeerUnavailable: S3 is unavailable.
        """
        if (owner := await self._backend.owner()) not in (None, store_id):
            raise CommandFailed(
                f"the bucket's prefix belongs to another metadata store, {owner}; configure the bucket of this "
                "backup, or a new backend.s3_key_prefix. Nothing was changed"
            )
        return owner is None

    async def fill(
        self,
        store_id: str,
        fingerprints: Fingerprints,
        pages: AsyncIterator[list[Entry]],
        source: ClusterContent,
        deep: bool,
    ) -> list[Entry]:
        """
        Claim the prefix for a store, write the missing objects, and return those that the backup cannot provide.

        :param fingerprints: those of the objects' keys.
        :raises CommandFailed: the bucket has failed.
        """
        failed = []
        try:
            await self._backend.verify_or_claim(store_id, False, lambda: succeed(False))
            if fingerprints:
                await self._backend.mark_encrypted(fingerprints, {})
            async for page in pages:
                failed += await self._restore(page, source, deep, {})
            # A file may have been tiered or rewritten since the backup.
            forms = await self._in_thread(source.forms_of, [file.content.sha256 for file, _ in failed])
            return await self._restore(failed, source, deep, forms)
        except (CallFSError, S3Unusable) as error:
            raise CommandFailed(
                f"cannot restore into the bucket: {error} Fix the cause, and run the command again to resume"
            ) from error

    async def _restore(
        self, entries: Sequence[Entry], source: ClusterContent, deep: bool, forms: Mapping[bytes, list[InodeRecord]]
    ) -> list[Entry]:
        """
        Write the objects that are missing, and return those that the backup cannot provide.

        :param deep: whether to also read the existing objects, and replace the damaged ones.
        :param forms: other forms of the content to try, from :meth:`ClusterContent.forms_of`.
        """
        failed: list[Entry] = []

        def must_read(entry: Entry) -> bool:
            return deep or entry[1].id in damaged_ids(entry[0].inode)

        async def may_be_missing(entry: Entry) -> bool:
            return must_read(entry) or not await self._has(entry[1], must_read=False)

        async def restore(entry: Entry) -> None:
            file, blob = entry
            if must_read(entry) and await self._has(blob, must_read=True):
                return
            read = await self._in_thread(source.find, file, blob, forms.get(file.content.sha256, ()))
            if read is None:
                failed.append(entry)
            else:
                await self._write(file, blob, read)

        entries = await filter_in_order(entries, may_be_missing)  # a lookup buffers nothing, whatever the size
        await map_in_order([each for each in entries if each[1].size < _LARGE_BYTES], restore, _CONCURRENT_OBJECTS)
        await map_in_order([each for each in entries if each[1].size >= _LARGE_BYTES], restore, 1)
        return failed

    async def _has(self, blob: BlobRef, must_read: bool) -> bool:
        try:
            if not must_read:
                return (await self._blobs.stat(blob.id)).size == blob.size
            hasher = hasher_for(blob.sha256)
            with closing(await self._blobs.open(blob.id)) as reader:
                async for chunk in iter_chunks(reader):
                    await self._in_thread(hasher.update, chunk)
        except BlobMissing, BlobDamaged, ContentLost:
            return False
        return hasher.digest() == blob.sha256

    async def _write(self, file: File, blob: BlobRef, read: Callable[[], Chunks]) -> None:
        is_shard = any(each.id == blob.id for each in file.content.shards)
        set_written_path(None if is_shard else file.label_path, written_at(file.inode), file.inode.owner)
        crc = None if (nonce := nonce_of(blob.sha256)) is None else CrcHasher(nonce)
        staged = await self._blobs.stage(blob.id, blob.size, () if crc is None else (crc,), crc)
        try:
            with closing(read()) as chunks:  # they raise an error instead of ending unless they are intact
                while (chunk := await self._in_thread(next, chunks, None)) is not None:
                    await staged.write(chunk)
            await staged.commit()
        except Exception:
            await staged.abort()
            raise
        self.restored.add(blob.size)
