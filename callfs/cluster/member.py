"""Wires together the components of a node that participates in a cluster."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.threadpool import ThreadPool

from callfs.cluster.applier import Applier
from callfs.cluster.bootstrap import InitialElection, LeaderlessShutdown, explain_non_membership
from callfs.cluster.free_space import FreeSpaceMonitor
from callfs.cluster.interfaces import ISnapshot, IStateMachine, ITransport, PeerIdentity, StateUnusable, Step
from callfs.cluster.log.writer import DiskLog
from callfs.cluster.maintenance import Maintenance
from callfs.cluster.membership_changes import MembershipChanges
from callfs.cluster.metrics import ClusterObserver, EventLogger
from callfs.cluster.peer_addresses import PeerAddressBook
from callfs.cluster.proposals import Proposals
from callfs.cluster.reads import PendingReads
from callfs.cluster.ready_loop import ReadyLoop
from callfs.cluster.rpc_handlers import LeaderClient, RpcHandlers
from callfs.cluster.settings import ClusterSettings
from callfs.cluster.snapshots.receiver import SnapshotReceiver
from callfs.cluster.snapshots.sender import SnapshotSender
from callfs.cluster.transport.connection import RequestDeclined
from callfs.cluster.transport.frames import MalformedFrame
from callfs.errors import InsufficientStorage
from callfs.ids import TokenBytes
from callfs.raft.core import Core
from callfs.raft.messages import Message, Sender
from callfs.raft.types import Role, SnapshotMeta
from callfs.runtime.deferreds import returns_deferred

_STOPPED = "this node no longer participates in the metadata cluster"
_DISK_FULL = (
    "the metadata disk of this node is full, so it can't replicate changes from the other nodes: free up space "
    "in its raft.data_dir, or use another node"
)
_POLL_SECONDS = 0.02
_IDLE_CHECK_SECONDS = 1.0
_RECENT_SECONDS = 6.0
"""The maximum age of a state that counts as recent. The readiness check confirms a read every five seconds."""

_MESSAGES: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)


class ClusterMember:
    """
    A node's running Raft components, from :meth:`start` to :meth:`stop`.

    :param identity: returns the identity that this node presents to its peers.
    :param pool: the thread pool for file operations.
    :param space: the monitor of free space for the log and the state machine.
    :param on_halt: called once, with a message for the operator, if the node cannot continue.
    """

    _log = Logger()

    def __init__(
        self,
        core: Core,
        identity: Callable[[], PeerIdentity],
        *,
        settings: ClusterSettings,
        reactor: Any,
        pool: ThreadPool,
        log: DiskLog,
        state: IStateMachine,
        transport: ITransport,
        space: FreeSpaceMonitor,
        wall_clock: Callable[[], int],
        token_bytes: TokenBytes,
        observer: ClusterObserver,
        on_halt: Callable[[str], None],
    ) -> None:
        self.core = core
        self._initial_election = InitialElection(core)
        self._leaderless_shutdown = LeaderlessShutdown(
            core, reactor.seconds, settings.election_timeout_seconds, self._fail_pending
        )
        self._settings = settings
        self._reactor = reactor
        self._disk_log = log
        self._space = space
        space.writable_changed = self._set_writable
        self._state = state
        self._observer = observer
        self._on_halt = on_halt
        self._stopping = False
        node_id = settings.node_id
        self._peer_addresses = PeerAddressBook(node_id, transport, reactor.seconds, settings.peers)
        self._applier = Applier(
            state,
            reactor,
            on_outcomes=lambda steps, outcomes: self.proposals.applied(steps, outcomes),
            on_applied=self._on_applied,
            on_failed=self._halt,
            on_blocked=lambda obstacle: space.set_obstacle("state", obstacle),
        )
        self.proposals = Proposals(
            monotonic=reactor.seconds,
            wall_clock=wall_clock,
            token_bytes=token_bytes,
            timeout_seconds=settings.apply_timeout_seconds,
            observer=observer,
            wake=self.wake,
        )
        self.reads = PendingReads(
            monotonic=reactor.seconds,
            timeout_seconds=settings.apply_timeout_seconds,
            wake=self.wake,
            stall_reason=lambda: (
                explain_non_membership(core, identity().cluster_id) if space.can_catch_up else _DISK_FULL
            ),
            hears_leader=lambda: core.leader not in (None, node_id),
        )
        self._snapshot_sender = SnapshotSender(
            transport,
            reactor,
            take=self._take_snapshot,
            is_current=lambda index: index >= core.status().first_index - 1,
            on_sent=self._snapshot_sent,
            on_failed=self._snapshot_failed,
            observer=observer,
        )
        self._snapshot_receiver = SnapshotReceiver(
            log.directory,
            in_thread=lambda function, *args: deferToThreadPool(reactor, pool, function, *args),
            wants=self._wants_snapshot,
            install=self._install,
            on_blocked=self._snapshot_blocked,
            observer=observer,
        )
        self._membership_changes = MembershipChanges(
            core,
            node_id,
            transport,
            reactor,
            timeout_seconds=settings.apply_timeout_seconds,
            election_seconds=settings.election_timeout_seconds,
            wake=self.wake,
        )
        self.rpc_handlers = RpcHandlers(
            core,
            self._membership_changes,
            self._snapshot_receiver,
            on_address_reported=self._peer_addresses.on_address_reported,
        )
        self.leader_client = LeaderClient(
            core, node_id, transport, reactor, timeout_seconds=settings.apply_timeout_seconds
        )
        self._ready_loop = ReadyLoop(
            core,
            node_id,
            reactor,
            log=log,
            transport=transport,
            applier=self._applier,
            proposals=self.proposals,
            reads=self.reads,
            snapshot_sender=self._snapshot_sender,
            peer_addresses=self._peer_addresses,
            event_logger=EventLogger(node_id, observer),
            forward_seconds=settings.forward_timeout_seconds,
            tick_seconds=settings.tick_seconds,
            on_ticks=self._run_periodic_checks,
            on_failed=self._halt,
        )
        self._maintenance = Maintenance(
            core,
            settings,
            reactor,
            identity=identity,
            compact=self._checkpoint,
            moved_peers=self._peer_addresses.moved_peers,
            announce=lambda request: self.leader_client.send(request, self.rpc_handlers, identity()),
            observer=observer,
        )
        self._checked_seconds = reactor.seconds()

    def start(self, campaign: bool) -> None:
        """
        Start participating in the cluster.

        :param campaign: whether to start an election immediately, and repeat it until there is a leader.
        """
        self._disk_log.start(self)
        if campaign:
            self._initial_election.begin()
        if not self.core.membership.members:
            self._peer_addresses.begin()
        self._ready_loop.start()
        self.wake()

    def wake(self) -> None:
        """Schedule the ready loop, because there is work to do."""
        self._ready_loop.wake()

    def is_recent(self) -> bool:
        """Return whether the node has a leader, has applied its whole log, and has recently confirmed a read."""
        return (
            not self._stopping
            and self.core.leader is not None
            and self.core.applied_index == self.core.last_index
            and self._reactor.seconds() - self.reads.confirmed_seconds < _RECENT_SECONDS
        )

    def begin_shutdown(self) -> None:
        """Prepare to stop. From now on, requests do not wait for a leader that cannot be elected."""
        self._leaderless_shutdown.begin()

    @returns_deferred
    async def transfer_leadership(self) -> None:
        """Transfer leadership if this node is the leader, waiting at most one election timeout."""
        self._ready_loop.catch_up()
        if self.core.role is not Role.LEADER or self.core.transfer_leadership(None) is not None:
            return
        self.wake()
        deadline = self._reactor.seconds() + self._settings.election_timeout_seconds
        while self.core.leader == self._settings.node_id and self._reactor.seconds() < deadline:
            if self.core.status().transferring_to is None:
                return
            await deferLater(self._reactor, _POLL_SECONDS)

    @returns_deferred
    async def stop(self) -> None:
        """Stop participating and fail pending requests. The log and the state machine stay open."""
        self._stopping = True
        self._ready_loop.stop()
        self._fail_pending()
        self._membership_changes.stop()
        self.rpc_handlers.stop()
        # Stop the applier first. A received snapshot waits for it, and a full disk could block it forever.
        applied = self._applier.stop()
        await self._snapshot_sender.stop()
        await self._snapshot_receiver.wait_idle()
        await self._maintenance.wait_idle()
        await applied

    # Calls from the transport

    def handle_message(self, peer: PeerIdentity, payload: bytes) -> None:
        """
        Process a message from a peer in this cluster.

        :raises callfs.cluster.transport.frames.MalformedFrame: the message cannot be decoded.
        """
        try:
            message = _MESSAGES.decode(payload)
        except msgspec.DecodeError, msgspec.ValidationError, UnicodeDecodeError, RecursionError:
            raise MalformedFrame("malformed raft message") from None
        self._peer_addresses.on_message(peer)
        self._ready_loop.catch_up()
        self._ready_loop.guarded(self.core.step, Sender(peer.node_id, peer.disk_id), message)
        self.wake()

    def on_incoming_connection(self, peer: PeerIdentity) -> None:
        """Record that a peer in this cluster has connected to this node."""
        self._peer_addresses.on_incoming_connection(peer)

    def handle_request(self, peer: PeerIdentity, payload: bytes) -> Deferred[bytes]:
        """Respond to a request from a peer in this cluster."""
        self._ready_loop.catch_up()
        response = self.rpc_handlers.handle_encoded(peer, payload)
        self.wake()
        return response

    # Calls from the log (LogEvents)

    def log_persisted(self, number: int, seconds: float) -> None:
        """Report durable writes to the core."""
        self._observer.raft_log_written(seconds)
        if not self._stopping:
            self._ready_loop.guarded(self.core.persisted, number)
            self.wake()

    def log_blocked(self, obstacle: str | None) -> None:
        """Record that the log is currently unwritable, or is writable again."""
        self._space.set_obstacle("log", obstacle)

    def log_failed(self, reason: str) -> None:
        """Stop the node, because the log's disk failed."""
        self._halt(reason)

    def _set_writable(self, writable: bool) -> None:
        self.core.set_writable(writable)
        self.wake()

    # Calls from the applier

    def _on_applied(self, steps: Sequence[Step]) -> None:
        self.core.applied(steps[-1].index)
        self._membership_changes.applied(steps)
        self._space.set_snapshot_obstacle(None)  # another leader may still have had the missing entries
        if self.reads.has_in_flight or self.core.applied_index < self.core.commit_index:
            self.wake()

    def _halt(self, reason: str) -> None:
        if not self._stopping:
            self._stopping = True
            self._on_halt(reason)

    @returns_deferred
    async def _checkpoint(self) -> None:
        """Make the state durable, and compact the log up to its index."""
        index = await self._applier.run_exclusive(self._state.checkpoint)
        if not self._stopping:
            self.core.compact(index)
            self.wake()

    def _take_snapshot(self) -> Deferred[ISnapshot]:
        return self._applier.run_exclusive(self._state.snapshot)

    def _snapshot_sent(self, node_id: str, index: int) -> None:
        self.core.snapshot_sent(node_id, index)
        self.wake()

    def _snapshot_failed(self, node_id: str) -> None:
        self.core.snapshot_failed(node_id)
        self.wake()

    def _wants_snapshot(self, meta: SnapshotMeta) -> bool:
        wanted = not self._stopping and self.core.wants_snapshot(meta)
        self.wake()
        return wanted

    def _snapshot_blocked(self, meta: SnapshotMeta, obstacle: str) -> None:
        """Count the disk as full until the node advances. Its log may still fit in the space that it has."""
        if self._wants_snapshot(meta):
            self._space.set_snapshot_obstacle(obstacle)

    @returns_deferred
    async def _install(self, file: Path, meta: SnapshotMeta) -> bool:
        """
        Replace the state with a snapshot, after applying all entries already handed out for the old state.

        :raises RequestDeclined: the state could not be replaced.
        """
        if not self.core.begin_installation(meta):
            if self.core.wants_snapshot(meta):
                raise RequestDeclined("busy")
            return False
        try:
            await self._applier.drained()
            if self._is_stopping():
                raise RequestDeclined("stopping")
            await self._applier.run_exclusive(lambda: self._state.install(file, meta))
        except RequestDeclined:
            self.core.installation_failed()
            raise
        except Exception as error:
            self.core.installation_failed()
            self._observer.raft_snapshot("failed")
            if isinstance(error, InsufficientStorage):
                self._snapshot_blocked(meta, error.message)
            if not isinstance(error, StateUnusable | InsufficientStorage):
                self._log.failure("couldn't install a snapshot", event="raft_snapshot_failed")
            else:
                self._log.error(
                    "couldn't install a snapshot: {error}", event="raft_snapshot_failed", error=str(error)
                )
            self.wake()
            raise RequestDeclined("install") from error
        if not self._stopping:
            self.core.snapshot_installed(meta)
            self.proposals.snapshot_installed(meta.index)
            self._space.set_snapshot_obstacle(None)
            self.wake()
        return True

    def _is_stopping(self) -> bool:
        return self._stopping

    def _fail_pending(self) -> None:
        self.proposals.close(_STOPPED)
        self.reads.close(_STOPPED)
        self.leader_client.stop()

    def _run_periodic_checks(self) -> None:
        settings, seconds = self._settings, self._reactor.seconds()
        interval_seconds = _IDLE_CHECK_SECONDS if self._ready_loop.is_idle else settings.heartbeat_interval_seconds
        if seconds - self._checked_seconds < interval_seconds - settings.tick_seconds / 2:
            return
        self._checked_seconds = seconds
        if self._initial_election.check():
            self.wake()
        self._leaderless_shutdown.check()
        self._peer_addresses.refresh()
        self._maintenance.run_due(self._halt)
        self._space.check()
