"""Admission of uploads, and publication of content that has been collected on this node."""

from collections.abc import Collection, Coroutine
from typing import Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from callfs.backends.interfaces import IPartialUpload
from callfs.errors import CallFSError, Conflict, PermissionDenied, ResourceLocked
from callfs.fs.context import FileContext
from callfs.fs.uploads.errors import TRANSIENT_ERRORS, not_yet_published, to_precondition_failed, upload_not_found
from callfs.fs.uploads.plan import Progress, UploadPlan
from callfs.fs.uploads.takeover_lock import TAKEOVER_TIMEOUT_SECONDS
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Publisher
from callfs.fs.write.spec import ExpectedDigest, Source, WriteSpec
from callfs.metadata.commands import Written
from callfs.metadata.erase_orders import ERASE_SERIAL
from callfs.model import BlobRef, Level, LocalPlacement, Principal
from callfs.runtime.deferreds import with_timeout
from callfs.storage.content.copy_blob import NewContent, begin_blob, iter_chunks
from callfs.storage.placement.rules import LOCAL_BACKEND


async def account_of(context: FileContext, principal: Principal) -> str | None:
    """Return the :attr:`UploadPlan.account` of the principal's uploads."""
    return None if principal.key_id is None else await context.users.account_id(principal.user)


async def admit_upload(context: FileContext, principal: Principal, plan: UploadPlan) -> UploadPlan:
    """
    Check, before receiving any data, that the upload could be published in the current state.

    :return: the plan, with its creator and the condition that the file stays inside its private directory.
    :raises callfs.errors.CallFSError: :class:`callfs.metadata.commands.PutFile` would be rejected.
    """
    if plan.is_part and principal.level < Level.APPEND:
        raise PermissionDenied("this key can only read")
    plan = replace(plan, account=await account_of(context, principal), key_id=principal.key_id)
    if principal.token is not None:
        plan = replace(plan, sub=principal.token.sub)
    if plan.is_through_link and context.users.configured(principal.user) is None:
        plan = replace(plan, account=await context.users.account_id(principal.user))
    if LOCAL_BACKEND in context.backends:  # shared uploads are aborted without an order
        plan = replace(plan, erase_serial=await ERASE_SERIAL.read(context.metadata))
    if plan.is_part:
        return plan
    publisher = Publisher(context, principal, plan.path, replace(plan, size=None if plan.deferred else plan.length))
    try:
        await Write(publisher).check()
    except (Conflict, ResourceLocked) as error:
        raise to_precondition_failed(error) from error
    return replace(plan, preconditions=publisher.spec.preconditions)


async def check_still_stored(context: FileContext, plan: UploadPlan) -> None:
    """
    Check that the path of a finished upload still has its content.

    Clients remember an upload's URL for its local file, and would take an outdated result for a new success.

    :raises callfs.errors.FileNotFound: the file has been replaced, moved or deleted.
    """
    file = await context.metadata.get(plan.path)
    if file is None or file.content_id != plan.content_id:
        raise upload_not_found()


async def poll_publication(context: FileContext, publishing: Coroutine[Any, Any, Progress]) -> Progress:
    """
    Wait briefly for the publication of an upload, for a client that has asked for its offset.

    :raises callfs.errors.ResourceLocked: the client should ask again.
    :raises callfs.errors.FileNotFound: the upload was rejected.
    """
    try:
        work = Deferred.fromCoroutine(publishing)
        return await with_timeout(work, TAKEOVER_TIMEOUT_SECONDS, context.clock, not_yet_published)
    except ResourceLocked:
        raise
    except TRANSIENT_ERRORS as error:
        raise not_yet_published(error) from error
    except CallFSError:
        raise upload_not_found() from None


async def publish_staged(
    context: FileContext, principal: Principal, path: str, spec: WriteSpec, content: IPartialUpload | bytes
) -> Written:
    """
    Publish a complete file. If a plaintext copy belongs on this node's disk, plaintext data is linked to it.

    This must not be cancelled. With a ``content_id``, it may be repeated if its outcome is unknown.

    :raises callfs.errors.CallFSError: see :class:`callfs.fs.write.pipeline.Write`.
    """
    existing = await context.metadata.get(path)
    if existing is not None and spec.content_id is not None and existing.content_id == spec.content_id:
        return Written(existing, True)

    def write(spec: WriteSpec) -> Write:
        publisher = Publisher(context, principal, path, spec)
        publisher.outlasts_request = True
        return Write(publisher)

    if isinstance(content, bytes):
        return await write(spec).store(Source(content, len(content)))
    own_id = context.settings.instance_id

    async def link(locations: Collection[str]) -> BlobRef | None:
        blob_id = await context.new_blob_id(LocalPlacement(own_id))
        committed = await content.as_blob(blob_id) if own_id in locations else None
        return None if committed is None else NewContent.committed(blob_id, LocalPlacement(own_id), committed).blob

    if (written := await write(spec).adopt(link)) is not None:
        return written
    if (sha256 := await content.sha256()) is not None:
        spec = replace(spec, digests=(*spec.digests, ExpectedDigest("sha256", sha256)))
    return await write(spec).store(Source(iter_chunks(content), content.size))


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
