"""Publication of committed content: applying the command that makes a file reference it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import msgspec
from twisted.logger import Logger

from callfs.errors import ContentMoved
from callfs.fs.context import FileContext, locked
from callfs.fs.quotas import apply_with_usage
from callfs.metadata.commands import CreateFile, PutFile, Written
from callfs.metadata.storage.stored import form_of, recorded
from callfs.model import INLINE, BlobRef
from callfs.storage.content.copy_blob import NewContent
from callfs.storage.content.publishing import CommandOutcomeUnknown, apply_publishing
from callfs.storage.discard import discard_all
from callfs.storage.placement.rules import backend_type, lacks_replica
from callfs.storage.shards.labels import label_shards_soon

_log = Logger()
R = TypeVar("R")

PublishCommand = CreateFile | PutFile


async def publish_content(
    context: FileContext,
    path: str,
    content: NewContent,
    command: Callable[[BlobRef], PublishCommand],
    rewrite: Callable[[NewContent], Awaitable[Written]] | None = None,
) -> Written:
    """
    Publish committed content, and delete it if the command is rejected. This must not be cancelled.

    :param command: a function that builds the publishing command for a blob.
    :param rewrite: a function that writes the content again, if it is not stored as the policy now requires.
    :raises callfs.errors.ContentMoved: that is the case, and ``rewrite`` is ``None``.
    """
    try:
        publishing, written = await _publish(context, path, content, command)
    except CommandOutcomeUnknown as unknown:
        raise unknown.error from unknown.__cause__
    except Exception as error:
        # Not "finally": if the coroutine is closed without an error, the outcome of the pending command is unknown.
        try:
            if rewrite is None or not isinstance(error, ContentMoved):
                raise
            written = await rewrite(content)
        except Exception:
            await discard_all(context, [content.blob])
            raise
        await discard_all(context, [content.blob])
        return written
    _report_published(context, publishing, written)
    return written


async def publish_unlocked(context: FileContext, publishing: PublishCommand) -> Written:
    """
    Publish small content without a lock, and delete it if the command is rejected. This must not be cancelled.

    :param publishing: a command that references a committed blob or carries inline content.
    :raises callfs.errors.ContentMoved: the file's content is in a different location.
    """
    try:
        context.failpoint("write.before_command")
        written = await apply_publishing(
            context, publishing.path, (publishing.blob.id,), apply_with_usage(context, publishing)
        )
    except CommandOutcomeUnknown as unknown:
        raise unknown.error from unknown.__cause__
    except Exception:
        await discard_all(context, [publishing.blob])
        raise
    _report_published(context, publishing, written)
    return written


async def _publish(
    context: FileContext, path: str, content: NewContent, command: Callable[[BlobRef], PublishCommand]
) -> tuple[PublishCommand, Written]:
    """
    Publish the content with a single command.

    :raises CommandOutcomeUnknown: the content may or may not have been published.
    """
    async with locked(context, path):
        context.failpoint("write.before_command")
        publishing = command(content.blob)
        if content.checksums:
            publishing = msgspec.structs.replace(publishing, content=content.checksums)
        blob_ids = [stored.id for stored in content.blob.stored_blobs()]
        return publishing, await apply_publishing(context, path, blob_ids, apply_with_usage(context, publishing))


def _report_published(context: FileContext, publishing: PublishCommand, written: Written) -> None:
    """
    Count the write and trigger follow-up work. The content is published, even if something fails from here on.
    """
    context.failpoint("write.after_command")
    context.metrics.file_operation("create" if written.created else "update", backend_type(written.inode))
    if not written.created and publishing.blob.placement != INLINE:
        context.on_garbage_queued()
    if (stored := recorded(written.inode)) is not None and publishing.blob.placement != INLINE:
        goal, blob = stored.goal, publishing.blob
        if goal.form != form_of(blob) or (goal.replica is not None and lacks_replica(blob, goal.replica)):
            context.on_replication_queued()  # other shortfalls wait for a node, and for the next periodic round
    label_shards_soon(context, written.inode)
