"""
Gives a lost file its content back, from any source that has the right SHA-256.

Healing is a relocation, so the file keeps its identity, ETag, times, readers and history, and may itself be in the
history. It stores one whole copy, from which the reconciler rebuilds the other copies or the shards.
"""

import hashlib
from collections.abc import AsyncIterator
from contextlib import closing

from twisted.logger import Logger

from callfs.errors import ChecksumMismatch, InsufficientStorage
from callfs.metadata.commands import Relocate
from callfs.metadata.file_digests import is_same_content
from callfs.metadata.history.items import item_path, retained_of
from callfs.metadata.storage.layout import BUCKET, is_lost, location_of, placement_at
from callfs.metadata.storage.stored import damaged_ids, written_at
from callfs.model import INLINE, BlobRef, Inode
from callfs.paths import is_addressable, is_hidden
from callfs.runtime.written_file import set_written_path
from callfs.storage.cluster_state import read_cluster
from callfs.storage.content import inline_repair
from callfs.storage.content.copy_blob import CorruptSource, read_source, store_copy
from callfs.storage.content.executor import ROOT
from callfs.storage.content.inline import encrypt_inline
from callfs.storage.content.publishing import CommandOutcomeUnknown, apply_publishing
from callfs.storage.content.read import open_when_verified, require_blob
from callfs.storage.context import StorageContext
from callfs.storage.discard import discard_all
from callfs.storage.display import display_path, displayed, former_path
from callfs.storage.placement.rules import with_copies

_MISMATCH = "the content does not match the file's digest"

_log = Logger()


async def heal(context: StorageContext, inode: Inode, chunks: AsyncIterator[bytes]) -> None:
    """
    Store the content of a lost file.

    :raises callfs.errors.ChecksumMismatch: the content is not that of the file. Nothing was changed.
    :raises callfs.errors.Conflict: the file was overwritten or relocated meanwhile.
    """
    blob = require_blob(inode)
    chunks = _exactly(blob.size, chunks)
    if blob.placement == INLINE:
        content = b"".join([chunk async for chunk in chunks])
        if hashlib.sha256(content).digest() != blob.sha256:
            raise ChecksumMismatch(_MISMATCH)
        await inline_repair.repair(context, blob, await encrypt_inline(context.keys, blob.id, content))
        return
    former, location = await former_path(context.metadata, inode.path), await _location_for(context, blob)
    set_written_path(former, written_at(inode), inode.owner)
    try:
        copy = await store_copy(context, blob, placement_at(location), chunks)
    except CorruptSource:
        raise ChecksumMismatch(_MISMATCH) from None
    await context.background.run(_switch(context, inode, displayed(inode.path, former), copy))


async def heal_from(context: StorageContext, inode: Inode, source: Inode) -> None:
    """
    Like :func:`heal`, with the content of a stored file.

    :raises callfs.storage.content.read.Unreadable: the source cannot be read.
    """
    path = await display_path(context.metadata, source.path)
    with closing(await open_when_verified(context, path, require_blob(source), damaged_ids(source))) as reader:
        await heal(context, inode, read_source(reader))


async def find_successor(context: StorageContext, inode: Inode) -> Inode | None:
    """Return the file that has replaced one in the history with the same content, as after a new upload."""
    if not is_hidden(inode.path):
        return None
    candidates = []
    if inode.path == item_path(inode.path):
        candidates.append(await context.metadata.get_by_id(retained_of(inode).file_id))
    if is_addressable(former := await former_path(context.metadata, inode.path)):
        candidates.append(await context.metadata.get(former))
    for each in filter(None, candidates):
        if is_same_content(each, inode) and not is_lost(each):
            return each
    return None


async def _exactly(size: int, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    async for chunk in chunks:
        size -= len(chunk)
        if size < 0:
            break
        yield chunk
    if size:
        raise ChecksumMismatch(_MISMATCH)


async def _location_for(context: StorageContext, blob: BlobRef) -> str:
    """Prefer the file's own locations, which a client may have chosen."""
    cluster = await read_cluster(context)
    for location in (*map(location_of, blob.stored_blobs()), *cluster.nodes):
        if location == BUCKET and cluster.has_bucket:
            return location
        node = cluster.nodes.get(location)
        if node is not None and node.is_up and node.has_disk and not node.is_draining and node.has_space(blob.size):
            return location
    raise InsufficientStorage("no running node has room for the content; free up space")


async def _switch(context: StorageContext, inode: Inode, path: str, copy: BlobRef) -> None:
    old, at = require_blob(inode), context.now()
    # The other damaged copies stay marked. Without a policy, only they say how many copies the file should have.
    others = [each for each in old.stored_blobs() if not old.shards and each.placement != copy.placement]
    command = Relocate(
        at=at,
        principal=ROOT,
        inode_id=inode.id,
        expected_blob_ids=old.ids(),
        blob=with_copies([copy, *others]),
        garbage_not_before_at=context.garbage_not_before(at),
    )
    try:
        await apply_publishing(context, path, [copy], context.metadata.apply(command))
    except CommandOutcomeUnknown as unknown:
        raise unknown.error from unknown.__cause__
    except Exception:
        await discard_all(context, [copy])
        raise
    context.on_replication_queued()
    _log.warn("the lost content of {path} was repaired", event="content_repaired", path=path, blob_id=copy.id)
