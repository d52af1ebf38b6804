"""
The nodes that have a disk: their zones, kept in the root inode, and the state of their disks, kept in records.

Decisions read the root anyway, so they can check a write against the topology without another query.
"""

from functools import lru_cache

import msgspec

from callfs.metadata.records import RecordKind
from callfs.metadata.storage.policy import DEFAULT_MIN_SURVIVE, StoragePolicy
from callfs.metadata.system_attributes import TOPOLOGY, with_attribute
from callfs.model import Inode


class Topology(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The registered nodes. An outage changes nothing here, so it never lowers a target.

    :param zones: the zone of each node.
    :param forgotten: the most recently forgotten nodes, on which an upload in flight must not publish content.
    """

    zones: dict[str, str] = {}
    forgotten: tuple[str, ...] = ()

    @property
    def is_single_node(self) -> bool:
        """Whether at most one node has a disk."""
        return len(self.zones) < 2

    @property
    def zone_count(self) -> int:
        """The number of zones."""
        return len(set(self.zones.values()))

    def zone_of(self, node: str) -> str:
        """Return a node's zone. A node without one is its own zone."""
        return self.zones.get(node, node)

    def target(self, survive: int | None) -> int:
        """Return the tolerance that a file needs to count as protected. It is 1 if no policy sets it."""
        return max(0, min(1 if survive is None else survive, self.zone_count - 1))

    def required(self, policy: StoragePolicy) -> int:
        """Return the tolerance that a write must reach. It leaves room for one zone to be down."""
        minimum = DEFAULT_MIN_SURVIVE if policy.min_survive is None else policy.min_survive
        return max(0, min(minimum, policy.survive or 0, self.zone_count - 2))


NO_TOPOLOGY = Topology()
_decode = lru_cache(maxsize=16)(msgspec.json.Decoder(Topology).decode)


def topology_of(root: Inode) -> Topology:
    """Return the topology, which is :data:`NO_TOPOLOGY` until a node has registered with its zone."""
    text = root.headers.get(TOPOLOGY) if root.headers else None
    return NO_TOPOLOGY if text is None else _decode(text)


def with_topology(root: Inode, topology: Topology) -> Inode:
    """Return the root with this topology."""
    return with_attribute(root, TOPOLOGY, msgspec.json.encode(topology, order="sorted").decode())


class NodeReport(msgspec.Struct, frozen=True):
    """
    The state of a node, published with each heartbeat.

    :param free_bytes: the space that uploads may still use, if it has been measured.
    :param is_checked: whether the disk has been compared with the metadata since the node started. Until then it
        may be a replaced or restored disk that lacks some of its blobs.
    :param failing_repairs: the number of files whose last repair by this node failed.
    :param reclaimable_bytes: the part of the used space that a purge of the ordinary history would free.
    """

    free_bytes: int | None = None
    used_bytes: int = 0
    is_checked: bool = True
    failing_repairs: int = 0
    reclaimable_bytes: int = 0

    @property
    def available_bytes(self) -> int | None:
        """The space that uploads can get, at the expense of the history if necessary."""
        return None if self.free_bytes is None else self.free_bytes + self.reclaimable_bytes


NODE_REPORTS = RecordKind("node", NodeReport)
