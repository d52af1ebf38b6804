"""A node's view of the cluster, and the pure rules that rank nodes as locations for new pieces."""

import hashlib
import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from zlib import crc32

from callfs.errors import CallFSError
from callfs.metadata.storage.layout import BUCKET
from callfs.metadata.storage.topology import NodeReport, Topology
from callfs.storage.placement.shards import spread

SLOTS = 256
"""The number of distinct rankings of the nodes, which bounds the number of groups in the layout index."""
_RESERVE_FRACTION = 0.1
_MAX_RESERVE_BYTES = 20 << 30
"""Background copies leave a tenth of each disk, but at most this much, for uploads."""


def slot_of(key: str) -> int:
    """Return the slot for a path or an ID."""
    return crc32(key.encode()) % SLOTS


@lru_cache(maxsize=16 * SLOTS)
def _draw(slot: int, node: str) -> float:
    """Return an exponentially distributed number. The node with the lowest one per weight wins the slot."""
    number = int.from_bytes(hashlib.sha256(f"{slot}/{node}".encode()).digest()[:6])
    return -math.log((number + 1) / (1 << 48))


def responsible_node(key: str, nodes: Iterable[str]) -> str | None:
    """Return the node that handles ``key``. If a node leaves, only its own keys pass to the others."""
    slot = slot_of(key)
    return min(nodes, key=lambda node: _draw(slot, node), default=None)


@dataclass(frozen=True, kw_only=True)
class NodeState:
    """
    What is known about one node.

    :param is_up: whether the node responds and has its disk, as far as is known.
    :param has_heartbeat: whether its last heartbeat is recent.
    """

    id: str
    has_disk: bool = True
    is_up: bool = True
    has_heartbeat: bool = True
    is_draining: bool = False
    report: NodeReport = field(default_factory=NodeReport)

    @property
    def capacity(self) -> int | None:
        """The size of the disk in bytes, without the space that uploads must leave free."""
        return None if self.report.free_bytes is None else self.report.free_bytes + self.report.used_bytes

    def has_space(self, size: int) -> bool:
        """Return whether the disk had room for ``size`` more bytes at the last heartbeat, or could make it."""
        return self.report.available_bytes is None or self.report.available_bytes > size

    def needs_purge(self, size: int) -> bool:
        """Return whether ``size`` more bytes fit only at the expense of the history."""
        return self.report.free_bytes is not None and self.report.free_bytes <= size and self.has_space(size)

    def accepts_background(self, size: int = 0) -> bool:
        """Return whether the reconciler may store ``size`` bytes here."""
        reserve = min(int((self.capacity or 0) * _RESERVE_FRACTION), _MAX_RESERVE_BYTES)
        return self.has_disk and self.is_up and not self.is_draining and self.has_space(size + reserve)


@dataclass(frozen=True, kw_only=True)
class Cluster:
    """
    The state of all registered nodes at one moment.

    :param has_bucket: whether this node has an S3 backend.
    :param has_shards_in_bucket: whether new shards go to S3 instead of the nodes.
    """

    nodes: Mapping[str, NodeState]
    topology: Topology
    has_bucket: bool = False
    has_shards_in_bucket: bool = False

    def is_up(self, location: str) -> bool:
        """Return whether a location is available. The bucket is not probed and counts as available."""
        return location == BUCKET or (location in self.nodes and self.nodes[location].is_up)

    def down(self, locations: Iterable[str]) -> list[str]:
        """Return the locations that are unavailable or unknown."""
        return [location for location in locations if not self.is_up(location)]

    def receivers(self, size: int = 0) -> list[str]:
        """Return the locations in which the reconciler may store ``size`` bytes."""
        nodes = [node.id for node in self.nodes.values() if node.accepts_background(size)]
        return [*nodes, BUCKET] if self.has_bucket else nodes

    def ranked(self, nodes: Iterable[str], slot: int) -> list[str]:
        """Sort nodes by a rendezvous hash that is weighted by free space."""
        return sorted(nodes, key=lambda node: _draw(slot, node) / self._weights.get(node, 1))

    @cached_property
    def _weights(self) -> Mapping[str, int]:
        """Free space is rounded down to a power of two, so that rankings rarely change."""
        known = {
            node.id: node.report.free_bytes for node in self.nodes.values() if node.report.free_bytes is not None
        }
        default = max(known.values(), default=0)
        return {node: 1 << known.get(node, default).bit_length() for node in self.nodes}

    def spread(self, count: int, candidates: Sequence[str], taken: Mapping[str, int] | None = None) -> list[str]:
        """
        Return a location for each of ``count`` shards. See :func:`callfs.storage.placement.shards.spread`.

        :param taken: the number of shards that locations already hold.
        """
        return spread(count, candidates, Counter(taken).elements(), self.topology.zone_of)

    def in_distinct_zones(self, candidates: Iterable[str], count: int, taken: Collection[str] = ()) -> list[str]:
        """Return the first candidates that bring the number of occupied zones up to ``count``."""
        zones, chosen = {self.topology.zone_of(node) for node in taken}, []
        for node in candidates:
            if len(zones) < count and self.topology.zone_of(node) not in zones:
                zones.add(self.topology.zone_of(node))
                chosen.append(node)
        return chosen


@dataclass(frozen=True)
class ShardTargets:
    """
    The locations for the shards of new content, in order of preference, and the topology with their zones.

    :param failures: if given, no location stands in for another, and this receives the error of each that fails.
    """

    locations: Sequence[str]
    topology: Topology
    failures: dict[str, CallFSError] | None = None
