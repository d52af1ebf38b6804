"""Rebalancing, which moves pieces off a disk that is much fuller than the cluster as a whole."""

from collections.abc import Callable, Collection, Sequence
from functools import partial

from callfs.errors import CallFSError
from callfs.metadata.storage.layout import Group, Layout
from callfs.metadata.storage.stored import Goal, stored_of
from callfs.model import Inode
from callfs.storage.cluster_state import HEARTBEAT_SECONDS
from callfs.storage.content.executor import ROOT, Change, change_layout, layout_of
from callfs.storage.content.read import Unreadable
from callfs.storage.context import StorageContext, microseconds
from callfs.storage.placement.cluster import Cluster, slot_of
from callfs.storage.placement.planner import Planner

START_ABOVE = 0.10
STOP_WITHIN = 0.05
"""Rebalancing starts this far above the mean usage, and stops within this distance of it."""
_PAGE_SIZE = 64
_FRUITLESS_PAUSE_SECONDS = 3600.0


def excess_bytes(cluster: Cluster, margin: float = 0.0) -> dict[str, int]:
    """
    Return how far each available disk is above the mean usage plus ``margin``, which may be negative.

    A draining node takes no part, nor does one whose report is outdated.
    """
    nodes = [
        node
        for node in cluster.nodes.values()
        if node.capacity and node.is_up and node.has_heartbeat and not node.is_draining
    ]
    mean = sum(node.report.used_bytes for node in nodes) / (sum(node.capacity or 0 for node in nodes) or 1)
    return {node.id: round(node.report.used_bytes - (mean + margin) * (node.capacity or 0)) for node in nodes}


def bytes_to_move(cluster: Cluster) -> dict[str, int]:
    """Return the amount that each overfull node gives up once it starts rebalancing."""
    wanted = excess_bytes(cluster, STOP_WITHIN)
    return {node: wanted[node] for node, excess in excess_bytes(cluster, START_ABOVE).items() if excess > 0}


def layout_without(
    cluster: Cluster, node: str, layout: Layout, goal: Goal, receivers: Collection[str], slot: int
) -> Layout | None:
    """Return an equally tolerant layout of the same form without a node, unless the file is pinned."""
    if goal.is_pinned or node not in layout.intact:
        return None
    wanted = Planner(cluster=cluster, receivers=receivers, leaving=(node,), slot=slot).plan(layout, goal)
    if wanted is None or wanted.form != layout.form or sum(wanted.intact.values()) < sum(layout.intact.values()):
        return None
    zone_of, down = cluster.topology.zone_of, cluster.down(layout.intact)
    is_worse = any(wanted.tolerance(zone_of, gone) < layout.tolerance(zone_of, gone) for gone in ((), down))
    return None if is_worse else wanted


class Rebalancer:
    """Moves pieces off this node's disk. Pinned files and files without a policy stay."""

    def __init__(self, context: StorageContext, should_stop: Callable[[], bool]) -> None:
        self._context = context
        self._should_stop = should_stop
        self._own_id = context.settings.instance_id
        self._remaining_bytes = 0
        self._after = ""
        self._room: dict[str, int] = {}
        self._not_before_at = 0

    def resume(self) -> None:
        """End the pause after the last round."""
        self._not_before_at = 0

    def may_have_work(self, cluster: Cluster) -> bool:
        """Return whether :meth:`step` might move anything."""
        return self._remaining_bytes > 0 or self._own_id in bytes_to_move(cluster)

    async def step(self, cluster: Cluster, groups: Sequence[Group], deadline: float) -> bool:
        """Move pieces until ``deadline`` if this node is overfull, and return whether more should follow."""
        context = self._context
        if cluster.down(cluster.topology.zones) or context.now() < self._not_before_at:
            return False
        if not all(node.has_heartbeat for node in cluster.nodes.values() if node.has_disk):
            return False  # a node that has just returned responds before it reports its usage
        if self._remaining_bytes <= 0:
            self._remaining_bytes = bytes_to_move(cluster).get(self._own_id, 0)
            self._room = {node: -excess for node, excess in excess_bytes(cluster).items()}
        if self._remaining_bytes <= 0 or not any(self._moved(cluster, each.layout, each.goal) for each in groups):
            self._remaining_bytes = 0
            return False
        page = await context.metadata.list_blobs(self._after, _PAGE_SIZE, self._own_id)
        for piece, _ in page:
            if self._remaining_bytes <= 0 or self._should_stop():
                break
            self._after = piece.id
            if (inode := await context.metadata.get_by_blob(piece.id)) is not None:
                await self._move(cluster, inode)
            if context.clock.seconds() >= deadline:
                break
        if page and self._remaining_bytes > 0:
            return True
        # The reports show the result only after the garbage has been deleted, which is delayed for shards.
        seconds = 3 * HEARTBEAT_SECONDS + context.settings.garbage_delay_seconds
        self._not_before_at = context.now() + microseconds(
            seconds if page else max(seconds, _FRUITLESS_PAUSE_SECONDS)
        )
        self._remaining_bytes, self._after = 0, self._after if page else ""
        return False

    async def _move(self, cluster: Cluster, inode: Inode) -> None:
        try:
            changed = await change_layout(self._context, inode, partial(self._plan, cluster), ROOT)
        except CallFSError, Unreadable:
            return  # the file is as safe as before, and others can move instead
        if changed is not None and changed.pieces:
            self._remaining_bytes -= changed.bytes
            before = layout_of(inode).intact
            for node, count in layout_of(changed.inode).intact.items():
                if node in self._room:
                    self._room[node] -= (count - before.get(node, 0)) * changed.bytes // changed.pieces

    def _plan(self, cluster: Cluster, inode: Inode, failed: Collection[str]) -> Change | None:
        wanted = self._moved(cluster, layout_of(inode), stored_of(inode).goal, inode, failed)
        return None if wanted is None else Change(cluster=cluster, layout=wanted)

    def _moved(
        self, cluster: Cluster, layout: Layout, goal: Goal, inode: Inode | None = None, failed: Collection[str] = ()
    ) -> Layout | None:
        """Return an equally tolerant layout without this node, for a group or for one of its files."""
        if goal.survive is None or self._own_id not in layout.intact:
            return None
        size = 0 if inode is None else inode.size * layout.intact[self._own_id] // layout.needed
        receivers = [
            node for node in cluster.receivers(size) if self._room.get(node, 0) >= size and node not in failed
        ]
        slot = 0 if inode is None else slot_of(inode.id)
        wanted = layout_without(cluster, self._own_id, layout, goal, receivers, slot)
        return None if wanted is None or wanted.intact.keys() <= layout.intact.keys() else wanted
