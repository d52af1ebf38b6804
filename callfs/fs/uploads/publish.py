"""Publication of a complete upload as a file, using the same command and rules as a PUT."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress

from msgspec.structs import replace
from twisted.internet.defer import succeed

from callfs.backends.interfaces import IPartialUpload
from callfs.errors import ChecksumMismatch, ContentMoved, ResourceLocked
from callfs.fs.context import FileContext
from callfs.fs.types import ExpectedDigest, Upload
from callfs.fs.uploads.plan import UploadPlan
from callfs.fs.write.checks import check_put
from callfs.fs.write.commit import publish_content
from callfs.fs.write.mtime import with_mtime
from callfs.fs.write.pipeline import put_command_factory, put_file, with_goal
from callfs.fs.write_locks import locks_at
from callfs.ids import new_blob_id
from callfs.metadata.commands import Written
from callfs.metadata.features import require_for_headers
from callfs.model import LocalPlacement, Principal
from callfs.runtime.written_file import set_written_path
from callfs.storage.content.copy_blob import NewContent, iter_chunks
from callfs.storage.content.new_content import CopiesPlan, may_be_inline, plan_blob
from callfs.storage.content.writers import CopyWriter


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
        mode=plan.mode,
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
    upload, chain, existing = await check_put(context, principal, plan.path, upload)
    if not may_be_inline(context, upload, existing):
        await plan_blob(context, plan.path, chain, upload)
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

    If a copy belongs on this node's disk, its data is already in place. Small content is stored inline, and other
    content is copied to its location.

    :raises callfs.errors.CallFSError: :class:`callfs.metadata.commands.PutFile` was rejected, or the content could
        not be stored.
    """
    existing = await context.metadata.get(plan.path)
    if existing is not None and existing.content_id == plan.content_id:
        return await with_mtime(context, principal, upload_of(plan), succeed(Written(existing, True)))
    upload, chain, existing = await check_put(context, principal, plan.path, upload_of(plan))
    if may_be_inline(context, upload, existing):
        upload = replace(upload, body=await content.read(0, plan.length))
        return await put_file(context, principal, plan.path, upload, plan.content_id)
    placement = await plan_blob(context, plan.path, chain, upload)
    set_written_path(plan.path)
    if isinstance(placement, CopiesPlan) and (linked := await _link_as_blob(context, plan, content, placement)):
        command = with_goal(
            context, put_command_factory(context, principal, plan.path, upload, plan.content_id), placement.goal
        )
        with suppress(ContentMoved):
            return await with_mtime(
                context, principal, upload, publish_content(context, plan.path, linked, command)
            )
    digest = ExpectedDigest("sha256", await content.sha256())
    upload = replace(upload, body=iter_chunks(content), digests=(*plan.digests, digest))
    return await put_file(context, principal, plan.path, upload, plan.content_id)


async def _link_as_blob(
    context: FileContext, plan: UploadPlan, content: IPartialUpload, placement: CopiesPlan
) -> NewContent | None:
    """
    Turn the data into a local blob without copying it, and add the other copies.

    Return ``None`` if no copy belongs on this node, or if the content must be read to verify a digest.
    """
    own_id, writer = context.settings.instance_id, CopyWriter(context, plan.path, placement)
    if own_id not in writer.next_locations():
        return None
    if any(digest.algorithm != "sha256" for digest in plan.digests):
        return None
    sha256 = await content.sha256()
    if any(digest.value != sha256 for digest in plan.digests):
        raise ChecksumMismatch("the upload's sha256 digest does not match the declared digest")
    blob_id = new_blob_id(context.now(), context.token_bytes)
    committed = await content.as_blob(blob_id)
    if committed is None:
        return None
    linked = NewContent.committed(blob_id, LocalPlacement(own_id), committed).blob
    return NewContent(await writer.complete(linked))
