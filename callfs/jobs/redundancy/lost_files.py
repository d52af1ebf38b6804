"""The daemon's part of ``callfs repair``: finds the lost files, and heals or removes them on request."""

from collections.abc import AsyncIterator
from contextlib import suppress

import msgspec

from callfs.backends.interfaces import BlobMissing, DiskReadFailed, ReadDenied
from callfs.errors import (
    ChecksumMismatch,
    Conflict,
    InsufficientShards,
    PeerUnavailable,
)
from callfs.jobs.bucket.location import copy_advice
from callfs.jobs.maintenance.fsck_repair import remove_lost_file
from callfs.metadata.records import SEPARATOR, prefix_range
from callfs.metadata.storage.layout import is_lost, location_of
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import INLINE, BlobRef, Inode, LocalPlacement
from callfs.storage.cluster_state import read_cluster, read_groups
from callfs.storage.content import inline_repair
from callfs.storage.content.healing import find_successor, heal, heal_from
from callfs.storage.content.read import AllCopiesMissing, Unreadable, require_blob
from callfs.storage.content.verified import verify_blob
from callfs.storage.context import StorageContext
from callfs.storage.display import display_path
from callfs.storage.marks import mark

_PAGE_SIZE = 200


class LostFile(msgspec.Struct, frozen=True):
    """
    A file without intact content.

    :param path: its name in messages.
    :param nodes: the nodes that held its copies or shards, and whose backups may therefore have it.
    """

    id: str
    path: str
    sha256: bytes
    store_id: str
    nodes: frozenset[str]


class Page(msgspec.Struct, frozen=True):
    """
    The result of one step through the store.

    :param after: the cursor of the next page, or ``None`` after the last one.
    :param unchecked: the reason for each file that could not be verified, by path.
    :param advice: how to get the files back if the bucket's location has changed.
    """

    after: str | None = None
    files: list[LostFile] = []
    unchecked: dict[str, str] = {}
    advice: str = ""


async def list_lost(context: StorageContext, after: str) -> Page:
    """Return a page of the files that are known to be lost, including those in the history."""
    for group in await read_groups(context, await read_cluster(context)):
        start, end = prefix_range(group.prefix)
        if end <= after or sum(group.layout.intact.values()) >= group.layout.needed:
            continue
        if rows := await context.metadata.records(max(start, after + SEPARATOR), end, _PAGE_SIZE):
            files = []
            for key, _ in rows:
                if (inode := await _lost(context, key.removeprefix(group.prefix))) is not None:
                    path = await display_path(context.metadata, inode.path)
                    blob = require_blob(inode)
                    places = [each.placement for each in blob.stored_blobs()]
                    nodes = frozenset(each.instance_id for each in places if isinstance(each, LocalPlacement))
                    files.append(LostFile(inode.id, path, blob.sha256, context.metadata.store_id, nodes))
            return Page(rows[-1][0], files, advice=await copy_advice(context.metadata))
    return Page()


async def verify_page(context: StorageContext, after: str) -> Page:
    """Read a page of the blobs of all nodes and the bucket, and update their marks."""
    page, unchecked = await context.metadata.list_blobs(after, _PAGE_SIZE), {}
    for piece, path in page:
        if not path or (inode := await context.metadata.get_by_blob(piece.id)) is None:
            continue
        try:
            await _verify(context, inode, piece)
        except PeerUnavailable as error:
            unchecked[await display_path(context.metadata, inode.path)] = error.message
    return Page(page[-1][0].id if page else None, unchecked=unchecked)


async def supply(context: StorageContext, inode_id: str, chunks: AsyncIterator[bytes]) -> None:
    """Heal a file, if it is still lost."""
    if (inode := await _lost(context, inode_id)) is not None:
        await heal(context, inode, chunks)
    else:
        async for _ in chunks:  # the sender reads the response only after it has sent everything
            pass


async def recover(context: StorageContext, inode_id: str, sha256: bytes, removes: bool) -> bool:
    """
    Try to repair a file with what the nodes have, and return whether it is readable again.

    :param sha256: the content that the caller has looked for in vain.
    :param removes: whether to destroy the file if its loss is confirmed.
    :raises callfs.errors.PeerUnavailable: a copy that may be intact cannot be checked. The file stays.
    """
    if (inode := await _lost(context, inode_id)) is None:
        return True
    blob = require_blob(inode)
    for piece in [blob] if blob.placement == INLINE else blob.stored_blobs():
        await _verify(context, inode, piece)
    if (inode := await _lost(context, inode_id)) is None:
        return True
    if inode.blob != blob or blob.sha256 != sha256:
        raise Conflict("the file has changed meanwhile; run the command again")
    if (successor := await find_successor(context, inode)) is not None:
        try:
            with suppress(AllCopiesMissing, ChecksumMismatch):
                await heal_from(context, inode, successor)
                return True
        except (Unreadable, InsufficientShards) as error:
            raise PeerUnavailable(f"the current file has the same content, but cannot be read: {error}") from None
    if len(blob.stored_blobs()) > 1:  # several damaged pieces may have each chunk intact between them
        with suppress(Unreadable, ChecksumMismatch, InsufficientShards):
            await heal_from(context, inode, inode)
            return True
    if removes:
        path = await display_path(context.metadata, inode.path)
        if await _lost(context, inode_id) is None:  # those reads can take minutes, and healing keeps the ETag
            return True
        await context.background.run(remove_lost_file(context.metadata, inode, path, context.now()))
    return False


async def _lost(context: StorageContext, inode_id: str) -> Inode | None:
    inode = await context.metadata.get_by_id(inode_id)
    return inode if inode is not None and is_lost(inode) else None


async def _verify(context: StorageContext, inode: Inode, piece: BlobRef) -> None:
    """Read a copy, a shard or inline content, and update its mark."""
    if piece.placement == INLINE:
        own = await context.metadata.get_content(piece.id)
        if not await inline_repair.is_intact(context, own, piece):
            await inline_repair.repair(context, piece, await inline_repair.read_from_peers(context, piece))
        elif damaged_ids(inode):
            await inline_repair.repair(context, piece, own)
        return
    try:
        backend = context.own_backend(piece.placement) or await context.backend_at(piece.placement)
        is_intact = await verify_blob(backend, context.jobs, piece)
    except ReadDenied:
        raise PeerUnavailable(
            "the daemon may not read it; give the data directory to its user with chown -R"
        ) from None
    except BlobMissing, DiskReadFailed:
        is_intact = False
    except PeerUnavailable as error:
        advice = "start that node, or run the command there"
        if not isinstance(piece.placement, LocalPlacement):
            advice = "check the S3 service"
        raise PeerUnavailable(
            f"cannot check its content on {location_of(piece)} ({error.message}); {advice}"
        ) from None
    if is_intact:
        await mark(context, inode, intact=[piece.id])
    elif piece.placement != LocalPlacement(context.settings.instance_id) or await context.has_disk():
        await mark(context, inode, [piece.id])
    else:
        raise PeerUnavailable("the data directory is missing; check that its disk is mounted")
