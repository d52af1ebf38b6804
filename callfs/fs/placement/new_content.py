"""Placement of new content: inline in the metadata store, as a blob on a backend, or as erasure-coded shards."""

from __future__ import annotations

from callfs.errors import BadRequest, PeerUnavailable, ServiceUnavailable
from callfs.fs.context import FileContext
from callfs.fs.erasure.stripes import fitting_chunk_size, max_content_size
from callfs.fs.placement.rules import is_reachable, placement_for
from callfs.fs.types import Coding, Upload
from callfs.metadata.features import Feature
from callfs.model import INLINE, MAX_SHARDS, ErasurePlacement, Inode, Placement


def new_file_placement(context: FileContext, upload: Upload) -> Placement:
    """
    Return the placement for a new file. Content of unknown length is assumed to be small until proven otherwise.

    :raises callfs.errors.BadRequest: this node does not have the requested backend.
    """
    return INLINE if may_be_inline(context, upload) else blob_placement(context, upload)


def may_be_inline(context: FileContext, upload: Upload) -> bool:
    """Return whether a new file may be stored inline, provided that it turns out to be small enough."""
    limit_bytes = context.settings.inline_max_size
    if not limit_bytes or upload.backend is not None or upload.requests_coding:
        return False
    size = _known_size(upload)
    return (size is None or size <= limit_bytes) and context.has_inline_space()


def blob_placement(context: FileContext, upload: Upload) -> Placement:
    """
    Return the placement for a new file that is not stored inline.

    :raises callfs.errors.BadRequest: this node does not have the requested backend, or erasure coding is disabled.
    :raises callfs.errors.ServiceUnavailable: the cluster does not support erasure coding yet.
    """
    if is_coded(context, upload):
        return coded_placement(context, upload.coding or Coding())
    backend = context.require_backend(upload.backend or context.settings.default_backend)
    return placement_for(backend, context.write_target_id)


def is_coded(context: FileContext, upload: Upload) -> bool:
    """Return whether a new file that is not inline is to be erasure-coded, either on request or automatically."""
    return upload.requests_coding or _is_coded_automatically(context, upload)


def coded_placement(context: FileContext, coding: Coding) -> ErasurePlacement:
    """
    Return the shard layout for new erasure-coded content.

    :raises callfs.errors.BadRequest: erasure coding is disabled, or too many shards are requested.
    :raises callfs.errors.ServiceUnavailable: the cluster does not support erasure coding yet.
    """
    settings = context.settings.erasure
    if not settings.enabled:
        raise BadRequest("erasure coding isn't available on this server; omit the erasure coding options")
    if not context.metadata.supports(Feature.SHARDS):
        raise ServiceUnavailable("erasure coding is unavailable until all nodes of the cluster are upgraded")
    data_shards = coding.data_shards or settings.data_shards
    parity_shards = coding.parity_shards or settings.parity_shards
    if data_shards + parity_shards > MAX_SHARDS:
        raise BadRequest(f"the sum of data_shards and parity_shards must be at most {MAX_SHARDS}")
    return ErasurePlacement(data_shards, parity_shards, fitting_chunk_size(data_shards, settings.chunk_size))


def _is_coded_automatically(context: FileContext, upload: Upload) -> bool:
    """
    Return whether a new file is erasure-coded without the client requesting it.

    Content of unknown length is assumed to be large. Content too large for the shard layout is stored as a plain
    blob.
    """
    settings = context.settings.erasure
    if not settings.enabled or not settings.automatic or not context.metadata.supports(Feature.SHARDS):
        return False
    if upload.backend is not None or upload.coding is not None:
        return False
    size = _known_size(upload)
    if size is None:
        return True
    return settings.min_file_size <= size <= max_content_size(coded_placement(context, Coding()))


def _known_size(upload: Upload) -> int | None:
    return len(upload.body) if isinstance(upload.body, bytes) else upload.declared_size


def placement_of_content(context: FileContext, existing: Inode | None, upload: Upload) -> Placement:
    """
    Return the placement for a write. Content that replaces a blob goes to that blob's location, on any node.

    :raises callfs.errors.PeerUnavailable: the existing blob is on a backend that this node does not have.
    """
    if existing is None or existing.blob is None or existing.blob.placement == INLINE:
        return new_file_placement(context, upload)
    placement = existing.blob.placement
    if not is_reachable(placement, context.settings.instance_id, context.backends):
        raise PeerUnavailable(f"this node has no access to the backend that holds {existing.path}")
    return placement
