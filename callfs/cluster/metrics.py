"""The cluster's metrics and log events. Their names are stable, because dashboards and alerts depend on them."""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate
from typing import Protocol

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram
from prometheus_client.core import HistogramMetricFamily
from prometheus_client.registry import Collector
from twisted.logger import Logger

from callfs.cluster.free_space import SpaceObserver
from callfs.cluster.proposals import ProposalObserver
from callfs.cluster.snapshots.sender import SnapshotObserver
from callfs.cluster.transport.link import LinkObserver
from callfs.raft.membership import Membership
from callfs.raft.types import Role, SoftState, Status


class ClusterObserver(LinkObserver, ProposalObserver, SnapshotObserver, SpaceObserver, Protocol):
    """Callbacks for cluster events, called on the reactor thread."""

    def raft_status(self, status: Status, heartbeat_seconds: float) -> None:
        """
        Report the node's status once per second. ``heartbeat_seconds`` is the time since the last leader contact.
        """

    def raft_election(self) -> None:
        """Report that this node started an election."""

    def raft_leader_changed(self) -> None:
        """Report that the leader changed."""

    def raft_log_written(self, seconds: float) -> None:
        """Report that a batch of writes became durable, and how long that took."""


class EventLogger:
    """A logger for elections, leader changes and membership changes."""

    _log = Logger()

    def __init__(self, node_id: str, observer: ClusterObserver) -> None:
        self._node_id = node_id
        self._observer = observer
        self._last: SoftState | None = None

    def soft_state_changed(self, current: SoftState) -> None:
        """Log changes of role, term or leader."""
        previous, self._last = self._last, current
        if current.role is Role.CANDIDATE and (
            previous is None or previous.term != current.term or previous.role is not current.role
        ):
            self._observer.raft_election()
            self._log.info("starting an election in term {term}", event="raft_election", term=current.term)
        if current.leader is not None and (previous is None or previous.leader != current.leader):
            self._observer.raft_leader_changed()
            self._log.info(
                "{leader} is the leader in term {term}",
                event="raft_leader",
                leader=current.leader,
                term=current.term,
            )
        elif current.leader is None and previous is not None and previous.leader is not None:
            self._log.warn("the metadata cluster has no leader", event="raft_no_leader", term=current.term)
        if current.removed and (previous is None or not previous.removed):
            self._observer.error("raft", "removed")
            self._log.error(
                "this node was removed from the cluster and no longer participates", event="raft_removed"
            )

    def membership(self, membership: Membership) -> None:
        """Log the members."""
        if membership.members:
            self._log.info(
                "cluster members: {members}",
                event="raft_membership",
                members=", ".join(
                    member.node_id if member.voter else f"{member.node_id} (learner)"
                    for member in membership.members
                ),
            )


class BatchHistogram(Collector):
    """
    A single-threaded histogram of durations that records values in batches.

    The histogram in ``prometheus_client`` takes a lock and scans all buckets for each value. At tens of thousands
    of values per second, that is a large part of the cost of a small write.

    :param name: the metric's name.
    :param description: the metric's help text.
    :param buckets: the upper bounds in seconds, in ascending order.
    :param registry: the registry to add the metric to.
    """

    def __init__(
        self, name: str, description: str, *, buckets: Sequence[float], registry: CollectorRegistry
    ) -> None:
        self._name = name
        self._description = description
        self._bounds = tuple(float(bound) for bound in buckets)
        self._counts = [0] * (len(buckets) + 1)
        self._sum_seconds = 0.0
        registry.register(self)

    def observe(self, seconds: Sequence[float]) -> None:
        """Record a batch of durations."""
        bounds, counts = self._bounds, self._counts
        for each in seconds:
            counts[bisect_left(bounds, each)] += 1
        self._sum_seconds += sum(seconds)

    def describe(self) -> Iterable[HistogramMetricFamily]:
        """Describe the metric, so that the registry reserves its name."""
        return [HistogramMetricFamily(self._name, self._description)]

    def collect(self) -> Iterable[HistogramMetricFamily]:
        """Return the metric's samples for a scrape."""
        bounds = (*(str(bound) for bound in self._bounds), "+Inf")
        buckets = list(zip(bounds, accumulate(self._counts), strict=True))
        return [HistogramMetricFamily(self._name, self._description, buckets, self._sum_seconds)]


# In seconds. An fsync takes from 20 microseconds (power-loss-protected cache) to a second (failing disk).
LOG_BUCKETS = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 5)
PROPOSAL_BUCKETS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30)

_REASONS = frozenset(
    {"certificate", "cluster", "crowded", "handshake_timeout", "idle", "malformed", "node", "replaced", "secret"}
    | {"address", "self", "stopped", "too_long", "twin", "version"}
)


class ClusterMetrics:
    """
    A :class:`ClusterObserver` that exports the cluster's state as Prometheus metrics.

    :param registry: the registry to add the metrics to.
    :param error: counts an error by component and type.
    """

    def __init__(self, registry: CollectorRegistry, error: Callable[[str, str], None]) -> None:
        self._error = error
        self._role = Gauge("callfs_raft_role", "1 for the node's current role.", ["role"], registry=registry)
        self._term = Gauge("callfs_raft_term", "The node's current term.", registry=registry)
        self._has_leader = Gauge("callfs_raft_has_leader", "1 while the node knows the leader.", registry=registry)
        self._positions = Gauge(
            "callfs_raft_index",
            "Log indexes on this node: last, durable, committed, applied, and first after compaction.",
            ["position"],
            registry=registry,
        )
        self._log_bytes = Gauge(
            "callfs_raft_log_bytes", "Size of the log since the last compaction.", registry=registry
        )
        self._contact = Gauge(
            "callfs_raft_last_contact_seconds", "Time since the last message from the leader.", registry=registry
        )
        self._lag = Gauge(
            "callfs_raft_peer_lag_entries",
            "Entries that a peer lags behind; reported by the leader. Alert if it does not decrease.",
            ["peer"],
            registry=registry,
        )
        self._connected = Gauge(
            "callfs_raft_peer_connected",
            "1 while there is an authenticated connection to the peer. Alert if it is 0.",
            ["peer"],
            registry=registry,
        )
        self._connection_states: dict[str, bool] = {}
        self._lost = Counter(
            "callfs_raft_messages_lost_total",
            "Messages dropped because a peer was slow or unreachable.",
            ["peer"],
            registry=registry,
        )
        self._refused = Counter(
            "callfs_raft_connections_refused_total",
            "Connections between peers that were refused or dropped. Alert if it rises with the reason secret, "
            "address, certificate, cluster, node or twin.",
            ["reason"],
            registry=registry,
        )
        self._proposals = Counter(
            "callfs_raft_proposals_total", "Finished proposals, by outcome.", ["outcome"], registry=registry
        )
        self._proposal_seconds = BatchHistogram(
            "callfs_raft_proposal_duration_seconds",
            "Time from a proposal to its result.",
            buckets=PROPOSAL_BUCKETS,
            registry=registry,
        )
        self._disk_full = Gauge(
            "callfs_raft_disk_full",
            "1 while the node's metadata disk is full. Alert if it is 1.",
            registry=registry,
        )
        self._elections = Counter(
            "callfs_raft_elections_total", "Elections started by this node.", registry=registry
        )
        self._leader_changes = Counter(
            "callfs_raft_leader_changes_total",
            "Leader changes seen by this node. Alert if it keeps rising: disks or the network are slow, or the "
            "election timeout is too short.",
            registry=registry,
        )
        self._log_seconds = Histogram(
            "callfs_raft_log_write_duration_seconds",
            "Time to make a batch of log writes durable, including fsync. Alert if it exceeds 50 ms.",
            buckets=LOG_BUCKETS,
            registry=registry,
        )
        self._snapshots = Counter(
            "callfs_raft_snapshots_total",
            "Snapshot events: taken, sent, installed or failed.",
            ["event"],
            registry=registry,
        )
        self._peers: set[str] = set()
        # Cache the child metric, because the label lookup costs more than the increment.
        self._applied = self._proposals.labels("applied")

    def peer_connected(self, node_id: str, connected: bool) -> None:
        """Record whether a peer is connected."""
        if node_id:
            self._connection_states[node_id] = connected
            self._connected.labels(node_id).set(int(connected))

    def peer_message_lost(self, node_id: str) -> None:
        """Count a message that was dropped."""
        self._lost.labels(node_id).inc()

    def peer_refused(self, reason: str) -> None:
        """
        Count a refused connection. Unknown reasons count as ``other``, so that a peer cannot create new series.
        """
        self._refused.labels(reason if reason in _REASONS else "other").inc()

    def raft_proposal(self, outcome: str, seconds: float) -> None:
        """Count a proposal that finished without a result."""
        self._proposals.labels(outcome).inc()
        self._proposal_seconds.observe((seconds,))

    def raft_applied(self, seconds: Sequence[float]) -> None:
        """Count applied proposals."""
        self._applied.inc(len(seconds))
        self._proposal_seconds.observe(seconds)

    def raft_snapshot(self, event: str) -> None:
        """Count a snapshot event."""
        self._snapshots.labels(event).inc()

    def raft_disk_full(self, full: bool) -> None:
        """Record whether the node's metadata disk is full."""
        self._disk_full.set(int(full))

    def raft_election(self) -> None:
        """Count an election that this node started."""
        self._elections.inc()

    def raft_leader_changed(self) -> None:
        """Count a leader change."""
        self._leader_changes.inc()

    def raft_log_written(self, seconds: float) -> None:
        """Record the duration of a batch of log writes."""
        self._log_seconds.observe(seconds)

    def raft_status(self, status: Status, heartbeat_seconds: float) -> None:
        """Export the node's status."""
        for role in Role:
            self._role.labels(role.value).set(int(role is status.role))
        self._term.set(status.term)
        self._has_leader.set(int(status.leader is not None))
        for position, index in (
            ("last", status.last_index),
            ("durable", status.durable),
            ("committed", status.commit),
            ("applied", status.applied),
            ("first", status.first_index),
        ):
            self._positions.labels(position).set(index)
        self._log_bytes.set(status.log_bytes)
        self._contact.set(heartbeat_seconds)
        self._export_lag(status)
        self._export_connections(status)

    def error(self, component: str, error_type: str) -> None:
        """Count an error."""
        self._error(component, error_type)

    def _export_lag(self, status: Status) -> None:
        """Export each follower's lag, which only the leader knows."""
        for peer in status.peers:
            self._lag.labels(peer.node_id).set(max(0, status.last_index - peer.match))
        current = {peer.node_id for peer in status.peers}
        for removed in self._peers - current:
            self._lag.remove(removed)
        self._peers = current

    def _export_connections(self, status: Status) -> None:
        """Export the connection state of every member, even if never reached. Drop disconnected former members."""
        members = {member.node_id for member in status.membership.members} - {status.node_id}
        for node_id in members:
            self._connected.labels(node_id).set(int(self._connection_states.setdefault(node_id, False)))
        for node_id in [each for each, connected in self._connection_states.items() if members and not connected]:
            if node_id not in members:
                del self._connection_states[node_id]
                self._connected.remove(node_id)
