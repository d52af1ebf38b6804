"""Construction of the node's member of the Raft metadata cluster (part of the composition root)."""

import random
import secrets
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from twisted.internet.error import CannotListenError
from twisted.python.threadpool import ThreadPool

from callfs.cluster.log.writer import DiskLog
from callfs.cluster.metrics import ClusterMetrics
from callfs.cluster.node import RaftNode
from callfs.cluster.settings import ClusterSettings
from callfs.cluster.transport.link import LinkTiming
from callfs.cluster.transport.tls import PeerTLS
from callfs.cluster.transport.transport import PeerTransport
from callfs.config.schema import Config, RaftConfig
from callfs.daemon.peer_addresses import build_raft_address_check
from callfs.daemon.process import dual_stack
from callfs.daemon.tls.certificate_watch import RAFT, CertificateWatch
from callfs.encryption.keys import Keyring
from callfs.errors import CannotTakePart
from callfs.locks.raft.service import LOCKS
from callfs.locks.raft.table import LockTable
from callfs.metadata.interfaces import IMetadataStore, StoreUnusable
from callfs.metadata.raft.state_files import current_state
from callfs.metadata.raft.state_machine import MetadataState
from callfs.metadata.raft.store import RecentStore, ReplicatedStore
from callfs.metadata.sqlite.readers import Lookups
from callfs.metadata.sqlite.store import SqliteStore
from callfs.migrations.raft.takeover import Takeover
from callfs.raft.types import MAX_LOG_BYTES
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.disk_space import SpaceReserve
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.telemetry.metrics import Metrics

_MAX_LOG_BYTES_WITH_INLINE_CONTENT = 32 * 2**20
"""Lower log size limit for inline content. The log is held in memory, and inline content keeps it at its limit."""


@dataclass(frozen=True, kw_only=True)
class Membership:
    """
    The components that make a node a member of the cluster.

    :param raft: the Raft node. It is started before the store is opened, and stopped after the store is closed.
    :param state: the replicated state that the store reads.
    :param locks: the lock table within the replicated state.
    :param tick_seconds: the length of a Raft tick, the unit in which time since last contact is counted.
    :param tls: the certificates that the node presents and trusts, or ``None`` without mutual TLS.
    :param certificate_watch: warns before those certificates expire.
    """

    raft: RaftNode
    state: MetadataState
    locks: LockTable
    tick_seconds: float
    tls: PeerTLS | None
    certificate_watch: CertificateWatch | None

    def store(self) -> ReplicatedStore:
        """Create the metadata store on top of this member."""
        return ReplicatedStore(self.raft, self.state)

    def recent_view(self, store: IMetadataStore) -> IMetadataStore:
        """Return the view of this member's store for the jobs that poll."""
        assert isinstance(store, ReplicatedStore)
        return RecentStore(store, self.raft.recent_read_barrier)


def build_membership(
    config: Config,
    reactor: Any,
    pool: ThreadPool,
    query_pool: ThreadPool,
    metrics: Metrics,
    *,
    lookups: Lookups | None = None,
    now: Callable[[], int],
    internal_secrets: Callable[[], Sequence[bytes]],
    failed: Callable[[str], None],
    keys: Keyring,
    on_damaged_content: Callable[[Sequence[str]], None],
    may_upgrade: bool = False,
    failpoint: Failpoint = no_failpoint,
) -> Membership:
    """
    Build the Raft member that the configuration describes, without opening anything.

    :param pool: the threads for the state and the log, separate from those for long queries.
    :param internal_secrets: returns the current secrets. It is called for every handshake.
    :param failed: called with a message for the operator if the running member cannot continue.
    :param on_damaged_content: see :class:`MetadataState`, also for ``keys``.
    :param may_upgrade: whether to upgrade files of an earlier format, which only the daemon does.
    :param failpoint: called at the named steps of that upgrade.
    :raises callfs.errors.CannotTakePart: the ``raft.tls_*`` files are unusable.
    """
    raft = config.raft
    table = LockTable()
    token_bytes = secrets.token_bytes
    observer = ClusterMetrics(metrics.registry, metrics.error)
    state = MetadataState(
        raft.data_dir,
        reactor=reactor,
        pool=pool,
        query_pool=query_pool,
        lookups=lookups,
        token_bytes=secrets.token_bytes,
        op_timeout_seconds=raft.apply_timeout,
        observer=metrics,
        keys=keys,
        on_damaged_content=on_damaged_content,
        retained_snapshots=raft.retain_snapshot_count,
        parts={LOCKS: table},
    )
    settings = _settings(config)
    tls = _tls(raft, settings)

    def member_addresses() -> Mapping[str, str]:
        return node.member_addresses()

    transport = PeerTransport(
        raft.bind_addr,
        reactor=reactor,
        secrets=internal_secrets,
        token_bytes=secrets.token_bytes,
        random=random.SystemRandom().random,
        observer=observer,
        timing=LinkTiming(idle_seconds=max(LinkTiming().idle_seconds, 2 * raft.election_timeout)),
        tls=tls,
        dual_stack=dual_stack(),
        allows_address=build_raft_address_check(config, reactor, member_addresses),
    )
    takeover = Takeover(
        settings,
        transport,
        reactor=reactor,
        pool=pool,
        random=random.SystemRandom(),
        new_parts=lambda: {LOCKS: LockTable()},
        keys=keys,
        token_bytes=token_bytes,
        failpoint=failpoint,
    )
    node = RaftNode(
        settings,
        reactor=reactor,
        pool=pool,
        log=DiskLog(
            raft.data_dir,
            config.raft_node_id,
            reactor=reactor,
            token_bytes=secrets.token_bytes,
            monotonic=reactor.seconds,
        ),
        state=state,
        transport=transport,
        wall_clock=now,
        random=random.SystemRandom(),
        token_bytes=token_bytes,
        observer=observer,
        on_failed=failed,
        reserve=SpaceReserve(raft.data_dir / "reserve"),
        migration=takeover if may_upgrade else None,
    )
    return Membership(
        raft=node,
        state=state,
        locks=table,
        tick_seconds=settings.tick_seconds,
        tls=tls,
        certificate_watch=None
        if tls is None
        else CertificateWatch(RAFT, lambda: tls.expires_at, metrics.registry, reactor),
    )


def _settings(config: Config) -> ClusterSettings:
    raft = config.raft
    return ClusterSettings(
        node_id=config.raft_node_id,
        raft_address=config.raft_advertise_addr,
        api_endpoint=config.advertise_url,
        bootstrap=raft.bootstrap,
        peers=raft.peers,
        api_peer_endpoints=raft.api_peer_endpoints,
        apply_timeout_seconds=raft.apply_timeout,
        forward_timeout_seconds=raft.forward_timeout,
        election_timeout_seconds=raft.election_timeout,
        heartbeat_interval_seconds=raft.heartbeat_interval,
        snapshot_interval_seconds=raft.snapshot_interval,
        snapshot_threshold=raft.snapshot_threshold,
        max_log_bytes=_MAX_LOG_BYTES_WITH_INLINE_CONTENT if config.inline_max_bytes else MAX_LOG_BYTES,
    )


def _tls(raft: RaftConfig, settings: ClusterSettings) -> PeerTLS | None:
    if raft.tls_cert_file is None or raft.tls_key_file is None or raft.tls_ca_file is None:
        return None
    return PeerTLS(
        raft.tls_cert_file,
        raft.tls_key_file,
        raft.tls_ca_file,
        node_id=settings.node_id,
        raft_address=settings.raft_address,
    )


class StandaloneRaftStore(ReplicatedStore):
    """
    The store for a CLI command that joins the cluster as this node while the daemon is stopped.

    :param factory: returns a member that has not been started. It is called again if the store is reopened.
    """

    def __init__(self, factory: Callable[[], Membership]) -> None:
        membership = factory()
        super().__init__(membership.raft, membership.state)
        self._factory = factory
        self._raft = membership.raft
        self._started = self._was_stopped = False

    @returns_deferred
    async def open(self, importing: bool = False, expected_id: str | None = None) -> None:
        """
        Join the cluster as this node and wait until the cluster responds.

        :raises callfs.metadata.interfaces.StoreUnusable: this node cannot participate in the cluster.
        :raises callfs.errors.MetadataUnavailable: the cluster has no quorum.
        """
        if self._was_stopped:
            membership = self._factory()
            self._replicator = self._raft = membership.raft
            self._state = membership.state
            self._started = self._was_stopped = False
        try:
            if not self._started:
                self._started = True
                await self._raft.start(wait_for_space=False)
        except (CannotTakePart, CannotListenError) as error:
            raise StoreUnusable(str(error)) from error
        await super().open(importing, expected_id)

    @returns_deferred
    async def close(self) -> None:
        """Close the store and stop the Raft member."""
        await super().close()
        if self._started:
            self._was_stopped = True
            await self._raft.stop()


def read_only_local_store(config: Config, reactor: Any, pool: ThreadPool) -> SqliteStore:
    """
    Return this node's copy of the metadata for a read-only command. The copy may lag behind the cluster.

    :raises callfs.metadata.interfaces.StoreUnusable: the node has no copy.
    """
    path = current_state(config.raft.data_dir)
    if path is None:
        raise StoreUnusable(f"there is no copy of the metadata in {config.raft.data_dir}: start the daemon once")
    return SqliteStore(
        path,
        reactor=reactor,
        pool=pool,
        token_bytes=secrets.token_bytes,
        op_timeout_seconds=config.raft.apply_timeout,
        read_only=True,
        log_may_be_torn=True,
    )
