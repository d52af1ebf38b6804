"""
Recovery of damaged inline content.

Each Raft node has its own copy of the metadata, so another node may have the content intact. One command then
rewrites it on all nodes. If no node has it, the same command marks the file, which the status counts as lost.
"""

import hashlib
from contextlib import suppress

from twisted.logger import Logger

from callfs.errors import CallFSError, PeerUnavailable
from callfs.metadata.commands import RepairInline
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import BlobRef
from callfs.storage.content.inline import decrypt_inline
from callfs.storage.context import StorageContext
from callfs.storage.display import display_path

_log = Logger()


async def is_intact(context: StorageContext, stored: bytes | None, blob: BlobRef) -> bool:
    """Return whether inline content matches its digest. All content in this module is in its stored form."""
    content = await decrypt_inline(context.keys, blob.id, stored)
    return content is not None and hashlib.sha256(content).digest() == blob.sha256


async def read_from_peers(context: StorageContext, blob: BlobRef) -> bytes | None:
    """
    Return intact content from another node's copy of the metadata, or ``None`` if no node has it.

    :raises callfs.errors.PeerUnavailable: a node that may have it did not respond.
    """
    if not context.settings.has_metadata_replica:
        return None
    unavailable = None
    nodes = [node.id for node in await context.metadata.instances() if node.id != context.settings.instance_id]
    for node in sorted(nodes, key=context.peers.is_suspected):
        try:
            content = await context.peers.inline_content(node, blob.id, blob.metadata_bytes or 0)
            if await is_intact(context, content, blob):
                return content
        except PeerUnavailable as error:
            unavailable = error
    if unavailable is not None:
        raise unavailable
    return None


async def repair(context: StorageContext, blob: BlobRef, content: bytes | None) -> None:
    """
    Rewrite inline content on all nodes, or mark its file as lost if ``content`` is ``None``.

    """
    inode = await context.metadata.get_by_blob(blob.id)
    if inode is None or (content is None and blob.id in damaged_ids(inode)):
        return
    command = RepairInline(at=context.now(), inode_id=inode.id, blob_id=blob.id, content=content)
    if not (await context.metadata.apply(command)).count:
        return
    path = await display_path(context.metadata, inode.path)
    if content is None:
        text = "{path} is damaged and has no intact copy. Restore it from a backup with 'callfs repair'"
        _log.critical(text, event="blob_damaged", path=path, blob_id=blob.id)
    else:
        _log.warn("the inline content of {path} was repaired", event="inline_repaired", path=path, blob_id=blob.id)


async def recover(context: StorageContext, blob: BlobRef) -> bytes | None:
    """Like :func:`read_from_peers`, but also start the repair in the background."""
    if await context.metadata.get_by_blob(blob.id) is None:
        return None  # the file has just been overwritten or deleted
    content = await read_from_peers(context, blob)

    async def repair_if_possible() -> None:
        with suppress(CallFSError):  # a later reader or the scrubber tries again
            await repair(context, blob, content)

    context.background.run(repair_if_possible())
    return content
