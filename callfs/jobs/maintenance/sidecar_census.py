"""Counts the blobs that have no sidecar, whose ranges therefore cannot be verified yet."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from callfs.backends.sidecars import CHUNK_BYTES, parse_sidecar
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import BlobRef, LocalPlacement, Placement

ReadSidecar = Callable[[str], Awaitable[bytes | None]]


@dataclass
class Census:
    """
    The result of :func:`count_without_sidecar`.

    :param count: the number of blobs without a usable sidecar.
    :param is_complete: whether all blobs were examined. If not, the count is a lower bound.
    """

    count: int = 0
    is_complete: bool = False


async def count_without_sidecar(
    store: IMetadataStore, placement: Placement, read_sidecar: ReadSidecar, has_time: Callable[[], bool]
) -> Census:
    """
    Count the whole copies in one location that need a sidecar and have none.

    :param has_time: returns false to end the count early.
    """
    census, after = Census(), ""
    instance_id = placement.instance_id if isinstance(placement, LocalPlacement) else None
    while page := await store.list_blobs(after, instance_id=instance_id):
        for blob, _ in page:
            if not has_time():
                return census
            if blob.placement == placement and blob.size > CHUNK_BYTES:
                checksums = parse_sidecar(await read_sidecar(blob.id), blob.size, blob.sha256)
                census.count += checksums is None and await _is_whole_copy(store, blob)
        after = page[-1][0].id
    census.is_complete = True
    return census


async def _is_whole_copy(store: IMetadataStore, blob: BlobRef) -> bool:
    """Return whether a blob is a copy of a file. Shards have checksums in the metadata store."""
    inode = await store.get_by_blob(blob.id)
    return inode is not None and inode.blob is not None and not inode.blob.shards
