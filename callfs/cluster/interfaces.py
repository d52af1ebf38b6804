"""The cluster's interfaces: the replicated log, the state machine and the transport."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

import msgspec
from twisted.internet.defer import Deferred
from zope.interface import Attribute, Interface

from callfs.cluster.command_envelope import Request
from callfs.cluster.log.file import LogFile, StoredLog
from callfs.errors import CannotTakePart, MetadataUnavailable
from callfs.raft.membership import Member, Membership
from callfs.raft.types import SnapshotMeta, Status

MAX_ID_BYTES = 128
"""The maximum length of a node, cluster or disk ID."""


class PeerIdentity(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """
    The identity that a running node presents in a handshake.

    :param node_id: the node's ID.
    :param cluster_id: the ID of its cluster, or an empty string if it has none yet.
    :param disk_id: a random ID created with its log. A different value means that the log was lost, including the
        votes.
    :param format: see :mod:`callfs.formats`. The handshake refuses a node of another format.
    :param raft_address: the ``host:port`` that its peers connect to.
    :param api_endpoint: the base URL of its API. It may be empty.
    """

    node_id: str
    cluster_id: str
    disk_id: str
    format: int
    raft_address: str
    api_endpoint: str

    def is_plausible(self) -> bool:
        """Return whether all fields are within their limits, and the node ID and disk ID are not empty."""
        ids = (self.node_id, self.disk_id)
        texts = (*ids, self.cluster_id, self.raft_address, self.api_endpoint)
        are_short = all(len(text) <= MAX_ID_BYTES * 4 for text in texts)
        return all(ids) and are_short


class Applied(msgspec.Struct, frozen=True, gc=False):
    """
    The result of a proposal.

    :param index: the index of its log entry.
    :param result: the encoded result from the state machine.
    """

    index: int
    result: bytes


class ClusterStatus(msgspec.Struct, frozen=True):
    """
    A node's status, for ``cluster status`` and the readiness check.

    :param cluster_id: the cluster's ID, or an empty string if the node has no cluster yet.
    :param disk_id: the disk ID stored in this node's log.
    :param raft: the status of the Raft core.
    :param stopped_because: the reason the node stopped participating, or an empty string while it is running.
    :param disk_obstacle: the reason the metadata disk is out of space, for the operator, or an empty string.
    :param connected: the peers to which this node has an authenticated connection.
    :param unreachable: the peers it cannot connect to, each with a reason for the operator.
    """

    cluster_id: str
    disk_id: str
    raft: Status
    stopped_because: str
    disk_obstacle: str
    connected: tuple[str, ...]
    unreachable: Mapping[str, str]


class ChangeRefused(Exception):
    """
    A membership change or leadership transfer was refused. Nothing was changed.

    :param reason: a value of :class:`callfs.raft.errors.Refusal`, or ``unreachable``, ``node``, ``secret``,
        ``cluster``, ``self``, ``version`` or ``timeout``. It is ``no_cluster`` if the node that received the
        request has no cluster, and ``removed`` if it was removed from its cluster.
    """

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(message)
        self.reason = reason
        self.message = message


class IReplicator(Interface):
    """
    A replicated log that all nodes of a cluster agree on, and the state that results from it.

    - **Ordering**: all nodes apply proposals in the same order.
    - **Durability**: when :meth:`propose` fires, the command is durable on a quorum and its result is final. A read
      that follows :meth:`read_barrier` sees it on any node.
    - **Exactly once**: a command is applied once, no matter how often it had to be sent.

    An operation that does not complete within ``apply_timeout`` fails with
    :class:`callfs.errors.MetadataUnavailable` if it is certain that nothing has changed.
    """

    def propose(command: bytes, needs_space: bool = False) -> Deferred[Applied]:
        """
        Replicate a command and apply it on all nodes.

        :param needs_space: whether to reject the command if this node's disk is nearly full. Other commands are
            accepted for as long as possible, because they may free up space.
        :return: the result of applying the command exactly once. If the Deferred is canceled, the command may or
            may not be applied.
        :raises callfs.errors.MetadataUnavailable: the command was not applied and never will be.
        :raises callfs.errors.InsufficientStorage: this node's or the leader's disk is full. The command was not
            applied.
        :raises callfs.errors.OutcomeUnknown: the command may have been applied, or may be applied later.
        """

    def read_barrier() -> Deferred[int]:
        """
        Wait until this node's state machine contains everything that was acknowledged before the call.

        :return: an applied index.
        :raises callfs.errors.MetadataUnavailable: no quorum confirmed the read in time.
        """

    def status() -> ClusterStatus:
        """Return this node's view of the cluster."""

    def join(node_id: str, raft_address: str, api_endpoint: str = "") -> Deferred[Membership]:
        """
        Add a node to the cluster. This can be called on any node, and is idempotent.

        :param node_id: the ID of the node that must be listening at ``raft_address``.
        :return: a membership that includes the node. It is promoted to voter automatically once it has caught up.
        :raises ChangeRefused: the node is unreachable, has a different ID or secret, or belongs to another cluster,
            or the leader refused the change.
        :raises callfs.errors.MetadataUnavailable: there is no leader, or no quorum responded in time.
        """

    def remove(node_id: str) -> Deferred[Membership]:
        """
        Permanently remove a node. This can be called on any node, and is idempotent.

        :raises ChangeRefused: the leader refused the change.
        :raises callfs.errors.MetadataUnavailable: there is no leader, or no quorum responded in time.
        """

    def transfer(node_id: str) -> Deferred[None]:
        """
        Transfer leadership to a voter, and wait until it is the leader. This can be called on any node.

        :raises ChangeRefused: the leader refused, or the target did not take over in time. The old leader then
            continues.
        :raises callfs.errors.MetadataUnavailable: there is no leader.
        """


class Step(msgspec.Struct, frozen=True, gc=False):
    """
    A committed entry, decoded for the state machine.

    Every step advances the applied index. At most one of ``request`` and ``membership`` is set.

    :param index: the entry's index, which is one more than that of the previous step.
    :param term: the entry's term.
    :param request: a command to execute.
    :param membership: the membership in effect from this entry on, to be stored with the state.
    """

    index: int
    term: int
    request: Request | None = None
    membership: Membership | None = None


class SessionExpired(msgspec.Struct, frozen=True):
    """
    The outcome of a command that was not executed because its session no longer covers it.

    Either its sequence number is below the client's lowest pending one, or the session was idle for
    :data:`callfs.cluster.command_envelope.SESSION_TIMEOUT_MICROSECONDS` and expired.
    """


Outcome = bytes | SessionExpired | None
"""The outcome of a step: the result of its command, or ``None`` if it has no command."""


class StateUnusable(CannotTakePart):
    """
    The state machine cannot be opened or updated because of corruption, a disk failure or an unknown command.

    The message tells the operator what is wrong and what to do.
    """


class ISnapshot(Interface):
    """An immutable, consistent snapshot of the state machine at one index."""

    meta: SnapshotMeta = Attribute("The last included entry and the membership at that entry.")
    size: int = Attribute("The snapshot's length in bytes.")
    sha256: bytes = Attribute("The SHA-256 digest of the whole snapshot.")

    def read(offset: int, size: int) -> Deferred[bytes]:
        """Read ``size`` bytes at ``offset``. The result is shorter only at the end of the snapshot."""

    def close() -> Deferred[None]:
        """Release the snapshot."""


class IStateMachine(Interface):
    """
    The state machine that applies the commands of the log.

    Its methods are called one at a time, except for :meth:`ISnapshot.read`. The state includes its own
    :class:`~callfs.raft.types.SnapshotMeta` (the last applied index and term, and the membership), which is updated
    in the same transaction as the entries' effects.

    The state need not be durable until :meth:`checkpoint` reports it, because the log is durable. It must not
    contain node-specific data, and applying an entry must not use a clock or randomness.
    """

    def open() -> Deferred[SnapshotMeta]:
        """
        Open the state, or create an empty one (index 0, term 0, :data:`callfs.raft.membership.NO_MEMBERSHIP`).

        :return: the last applied entry and the membership.
        :raises StateUnusable: the existing state cannot be used.
        """

    def apply(steps: Sequence[Step]) -> Deferred[Sequence[Outcome]]:
        """
        Apply a batch of entries atomically and in order.

        Each command executes exactly once, by the rules of :mod:`callfs.cluster.command_envelope`. A command's own
        rejection is an ordinary result.

        :return: one outcome per step.
        :raises StateUnusable: an I/O error occurred, or a command is unknown. Either all steps or none were
            applied, and the node stops.
        :raises callfs.errors.InsufficientStorage: the disk is full. The state is unchanged, and the call is
            retried.
        """

    def checkpoint() -> Deferred[int]:
        """
        Make the state durable.

        :return: the index up to which the state is durable. The log may be compacted up to that index.
        :raises StateUnusable: an I/O error occurred. The node stops.
        :raises callfs.errors.InsufficientStorage: the disk is full. The log is not compacted.
        """

    def snapshot() -> Deferred[ISnapshot]:
        """
        Take a snapshot to send to a peer.

        :raises callfs.errors.InsufficientStorage: there is not enough free space for the snapshot.
        :raises StateUnusable: an I/O error occurred. The node keeps running.
        """

    def install(file: Path, meta: SnapshotMeta) -> Deferred[None]:
        """
        Atomically and durably replace the state with the snapshot in ``file``.

        The file is complete and its digest has been verified. The state machine takes ownership of it, and never
        overwrites the old state in place.

        :raises StateUnusable: the file is not a valid snapshot, or does not match ``meta``. The old state remains
            in use.
        :raises callfs.errors.InsufficientStorage: the disk is full. The old state remains in use.
        """

    def close() -> Deferred[None]:
        """Close the state, keeping everything applied. This may be called if it was never opened, or has failed."""


class ISpeculativeStateMachine(IStateMachine):
    """
    A state machine that can execute steps before they commit, and can identify steps that may be delayed.

    A caller receives its outcome as soon as the entry commits, before the state is updated. This is safe because
    steps are deterministic. A node that crashes in between replays them from its log, and reads wait until they are
    applied.
    """

    def execute_speculatively(steps: Sequence[Step]) -> Callable[[], Deferred[Sequence[Outcome] | None]]:
        """
        Start executing the steps that are likely to come next, without making their effects visible to readers.

        Other methods may be called immediately, and run after the speculation. They see the state as if this method
        had not been called. The only difference is that :meth:`apply` with exactly these steps is faster.

        :param steps: a small batch of steps.
        :return: a function to call at most once. Its Deferred fires with the outcomes that the steps will have, or
            with ``None`` if they cannot be determined in advance.
        """

    def can_be_delayed(steps: Sequence[Step]) -> bool:
        """Return whether nothing on this node depends on these steps, other than their callers and reads."""


class IMigration(Interface):
    """The upgrade of a log and a state that have another format. A node takes no part in Raft until it is done."""

    def run(log: LogFile, stored: StoredLog, in_thread: Callable[..., Deferred[Any]]) -> Deferred[StoredLog]:
        """
        Wait for the other nodes, and upgrade the open log and the closed state.

        :param in_thread: runs a blocking function. The node closes the log only after that has returned.
        :return: the new content of the log.
        :raises callfs.errors.CannotTakePart: the files cannot be used.
        """

    def unavailable() -> MetadataUnavailable:
        """Return the error for requests while :meth:`run` is in progress."""

    def former_peers(stored: StoredLog) -> Mapping[str, str]:
        """Return the addresses of the members before the upgrade, for a node that has no newer membership."""

    def handle_request(peer: PeerIdentity, payload: bytes, stored: StoredLog, has_state: bool) -> Deferred[bytes]:
        """
        Respond to a peer that is being upgraded. This node's own upgrade may have ended long ago.

        :param stored: the log as this node has opened or upgraded it.
        :param has_state: whether this node takes part in Raft, and has applied any entry.
        """


class Receiver(Protocol):
    """The callbacks that a transport invokes."""

    def admit(self, peer: PeerIdentity) -> str | None:
        """Return a reason code to reject an authenticated peer, or ``None`` to admit it."""

    def on_outgoing_connection(self, peer: PeerIdentity) -> None:
        """Handle a new outgoing connection to a peer."""

    def on_incoming_connection(self, peer: PeerIdentity) -> None:
        """Handle a new incoming connection from a peer."""

    def handle_message(self, peer: PeerIdentity, payload: bytes) -> None:
        """Handle a message from a peer."""

    def handle_request(self, peer: PeerIdentity, payload: bytes) -> Deferred[bytes]:
        """
        Respond to a peer's request.

        To decline it, fail with :class:`callfs.cluster.transport.connection.RequestDeclined`.
        """


class ITransport(Interface):
    """A transport for messages and requests between authenticated nodes."""

    def start(identity: Callable[[], PeerIdentity], receiver: Receiver) -> Deferred[None]:
        """Listen for peers. ``identity`` is called again for every connection."""

    def stop() -> Deferred[None]:
        """Close all connections and stop listening."""

    def set_peers(addresses: Mapping[str, str], known: Mapping[str, Sequence[str]] | None = None) -> None:
        """
        Maintain connections to exactly these nodes, given as a mapping from node ID to address.

        :param known: each member's Raft addresses according to the membership and the configuration. A member's
            certificate must name its ID or one of these hosts.
        """

    def identity_changed() -> None:
        """Reconnect to all peers, because this node's identity has changed."""

    def connected() -> tuple[str, ...]:
        """Return the nodes to which there is an authenticated connection."""

    def unreachable() -> Mapping[str, str]:
        """Return the nodes that this node cannot connect to, each with a reason for the operator."""

    def send(node_id: str, payload: bytes) -> None:
        """Send a message; it may be lost."""

    def request(node_id: str, payload: bytes, timeout_seconds: float) -> Deferred[bytes]:
        """
        Send a request to a peer, and return its response.

        :raises callfs.cluster.transport.link.RequestNotSent: the request definitely did not reach the peer.
        :raises callfs.cluster.transport.link.NoResponse: the request may have reached the peer.
        :raises callfs.cluster.transport.link.DeclinedByPeer: the peer received the request and declined it.
        """

    def probe(address: str, node_id: str, timeout_seconds: float) -> Deferred[PeerIdentity]:
        """
        Return the identity of the node at an address.

        :param node_id: the expected node, or an empty string to accept any node.
        :raises callfs.cluster.transport.handshake.HandshakeRefused: it is a different node, or does not know the
            secret.
        :raises callfs.cluster.transport.link.RequestNotSent: the address does not respond.
        """


__all__ = [
    "Applied",
    "ChangeRefused",
    "ClusterStatus",
    "IMigration",
    "IReplicator",
    "ISnapshot",
    "ISpeculativeStateMachine",
    "IStateMachine",
    "ITransport",
    "Member",
    "Membership",
    "Outcome",
    "Receiver",
    "SessionExpired",
    "SnapshotMeta",
    "StateUnusable",
    "Status",
    "Step",
]
