"""Concatenation of uploaded parts, from any nodes, into one upload. Only this copies data between uploads."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress

import msgspec

from callfs.errors import CallFSError
from callfs.fs.uploads.plan import Progress, UploadPlan
from callfs.fs.uploads.unfinished import UnfinishedUploads
from callfs.model import Principal
from callfs.runtime.deferreds import returns_deferred
from callfs.storage.content.copy_blob import iter_chunks


class Part(msgspec.Struct, frozen=True):
    """
    A finished part.

    :param id: the ID of the part's upload.
    :param blob_id: the ID of the part's blob, if the part is on another node.
    :param instance_id: the node that holds that blob.
    """

    id: str
    size: int
    blob_id: str = ""
    instance_id: str = ""


async def concatenate(
    uploads: UnfinishedUploads, principal: Principal, plan: UploadPlan, parts: Sequence[Part]
) -> Progress:
    """
    Concatenate parts into a file, then delete them. This runs to completion even if the client disconnects.

    :param plan: the plan of the file, whose length is the total length of the parts.
    :raises callfs.errors.PeerUnavailable: a part is temporarily unreadable. All parts are kept.
    :raises callfs.errors.CallFSError: the file was rejected for another reason.
    """
    return await uploads.context.background.shield(_concatenate(uploads, principal, plan, parts))


@returns_deferred
async def _concatenate(
    uploads: UnfinishedUploads, principal: Principal, plan: UploadPlan, parts: Sequence[Part]
) -> Progress:
    progress = await uploads.create(principal, plan)
    if plan.length:
        try:
            for part in parts:
                async for chunk in _read_part(uploads, principal, part):
                    await uploads.write(progress.id, chunk)
            progress = await uploads.complete(principal, progress.id)
        except Exception:
            # The client does not know this upload and still has its parts. A rejected upload is already gone.
            with suppress(CallFSError):
                await uploads.remove(principal, progress.id)
            raise
    for part in parts:
        with suppress(CallFSError):
            await _remove_part(uploads, principal, part)
    return progress


async def _read_part(uploads: UnfinishedUploads, principal: Principal, part: Part) -> AsyncIterator[bytes]:
    if not part.blob_id:
        async for chunk in iter_chunks(await uploads.part(principal, part.id)):
            yield chunk
        return
    reader = await (await uploads.context.peers.blobs(part.instance_id)).open(part.blob_id)
    try:
        async for chunk in iter_chunks(reader):
            yield chunk
    finally:
        reader.close()


async def _remove_part(uploads: UnfinishedUploads, principal: Principal, part: Part) -> None:
    """Remove a part. For a part on another node, the blob is deleted now and the upload is left to expire."""
    if part.blob_id:
        await (await uploads.context.peers.blobs(part.instance_id)).delete(part.blob_id)
    else:
        await uploads.remove(principal, part.id)
