"""Moves history from this node's full disk to nodes with room, which saves it from the early purge."""

from collections.abc import Collection
from contextlib import suppress
from functools import partial

from callfs.errors import CallFSError
from callfs.jobs.purge.candidates import Candidates
from callfs.jobs.purge.pacing import Pacer
from callfs.jobs.redundancy.rebalancing import layout_without
from callfs.metadata.storage.layout import Group
from callfs.metadata.storage.policy import own_policy
from callfs.metadata.storage.stored import stored_of
from callfs.metadata.storage.topology import NodeReport
from callfs.model import Inode
from callfs.storage.cluster_state import read_cluster, read_groups, read_root
from callfs.storage.content.executor import ROOT, Change, change_layout, layout_of
from callfs.storage.content.read import Unreadable
from callfs.storage.context import StorageContext
from callfs.storage.placement.cluster import Cluster, slot_of
from callfs.storage.placement.planner import Planner


class Evacuation:
    """
    The use of the other nodes' free space. Its methods must run under the pacer's lock.

    ``margin`` is the space that a node keeps free by purging. Receivers keep twice as much, so that none starts to.
    """

    def __init__(self, context: StorageContext, pacer: Pacer) -> None:
        self._context = context
        self._pacer = pacer
        self._own_id = context.settings.instance_id
        self._reports: dict[str, NodeReport] = {}
        self._room: dict[str, int] = {}
        """The space that each other node had in its last report, less what was moved there since."""

    async def can_write_elsewhere(self, margin: int) -> bool:
        """Return whether the other nodes have room for new files, and no file needs this disk for its target."""
        cluster = await self._survey(margin)
        topology, others = cluster.topology, [node for node, room in self._room.items() if room > 0]
        survive = own_policy(await read_root(self._context)).survive or 0
        if len(set(map(topology.zone_of, others))) <= topology.target(survive):
            return False

        def reachable(group: Group, receivers: Collection[str]) -> int:
            layout = Planner(cluster=cluster, receivers=receivers).plan(group.layout, group.goal) or group.layout
            return min(layout.tolerance(topology.zone_of), topology.target(group.goal.survive))

        groups = await read_groups(self._context, cluster)
        return all(reachable(each, others) >= reachable(each, [*others, self._own_id]) for each in groups)

    async def move(self, candidates: Candidates, wanted: int, margin: int) -> int:
        """Move files until their weight reaches ``wanted``, and return the weight that was moved."""
        cluster, moved = await self._survey(margin), 0
        if not any(room > 0 for room in self._room.values()):
            return 0
        async for _, inode, weight in candidates.unoffered():
            if weight and self._plan(cluster, inode, ()) and await self._move(cluster, inode.id):
                moved += weight
            if moved >= wanted:
                break
            self._pacer.check()
        return moved

    async def _survey(self, margin: int) -> Cluster:
        cluster = await read_cluster(self._context)
        nodes = [node for node in cluster.nodes.values() if node.id != self._own_id and node.accepts_background()]
        known = {node.id: self._room[node.id] for node in nodes if self._reports.get(node.id) == node.report}
        self._room = {node.id: (node.report.free_bytes or 0) - 2 * margin for node in nodes} | known
        self._reports = {node.id: node.report for node in nodes}
        return cluster

    async def _move(self, cluster: Cluster, inode_id: str) -> bool:
        context, changed, failures = self._context, None, dict[str, CallFSError]()
        if (inode := await context.metadata.get_by_id(inode_id)) is None:
            return False
        with suppress(CallFSError, Unreadable):  # other files can move instead
            changed = await change_layout(context, inode, partial(self._plan, cluster), ROOT, failures=failures)
        self._room.update(dict.fromkeys(failures, 0))
        if changed is not None:
            for node in layout_of(changed.inode).intact.keys() & self._room.keys():
                if layout_of(changed.inode).intact[node] > layout_of(inode).intact.get(node, 0):
                    self._room[node] -= changed.bytes
        return changed is not None

    def _plan(self, cluster: Cluster, inode: Inode, failed: Collection[str]) -> Change | None:
        if inode.blob is None:
            return None
        layout = layout_of(inode)
        size = inode.size * layout.intact.get(self._own_id, 0) // layout.needed
        receivers = [node for node, room in self._room.items() if room > size and node not in failed]
        wanted = layout_without(cluster, self._own_id, layout, stored_of(inode).goal, receivers, slot_of(inode.id))
        return None if wanted is None else Change(cluster=cluster, layout=wanted)
