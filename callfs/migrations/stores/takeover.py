"""
Decides when the nodes of an older format have stopped using a PostgreSQL or Redis store.

No data depends on this decision, because the upgrade makes the server fail every request of such a node. Deciding
too early only ends their service, and the way back to their version.

Two kinds of evidence count, and neither compares the clocks of different machines:

- *Connections.* A running node keeps connections to the server. Without any, the upgrade begins at once.
- *Heartbeats.* A connection may belong to a frozen node, a backup or another store. The upgrade then waits until
  this node has seen no new heartbeat for :data:`SILENT_SECONDS`.
"""

import math
from collections.abc import Callable, Sequence

from callfs.errors import UpgradeWaiting
from callfs.model import Instance

SILENT_SECONDS = 35.0
"""The nodes of all older formats send a heartbeat every 15 seconds, so a silent node has missed two."""
RECONNECT_SECONDS = 8.0
"""The time in which a running node replaces its lost connections and uses them."""


class Takeover:
    """
    The observations of one process, across its attempts to open a store.

    :param seconds: a monotonic clock.
    :param node_id: the ID of the node, if the process has locked its data directory or it has none.
    """

    def __init__(self, seconds: Callable[[], float], node_id: str | None) -> None:
        self._seconds = seconds
        self._node_id = node_id
        self._heartbeats: dict[str, tuple[int, float]] = {}
        """The latest heartbeat of each node, and when it was first seen."""
        self._in_use_at = -math.inf
        self._was_unavailable = False

    def note_outage(self) -> None:
        """Forget all observations, because no node could connect or send a heartbeat."""
        self._heartbeats.clear()
        self._was_unavailable = True

    def check(self, nodes: Sequence[Instance], is_in_use: bool) -> None:
        """
        Check that the store may be upgraded.

        :param nodes: the registered nodes.
        :param is_in_use: whether the server has connections that may belong to them.
        :raises UpgradeWaiting: some of them may be running.
        """
        now, running = self._seconds(), []
        if is_in_use or self._was_unavailable:
            self._in_use_at, self._was_unavailable = now, False
        for node in nodes:
            if node.id == self._node_id and node.root_id is not None:
                continue  # its previous process has released the data directory
            if node.id not in self._heartbeats or self._heartbeats[node.id][0] != node.last_seen_at:
                self._heartbeats[node.id] = node.last_seen_at, now
            if now - self._heartbeats[node.id][1] < SILENT_SECONDS:
                running.append(node.id)
        if running and now - self._in_use_at < RECONNECT_SECONDS:
            running.sort()
            raise UpgradeWaiting(
                "the upgrade of the metadata waits for the nodes that may still run the previous version: "
                f"{', '.join(running)}. Upgrade or stop them",
                running,
            )
