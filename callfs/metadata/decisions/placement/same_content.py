"""Checks that a file's new copies or shards match its current content."""

from __future__ import annotations

from typing import assert_never

from callfs.errors import Conflict
from callfs.model import (
    BlobRef,
    ErasurePlacement,
    InlinePlacement,
    LocalPlacement,
    S3Placement,
)


def check_same_content(blob: BlobRef, old: BlobRef, content: bytes) -> None:
    """
    Check everything that can be verified without reading the data.

    :param blob: the file's new blob.
    :param old: the file's current blob.
    :param content: the inline data that the command carries.
    :raises callfs.errors.Conflict: the blobs are inconsistent.
    """
    if (blob.size, blob.sha256) != (old.size, old.sha256):
        raise Conflict("a copy doesn't match the size and digest of the content")
    if len(set(blob.ids())) != len(blob.ids()):
        raise Conflict("a copy is listed twice")
    match blob.placement:
        case LocalPlacement() | S3Placement() | InlinePlacement():
            _check_copies(blob, old)
            if content:
                raise Conflict("a relocation can't store inline content")
        case ErasurePlacement():
            _check_shards(blob, blob.placement, old)
            if len(content) != (0 if blob.id == old.id else blob.metadata_bytes):
                raise Conflict("the checksums don't match the shards")
        case _:
            assert_never(blob.placement)


def _check_copies(blob: BlobRef, old: BlobRef) -> None:
    """Validate full copies. A retained copy must keep its placement."""
    copies, placements = blob.copies(), {copy.id: copy.placement for copy in old.copies()}
    if any((copy.size, copy.sha256) != (old.size, old.sha256) for copy in copies):
        raise Conflict("a copy doesn't match the size and digest of the content")
    if any(placements.get(copy.id, copy.placement) != copy.placement for copy in copies):
        raise Conflict("a retained copy can't change its placement")
    if any(copy.metadata_bytes is not None for copy in copies):
        raise Conflict("inline content can't be the target of a relocation or have replicas")
    if blob.shards or any(copy.replicas or copy.shards for copy in blob.replicas):
        raise Conflict("a copy is listed twice")


def _check_shards(blob: BlobRef, placement: ErasurePlacement, old: BlobRef) -> None:
    """Validate shards. Retained shards must be unchanged, and a new blob ID cannot retain any."""
    indexes = [shard.index for shard in blob.shards]
    if blob.replicas or indexes != sorted(set(indexes)) or not set(indexes) <= set(range(placement.total_shards)):
        raise Conflict("each shard must be listed once, in index order")
    if blob.id != old.id:
        if set(blob.ids()) & set(old.ids()):
            raise Conflict("a new coding can't reuse existing shards or copies")
        return
    if placement != old.placement:
        raise Conflict("shards of the same blob must use the same layout")
    before = {shard.id: shard for shard in old.shards}
    if any(before.get(shard.id, shard) != shard for shard in blob.shards):
        raise Conflict("a retained shard can't be changed")
