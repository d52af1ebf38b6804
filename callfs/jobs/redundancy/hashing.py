"""The scrubber's work on the files that lack their SHA-256; see :mod:`callfs.metadata.file_digests`."""

import hashlib
from contextlib import aclosing, closing

from twisted.logger import Logger

from callfs.errors import CallFSError, MetadataUnavailable
from callfs.metadata.commands import StoreSha256
from callfs.metadata.file_digests import UNHASHED, requesting_node, unhashed_record
from callfs.metadata.storage.layout import is_lost, location_of
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import Inode
from callfs.storage.cluster_state import read_cluster
from callfs.storage.content.copy_blob import read_source
from callfs.storage.content.read import Unreadable, open_when_verified, require_blob
from callfs.storage.context import StorageContext
from callfs.storage.display import display_path
from callfs.storage.placement.cluster import responsible_node
from callfs.storage.sidecar_builds import Pace

_LOOKUP_BYTES = 256 << 20
"""The file is looked up again after this much content, because an open blob keeps its space after a deletion."""

_log = Logger()


async def hash_files(context: StorageContext, pace: Pace) -> None:
    """Store the SHA-256 of the files for which this node is responsible. The next run retries unreadable ones."""
    tried: set[tuple[str, bytes]] = set()
    is_done = False
    while not is_done:  # content that moves into the history meanwhile gets another record
        is_done = True
        async for record in UNHASHED.read_all(context.metadata):
            if (record.name, record.value) not in tried:
                tried.add((record.name, record.value))
                is_done = False
                await _hash_file(context, record.name, pace)


async def _hash_file(context: StorageContext, inode_id: str, pace: Pace) -> None:
    file = await context.metadata.get_by_id(inode_id)
    if file is None or unhashed_record(file) is None or is_lost(file) or not await _is_responsible(context, file):
        return
    path = await display_path(context.metadata, file.path)
    try:
        sha256 = await _read_sha256(context, path, file, pace)
    except MetadataUnavailable:
        raise
    except (Unreadable, CallFSError) as error:
        if await _find_again(context, file) is not None:
            _log.warn(
                "cannot compute the SHA-256 of {path}; it will be retried: {reason}",
                event="file_unreadable",
                path=path,
                blob_id=require_blob(file).id,
                reason=str(error),
            )
        return
    if sha256 is not None and (current := await _find_again(context, file)) is not None:
        digest = require_blob(file).sha256
        await context.metadata.apply(
            StoreSha256(at=context.now(), inode_id=current.id, crc_digest=digest, sha256=sha256)
        )


async def _is_responsible(context: StorageContext, file: Inode) -> bool:
    """Prefer the node that wrote the file, which learns of it at once and usually has a copy, then the copies."""
    own_id, writer = context.settings.instance_id, requesting_node(file)
    if writer == own_id:
        return True
    live = {own_id, *(node.id for node in (await read_cluster(context)).nodes.values() if node.has_heartbeat)}
    for node in (writer, *map(location_of, require_blob(file).stored_blobs())):
        if node in live:
            return node == own_id
    return responsible_node(file.id, live) == own_id


async def _read_sha256(context: StorageContext, path: str, file: Inode, pace: Pace) -> bytes | None:
    """Return the SHA-256 of the verified content, or ``None`` if that is deleted meanwhile."""
    hasher, bytes_since_lookup = hashlib.sha256(), 0
    with closing(await open_when_verified(context, path, require_blob(file), damaged_ids(file))) as reader:
        async with aclosing(read_source(reader)) as chunks:
            async for chunk in chunks:
                await context.jobs.run(hasher.update, chunk)
                await pace(len(chunk))
                bytes_since_lookup += len(chunk)
                if bytes_since_lookup >= _LOOKUP_BYTES:
                    bytes_since_lookup = 0
                    if await _find_again(context, file) is None:
                        return None
    return hasher.digest()


async def _find_again(context: StorageContext, file: Inode) -> Inode | None:
    """Return the inode that has a file's content now. A relocation changes the blob, and an overwrite the inode."""
    blob = require_blob(file)
    current = await context.metadata.get_by_id(file.id)
    if current is not None and require_blob(current).sha256 == blob.sha256:
        return current
    return await context.metadata.get_by_blob(blob.id)
