"""Assignment of shards to locations, and calculation of the number of node failures that a file tolerates."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from callfs.model import BlobPlacement, LocalPlacement, Shard


def node_order(content_id: str, here: str, nodes: Iterable[str]) -> tuple[str, ...]:
    """
    Return the nodes in the order in which they receive shards, starting with ``own_id`` if it is among them.

    The order of the other nodes is derived from the content ID. If the shards do not divide evenly, each node thus
    gets an extra shard equally often.
    """

    def rank(node: str) -> tuple[bool, bytes]:
        return node != here, hashlib.sha256(f"{content_id}/{node}".encode()).digest()

    return tuple(sorted(set(nodes), key=rank))


def spread(
    indexes: Iterable[int], places: Sequence[BlobPlacement], taken: Iterable[BlobPlacement] = ()
) -> Mapping[int, BlobPlacement]:
    """
    Assign each shard to the location with the fewest shards, preferring earlier locations in a tie.

    :param placements: the candidate locations, at least one.
    :param taken: the locations of the content's existing shards.
    """
    counts = Counter(dict.fromkeys(places, 0))
    counts.update(place for place in taken if place in counts)
    chosen: dict[int, BlobPlacement] = {}
    for index in indexes:
        place = min(places, key=counts.__getitem__)
        counts[place] += 1
        chosen[index] = place
    return chosen


def surplus(place: BlobPlacement, shards: Sequence[Shard], places: Sequence[BlobPlacement]) -> Sequence[Shard]:
    """
    Return the shards that should leave a location because another location has at least two fewer.

    :param placements: the locations that can receive shards, at least one.
    """
    counts = Counter(dict.fromkeys(places, 0))
    counts.update(shard.placement for shard in shards if shard.placement in counts)
    there = [shard for shard in shards if shard.placement == place]
    staying = len(there)
    while staying - counts[fewest := min(places, key=counts.__getitem__)] >= 2:
        staying -= 1
        counts[place] = staying
        counts[fewest] += 1
    return there[staying:]


def tolerance(shards: Sequence[Shard], data_shards: int) -> int | None:
    """
    Return the number of nodes that can fail, in the worst case, while enough shards remain.

    :return: the number of nodes, or ``None`` if no shard is on a node's disk.
    """
    by_node = Counter(shard.placement for shard in shards if isinstance(shard.placement, LocalPlacement))
    if not by_node:
        return None
    left = len(shards)
    for lost, (_, count) in enumerate(by_node.most_common()):
        left -= count
        if left < data_shards:
            return lost
    return len(by_node)
