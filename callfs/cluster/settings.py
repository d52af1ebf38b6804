"""The settings of a cluster node."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field

from callfs.raft.types import MAX_LOG_BYTES, Settings

TICKS_PER_HEARTBEAT = 2
_MAX_IDLE_HEARTBEAT_TICKS = 3 * TICKS_PER_HEARTBEAT
"""The followers may have a shorter election timeout than the leader."""


@dataclass(frozen=True, kw_only=True)
class ClusterSettings:
    """
    The settings from the ``raft`` configuration section that the cluster layer needs.

    :param node_id: this node's ID.
    :param raft_address: the ``host:port`` that peers connect to.
    :param api_endpoint: the base URL of this node's API. It may be empty.
    :param bootstrap: whether to form a cluster from this node and ``peers`` if there is no log yet.
    :param peers: Raft addresses by node ID.
    :param api_peer_endpoints: API base URLs by node ID, used when bootstrapping.
    :param apply_timeout_seconds: how long a caller waits for a result.
    :param forward_timeout_seconds: how long to wait for the leader's response to forwarded commands.
    :param snapshot_interval_seconds: the interval between log compactions, provided there are entries to compact.
    :param snapshot_threshold: the number of newly applied entries that also triggers a compaction.
    :param max_log_bytes: the log size that also triggers a compaction. The whole log is kept in memory.
    """

    node_id: str
    raft_address: str
    api_endpoint: str = ""
    bootstrap: bool = False
    peers: Mapping[str, str] = field(default_factory=dict)
    api_peer_endpoints: Mapping[str, str] = field(default_factory=dict)
    apply_timeout_seconds: float = 10.0
    forward_timeout_seconds: float = 10.0
    election_timeout_seconds: float = 1.0
    heartbeat_interval_seconds: float = 0.1
    snapshot_interval_seconds: float = 60.0
    snapshot_threshold: int = 8192
    max_log_bytes: int = MAX_LOG_BYTES

    @property
    def tick_seconds(self) -> float:
        """The duration of one tick of the core."""
        return self.heartbeat_interval_seconds / TICKS_PER_HEARTBEAT

    def core_settings(self) -> Settings:
        """Return the settings of the core."""
        election_ticks = max(2, math.ceil(self.election_timeout_seconds / self.tick_seconds))
        return Settings(
            election_ticks=election_ticks,
            idle_heartbeat_ticks=min(election_ticks // 3, _MAX_IDLE_HEARTBEAT_TICKS),
            heartbeat_ticks=TICKS_PER_HEARTBEAT,
            keep_entries=max(1, self.snapshot_threshold // 2),
            max_log_bytes=self.max_log_bytes,
        )
