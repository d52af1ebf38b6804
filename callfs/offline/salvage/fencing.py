"""
Protects adopted content from the writer that stored it.

Nodes keep running through a rewind, so an unclaimed blob may belong to an upload that is only stalled. Its writer
may publish or delete it at any later time. The adoption therefore condemns the blob first, which prevents its
publication. A disk's node deletes no condemned blob for a writer. The bucket has no such guard, so the file gets a
copy under an ID that the writer does not know. The original is quarantined, because a later state of the
database may reference it.
"""

import secrets
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from dataclasses import dataclass

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from callfs.backends.interfaces import BlobDamaged, IBlobBackend, ISidecarBackend
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.errors import CallFSError
from callfs.ids import blob_created_at, key_number, new_blob_id, with_key_number
from callfs.metadata.commands import Condemn
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import BlobRef, Inode, S3Placement
from callfs.runtime.written_file import set_written_path
from callfs.storage.content.copy_blob import iter_chunks


@dataclass(frozen=True)
class Fence:
    """The fence of one adoption. ``bucket`` is ``None`` if no objects are adopted."""

    store: IMetadataStore
    bucket: IBlobBackend | None
    report_problem: Callable[[str], None]

    async def adopt(self, file: Inode, at: int, create: Callable[[BlobRef], Awaitable[None]]) -> bool:
        """Call ``create`` with a file's fenced content. Return false instead if its writer was faster."""
        assert file.blob is not None
        if not self.store.may_rewind or damaged_ids(file):  # no writer outlives the restore of another store
            await create(file.blob)
            return True
        pieces = list(file.blob.stored_blobs())
        condemned = await self.store.apply(Condemn(at=at, blob_ids=tuple(each.id for each in pieces)))
        if len(condemned.ids) < len(pieces):
            return False
        new_ids = {}
        for piece in pieces:
            if isinstance(piece.placement, S3Placement):
                new_ids[piece.id] = await Deferred.fromCoroutine(self._copy(file, piece))
        await create(_with_ids(file.blob, new_ids))
        for old_id in new_ids:
            await self._quarantine(file, old_id)
        return True

    async def _quarantine(self, file: Inode, blob_id: str) -> None:
        """Quarantine an original. Some buckets cannot move a large object, which then stays under the hold."""
        assert self.bucket is not None
        try:
            await self.bucket.set_aside(blob_id)
        except CallFSError as error:
            self.report_problem(f"adopted, but its original object stays unclaimed ({error.message}): {file.path}")

    async def _copy(self, file: Inode, piece: BlobRef) -> str:
        """Copy an object, verify the copy, and return its ID."""
        assert self.bucket is not None
        assert file.blob is not None
        # The original's time and label keep the copy held and adoptable, in case the adoption is lost too.
        new_id = with_key_number(new_blob_id(blob_created_at(piece.id), secrets.token_bytes), key_number(piece.id))
        set_written_path(None if file.blob.shards else file.path, file.mtime, file.owner)
        with closing(await self.bucket.open(piece.id)) as reader:
            staged = await self.bucket.stage(new_id, piece.size)
            try:
                async for chunk in iter_chunks(reader):
                    await staged.write(chunk)
                committed = await staged.commit()
            finally:
                await staged.abort()
        if committed.sha256 != piece.sha256:
            await self.bucket.delete(new_id)
            raise BlobDamaged(piece.id)
        if piece.size > CHUNK_BYTES and (sidecar := await ISidecarBackend(self.bucket).read_sidecar(piece.id)):
            await ISidecarBackend(self.bucket).write_sidecar(new_id, sidecar)
        return new_id


def _with_ids(blob: BlobRef, new_ids: Mapping[str, str]) -> BlobRef:
    return replace(
        blob,
        id=new_ids.get(blob.id, blob.id),
        replicas=tuple(_with_ids(each, new_ids) for each in blob.replicas),
        shards=tuple(replace(each, id=new_ids.get(each.id, each.id)) for each in blob.shards),
    )
