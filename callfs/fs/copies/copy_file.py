"""Server-side file copies, done natively by the backend if possible and otherwise by streaming the content."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing

from callfs.backends.interfaces import BlobMissing, ContentReader, ICopyingBackend, prepare_read
from callfs.errors import ChecksumMismatch, ContentMoved, PeerUnavailable
from callfs.fs.context import FileContext
from callfs.fs.read import open_file, stat
from callfs.fs.types import Coding, ExpectedDigest, OpenFile, Upload
from callfs.fs.write.checks import check_create, check_put
from callfs.fs.write.commit import publish_content
from callfs.fs.write.pipeline import create_command_factory, create_file, put_command_factory, put_file, with_goal
from callfs.ids import new_blob_id
from callfs.metadata.commands import Written
from callfs.metadata.storage.layout import location_of
from callfs.metadata.storage.stored import damaged_ids
from callfs.metadata.system_attributes import of_content
from callfs.model import FILE_MODE, BlobRef, Inode, Preconditions, Principal
from callfs.paths import is_within
from callfs.permissions import OTHERS_MAY_READ
from callfs.runtime.deferreds import returns_deferred
from callfs.storage.content.copy_blob import NewContent, iter_chunks
from callfs.storage.content.new_content import CopiesPlan, may_be_inline, plan_blob
from callfs.storage.content.read import require_blob
from callfs.storage.content.writers import CopyWriter
from callfs.storage.discard import discard
from callfs.storage.marks import log_corrupt
from callfs.storage.placement.rules import backend_type

_PRIVATE_MODE = 0o600


async def copy_file(
    context: FileContext,
    principal: Principal,
    source: str,
    path: str,
    preconditions: Preconditions,
    backend: str | None,
    coding: Coding | None,
    replace: bool,
) -> Written:
    """
    See :meth:`callfs.fs.filesystem.Filesystem.copy_file`.

    The copy has the content that the source had at one point in time, and must match the source's digest.
    """
    copied = await _copy_natively(context, principal, source, path, preconditions, backend, coding, replace)
    if copied is not None:
        return copied
    opened = await open_file(context, principal, source)
    try:
        return await _copy_by_streaming(context, principal, opened, path, preconditions, backend, coding, replace)
    finally:
        opened.reader.close()


async def _copy_natively(
    context: FileContext,
    principal: Principal,
    source: str,
    path: str,
    preconditions: Preconditions,
    backend: str | None,
    coding: Coding | None,
    replace: bool,
) -> Written | None:
    """Copy natively if source and destination share a backend that supports it. Otherwise return ``None``."""
    inode = await stat(context, principal, source)
    blob = require_blob(inode)
    if blob.replicas:
        return None  # a native copy is unverified, so it could inherit damage that another copy does not have
    mode = await _mode_of_copy(context, inode, path)
    upload = _make_upload(inode, iter_chunks(ContentReader(b"")), mode, preconditions, backend, coding)
    upload, chain, existing = await (check_put if replace else check_create)(context, principal, path, upload)
    plan = None if may_be_inline(context, upload, existing) else await plan_blob(context, path, chain, upload)
    if not isinstance(plan, CopiesPlan):
        return None
    writer = CopyWriter(context, path, plan)
    locations, marked = writer.next_locations(), damaged_ids(inode)
    for source_copy in blob.copies() if blob.stored_blobs() else ():
        own = context.own_backend(source_copy.placement) if location_of(source_copy) in locations else None
        if own is not None and source_copy.id not in marked and (copying := ICopyingBackend(own, None)) is not None:
            break
    else:
        return None
    factory = put_command_factory if replace else create_command_factory
    command = with_goal(context, factory(context, principal, path, upload, inode.content_id), plan.goal)
    copy = BlobRef(new_blob_id(context.now(), context.token_bytes), blob.size, blob.sha256, source_copy.placement)

    @returns_deferred
    async def finish() -> Written | None:
        try:
            result = await copying.copy(source_copy.id, copy.id)
        except BlobMissing:
            return None
        if result.size != copy.size:
            await discard(context, copy)
            return None
        try:
            return await publish_content(context, path, NewContent(await writer.complete(copy)), command)
        except (ContentMoved, PeerUnavailable):
            return None  # streaming can use the source's other copies, and reports what remains wrong

    written = await context.background.shield(finish())
    if written is not None:
        context.metrics.file_operation("read", backend_type(inode))
    return written


async def _copy_by_streaming(
    context: FileContext,
    principal: Principal,
    opened: OpenFile,
    path: str,
    preconditions: Preconditions,
    backend: str | None,
    coding: Coding | None,
    replace: bool,
) -> Written:
    inode, write = opened.inode, put_file if replace else create_file
    mode = await _mode_of_copy(context, inode, path)
    await prepare_read(opened.reader, 0, inode.size)
    try:
        async with aclosing(iter_chunks(opened.reader)) as body:
            upload = _make_upload(inode, body, mode, preconditions, backend, coding)
            return await write(context, principal, path, upload, inode.content_id)
    except ChecksumMismatch:
        log_corrupt(context.metrics, inode.path, require_blob(inode))
        raise PeerUnavailable(f"the content of {inode.path} is corrupt") from None


async def loses_protection(context: FileContext, source: Inode, path: str) -> bool:
    """
    Return whether a private directory contains the source but not ``path``.

    If the source has moved or its mode has changed since it was looked up, assume so.
    """
    *ancestors, last = await context.metadata.get_chain(source.path)
    return (last.id, last.mode) != (source.id, source.mode) or any(
        not each.mode & OTHERS_MAY_READ and not is_within(path, each.path) for each in ancestors
    )


async def _mode_of_copy(context: FileContext, source: Inode, path: str) -> int:
    """Return a mode that denies the copy at ``path`` to the users who cannot read the source."""
    return source.mode & (_PRIVATE_MODE if await loses_protection(context, source, path) else FILE_MODE)


def _make_upload(
    inode: Inode,
    body: AsyncGenerator[bytes, None] | bytes,
    mode: int,
    preconditions: Preconditions,
    backend: str | None,
    coding: Coding | None,
) -> Upload:
    blob = require_blob(inode)
    return Upload(
        body=body,
        max_size=blob.size,
        declared_size=blob.size,
        content_type=inode.content_type,
        headers=of_content(inode.headers),
        digests=(ExpectedDigest("sha256", blob.sha256),),
        preconditions=preconditions,
        backend=backend,
        coding=coding,
        mode=None if mode == FILE_MODE else mode,
    )
