"""Assignment of shards to locations, and calculation of the number of node failures that a file tolerates."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from callfs.model import BlobPlacement, LocalPlacement, Shard


def node_order(content_id: str, own_id: str, nodes: Iterable[str]) -> tuple[str, ...]:
    """
    Return the nodes in the order in which they receive shards, starting with ``own_id`` if it is among them.

    The order of the other nodes is derived from the content ID. If the shards do not divide evenly, each node thus
    gets an extra shard equally often.
    """

    def rank(node: str) -> tuple[bool, bytes]:
        return node != own_id, hashlib.sha256(f"{content_id}/{node}".encode()).digest()

    return tuple(sorted(set(nodes), key=rank))


def spread(
    indexes: Iterable[int], placements: Sequence[BlobPlacement], taken: Iterable[BlobPlacement] = ()
) -> Mapping[int, BlobPlacement]:
    """
    Assign each shard to the location with the fewest shards, preferring earlier locations in a tie.

    :param placements: the candidate locations, at least one.
    :param taken: the locations of the content's existing shards.
    """
    counts = Counter(dict.fromkeys(placements, 0))
    counts.update(placement for placement in taken if placement in counts)
    chosen: dict[int, BlobPlacement] = {}
    for index in indexes:
        placement = min(placements, key=counts.__getitem__)
        counts[placement] += 1
        chosen[index] = placement
    return chosen


def surplus(
    placement: BlobPlacement, shards: Sequence[Shard], placements: Sequence[BlobPlacement]
) -> Sequence[Shard]:
    """
    Return the shards that should leave a location because another location has at least two fewer.

    :param placements: the locations that can receive shards, at least one.
    """
    counts = Counter(dict.fromkeys(placements, 0))
    counts.update(shard.placement for shard in shards if shard.placement in counts)
    held = [shard for shard in shards if shard.placement == placement]
    staying = len(held)
    while staying - counts[fewest := min(placements, key=counts.__getitem__)] >= 2:
        staying -= 1
        counts[placement] = staying
        counts[fewest] += 1
    return held[staying:]


def tolerance(shards: Sequence[Shard], data_shards: int) -> int | None:
    """
    Return the number of nodes that can fail, in the worst case, while enough shards remain.

    :return: the number of nodes, or ``None`` if no shard is on a node's disk.
    """
    by_node = Counter(shard.placement for shard in shards if isinstance(shard.placement, LocalPlacement))
    if not by_node:
        return None
    remaining = len(shards)
    for lost, (_, count) in enumerate(by_node.most_common()):
        remaining -= count
        if remaining < data_shards:
            return lost
    return len(by_node)
