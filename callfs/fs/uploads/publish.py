"""Publication of content that has been collected in a file on this node's disk, through the write pipeline."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from callfs.backends.interfaces import IPartialUpload
from callfs.fs.context import FileContext
from callfs.fs.uploads.plan import UploadPlan
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Publisher
from callfs.fs.write.spec import ExpectedDigest, Source, WriteSpec
from callfs.metadata.commands import Written
from callfs.model import BlobRef, LocalPlacement, Principal
from callfs.storage.content.copy_blob import NewContent, begin_blob, iter_chunks


async def check_upload(context: FileContext, principal: Principal, plan: UploadPlan) -> UploadPlan:
    """
    Check, before receiving any data, that the upload could be published in the current state.

    :return: the plan, with the condition that the file stays inside its private directory.
    :raises callfs.errors.CallFSError: :class:`callfs.metadata.commands.PutFile` would be rejected.
    """
    publisher = Publisher(context, principal, plan.path, replace(plan, size=None if plan.deferred else plan.length))
    await Write(publisher).check()
    return replace(plan, preconditions=publisher.spec.preconditions)


async def publish_staged(
    context: FileContext, principal: Principal, path: str, spec: WriteSpec, content: IPartialUpload
) -> Written:
    """
    Publish a complete file. If a plaintext copy belongs on this node's disk, plaintext data is linked to it.

    This must not be cancelled. With a ``content_id``, it may be repeated if its outcome is unknown.

    :raises callfs.errors.CallFSError: see :class:`callfs.fs.write.pipeline.Write`.
    """
    existing = await context.metadata.get(path)
    if existing is not None and spec.content_id is not None and existing.content_id == spec.content_id:
        return await Publisher(context, principal, path, spec).ensure_mtime(Written(existing, True))
    own_id = context.settings.instance_id

    async def link(locations: Collection[str]) -> BlobRef | None:
        blob_id = await context.new_blob_id(LocalPlacement(own_id))
        committed = await content.as_blob(blob_id) if own_id in locations else None
        return None if committed is None else NewContent.committed(blob_id, LocalPlacement(own_id), committed).blob

    if (written := await Write(Publisher(context, principal, path, spec)).adopt(link)) is not None:
        return written
    if (sha256 := await content.sha256()) is not None:
        spec = replace(spec, digests=(*spec.digests, ExpectedDigest("sha256", sha256)))
    return await Write(Publisher(context, principal, path, spec)).store(Source(iter_chunks(content), content.size))


async def to_local_blob(context: FileContext, content: IPartialUpload) -> str:
    """Link or copy a complete upload to a new blob on this node's disk, and return the blob's ID."""
    here = LocalPlacement(context.settings.instance_id)
    blob_id = await context.new_blob_id(here)
    if await content.as_blob(blob_id) is None:
        staged = await begin_blob(context, blob_id, here, content.size)
        try:
            async for chunk in iter_chunks(content):
                await staged.write(chunk)
            await staged.commit()
        except Exception:
            await context.background.shield(staged.abort())
            raise
    return blob_id
