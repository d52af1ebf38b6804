"""Server-side file copies, done by the bucket or the kernel if possible, and otherwise by streaming the content."""

from collections.abc import Awaitable, Callable, Collection
from contextlib import aclosing, closing
from typing import Protocol

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.backends.interfaces import BlobMissing, ICopyingBackend
from callfs.crc_digests import is_crc_digest
from callfs.errors import ChecksumMismatch, InternalError, PeerUnavailable
from callfs.fs.context import FileContext
from callfs.fs.read import open_file, stat
from callfs.fs.types import OpenFile
from callfs.fs.write.pipeline import Write
from callfs.fs.write.publisher import Publisher
from callfs.fs.write.spec import Source, WriteSpec, digests_of_copy
from callfs.ids import key_number
from callfs.metadata.commands import Written
from callfs.metadata.storage.layout import location_of
from callfs.metadata.storage.stored import damaged_ids
from callfs.metadata.system_attributes import of_content
from callfs.model import FILE_MODE, BlobRef, Inode, Principal
from callfs.permissions import is_copy_private
from callfs.runtime.unwinding import repeat_after_wait
from callfs.sharing import Intent, closed, intent_of_copy, is_private
from callfs.storage.content.joining import verify_or_discard
from callfs.storage.content.read import require_blob
from callfs.storage.content.stored_crc import crc_of
from callfs.storage.discard import discard
from callfs.storage.marks import log_corrupt
from callfs.storage.placement.rules import backend_type


class ContentDigests(Protocol):
    """Digests that a copy stores, but that its source lacks."""

    def update(self, data: bytes, /) -> None:
        """Add the next chunk of the content. This is called in a thread."""

    def attributes(self) -> dict[str, str]:
        """Return the stored headers that hold the digests."""


class CopyReaders(msgspec.Struct, frozen=True):
    """
    What a request says about the readers of its copies.

    :param requested: the request's intent. Without one, leaving a home or a share makes the copy private.
    :param top: the topmost entry whose privacy counts, among the source and its ancestors.
    """

    requested: Intent | None
    top: str = paths.ROOT

    @classmethod
    def of(cls, source: str, requested: Intent | None, share: bool = False) -> CopyReaders:
        """Interpret a request. With ``share`` or ``keep``, the source's ancestors do not count, as in a move."""
        if share or requested is Intent.KEEP:
            return cls(requested, source)
        return cls(requested)

    async def intent(self, context: FileContext, source: Inode, path: str) -> Intent:
        """Return the intent for the command that copies an entry to a path."""
        if self.requested is Intent.PRIVATE or is_private(source.mode):
            return Intent.PRIVATE
        chain = await context.metadata.get_chain(source.path)
        if (chain[-1].id, chain[-1].mode) != (source.id, source.mode):
            return Intent.PRIVATE  # the ancestors that it had when it was looked up can no longer be checked
        intent = intent_of_copy(chain[paths.depth(self.top) :], path)
        if intent is Intent.SOURCE and self.requested is None:
            return Intent.PRIVATE
        return intent


async def copy_file(
    context: FileContext, principal: Principal, source: str, path: str, spec: WriteSpec, share: bool = False
) -> Written:
    """
    Copy a file's content, its stored headers and its mtime.

    The copy has the content that the source had at one point in time, and must match the source's digest.
    Without an intent, a replaced file keeps its readers, and a new one is private if the source is or if it leaves
    a private directory.

    :param spec: the options of the write. Those that describe the content are taken from the source.
    :param share: see :meth:`CopyReaders.of`.
    """
    readers = CopyReaders.of(source, spec.readers, share)
    if spec.readers is not None:
        return await copy_with_intent(context, principal, source, path, spec, readers)

    async def spec_for(inode: Inode) -> WriteSpec:
        mode = inode.mode & FILE_MODE
        if await readers.intent(context, inode, path) is Intent.PRIVATE:
            mode = closed(mode)
        return _with_mode(with_content_of(inode, spec), mode)

    return await _copy(context, principal, source, path, spec_for)


async def copy_with_intent(
    context: FileContext, principal: Principal, source: str, path: str, spec: WriteSpec, readers: CopyReaders
) -> Written:
    """Like :func:`copy_file`, but a new file gets the source's whole mode, and the command decides the readers."""

    async def spec_for(inode: Inode) -> WriteSpec:
        intent = await readers.intent(context, inode, path)
        return _with_mode(replace(with_content_of(inode, spec), readers=intent), inode.mode)

    return await _copy(context, principal, source, path, spec_for)


async def _copy(
    context: FileContext,
    principal: Principal,
    source: str,
    path: str,
    spec_for: Callable[[Inode], Awaitable[WriteSpec]],
) -> Written:
    inode = await stat(context, principal, source)
    if _may_copy_natively(context, inode):  # saves opening the content
        publisher = Publisher(context, principal, path, await spec_for(inode))
        if (written := await copy_natively(publisher, inode)) is not None:
            return written

    async def stream() -> Written:
        opened = await open_file(context, principal, source)
        with closing(opened.reader):
            write = Write(Publisher(context, principal, path, await spec_for(opened.inode)))
            return await copy_content(write, opened, opened.inode.size)

    return await repeat_after_wait(stream)


async def copy_content(write: Write, opened: OpenFile, max_size: int) -> Written:
    """Write and verify the content of an open file. The specification must have its size and its digests."""
    try:
        async with aclosing(write.chunks_of(opened, is_whole=True)) as body:
            return await write.store(Source(body, max_size))
    except ChecksumMismatch:
        log_corrupt(write.context.metrics, opened.inode.path, require_blob(opened.inode))
        raise PeerUnavailable(f"the content of {opened.inode.path} is corrupt") from None


async def copy_natively(
    publisher: Publisher, source: Inode, digests: ContentDigests | None = None
) -> Written | None:
    """
    Let the backend copy a file that the writer may read. The specification must have its size.

    :param digests: if given, the copy is read once to compute them.
    :return: ``None`` if nothing was written, and the content must be streamed instead.
    """
    context = publisher.context
    if source.blob is None or not _may_copy_natively(context, source):
        return None

    async def make_copy(locations: Collection[str]) -> BlobRef | None:
        copy = await _copy_natively(context, source, locations)
        if copy is None or digests is None:
            return copy
        if not await verify_or_discard(context, copy, [copy], digests.update):
            return None
        publisher.spec = replace(publisher.spec, headers=(publisher.spec.headers or {}) | digests.attributes())
        return copy

    if (written := await Write(publisher).adopt(make_copy, crc_of(source))) is not None:
        context.metrics.file_operation("read", backend_type(source))
    return written


def _may_copy_natively(context: FileContext, inode: Inode) -> bool:
    blob = require_blob(inode)
    # A native copy is unverified, so it could inherit damage that another copy does not have.
    if not blob.stored_blobs() or blob.replicas or blob.shards or blob.id in damaged_ids(inode):
        return False
    if is_crc_digest(blob.sha256):
        return False  # streaming gives the copy's blob a SHA-256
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
    except BlobMissing, InternalError, PeerUnavailable:  # a bucket that cannot copy may accept the content
        return None
    if result.size == copy.size:
        return copy
    await discard(context, copy)
    return None


def with_content_of(source: Inode, spec: WriteSpec) -> WriteSpec:
    """Add the options that describe a file's content to the specification of its copy."""
    return replace(
        spec,
        size=source.size,
        digests=digests_of_copy(source),
        content_type=source.content_type,
        headers=of_content(source.headers),
        content_id=source.content_id,
        mtime=source.mtime if spec.mtime is None else spec.mtime,
    )


def _with_mode(spec: WriteSpec, mode: int) -> WriteSpec:
    return replace(spec, mode=None if mode == FILE_MODE else mode)


async def must_be_private_below(
    context: FileContext, top: str, source: Inode, path: str, version_of: str | None
) -> bool:
    """
    Apply :func:`callfs.permissions.is_copy_private` to the current ancestors of a source below ``top``.

    :param version_of: the path of the file, if the source was selected as one of its versions. It may be deleted.
    """
    location = version_of or source.path
    chain = await context.metadata.get_chain(location)
    ancestors = [each for each in chain[paths.depth(top) + 1 :] if each.path != location]
    has_moved = version_of is None and chain[-1].path != location
    return has_moved or is_copy_private((*ancestors, source), path)
