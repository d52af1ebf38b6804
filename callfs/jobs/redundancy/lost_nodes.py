"""
Decides which nodes are lost, so that their copies and shards are replaced.

A node's downtime is measured with this process's own clock, from the last observed change in its heartbeat. Neither
clock skew nor a period in which all nodes were down can therefore make a node appear lost.
"""

from twisted.logger import Logger

from callfs.metadata.records import prefix_range
from callfs.storage.cluster_state import read_cluster, read_groups
from callfs.storage.context import StorageContext
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import warning

_log = Logger()


class LostNodes:
    """
    The nodes that have neither sent a heartbeat for ``repair_delay_seconds`` nor respond.

    :ivar lost: the result of the last check.
    """

    def __init__(self, context: StorageContext, repair_delay_seconds: float) -> None:
        self.lost: frozenset[str] = frozenset()
        self._context = context
        self._repair_delay_seconds = repair_delay_seconds
        self._heartbeats: dict[str, tuple[int, float]] = {}

    async def check(self) -> None:
        """Update :attr:`lost`. If most nodes appear to be lost, this node is more likely cut off, and none is."""
        context = self._context
        ages = await self._heartbeat_ages()
        # A node can respond to requests even if it cannot reach the metadata store.
        lost = [
            node
            for node, seconds in ages.items()
            if seconds >= self._repair_delay_seconds and not await context.peers.probe(node)
        ]
        context.alarms.set("most_nodes_lost", None)
        if 2 * len(lost) > len(ages) + 1:
            text = f"it is suspended, because {len(lost)} of {len(ages) + 1} nodes appear to be lost"
            step = "check this node's network, and start the other nodes or run callfs node drain ID --forget"
            context.alarms.set("most_nodes_lost", warning(Code.REPAIR_SUSPENDED, about(Kind.REPAIR), text, step))
            context.metrics.error("repair", "most_nodes_lost")
            _log.critical(
                "{count} of {all} nodes appear to be lost, so nothing will be rebuilt. Check whether this node is "
                "cut off from the network",
                event="most_nodes_lost",
                count=len(lost),
                all=len(ages) + 1,
            )
            lost = []
        previous, self.lost = self.lost, frozenset(lost)
        for node in sorted(self.lost - previous):
            context.on_replication_queued()
            await self._log_loss(node)

    async def _heartbeat_ages(self) -> dict[str, float]:
        """Return, for each other node with a disk, how long this node has observed no new heartbeat from it."""
        context, seconds = self._context, self._context.clock.seconds()
        nodes = [node for node in await context.metadata.instances() if node.root_id]
        heartbeats = {node.id: node.last_seen_at for node in nodes if node.id != context.settings.instance_id}
        self._heartbeats = {
            node: self._heartbeats[node] if self._heartbeats.get(node, (None, 0.0))[0] == at else (at, seconds)
            for node, at in heartbeats.items()
        }
        return {node: seconds - since for node, (_, since) in self._heartbeats.items()}

    async def _log_loss(self, node: str) -> None:
        context, count = self._context, 0
        for group in await read_groups(context, await read_cluster(context)):
            if node in group.layout.intact:
                count += await context.metadata.count_records(*prefix_range(group.prefix))
        if count:
            _log.warn(
                "node {node} is lost; its copies and shards of {count} files will be rebuilt where possible",
                event="node_lost",
                node=node,
                count=count,
            )
