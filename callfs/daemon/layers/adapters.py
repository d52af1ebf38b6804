"""The step that builds a node's metadata store, backends, locks and clients for other nodes."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from callfs.backends.interfaces import IBlobBackend
from callfs.backends.read_cache.backend import ReadCache
from callfs.config.schema import Config
from callfs.daemon.layers.read_cache import build_read_cache
from callfs.daemon.layers.runtime import Runtime
from callfs.daemon.metadata import (
    Locks,
    build_locks,
    build_lookups,
    build_store,
)
from callfs.daemon.node_jobs import GetJobs
from callfs.daemon.process import CLOCK, wall_clock
from callfs.daemon.settings import (
    encode_secrets,
)
from callfs.daemon.space import build_space_guards
from callfs.daemon.storage import (
    LocalDisk,
    PeerClients,
    SharedBucket,
    build_local_disk,
    build_peer_clients,
    build_shared_bucket,
)
from callfs.daemon.tls.certificates import Certificates
from callfs.encryption.keys import Keyring
from callfs.jobs.guarded_store import guarded_store
from callfs.jobs.purge.held_retention import RetentionGuard
from callfs.jobs.purge.space_requests import SpaceRequests
from callfs.jobs.rewinds.watch import RewindGuard, RewindWatch
from callfs.metadata.instrumented import instrumented_store
from callfs.metadata.interfaces import IMetadataStore
from callfs.storage.context import QuotaSettings
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND
lazy from callfs.daemon.cluster import Membership, build_membership

type _Membership = Membership
"""A dataclass evaluates the types of its fields, which would trigger the lazy import."""


@dataclass(frozen=True, kw_only=True)
class Adapters:
    """
    The implementations that the configuration selects.

    :param keyring: the encryption keys. It is empty until :class:`callfs.daemon.encryption.NodeKeys` loads them.
    :param internal_secrets: the secrets that cluster members authenticate with. A reload updates the list in place.
    :param disk: ``None`` if the node has no local backend.
    :param bucket: ``None`` if the node has no S3 backend.
    :param read_cache: ``None`` unless the bucket's content is cached.
    :param membership: ``None`` unless the metadata is stored in a Raft cluster.
    :param raw_store: ``store`` without guards and metrics instrumentation.
    :param recent_store: see :attr:`callfs.storage.context.StorageContext.recent`. Only Raft has such a view.
    """

    keyring: Keyring
    internal_secrets: list[bytes]
    quotas: QuotaSettings
    space_requests: SpaceRequests
    rewind_guard: RewindGuard
    disk: LocalDisk | None
    bucket: SharedBucket | None
    read_cache: ReadCache | None
    membership: _Membership | None
    raw_store: IMetadataStore
    store: IMetadataStore
    recent_store: IMetadataStore | None
    peer_clients: PeerClients
    certificates: Certificates
    locks: Locks

    def backends(self) -> Mapping[str, IBlobBackend]:
        """Return the node's backends by name."""
        named = ((LOCAL_BACKEND, self.disk), (S3_BACKEND, self.bucket))
        return {name: backend.blobs for name, backend in named if backend is not None}

    def disk_space(self) -> tuple[int, int] | None:
        """Return the disk's space as clients see it, or ``None`` if it is unknown."""
        return None if self.disk is None else self.disk.watch.usage_without_history()


def build_adapters(config: Config, runtime: Runtime, failed: Callable[[str], None], jobs: GetJobs) -> Adapters:
    """Build the adapters, and put the guards around the store and the disk."""
    reactor, processes, pools, metrics = runtime.reactor, runtime.processes, runtime.pools, runtime.metrics
    keyring = Keyring(path=config.encryption.key_file)
    internal_secrets = encode_secrets(config.auth.internal_proxy_secret)
    quotas = QuotaSettings(config.limits.protect_history_for or 0, config.auth.single_key_users())
    space_requests, reclaimer = build_space_guards(config, reactor, processes, lambda: jobs().early_purge)
    rewind_guard = _build_rewind_guard(jobs)

    disk = build_local_disk(
        config,
        reactor,
        pools.disk,
        pools.queries,
        metrics,
        wall_clock,
        runtime.failpoint,
        keyring,
        reclaimer,
        runtime.processes.started_seconds,
    )
    bucket = build_shared_bucket(
        config,
        reactor,
        pools.disk,
        metrics,
        CLOCK.likeliest,
        processes.notifier("bucket_back", lambda: jobs().reconciler.retry_now()),
        keys=keyring,
        part_memory=runtime.part_memory,
    )
    if bucket is not None:
        bucket.bucket.on_archived = lambda *found: jobs().archive_alarm.report(*found)

    raw_store, membership = _build_raw_store(config, runtime, keyring, internal_secrets, failed, jobs)
    store = guarded_store(
        instrumented_store(raw_store, metrics.metadata_query, reactor.seconds),
        retention=RetentionGuard(CLOCK),
        space=space_requests,
        rewinds=rewind_guard,
    )
    recent_store = raft_tls = None
    if membership is not None:
        recent_store = instrumented_store(
            membership.recent_view(raw_store), metrics.metadata_query, reactor.seconds
        )
        raft_tls = membership.tls
    peer_clients = build_peer_clients(
        config, reactor, pools.disk, metrics, store, runtime.memory, processes.suspected
    )
    return Adapters(
        keyring=keyring,
        internal_secrets=internal_secrets,
        quotas=quotas,
        space_requests=space_requests,
        rewind_guard=rewind_guard,
        disk=disk,
        bucket=bucket,
        read_cache=build_read_cache(config, runtime, bucket, keyring, jobs),
        membership=membership,
        raw_store=raw_store,
        store=store,
        recent_store=recent_store,
        peer_clients=peer_clients,
        certificates=Certificates(config, peer_clients, raft_tls, metrics.registry, reactor),
        locks=build_locks(config, reactor, metrics, membership, processes.locks()),
    )


def _build_rewind_guard(jobs: GetJobs) -> RewindGuard:
    def watch() -> RewindWatch | None:
        service = jobs().rewind_watch
        return service if isinstance(service, RewindWatch) else None

    async def is_sole() -> bool:
        checks = jobs().bucket_checks
        return checks is None or await checks.claim.may_delete()

    return RewindGuard(watch, is_sole, wall_clock)


def _build_raw_store(
    config: Config,
    runtime: Runtime,
    keyring: Keyring,
    internal_secrets: list[bytes],
    failed: Callable[[str], None],
    jobs: GetJobs,
) -> tuple[IMetadataStore, Membership | None]:
    """Return this process's store, and the Raft member if this process runs one."""
    reactor, pools, metrics = runtime.reactor, runtime.pools, runtime.metrics
    lookups = build_lookups(config, reactor, pools.lookups, runtime.processes.started_seconds)
    worker_store = runtime.processes.store(config, reactor, pools.queries, metrics, lookups)
    if worker_store is not None:
        return worker_store, None
    if not config.raft_metadata:
        node_id = config.instance_discovery.instance_id
        return build_store(
            config, reactor, pools.queries, metrics, lookups, runtime.failpoint, node_id=node_id
        ), None
    membership = build_membership(
        config,
        reactor,
        pools.cluster,
        pools.queries,
        metrics,
        lookups=lookups,
        now=wall_clock,
        internal_secrets=lambda: internal_secrets,
        failed=failed,
        keys=keyring,
        on_damaged_content=lambda blob_ids: jobs().scrubber.inline.report(blob_ids),
        may_upgrade=True,
        failpoint=runtime.failpoint,
    )
    return membership.store(), membership
