"""A cluster node: the Raft core combined with a clock, a log on disk, a transport and a state machine."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, cast

from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from callfs.cluster.bootstrap import ClusterFormation, explain_no_cluster
from callfs.cluster.free_space import FreeSpaceMonitor
from callfs.cluster.interfaces import (
    Applied,
    ChangeRefused,
    ClusterStatus,
    IMigration,
    IReplicator,
    IStateMachine,
    ITransport,
    PeerIdentity,
)
from callfs.cluster.log.file import LogUnusable, StoredLog
from callfs.cluster.log.writer import DiskLog
from callfs.cluster.member import ClusterMember
from callfs.cluster.metrics import ClusterObserver
from callfs.cluster.rpc_messages import MIGRATION_PREFIX, Changed, Join, Remove, RpcRequest, Transfer
from callfs.cluster.settings import ClusterSettings
from callfs.cluster.transport.connection import RequestDeclined
from callfs.errors import CannotTakePart, InsufficientStorage, MetadataUnavailable, PayloadTooLarge
from callfs.formats import FORMAT, check_format, is_current
from callfs.ids import TokenBytes, new_store_id
from callfs.raft.core import Core
from callfs.raft.membership import Membership
from callfs.raft.types import PersistedState, RandomSource, SnapshotMeta, bootstrap_write, reconcile_with_state
from callfs.runtime.deferreds import returns_deferred, shielded
from callfs.runtime.disk_space import SpaceReserve

MAX_COMMAND_BYTES = 8 * 1024 * 1024
"""The maximum size of a command, which must fit in one message between peers."""


_NOT_FORMED = "this node isn't part of a metadata cluster yet; nothing was changed"
_STOPPED = "this node no longer participates in the metadata cluster; nothing was changed"
_DISK_FULL = "the metadata disk of this node is full; nothing was changed"


@implementer(IReplicator)
class RaftNode:
    """
    A node that participates in a cluster between :meth:`start` and :meth:`stop`.

    :param settings: the settings of this node and its cluster.
    :param reactor: the reactor used for timers, threads and sockets. Its clock must be monotonic.
    :param pool: the thread pool for file operations. It must run for as long as the node does.
    :param log: this node's log. The node opens and closes it.
    :param state: the state machine. The node opens and closes it.
    :param transport: the transport to the peers. The node starts and stops it.
    :param wall_clock: returns the time in microseconds. It is used only to expire client sessions.
    :param random: the source of election timeouts. It must not repeat after a restart (use
        ``random.SystemRandom()``).
    :param token_bytes: generates the cluster ID and nonces.
    :param observer: the receiver of cluster events.
    :param on_failed: called once, with a message for the operator, if a running node cannot continue, for example
        after a disk failure or an unsupported entry. The node then stops participating, and the process should
        exit.
    :param reserve: reserved space in the log's directory, which is released when the disk is full.
    :param migration: the upgrade for a log of an earlier format, or ``None`` to refuse such a log.
    """

    _log = Logger()

    def __init__(
        self,
        settings: ClusterSettings,
        *,
        reactor: Any,
        pool: ThreadPool,
        log: DiskLog,
        state: IStateMachine,
        transport: ITransport,
        wall_clock: Callable[[], int],
        random: RandomSource,
        token_bytes: TokenBytes,
        observer: ClusterObserver,
        on_failed: Callable[[str], None],
        reserve: SpaceReserve | None = None,
        migration: IMigration | None = None,
    ) -> None:
        self._settings = settings
        self._reactor = reactor
        self._pool = pool
        self._disk_log = log
        self._state = state
        self._transport = transport
        self._wall_clock = wall_clock
        self._random = random
        self._token_bytes = token_bytes
        self._observer = observer
        self._on_failed = on_failed
        self._space = FreeSpaceMonitor(
            log.directory,
            reserve,
            clock=reactor,
            in_thread=lambda function, *args: deferToThreadPool(reactor, pool, function, *args),
            observer=observer,
        )
        self._migration = migration
        self._is_migrating = False
        self._stored: StoredLog | None = None
        self._cluster_id = ""
        self._formation: ClusterFormation | None = None
        self._member: ClusterMember | None = None
        self._starting: Deferred[None] | None = None
        self._opened: Deferred[None] | None = None
        self._transport_started = False
        self._stopped_because = ""
        self._stopping: Deferred[None] | None = None

    # Lifecycle

    def start(self, wait_for_space: bool = True) -> Deferred[None]:
        """
        Open the log and the state machine, and start participating. A bootstrap first waits for all initial nodes.

        A log of an earlier format is upgraded in the background, because that may wait for other nodes.

        :param wait_for_space: whether to wait, instead of failing, while the disk is full or read-only.
        :raises callfs.cluster.log.file.LogUnusable: the log cannot be used, or is inconsistent with the state
            machine.
        :raises callfs.cluster.interfaces.StateUnusable: the state machine cannot be used.
        :raises callfs.cluster.bootstrap.BootstrapFailed: a cluster cannot be formed from the configured nodes.
        :raises twisted.internet.error.CannotListenError: the address is in use.
        """
        starting = self._starting = Deferred.fromCoroutine(self._start(wait_for_space))
        return starting.addCallback(self._migrate_if_needed)

    async def _start(self, wait_for_space: bool) -> None:
        await self._shielded(self._space.prepare())
        stored = self._stored = await self._space.open_with_retry(self._open_log, wait_for_space)
        self._cluster_id = stored.cluster_id
        check_format(
            stored.format, f"the raft log {self._disk_log.file.path}", LogUnusable, self._migration is not None
        )
        if is_current(stored.format):
            await self._take_part(stored, wait_for_space)
        else:
            self._is_migrating = True
            await self._listen()

    def _migrate_if_needed(self, _started: None) -> None:
        if self._is_migrating and self._stopping is None:
            self._starting = Deferred.fromCoroutine(self._migrate())

    async def _migrate(self) -> None:
        assert self._migration is not None
        assert self._stored is not None

        def in_thread(function: Callable[..., Any], *args: Any) -> Deferred[Any]:
            return self._shielded(deferToThreadPool(self._reactor, self._pool, function, *args))

        try:
            self._stored = await self._migration.run(self._disk_log.file, self._stored, in_thread)
            await self._take_part(self._stored, wait_for_space=True)
            self._transport.identity_changed()  # peers that have moved announce their addresses again
        except CancelledError:
            pass
        except CannotTakePart as error:
            self._halt(str(error))
        except Exception:
            self._log.failure("the upgrade of the metadata failed", event="raft_takeover_failed")
            self._halt("the upgrade of the metadata failed: see the log")
        finally:
            self._is_migrating = False

    async def _listen(self) -> None:
        if not self._transport_started:
            self._transport_started = True
            await self._transport.start(self._identity, self)

    async def _take_part(self, stored: StoredLog, wait_for_space: bool) -> None:
        meta = await self._space.open_with_retry(self._open_state, wait_for_space)
        await self._shielded(self._space.begin())
        try:
            saved = reconcile_with_state(stored.saved, meta)
        except ValueError as error:
            raise self._inconsistent(f"the state of this raft node is older than its log ({error})") from error
        await self._listen()
        bootstrapping = self._settings.bootstrap and not self._cluster_id and saved == PersistedState()
        if bootstrapping:
            saved = await self._bootstrap()
        self._run(saved, campaign=bootstrapping)

    def _open_log(self) -> Deferred[StoredLog]:
        return self._shielded(deferToThreadPool(self._reactor, self._pool, self._disk_log.open))

    def _open_state(self) -> Deferred[SnapshotMeta]:
        return self._shielded(self._state.open())

    def _inconsistent(self, problem: str) -> LogUnusable:
        return LogUnusable(
            f"{problem}. Remove the node from the cluster ('callfs cluster remove {self._settings.node_id}'), "
            f"move {self._disk_log.directory} aside, and join the node again ('callfs cluster join')"
        )

    async def _bootstrap(self) -> PersistedState:
        """Discover the other nodes, and write the initial membership."""
        cluster_id = new_store_id(self._token_bytes)
        self._formation = ClusterFormation(self._settings, self._identity(), self._transport, self._reactor)
        write = bootstrap_write(await self._formation.membership(cluster_id))
        self._formation = None
        await self._shielded(
            deferToThreadPool(self._reactor, self._pool, self._disk_log.bootstrap, cluster_id, write)
        )
        self._cluster_id = cluster_id
        self._transport.identity_changed()
        assert write.hard_state is not None
        self._log.info("formed a metadata cluster", event="raft_formed", cluster_id=cluster_id)
        return PersistedState(hard_state=write.hard_state, entries=write.entries)

    def _shielded[T](self, work: Deferred[T]) -> Deferred[T]:
        """
        Shield threaded work from cancellation. Stopping the node waits for it, and then closes what it opened.
        """
        opened = self._opened = Deferred[None]()

        def finished(result: T | Failure) -> T | Failure:
            opened.callback(None)
            return result

        return shielded(cast("Deferred[T]", work.addBoth(finished)))

    def _run(self, saved: PersistedState, campaign: bool) -> None:
        assert self._stored is not None
        try:
            core = Core(
                node_id=self._settings.node_id,
                disk_id=self._stored.identity.disk_id,
                saved=saved,
                settings=self._settings.core_settings(),
                random=self._random,
            )
        except ValueError as error:
            raise self._inconsistent(f"the raft log of this node is inconsistent ({error})") from error
        settings = self._settings
        if self._migration is not None and not core.membership.members:
            settings = replace(settings, peers={**self._migration.former_peers(self._stored), **settings.peers})
        self._member = ClusterMember(
            core,
            self._identity,
            settings=settings,
            reactor=self._reactor,
            pool=self._pool,
            log=self._disk_log,
            state=self._state,
            transport=self._transport,
            space=self._space,
            wall_clock=self._wall_clock,
            token_bytes=self._token_bytes,
            observer=self._observer,
            on_halt=self._halt,
        )
        self._member.start(campaign)

    def begin_shutdown(self) -> None:
        """Prepare to stop. From now on, requests do not wait for a leader that cannot be elected."""
        if self._member is not None:
            self._member.begin_shutdown()

    def stop(self) -> Deferred[None]:
        """Transfer leadership, fail pending requests, and close everything. A second call waits for the first."""
        if self._stopping is None:
            self._stopping = Deferred.fromCoroutine(self._stop())
        return shielded(self._stopping)

    async def _stop(self) -> None:
        if self._starting is not None and not self._starting.called:
            self._starting.addErrback(lambda failure: failure.trap(CancelledError))
            self._starting.cancel()
        if self._opened is not None:
            await self._opened
        if self._member is not None and not self._stopped_because:
            await self._member.transfer_leadership()
        await self._stop_participating("it was stopped")
        await self._state.close()
        await self._disk_log.close()

    @returns_deferred
    async def _stop_participating(self, reason: str) -> None:
        """Stop participating in the cluster."""
        self._stopped_because = self._stopped_because or reason
        if self._member is not None:
            await self._member.stop()
        if self._transport_started:
            self._transport_started = False
            await self._transport.stop()

    def _halt(self, reason: str) -> None:
        self._log.critical("the raft node is stopping: {reason}", event="raft_halted", reason=reason)
        self._observer.error("raft", "halted")
        self._stopped_because = reason
        self._on_failed(reason)
        self._stop_participating(reason).addErrback(
            lambda failure: self._log.failure("stopping the raft node failed", failure)
        )

    def _identity(self) -> PeerIdentity:
        assert self._stored is not None
        return PeerIdentity(
            node_id=self._settings.node_id,
            cluster_id=self._cluster_id,
            disk_id=self._stored.identity.disk_id,
            format=FORMAT,
            raft_address=self._settings.raft_address,
            api_endpoint=self._settings.api_endpoint,
        )

    def member_addresses(self) -> Mapping[str, str]:
        """Return the members' Raft addresses as far as this node knows them, even before it has started."""
        if self._member is not None and (members := self._member.core.membership.members):
            return {each.node_id: each.raft_address for each in members}
        if self._migration is None or self._stored is None:
            return {}
        return self._migration.former_peers(self._stored)

    # IReplicator, called by the metadata store

    def propose(self, command: bytes, needs_space: bool = False) -> Deferred[Applied]:
        """Replicate a command, and return its result."""
        member = self._active_member()
        if isinstance(member, Exception):
            return fail(member)
        if not self._space.accepts(needs_space):
            return fail(InsufficientStorage(_DISK_FULL))
        if len(command) > MAX_COMMAND_BYTES:
            return fail(PayloadTooLarge("the change is too large for the metadata cluster; nothing was changed"))
        return member.proposals.propose(command)

    def read_barrier(self) -> Deferred[int]:
        """Wait until this node's state contains everything that was acknowledged before the call."""
        member = self._active_member()
        return fail(member) if isinstance(member, Exception) else member.reads.add()

    def recent_read_barrier(self) -> Deferred[int]:
        """Like :meth:`read_barrier`, but an idle node may skip the round trip, and miss the last few seconds."""
        member = self._member
        if member is not None and member.is_recent():
            return succeed(member.core.applied_index)
        return self.read_barrier()

    def status(self) -> ClusterStatus:
        """
        Return this node's view of the cluster.

        :raises callfs.errors.MetadataUnavailable: the node has not started yet.
        """
        member = self._member
        if member is None or self._stored is None:
            raise self._not_started()
        return ClusterStatus(
            cluster_id=self._cluster_id,
            disk_id=self._stored.identity.disk_id,
            raft=member.core.status(),
            stopped_because=self._stopped_because,
            disk_obstacle=self._space.obstacle,
            connected=self._transport.connected(),
            unreachable=self._transport.unreachable(),
        )

    @returns_deferred
    async def join(self, node_id: str, raft_address: str, api_endpoint: str = "") -> Membership:
        """Add a node to the cluster."""
        return (await self._send_to_leader(Join(node_id, raft_address, api_endpoint))).membership

    @returns_deferred
    async def remove(self, node_id: str) -> Membership:
        """Permanently remove a node."""
        return (await self._send_to_leader(Remove(node_id))).membership

    @returns_deferred
    async def transfer(self, node_id: str) -> None:
        """Transfer leadership to a voter."""
        await self._send_to_leader(Transfer(node_id))

    async def _send_to_leader(self, request: RpcRequest) -> Changed:
        member = self._active_member()
        if not self._stopped_because and not self._cluster_id and self._stored is not None:
            raise ChangeRefused("no_cluster", explain_no_cluster(self._settings, is_forming=self._member is None))
        if isinstance(member, Exception):
            raise member
        if member.core.status().removed:
            raise ChangeRefused(
                "removed",
                f"node {self._settings.node_id} was removed from its cluster: use a current member instead",
            )
        return await member.leader_client.send(request, member.rpc_handlers, self._identity())

    def _active_member(self) -> ClusterMember | MetadataUnavailable:
        if self._stopped_because:
            return MetadataUnavailable(_STOPPED, 60)
        return self._member or self._not_started()

    def _not_started(self) -> MetadataUnavailable:
        if self._is_migrating and self._migration is not None:
            return self._migration.unavailable()
        return MetadataUnavailable(_NOT_FORMED)

    # Receiver, called by the transport

    def admit(self, peer: PeerIdentity) -> str | None:
        """Admit any authenticated peer. The core uses node and disk IDs to decide whose messages count."""
        if self._formation is not None:
            self._formation.record_peer(peer)
        return "stopped" if self._stopped_because else None

    def on_outgoing_connection(self, peer: PeerIdentity) -> None:
        """Handle a new outgoing connection to a peer."""
        if self._member is not None:
            self._member.wake()

    def on_incoming_connection(self, peer: PeerIdentity) -> None:
        """Record the address that a connecting peer announces."""
        # Do not check the peer's cluster ID: a member that stopped before learning it is identified by its disk.
        if self._member is not None and not self._stopped_because and self._cluster_id:
            self._member.on_incoming_connection(peer)

    def handle_message(self, peer: PeerIdentity, payload: bytes) -> None:
        """
        Process a peer's message. A node without a cluster adopts the first cluster that sends it a message.

        :raises callfs.cluster.transport.frames.MalformedFrame: the message cannot be decoded.
        """
        member = self._member
        if member is None or self._stopped_because or not peer.cluster_id:
            return
        if not self._cluster_id:
            self._adopt(peer)
        if peer.cluster_id == self._cluster_id:
            member.handle_message(peer, payload)

    def _adopt(self, peer: PeerIdentity) -> None:
        self._log.info(
            "this node now belongs to the cluster of {node}",
            event="raft_adopted",
            node=peer.node_id,
            cluster_id=peer.cluster_id,
        )
        self._cluster_id = peer.cluster_id
        self._disk_log.adopt(peer.cluster_id)
        self._reactor.callLater(0, self._announce_cluster_id)

    def _announce_cluster_id(self) -> None:
        if not self._stopped_because:
            self._transport.identity_changed()

    def handle_request(self, peer: PeerIdentity, payload: bytes) -> Deferred[bytes]:
        """Respond to a peer's request."""
        if payload.startswith(MIGRATION_PREFIX):
            return self._handle_migration_request(peer, payload)
        member = self._active_member()
        if isinstance(member, Exception) or not self._cluster_id or peer.cluster_id != self._cluster_id:
            return fail(RequestDeclined("not_leader"))
        return member.handle_request(peer, payload)

    def _handle_migration_request(self, peer: PeerIdentity, payload: bytes) -> Deferred[bytes]:
        if self._migration is None or self._stored is None or not self._cluster_id:
            return fail(RequestDeclined("unknown"))
        has_state = self._member is not None and self._member.core.applied_index > 0
        return self._migration.handle_request(peer, payload, self._stored, has_state)
