"""Publication of a complete upload as a file, using the same command and rules as a PUT."""

from __future__ import annotations

from collections.abc import AsyncIterator

from msgspec.structs import replace
from twisted.internet.defer import succeed

from callfs.backends.interfaces import IPartialUpload
from callfs.errors import ChecksumMismatch, ResourceLocked
from callfs.fs.content.commit import publish_content, write_placements
from callfs.fs.content.mtime import with_mtime
from callfs.fs.content.write import put_command_factory, put_file
from callfs.fs.content.write_checks import check_put
from callfs.fs.context import FileContext
from callfs.fs.placement.copy_blob import NewContent, iter_chunks
from callfs.fs.placement.new_content import placement_of_content
from callfs.fs.types import ExpectedDigest, Upload
from callfs.fs.uploads.plan import UploadPlan
from callfs.fs.write_locks import locks_at
from callfs.ids import new_blob_id
from callfs.metadata.commands import Written
from callfs.metadata.features import require_for_headers
from callfs.model import INLINE, LocalPlacement, Placement, Principal
from callfs.runtime.written_file import set_written_path


def upload_of(plan: UploadPlan) -> Upload:
    """Convert a plan to the :class:`Upload` that the write path expects, without its body."""
    return Upload(
        body=_no_body(),  # not bytes, whose length would be taken for the size
        max_size=plan.length,
        declared_size=None if plan.deferred else plan.length,
        content_type=plan.content_type,
        headers=plan.headers,
        digests=plan.digests,
        preconditions=plan.preconditions,
        backend=plan.backend,
        coding=plan.coding,
        mtime=plan.mtime,
    )


async def _no_body() -> AsyncIterator[bytes]:
    chunks: tuple[bytes, ...] = ()
    for chunk in chunks:
        yield chunk


async def check_upload(context: FileContext, principal: Principal, plan: UploadPlan) -> UploadPlan:
    """
    Check, before receiving any data, that the upload could be published in the current state.

    :return: the plan, with the condition that the file stays inside its private directory.
    :raises callfs.errors.CallFSError: :class:`callfs.metadata.commands.PutFile` would be rejected.
    """
    upload = upload_of(plan)
    require_for_headers(context.metadata, upload.headers)
    existing, upload = await check_put(context, principal, plan.path, upload)
    placement_of_content(context, existing, upload)
    locks = await locks_at(context, plan.path)
    tokens = plan.preconditions.lock_tokens
    held_paths = {lock.path for lock in locks if lock.token in tokens and lock.user == principal.user}
    for lock in locks:
        if lock.path not in held_paths:
            raise ResourceLocked(f"{lock.path} is locked by {lock.user}")
    return replace(plan, preconditions=upload.preconditions)


async def publish_upload(
    context: FileContext, principal: Principal, plan: UploadPlan, content: IPartialUpload
) -> Written:
    """
    Publish an upload's content. This must not be cancelled, and may be repeated if its outcome is unknown.

    If the file belongs on this node's disk, the data is already in place. Small content is stored inline, and other
    content is copied to its location.

    :raises callfs.errors.CallFSError: :class:`callfs.metadata.commands.PutFile` was rejected, or the content could
        not be stored.
    """
    existing = await context.metadata.get(plan.path)
    if existing is not None and existing.content_id == plan.content_id:
        return await with_mtime(context, principal, upload_of(plan), succeed(Written(existing, True)))
    existing, upload = await check_put(context, principal, plan.path, upload_of(plan))
    placement = placement_of_content(context, existing, upload)
    set_written_path(plan.path)
    if placement == INLINE:
        upload = replace(upload, body=await content.read(0, plan.length))
    elif (linked := await _link_as_blob(context, plan, content, placement)) is not None:
        command = put_command_factory(context, principal, plan.path, upload, plan.content_id)
        return await with_mtime(context, principal, upload, publish_content(context, plan.path, linked, command))
    else:
        digest = ExpectedDigest("sha256", await content.sha256())
        upload = replace(upload, body=iter_chunks(content), digests=(*plan.digests, digest))
    return await put_file(context, principal, plan.path, upload, plan.content_id)


async def _link_as_blob(
    context: FileContext, plan: UploadPlan, content: IPartialUpload, placement: Placement
) -> NewContent | None:
    """
    Turn the data into a local blob without copying it.

    Return ``None`` if the content belongs in another location or must be read to verify a digest.
    """
    is_own_disk = placement == LocalPlacement(context.settings.instance_id)
    if not is_own_disk or write_placements(context, placement) != (placement,):
        return None
    if any(digest.algorithm != "sha256" for digest in plan.digests):
        return None
    sha256 = await content.sha256()
    if any(digest.value != sha256 for digest in plan.digests):
        raise ChecksumMismatch("the upload's sha256 digest does not match the declared digest")
    blob_id = new_blob_id(context.now(), context.token_bytes)
    committed = await content.as_blob(blob_id)
    return None if committed is None else NewContent.committed(blob_id, placement, committed)
