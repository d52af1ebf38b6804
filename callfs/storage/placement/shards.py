"""Assignment of shards to locations."""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence


def spread[T: Hashable](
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
