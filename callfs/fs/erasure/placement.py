"""Assignment of shards to locations, and calculation of the number of node failures that a file tolerates."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import TypeVar

from callfs.model import LocalPlacement, Shard

T = TypeVar("T", bound=Hashable)


def spread(
    count: int,
    candidates: Sequence[T],
    taken: Iterable[T] = (),
    zone_of: Callable[[T], Hashable] = lambda each: each,
) -> list[T]:
    """
    Return a location for each of ``count`` shards. Zones are filled evenly, and then the locations in each zone.

    :param candidates: at least one location, in order of preference.
    :param taken: the location of each existing shard.
    """
    by_location = Counter(taken)
    by_zone = Counter(map(zone_of, by_location.elements()))
    chosen = []
    for _ in range(count):
        location = min(candidates, key=lambda each: (by_zone[zone_of(each)], by_location[each]))
        by_location[location] += 1
        by_zone[zone_of(location)] += 1
        chosen.append(location)
    return chosen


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
