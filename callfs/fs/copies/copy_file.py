"""Server-side file copies, done by the bucket or the kernel if possible, and otherwise by streaming the content."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import aclosing, closing
from functools import partial

from msgspec.structs import replace

from callfs import paths
from callfs.backends.interfaces import BlobMissing, ICopyingBackend
from callfs.errors import ChecksumMismatch, PeerUnavailable
from callfs.fs.context import FileContext
from callfs.fs.read import open_file, stat
from callfs.fs.types import OpenFile
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Publisher
from callfs.fs.write.spec import ExpectedDigest, Source, WriteSpec
from callfs.ids import key_number
from callfs.metadata.commands import Written
from callfs.metadata.storage.layout import location_of
from callfs.metadata.storage.stored import damaged_ids
from callfs.metadata.system_attributes import of_content
from callfs.model import FILE_MODE, BlobRef, Inode, Principal
from callfs.permissions import OTHERS_MAY_READ, PRIVATE_FILE_MODE, is_copy_private
from callfs.storage.content.read import require_blob
from callfs.storage.discard import discard
from callfs.storage.marks import log_corrupt
from callfs.storage.placement.rules import backend_type


async def copy_file(
    context: FileContext, principal: Principal, source: str, path: str, spec: WriteSpec, share: bool = False
) -> Written:
    """
    Copy a file's content and its stored headers.

    The copy has the content that the source had at one point in time, and must match the source's digest. If other
    users cannot read the source, because of its mode or an ancestor's, they cannot read a new copy.

    :param spec: the options of the write. Those that describe the content are taken from the source.
    :param share: see :func:`callfs.permissions.is_copy_private`.
    """
    inode = await stat(context, principal, source)
    if _may_copy_natively(context, inode):  # saves opening the content
        write = Write(Publisher(context, principal, path, await _spec_of_copy(context, inode, path, spec, share)))
        if (written := await write.adopt(partial(_copy_natively, context, inode))) is not None:
            context.metrics.file_operation("read", backend_type(inode))
            return written
    opened = await open_file(context, principal, source)
    with closing(opened.reader):
        write = Write(
            Publisher(context, principal, path, await _spec_of_copy(context, opened.inode, path, spec, share))
        )
        return await copy_content(write, opened, opened.inode.size)


async def copy_content(write: Write, opened: OpenFile, max_size: int) -> Written:
    """Write and verify the content of an open file. The specification must have its size and its SHA-256."""
    try:
        async with aclosing(write.chunks_of(opened, is_whole=True)) as body:
            return await write.store(Source(body, max_size))
    except ChecksumMismatch:
        log_corrupt(write.context.metrics, opened.inode.path, require_blob(opened.inode))
        raise PeerUnavailable(f"the content of {opened.inode.path} is corrupt") from None


def _may_copy_natively(context: FileContext, inode: Inode) -> bool:
    blob = require_blob(inode)
    # A native copy is unverified, so it could inherit damage that another copy does not have.
    if not blob.stored_blobs() or blob.replicas or blob.shards or blob.id in damaged_ids(inode):
        return False
    return ICopyingBackend.providedBy(context.own_backend(blob.placement))


async def _copy_natively(context: FileContext, inode: Inode, locations: Collection[str]) -> BlobRef | None:
    """Let the source's backend copy its blob, if the new file belongs there."""
    blob = require_blob(inode)
    if location_of(blob) not in locations:
        return None
    backend = context.own_backend(blob.placement)
    copy = BlobRef(await context.new_blob_id(blob.placement), blob.size, blob.sha256, blob.placement)
    if key_number(blob.id) or key_number(copy.id):
        return None  # a message is bound to its blob ID
    try:
        result = await ICopyingBackend(backend).copy(blob.id, copy.id)
    except BlobMissing:
        return None
    if result.size == copy.size:
        return copy
    await discard(context, copy)
    return None


async def _spec_of_copy(context: FileContext, source: Inode, path: str, spec: WriteSpec, share: bool) -> WriteSpec:
    is_exposing = source.mode & OTHERS_MAY_READ and await must_be_private(context, source, path, share)
    mode = source.mode & (PRIVATE_FILE_MODE if is_exposing else FILE_MODE)
    return replace(
        spec,
        size=source.size,
        digests=(ExpectedDigest("sha256", require_blob(source).sha256),),
        content_type=source.content_type,
        headers=of_content(source.headers),
        mode=None if mode == FILE_MODE else mode,
        content_id=source.content_id,
    )


async def must_be_private(context: FileContext, source: Inode, path: str, share: bool = False) -> bool:
    """
    Apply :func:`callfs.permissions.is_copy_private` to the current ancestors of a source.

    If the source has moved or its mode has changed since it was looked up, return true.
    """
    chain = await context.metadata.get_chain(source.path)
    return (chain[-1].id, chain[-1].mode) != (source.id, source.mode) or is_copy_private(chain, path, share)


async def must_be_private_below(
    context: FileContext, top: str, source: Inode, path: str, version_of: str | None
) -> bool:
    """
    Like :func:`must_be_private`, but ignore the directory ``top`` and its ancestors.

    :param version_of: the path of the file, if the source was selected as one of its versions. It may be deleted.
    """
    location = version_of or source.path
    chain = await context.metadata.get_chain(location)
    ancestors = [each for each in chain[paths.depth(top) + 1 :] if each.path != location]
    has_moved = version_of is None and chain[-1].path != location
    return has_moved or is_copy_private((*ancestors, source), path)
