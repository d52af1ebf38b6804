"""
Placement rules: which copy serves a read, where new content goes, and how a file's copies are arranged.

The functions are pure. They take a blob and return it with different copies, or report which copy is missing. A
file has at most one copy per location.
"""

from collections.abc import Container, Sequence
from typing import assert_never

import msgspec

from callfs.model import (
    BlobRef,
    ErasurePlacement,
    InlinePlacement,
    Inode,
    LocalPlacement,
    Placement,
    S3Placement,
)

LOCAL_BACKEND = "localfs"
S3_BACKEND = "s3"
INLINE_BACKEND = "inline"
"""The pseudo-backend for inline content in the metadata store. Requests cannot select it."""
ERASURE_BACKEND = "erasure"
"""The pseudo-backend for erasure-coded content, whose shards are blobs on the other backends."""
METADATA_ONLY = "metadata"


def backend_of(placement: Placement) -> str:
    """Return the name of a placement's backend, regardless of the node."""
    match placement:
        case LocalPlacement():
            return LOCAL_BACKEND
        case S3Placement():
            return S3_BACKEND
        case InlinePlacement():
            return INLINE_BACKEND
        case ErasurePlacement():
            return ERASURE_BACKEND
        case _:
            assert_never(placement)


def backend_type(inode: Inode) -> str:
    """Return the backend label of an inode for metrics. Directories have no content and use ``metadata``."""
    return METADATA_ONLY if inode.blob is None else backend_of(inode.blob.placement)


def owner_instance(placement: Placement, instance_id: str) -> str:
    """
    Return the node that holds the content, as reported in ``X-CallFS-Instance-ID``.

    :param instance_id: the responding node, which is returned for shared storage.
    """
    match placement:
        case LocalPlacement(owner):
            return owner
        case S3Placement() | InlinePlacement() | ErasurePlacement():
            return instance_id
        case _:
            assert_never(placement)


def is_local(placement: Placement, instance_id: str, backends: Container[str]) -> bool:
    """Return whether a placement is on one of this node's backends, including shared ones."""
    return owner_instance(placement, instance_id) == instance_id and backend_of(placement) in backends


def is_reachable(placement: Placement, instance_id: str, backends: Container[str]) -> bool:
    """Return whether this node can access a placement, either directly or through the node that holds it."""
    match placement:
        case LocalPlacement(owner):
            return owner != instance_id or LOCAL_BACKEND in backends
        case S3Placement():
            return S3_BACKEND in backends
        case InlinePlacement() | ErasurePlacement():
            return True
        case _:
            assert_never(placement)


def read_sources(blob: BlobRef, instance_id: str, backends: Container[str]) -> tuple[BlobRef, ...]:
    """
    Return the copies that this node can read, in order of preference.

    A copy on this node's disk comes first, then the primary copy, then the replicas.

    :param instance_id: this node's ID.
    :param backends: the names of this node's backends.
    """
    candidates = blob.copies() or (blob,)  # erasure-coded content is read as a single source
    reachable = [copy for copy in candidates if is_reachable(copy.placement, instance_id, backends)]
    return tuple(sorted(reachable, key=lambda copy: copy.placement != LocalPlacement(instance_id)))


def without_replicas(copy: BlobRef) -> BlobRef:
    """Return a copy without the replicas that it lists as a primary."""
    return msgspec.structs.replace(copy, replicas=())


def with_copies(copies: Sequence[BlobRef]) -> BlobRef:
    """Return a blob whose primary is the first of ``copies`` and whose replicas are the rest."""
    primary, *others = (without_replicas(copy) for copy in copies)
    return msgspec.structs.replace(primary, replicas=tuple(others))


def without_blob(blob: BlobRef, blob_id: str) -> BlobRef | None:
    """
    Return the blob without one copy or shard, or ``None`` if the rest cannot provide the content.

    The first remaining copy becomes the primary.
    """
    match blob.placement:
        case LocalPlacement() | S3Placement() | InlinePlacement():
            copies = [copy for copy in blob.copies() if copy.id != blob_id]
            return with_copies(copies) if copies else None
        case ErasurePlacement():
            others = tuple(shard for shard in blob.shards if shard.id != blob_id)
            is_enough = len(others) >= blob.placement.data_shards
            return msgspec.structs.replace(blob, shards=others) if is_enough else None
        case _:
            assert_never(blob.placement)


def lacks_replica(blob: BlobRef, replica_backend: str, damaged: Container[str] = ()) -> bool:
    """
    Return whether a blob has no intact copy on the replica backend.

    Inline content is stored with the metadata and shards take the place of replicas, so neither lacks one.
    """
    if not isinstance(blob.placement, LocalPlacement | S3Placement):
        return False
    return all(backend_of(copy.placement) != replica_backend or copy.id in damaged for copy in blob.copies())
