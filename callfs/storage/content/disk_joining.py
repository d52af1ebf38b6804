"""Joining of the parts of an upload on each node that has all of them, so that no content passes the network."""

from collections.abc import Mapping, Sequence

from twisted.python.failure import Failure

from callfs.backends.interfaces import CommittedBlob, IJoiningDisk, Joining, Part
from callfs.backends.sidecars import CHUNK_BYTES
from callfs.crc_digests import NONCE_BYTES
from callfs.errors import CallFSError, PeerUnavailable
from callfs.ids import key_number
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import BlobRef, Inode, LocalPlacement
from callfs.runtime.deferreds import returns_deferred
from callfs.storage.content.joining import MIN_JOINED_BYTES
from callfs.storage.content.read import require_blob
from callfs.storage.context import StorageContext
from callfs.storage.discard import abandon, discard_all
from callfs.storage.placement.rules import with_copies
from callfs.storage.stalls import gather_outcomes


def disks_with_all(parts: Sequence[Inode]) -> dict[str, list[Part]]:
    """
    Return the nodes that have a plaintext copy of each part, with those copies. A small last part is omitted.

    Small content has no such nodes, because it is cheap to stream.
    """
    if not parts or any(part.size < MIN_JOINED_BYTES for part in (parts[0], *parts[:-1])):
        return {}
    if parts[-1].size <= CHUNK_BYTES:  # it has no sidecar, and may be inline
        parts = parts[:-1]
    found: dict[str, list[Part]] = {}
    for part in parts:
        damaged = damaged_ids(part)
        for copy in require_blob(part).copies():
            if isinstance(copy.placement, LocalPlacement) and not key_number(copy.id) and copy.id not in damaged:
                found.setdefault(copy.placement.instance_id, []).append(Part(copy.id, copy.size, copy.sha256))
    return {node: copies for node, copies in found.items() if len(copies) == len(parts)}


async def join_on_disks(context: StorageContext, parts: Mapping[str, list[Part]], tail: bytes) -> BlobRef | None:
    """
    Let nodes join their copies of the parts. This must not be cancelled.

    :param tail: the content that follows the parts.
    :return: the copies that were made, which the caller must publish or discard, or ``None`` if the content must be
        streamed. Streaming also reports why a node failed, and reads the other copies of a damaged part.
    """
    placements = [LocalPlacement(node) for node in parts]
    ids = [await context.new_blob_id(placement) for placement in placements]
    if any(map(key_number, ids)):
        return None
    nonce = context.token_bytes(NONCE_BYTES)
    work = [
        (placement, _join(context, placement, blob_id, Joining(parts[placement.instance_id], tail, nonce)))
        for placement, blob_id in zip(placements, ids, strict=True)
    ]
    outcomes = await gather_outcomes(context, work, lambda _: True)
    copies = []
    for placement, blob_id, outcome in zip(placements, ids, outcomes, strict=True):
        if isinstance(outcome, CommittedBlob):
            copies.append(BlobRef(blob_id, outcome.size, outcome.sha256, placement))
        elif isinstance(outcome, Failure) and outcome.check(PeerUnavailable):
            abandon(context, blob_id, placement)
    for outcome in outcomes:
        if isinstance(outcome, Failure) and not outcome.check(CallFSError):
            await discard_all(context, copies)
            outcome.raiseException()
    return with_copies(copies) if copies else None


@returns_deferred
async def _join(
    context: StorageContext, placement: LocalPlacement, blob_id: str, joining: Joining
) -> CommittedBlob | None:
    return await IJoiningDisk(await context.backend_at(placement)).join_parts(blob_id, joining)
