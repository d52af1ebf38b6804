"""The composition root, which builds a node from its components. Only this layer chooses concrete classes."""

from __future__ import annotations

import secrets
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from twisted.application.service import Service
from twisted.internet.defer import succeed
from twisted.internet.protocol import Factory
from twisted.python.threadpool import ThreadPool

from callfs import __version__
from callfs.auth.attempts import Attempts
from callfs.auth.authenticator import PEPPER_BYTES, ApiKeys, Authenticator
from callfs.auth.passwords import Passwords
from callfs.auth.rate_limit import RateLimiter
from callfs.auth.root_password import RootPassword
from callfs.backends.peer.forwarding import PeerRequestForwarder
from callfs.backends.s3.part_memory import PartMemory
from callfs.config.budget import Budget
from callfs.config.schema import Config
from callfs.daemon.bucket_checks import BucketChecks, NodeBucketReports
from callfs.daemon.encryption import NodeKeys
from callfs.daemon.health import NodeReports
from callfs.daemon.listen import alternative_service
from callfs.daemon.metadata import (
    Locks,
    build_locks,
    build_lookups,
    build_store,
    extra_connection,
    inline_space_check,
)
from callfs.daemon.process import CLOCK, node_budget, random_source, wall_clock
from callfs.daemon.process_model import ProcessModel
from callfs.daemon.rewinds import build_rewind_watch
from callfs.daemon.settings import (
    configured_users,
    encode_secrets,
    engine_settings,
    load_keys,
    load_root_password,
    master_secrets,
    scrub_settings,
)
from callfs.daemon.space import build_early_purge, build_early_tiering, build_space_guards, disk_low_bytes
from callfs.daemon.storage import (
    LocalDisk,
    PeerClients,
    SharedBucket,
    build_local_disk,
    build_peer_clients,
    build_scratch_space,
    build_shared_bucket,
)
from callfs.daemon.tls.acme_challenges import ChallengeFrontEnd
from callfs.daemon.tls.certificates import Certificates
from callfs.daemon.tls.server_tls import ServerTLS
from callfs.encryption.keys import Keyring
from callfs.fs.accounts.lookups import KeyLookups
from callfs.fs.context import FileContext
from callfs.fs.filesystem import Filesystem
from callfs.fs.handles.table import Handles
from callfs.fs.thumbnails.cache import Cache
from callfs.fs.thumbnails.decoder import Decoder
from callfs.fs.thumbnails.generator import Generator
from callfs.fs.thumbnails.service import Thumbnails
from callfs.fs.users import Users
from callfs.fs.webhooks.addresses import AddressGuard
from callfs.fs.webhooks.registry import Webhooks
from callfs.fs.webhooks.sender import Sender
from callfs.jobs.bucket.location import UnconfiguredBucketWatch
from callfs.jobs.bucket.recall import recall_batch
from callfs.jobs.charges import ChargeJob
from callfs.jobs.clock import ClockWatch
from callfs.jobs.departures import Departures
from callfs.jobs.epoch_start import EpochStart
from callfs.jobs.feed_trimming import MAX_BYTES, MAX_ENTRIES, MAX_REDIS_BYTES, MAX_REDIS_ENTRIES, FeedTrimmer
from callfs.jobs.guarded_store import guarded_store
from callfs.jobs.health.acknowledgments import acknowledge
from callfs.jobs.health.bucket_hold import BucketHolds, HoldPublisher
from callfs.jobs.health.inspector import Inspector, StatusWatch
from callfs.jobs.health.last_backup import record_directory
from callfs.jobs.leftovers import LeftoversJob
from callfs.jobs.lifecycle import LifecycleJob
from callfs.jobs.maintenance.janitor import Janitor
from callfs.jobs.maintenance_lease import MaintenanceLease
from callfs.jobs.notifications.notifier import Notifier
from callfs.jobs.older_links import OlderLinksJob
from callfs.jobs.purge.early_purge import EarlyPurge
from callfs.jobs.purge.held_retention import RetentionGuard
from callfs.jobs.redundancy.monitor import Monitor
from callfs.jobs.redundancy.reconciler import Reconciler
from callfs.jobs.redundancy.scrubber import Scrubber
from callfs.jobs.rewinds.watch import RewindGuard, RewindWatch
from callfs.jobs.services import BackgroundJobs
from callfs.jobs.stored_alarms import CorruptionAlarm
from callfs.jobs.usage import UsageJob
from callfs.jobs.webhooks import DeliveryContext, Dispatcher
from callfs.metadata.instrumented import instrumented_store
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.server_store import ServerStore
from callfs.runtime.failpoints import Failpoint
from callfs.runtime.heap import HeapTrimmer
from callfs.runtime.periodic_job import LeaseState
from callfs.runtime.threads import ResilientThreadPool, ThreadRunner, WorkerThread
from callfs.runtime.transfer_memory import TransferMemory
from callfs.storage.cluster_state import read_cluster
from callfs.storage.context import MAX_S3_CODED_UPLOADS, QuotaSettings, StorageContext, disk_is_present
from callfs.storage.discard import is_fenced
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND
from callfs.storage.settings import JanitorSettings
from callfs.telemetry.metrics import Metrics
from callfs.web.cors import CorsPolicy
from callfs.web.credentials import RequestAuthenticator
from callfs.web.front_end import RestFrontEnd
from callfs.web.internal.blobs import InternalBlobResource
from callfs.web.internal.bucket import BucketReportResource
from callfs.web.internal.cluster import ClusterResource
from callfs.web.internal.encryption import EncryptionResource
from callfs.web.internal.enrollment import EnrollmentResource
from callfs.web.internal.health import SelfReportResource
from callfs.web.internal.imports import ImportResource
from callfs.web.internal.inline import InlineContentResource
from callfs.web.internal.nodes import NodeResource
from callfs.web.internal.redundancy import RedundancyResource
from callfs.web.internal.repair import RepairResource
from callfs.web.links.browse import BrowseResource
from callfs.web.links.chunks import LinkChunkResource
from callfs.web.links.download import DownloadResource
from callfs.web.links.guard import LinkLimits, embedded_limit
from callfs.web.links.public import PublicResource
from callfs.web.links.resource import LinkResource
from callfs.web.links.upload import LinkUploadResource
from callfs.web.login.front_end import PasswordFrontEnd
from callfs.web.login.identities import Identities
from callfs.web.login.invitation_routes import InvitationResource
from callfs.web.login.oidc_routes import OidcResource
from callfs.web.login.password_routes import PasswordResource
from callfs.web.login.provider import Provider
from callfs.web.login.second_factor_routes import SecondFactorResource
from callfs.web.login.session_routes import SessionListResource
from callfs.web.rest.accounts.groups import GroupResource
from callfs.web.rest.accounts.keys import KeyResource
from callfs.web.rest.accounts.users import UserResource
from callfs.web.rest.changes import ChangeResource
from callfs.web.rest.files.copies import CopyResource
from callfs.web.rest.files.directories import DirectoryResource
from callfs.web.rest.files.readers import ReaderResource
from callfs.web.rest.files.recent import RecentResource
from callfs.web.rest.files.resource import FileResource
from callfs.web.rest.files.search import SearchResource
from callfs.web.rest.files.shards import ShardResource
from callfs.web.rest.grants import GrantResource
from callfs.web.rest.history import HistoryResource
from callfs.web.rest.openapi import OpenAPIResource
from callfs.web.rest.policy import PolicyResource
from callfs.web.rest.recall import RecallResource
from callfs.web.rest.status import StatusResource
from callfs.web.rest.sync import SyncResource
from callfs.web.rest.system import (
    EndpointResource,
    HealthResource,
    MetricsResource,
    PublicMetricsResource,
    ReadinessCheck,
    Render,
)
from callfs.web.rest.usage import UsageResource
from callfs.web.rest.webhooks import WebhookResource
from callfs.web.routing import route_table
from callfs.web.semantics.dates import rfc3339
from callfs.web.server.http.context import SiteSettings
from callfs.web.server.http.forwarded import TrustedProxies
from callfs.web.server.http.front_end import FrontEnd, FrontEnds
from callfs.web.server.http.request_head import RequestHead
from callfs.web.server.site import CallFSSite
from callfs.web.tokens.front_end import TokenFrontEnd
from callfs.web.tokens.routes import TokenResource
from callfs.web.tus.front_end import TusFrontEnd
from callfs.web.tus.local import COLLECTION, LocalUploads
from callfs.web.tus.remote import RemoteUploads
from callfs.web.tus.routes import InternalUploadResource, UploadResource
from callfs.web.ui.assets import link_files, page_files
from callfs.web.ui.resource import SessionResource, WebUIResource
from callfs.web.webdav.front_end import WebdavFrontEnd
from callfs.web.webdav.locks import LockResource
from callfs.web.webdav.resource import WebdavResource
from callfs.web.websocket.connection import ConnectionLimits
from callfs.web.websocket.front_end import WebSocketFrontEnd
from callfs.web.websocket.transfers import WebSocketTransfers

if TYPE_CHECKING:
    from callfs.daemon.cluster import Membership
    from callfs.daemon.s3_api import S3Api

# More threads could fsync more small files concurrently, but they would contend for the GIL.
_DISK_THREADS = 8
_QUERY_THREADS = 4
_LOOKUP_THREADS = 4
_SENDFILE_THREADS = 8
_CLUSTER_THREADS = 4

_PATHS_WITHOUT_METADATA = ("/metrics", "/v1/status", "/v1/whoami", "/v1/session", "/v1/openapi.json")


class SignIn:
    """
    The sign-in components of a node.

    :ivar resources: the resources to serve.
    """

    def __init__(
        self, config: Config, reactor: Any, filesystem: Filesystem, storage: StorageContext, root: RootPassword
    ) -> None:
        self._reactor = reactor
        passwords = Passwords(storage.jobs, storage.background, node_budget(config).password_hashes)
        self._attempts = Attempts(storage.metadata, filesystem, passwords, root, storage.metrics, time.monotonic)
        self._oidc = OidcResource(filesystem, Identities(filesystem), self._attempts)
        self._second_factors = filesystem.accounts.second_factors
        url = config.external_url
        self.resources = (
            PasswordResource(filesystem, passwords, self._attempts),
            # A colon would end the issuer in an authenticator app's label.
            SecondFactorResource(
                filesystem, self._attempts, root, (urlsplit(url).hostname or "").replace(":", "-")
            ),
            InvitationResource(filesystem, self._attempts, f"{url}/" if config.server.page else None),
            SessionListResource(filesystem),
            self._oidc,
        )
        self.reload(config)

    def reload(self, config: Config) -> None:
        """Apply the provider, the rate limit and the secrets of a configuration."""
        self._second_factors.masters = master_secrets(config)
        self._attempts.set_limit(config.limits.auth_failures)
        oidc, web_ui = config.auth.oidc, f"{config.external_url}/"
        self._oidc.provider = None if oidc.issuer is None else Provider(self._reactor, oidc.issuer, oidc, web_ui)


@dataclass(frozen=True, kw_only=True)
class Pools:
    """
    The thread pools for blocking work. They are started before and stopped after all other components.

    :param disk: blob reads, writes and fsyncs, which can occupy all of its threads.
    :param queries: long metadata queries and checks of the data directory, which must not wait behind an fsync.
    :param lookups: short metadata queries that may wait for the disk, separate for the same reason.
    :param sendfile: ``sendfile`` calls for downloads, separate for the same reason.
    :param cluster: this node's copy of the Raft state, separate for the same reason.
    """

    disk: ThreadPool
    queries: ThreadPool
    lookups: ThreadPool
    sendfile: ThreadPool
    cluster: ThreadPool

    def start(self) -> None:
        """Start all pools."""
        for pool in (self.disk, self.queries, self.lookups, self.sendfile, self.cluster):
            pool.start()

    def stop(self) -> None:
        """Stop all pools, blocking until the last job has finished."""
        for pool in (self.disk, self.queries, self.lookups, self.sendfile, self.cluster):
            if pool.started:
                pool.stop()


@dataclass(frozen=True, kw_only=True)
class RateLimits:
    """The rate limiters. A configuration reload updates their rates."""

    generate: RateLimiter
    download: RateLimiter
    embedded: RateLimiter
    auth_failures: RateLimiter


@dataclass(frozen=True, kw_only=True)
class Node:
    """
    The components of a node, built but not started.

    :param disk: ``None`` if the node has no local backend.
    :param bucket: ``None`` if the node has no S3 backend.
    :param bucket_checks: ``None`` in the same case.
    :param membership: ``None`` unless the metadata is stored in a Raft cluster.
    :param internal_secrets: the secrets that cluster members authenticate with. A reload updates the list in place.
    :param processes: the process model, which coordinates with the node's other processes.
    :param raw_store: ``store`` without guards and metrics instrumentation.
    :param jobs: all background jobs. Only the main process starts them.
    :param rewind_watch: the one job that workers start too. ``None`` unless the store is on a database server.
    :param s3_api: ``None`` unless ``s3.listen_addr`` is set.
    :param peer_listener: ``None`` unless ``instance_discovery.listen_addr`` is set.
    :param sftp_listener: ``None`` unless ``sftp.listen_addr`` is set.
    :param challenge_listener: ``None`` unless ``server.acme_domains`` is set.
    """

    instance_id: str
    metrics: Metrics
    pools: Pools
    disk: LocalDisk | None
    bucket: SharedBucket | None
    bucket_checks: BucketChecks | None
    peer_clients: PeerClients
    certificates: Certificates
    membership: Membership | None
    internal_secrets: list[bytes]
    processes: ProcessModel
    raw_store: IMetadataStore
    store: IMetadataStore
    locks: Locks
    jobs: BackgroundJobs
    clock_watch: ClockWatch
    epoch_start: EpochStart
    maintenance_lease: MaintenanceLease | None
    departures: Departures | None
    rewind_watch: Service | None
    janitor: Janitor
    reconciler: Reconciler
    scrubber: Scrubber
    reports: NodeReports
    notifier: Notifier
    webhook_sender: Sender
    filesystem: Filesystem
    thumbnail_generator: Generator
    keys: ApiKeys
    encryption: NodeKeys
    root_password: RootPassword
    limits: RateLimits
    sign_in: SignIn
    enrollment: EnrollmentResource
    transfers: WebSocketTransfers
    site: CallFSSite
    metrics_site: CallFSSite
    s3_api: S3Api | None
    peer_listener: Factory | None
    sftp_listener: Factory | None
    challenge_listener: Factory | None


def build(
    config: Config,
    reactor: Any,
    readiness: ReadinessCheck,
    failpoint: Failpoint,
    failed: Callable[[str], None],
    processes: ProcessModel,
) -> Node:
    """
    Build a node without opening or starting anything.

    :param readiness: the check behind ``/health/ready``.
    :param failpoint: called at named steps of a write, so that tests can kill the process there.
    :param failed: called with a message for the operator if the running node cannot continue.
    :raises callfs.errors.StartupError: a certificate is unusable.
    """
    budget = node_budget(config)
    config = processes.process_config(config)
    instance_id = config.instance_discovery.instance_id
    metrics = Metrics()
    metrics.build_info(__version__, instance_id)
    pools = Pools(
        disk=ResilientThreadPool(_DISK_THREADS, "callfs-disk"),
        queries=ResilientThreadPool(_QUERY_THREADS, "callfs-queries"),
        lookups=ResilientThreadPool(_LOOKUP_THREADS, "callfs-lookups"),
        sendfile=ResilientThreadPool(_SENDFILE_THREADS, "callfs-sendfile"),
        cluster=ResilientThreadPool(_CLUSTER_THREADS, "callfs-cluster"),
    )
    heap = HeapTrimmer(reactor, ThreadRunner(reactor, pools.disk))
    memory = TransferMemory(budget.transfer_bytes, heap.note_freed)
    metrics.waiting_transfers(lambda: memory.waiting)
    keyring = Keyring(path=config.encryption.key_file)  # NodeKeys fills it
    quotas = QuotaSettings(
        config.limits.protect_fresh_history, config.limits.protect_history_for or 0, config.auth.single_key_users()
    )
    space_requests, reclaimer = build_space_guards(config, reactor, processes, quotas, lambda: early_purge)
    disk = build_local_disk(
        config, reactor, pools.disk, pools.queries, metrics, wall_clock, failpoint, keyring, reclaimer
    )
    on_bucket_recovered = processes.notifier("bucket_back", lambda: reconciler.retry_now())
    part_memory = PartMemory(
        reactor, budget.part_bytes, budget.initial_part_bytes, heap.note_freed, memory.set_congested
    )
    bucket = build_shared_bucket(
        config,
        reactor,
        pools.disk,
        metrics,
        CLOCK.likeliest,
        on_bucket_recovered,
        keys=keyring,
        part_memory=part_memory,
    )
    backends = {
        name: backend.blobs
        for name, backend in ((LOCAL_BACKEND, disk), (S3_BACKEND, bucket))
        if backend is not None
    }
    internal_secrets = encode_secrets(config.auth.internal_proxy_secret)
    membership = None
    lookups = build_lookups(config, reactor, pools.lookups)
    store_args = config, reactor, pools.queries, metrics, lookups
    raw_store = processes.store(*store_args)
    if raw_store is None and config.raft_metadata:
        from callfs.daemon.cluster import build_membership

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
        )
    if raw_store is None:
        raw_store = membership.store(config) if membership else build_store(*store_args, failpoint)
    rewinds = RewindGuard(
        lambda: rewind_watch if isinstance(rewind_watch, RewindWatch) else None,
        lambda: succeed(True) if bucket_checks is None else bucket_checks.claim.may_delete(),
        wall_clock,
    )
    store = guarded_store(
        instrumented_store(raw_store, metrics.metadata_query, reactor.seconds),
        retention=RetentionGuard(CLOCK),
        space=space_requests,
        rewinds=rewinds,
    )
    peer_clients = build_peer_clients(config, reactor, pools.disk, metrics, store, processes.suspected)
    raft_tls = None if membership is None else membership.tls
    certificates = Certificates(config, peer_clients, raft_tls, metrics.registry, reactor)
    locks = build_locks(config, reactor, metrics, membership, processes.locks())
    settings = engine_settings(config)
    recent = None
    if membership is not None:
        recent = instrumented_store(membership.recent_view(raw_store), metrics.metadata_query, reactor.seconds)
    # Raft nodes poll their own copies, which costs less than a lease unless they share a bucket.
    maintenance = LeaseState(config.metadata_path is None or (config.raft_metadata and bucket is not None))
    is_postgres = config.metadata_store.type == "postgres" and not config.raft_metadata
    storage = StorageContext(
        maintenance=maintenance,
        metadata=store,
        is_rewound=rewinds.is_rewound,
        may_delete_objects=rewinds.may_delete_objects,
        recent_metadata=recent,
        backends=backends,
        peers=peer_clients.peers,
        settings=settings,
        now=wall_clock,
        lower_bound=CLOCK.earliest,
        credential_clock=CLOCK.for_credentials,
        clock=reactor,
        token_bytes=random_source(),
        metrics=metrics,
        failpoint=failpoint,
        jobs=ThreadRunner(reactor, pools.disk),
        on_replication_queued=lambda: reconciler.kick(),
        has_disk=disk_is_present if disk is None else disk.presence.check,
        quotas=quotas,
        keys=keyring,
        memory=memory,
    )
    node_keys = NodeKeys(config, storage, disk, bucket, ThreadRunner(reactor, pools.queries), processes)
    bucket_holds = BucketHolds(config, store, ThreadRunner(reactor, pools.queries), wall_clock)
    janitor = Janitor(
        metadata=store,
        backends=backends,
        now=wall_clock,
        settings=JanitorSettings(instance_id=instance_id, garbage_delay_seconds=config.backend.garbage_delay),
        clock=reactor,
        metrics=metrics,
        locks=locks.service,
        earliest=storage.earliest,
        alarms=storage.alarms,
        is_rewound=storage.is_rewound,
        held_from=bucket_holds.held_from,
        may_delete_objects=storage.may_delete_objects,
        lease=maintenance,
        slow_reader=partial(extra_connection, raw_store, metrics, reactor) if is_postgres else None,
    )
    reconciler: Reconciler = Reconciler(storage, config.erasure.repair_delay)
    scrubber = Scrubber(storage, scrub_settings(config))
    if membership is not None:
        membership.state.on_damaged_content = scrubber.inline.report
        membership.state.keys = keyring
    monitor = Monitor(storage, reconciler, membership.raft.status if membership else lambda: None)
    file_context = FileContext(
        metadata=store,
        backends=backends,
        locks=locks.service,
        quotas=storage.quotas,
        alarms=storage.alarms,
        is_rewound=storage.is_rewound,
        may_delete_objects=storage.may_delete_objects,
        keys=keyring,
        settings=settings,
        now=wall_clock,
        lower_bound=CLOCK.earliest,
        credential_clock=CLOCK.for_credentials,
        clock=reactor,
        token_bytes=random_source(),
        metrics=metrics,
        users=Users(configured_users(config), store, CLOCK.for_credentials, time.monotonic),
        peers=peer_clients.peers,
        on_garbage_queued=processes.notifier("garbage", janitor.kick),
        on_replication_queued=processes.notifier("replication", reconciler.kick),
        has_disk=storage.has_disk,
        omitted_heartbeat=storage.omitted_heartbeat,
        has_inline_space=inline_space_check(config, raw_store, reactor.seconds),
        free_inline_space=None if config.raft_metadata else space_requests.free_inline_space,
        free_allowance=space_requests.free_allowance,
        failpoint=failpoint,
        jobs=ThreadRunner(reactor, pools.disk),
        memory=memory,
        s3_upload_slots=processes.semaphore(MAX_S3_CODED_UPLOADS),
    )
    filesystem = Filesystem(
        file_context,
        encode_secrets(config.auth.single_use_link_secret),
        None if disk is None else disk.growing,
        config.server.upload_expiry,
    )
    keys = ApiKeys(secrets.token_bytes(PEPPER_BYTES), {})
    load_keys(keys, config)
    limits = RateLimits(
        generate=processes.limiter(config.limits.link_generate_rate, config.limits.link_generate_burst),
        download=processes.limiter(config.limits.download_rate, config.limits.download_burst),
        embedded=processes.limiter(*embedded_limit(config.limits.download_rate, config.limits.download_burst)),
        auth_failures=processes.limiter(config.limits.auth_failures / 60, config.limits.auth_failures),
    )
    root_password = RootPassword(limits.auth_failures, processes.limiter, reactor.seconds)
    load_root_password(root_password, filesystem.users, config)
    transfers = WebSocketTransfers(
        filesystem,
        max_upload_bytes=config.server.max_websocket_upload_bytes,
        limits=ConnectionLimits(
            read_timeout_seconds=config.server.read_timeout, write_timeout_seconds=config.server.write_timeout
        ),
        clock=reactor,
        metrics=metrics,
        # WebSockets can stay open indefinitely, so half of the connections are reserved for ordinary requests.
        memory=memory,
        max_transfers=lambda: processes.share_of_limit((api.settings.max_connections + 1) // 2),
        transport_security=certificates.transport_security(config),
        cross_origin=CorsPolicy(config.server.cors_origins),
    )
    authenticator = Authenticator(
        keys,
        CLOCK.for_credentials,
        users=filesystem.users,
        lookups=KeyLookups(filesystem.users, reactor),
        limit=limits.auth_failures,
        seconds=reactor.seconds,
        metrics=metrics,
        root=root_password,
        note_use=filesystem.accounts.last_use.note,
    )
    credentials = RequestAuthenticator(authenticator, needs_account)
    feed = filesystem.changes
    guard = AddressGuard(reactor, config.webhooks.allowed_networks)
    sender = Sender(reactor, guard, master_secrets(config), CLOCK.likeliest, rfc3339)
    dispatcher = Dispatcher(
        DeliveryContext(
            instance_id=instance_id,
            metadata=store,
            recent_metadata=recent,
            relies_on_holder=lambda: storage.relies_on_holder,
            feed=feed,
            sender=sender,
            now=wall_clock,
            clock=reactor,
            metrics=metrics,
        )
    )
    is_redis = config.metadata_store.type == "redis"
    max_entries, max_bytes = (MAX_REDIS_ENTRIES, MAX_REDIS_BYTES) if is_redis else (MAX_ENTRIES, MAX_BYTES)
    trimmer = FeedTrimmer(store, max_entries, max_bytes, CLOCK.earliest, reactor, metrics, recent, maintenance)
    queries = ThreadRunner(reactor, pools.queries)
    thumbnail_cache = build_thumbnail_cache(config)
    node_keys.listeners.append(partial(discard_outdated_thumbnails, thumbnail_cache, file_context, queries))
    early_tiering = build_early_tiering(config, storage, disk, queries)
    early_purge: EarlyPurge = build_early_purge(
        config, storage, filesystem.users, raw_store, disk, queries, trimmer.trim, thumbnail_cache, early_tiering
    )
    render = processes.metrics_renderer(metrics)
    sign_in = SignIn(config, reactor, filesystem, storage, root_password)
    filesystem.policies.max_keep = int(config.limits.max_retention)
    filesystem.users.managers_may_publish = config.s3.managers_may_publish
    renewal = certificates.renewal
    reports = NodeReports(
        config,
        storage,
        disk,
        bucket,
        peer_clients.client,
        queries,
        readiness,
        lambda: renewal.state if renewal else None,
        getattr(raw_store, "eviction_policy", None),
        lambda: clock_watch.last_run_at,
    )
    inspector = Inspector(
        storage, reports, monitor.raft_status, config.metadata_store.type, config.integrity.max_backup_age
    )
    notifier = Notifier(
        config,
        storage,
        inspector,
        reports.sender_state,
        WorkerThread("callfs-notify", reactor),
        WorkerThread("callfs-receipts", reactor),
    )
    clock_watch = ClockWatch(storage, CLOCK)
    jobs = BackgroundJobs()
    jobs.add("the clock check", clock_watch)
    epoch_start = EpochStart(storage, processes.procedure)
    jobs.add("the record of the start", epoch_start)
    bucket_reports = NodeBucketReports(storage, bucket, node_keys.spare_bytes, reports.bucket_report)
    bucket_checks: BucketChecks | None = None
    if bucket is None:
        jobs.add("the search for content in S3", UnconfiguredBucketWatch(storage))
    else:
        bucket_checks = BucketChecks(config, storage, bucket, bucket_reports)
        jobs.add("the probe of the bucket", bucket_checks.probe, stops_first=True)
        jobs.add("the check for a second database", bucket_checks.claim)
    lease = departures = None
    if maintenance.is_contested:
        lease = MaintenanceLease(storage, lambda: bucket_checks is not None and bucket_checks.can_maintain())
        jobs.add("the maintenance lease", lease, stops_first=True)
    if not config.raft_metadata:
        departures = Departures(storage, reports, clock_watch, config.advertise_url)
        jobs.add("the check for departed nodes", departures)
    if disk is not None:
        jobs.add("the disk check", disk.watch)
    status_watch = StatusWatch(storage, inspector)
    rewind_watch: Service | None = None
    if isinstance(raw_store, ServerStore):
        rewind_watch = build_rewind_watch(
            storage,
            raw_store,
            disk,
            bucket,
            lambda: bucket_checks is not None and bucket_checks.claim.is_sole,
            scrubber,
            janitor,
            processes,
            status_watch.assess_soon,
        )
        jobs.add("the rewind watch", rewind_watch)
    if bucket is not None and record_directory(config) is not None:
        jobs.add("the holds of backups", HoldPublisher(storage, bucket_holds))
    jobs.add("the janitor", janitor)
    jobs.add("the reconciler", reconciler)
    jobs.add("the scrubber", scrubber)
    jobs.add("the redundancy monitor", monitor)
    jobs.add("the status assessment", status_watch, stops_first=True)
    jobs.add("the notifier", notifier, stops_first=True)
    jobs.add("the feed trimmer", trimmer)
    jobs.add("the webhook dispatcher", dispatcher, stops_first=True)  # so that another node takes over at once
    jobs.add("the usage job", UsageJob(instance_id, store, wall_clock, reactor, metrics, recent, maintenance))
    jobs.add("the cleanup after ended credentials", LeftoversJob(storage, filesystem, early_purge.is_disk_low))
    jobs.add("the charge job", ChargeJob(storage))
    jobs.add("the upgrade of older links", OlderLinksJob(storage, filesystem.links))
    jobs.add("the early purge", early_purge)
    if early_tiering is not None:
        jobs.add("the early tiering", early_tiering)
    if config.s3.listen_addr:
        jobs.add("the lifecycle job", LifecycleJob(filesystem.buckets, config.s3.lifecycle_day))
    corruption = CorruptionAlarm(storage)
    metrics.error_listeners["blob_checksum_mismatch"] = lambda: reactor.callFromThread(corruption.report)
    filesystem.links.allowance.share(processes.procedure)
    thumbnail_generator = build_generator(thumbnail_cache, reactor, filesystem, budget)
    if config.thumbnails.enabled:
        filesystem.thumbnails = Thumbnails(thumbnail_generator, processes.procedure)
    filesystem.webhooks = Webhooks(store, feed, sender, wall_clock, secrets.token_bytes, dispatcher.kick)
    filesystem.handles = Handles(file_context, build_scratch_space(config, disk, file_context.jobs))
    host_keys = None
    if config.sftp.listen_addr:
        from callfs.daemon.sftp import add_sftp_listener, build_host_keys

        host_keys = build_host_keys(config, filesystem)
    resources = _resources(
        config,
        filesystem,
        storage,
        disk,
        peer_clients,
        keys,
        LinkLimits(limits.generate, limits.download, processes.limiter, time.monotonic, metrics, limits.embedded),
        metrics,
        readiness,
        render,
        sign_in,
        StatusResource(
            inspector.assess, inspector.recent, notifier.send_test, partial(acknowledge, storage), inspector.nodes
        ),
        RecallResource(partial(recall_batch, file_context, bucket_reports)),
        ChangeResource(filesystem, credentials.reauthenticate, epoch_start.is_recorded),
        None if host_keys is None else host_keys.public_keys,
    )
    resources.append(NodeResource(filesystem, store, partial(read_cluster, storage), reconciler.retry_now))
    resources.append(EncryptionResource(filesystem, node_keys))
    resources.append(SelfReportResource(reports, notifier))
    resources.append(BucketReportResource(bucket_reports))
    resources.append(InlineContentResource(store, instance_id))
    resources.append(RedundancyResource(storage, monitor, reconciler, scrubber))
    resources.append(
        ClusterResource(membership.raft, membership.tick_seconds, keyring) if membership else ClusterResource(None)
    )
    enrollment = EnrollmentResource(config, CLOCK.for_credentials)
    resources.append(enrollment)

    resources = [processes.wrap_resource(each) for each in resources]

    def site(served: list[object], front_ends: list[FrontEnd], tls: ServerTLS | None = None) -> CallFSSite:
        return CallFSSite(
            served,
            settings=site_settings(config, certificates),
            authenticate=credentials.authenticate,
            metrics=metrics,
            reactor=reactor,
            now=wall_clock,
            pool=pools.sendfile,
            token_bytes=random_source(),
            front_ends=[*front_ends, RestFrontEnd()],
            tls=tls,
            memory=memory,
        )

    without_tokens = (
        WebSocketFrontEnd(transfers.upgrade),
        WebdavFrontEnd(authenticator, config.server.basic_over_http),
    )
    front_ends: list[FrontEnd] = [
        *without_tokens,
        TusFrontEnd(config.server.max_upload_bytes),
        PasswordFrontEnd(config.server.basic_over_http),
    ]
    tokens = TokenFrontEnd(
        authenticator,
        FrontEnds(front_ends, RestFrontEnd()),
        without_tokens,
        CLOCK.for_credentials,
        urlsplit(config.external_url).path,
    )
    api = site(resources, [tokens, *front_ends], certificates.server)
    s3_api = None
    if config.s3.listen_addr:
        from callfs.daemon.s3_api import S3Api, in_main_process

        check = in_main_process(readiness, processes)
        s3_api = S3Api(config, reactor, filesystem, storage.jobs, authenticator, api, certificates.server, check)
    peer_listener = None
    if certificates.for_peers is not None:
        peer_listener = api.add_listener(None, certificates.for_peers)
    sftp_listener = None
    if host_keys is not None:
        sftp_listener = add_sftp_listener(
            config, filesystem, authenticator, host_keys, api, partial(_space_on, disk)
        )
    challenge_listener = None
    if renewal is not None:
        answer = processes.procedure("acme_challenge", renewal.answer)
        challenge_listener = api.add_listener(ChallengeFrontEnd(answer, config.external_url), None)
    return Node(
        instance_id=instance_id,
        metrics=metrics,
        pools=pools,
        disk=disk,
        bucket=bucket,
        bucket_checks=bucket_checks,
        peer_clients=peer_clients,
        certificates=certificates,
        membership=membership,
        internal_secrets=internal_secrets,
        processes=processes,
        raw_store=raw_store,
        store=store,
        locks=locks,
        jobs=jobs,
        clock_watch=clock_watch,
        epoch_start=epoch_start,
        maintenance_lease=lease,
        departures=departures,
        rewind_watch=rewind_watch,
        janitor=janitor,
        reconciler=reconciler,
        scrubber=scrubber,
        reports=reports,
        notifier=notifier,
        webhook_sender=sender,
        filesystem=filesystem,
        thumbnail_generator=thumbnail_generator,
        keys=keys,
        encryption=node_keys,
        root_password=root_password,
        limits=limits,
        sign_in=sign_in,
        enrollment=enrollment,
        transfers=transfers,
        site=api,
        metrics_site=site([PublicMetricsResource(render)], []),
        s3_api=s3_api,
        peer_listener=peer_listener,
        sftp_listener=sftp_listener,
        challenge_listener=challenge_listener,
    )


def _resources(
    config: Config,
    filesystem: Filesystem,
    storage: StorageContext,
    disk: LocalDisk | None,
    peer_clients: PeerClients,
    keys: ApiKeys,
    link_limits: LinkLimits,
    metrics: Metrics,
    readiness: ReadinessCheck,
    render: Render,
    sign_in: SignIn,
    status: StatusResource,
    recall: RecallResource,
    changes: ChangeResource,
    host_keys: Callable[[], Awaitable[list[str]]] | None,
) -> list[object]:
    instance_id = config.instance_discovery.instance_id
    base_path = urlsplit(config.external_url).path
    files = FileResource(filesystem, config.server.max_upload_bytes, config.external_url)
    max_bytes = config.server.max_upload_bytes
    uploads = LocalUploads(filesystem, max_bytes, secrets.token_bytes, base_path)
    forwarder = PeerRequestForwarder(peer_clients.peers, config.server.file_op_timeout)
    remote_uploads = RemoteUploads(filesystem, forwarder)
    link_uploads = LinkUploadResource(filesystem, limits=link_limits, metrics=metrics, max_upload_bytes=max_bytes)
    filesystem.links.lifetime.max_seconds = int(config.limits.max_link_expiry)
    filesystem.accounts.restricts_new_users = config.auth.restrict_new_users
    resources: list[object] = [
        files,
        UploadResource(uploads, remote_uploads, has_disk=disk is not None),
        InternalUploadResource(uploads, filesystem),
        ShardResource(filesystem),
        DirectoryResource(filesystem, instance_id),
        SearchResource(filesystem, instance_id),
        RecentResource(filesystem, instance_id),
        ReaderResource(filesystem),
        CopyResource(filesystem),
        LinkResource(filesystem, external_url=config.external_url, limits=link_limits, metrics=metrics),
        DownloadResource(filesystem, limits=link_limits, metrics=metrics, base_path=base_path),
        # This comes second, because its pattern also matches a URL without a path.
        BrowseResource(filesystem, limits=link_limits, metrics=metrics, base_path=base_path),
        link_uploads,
        LinkChunkResource(
            filesystem, link_uploads, uploads, remote_uploads, max_upload_bytes=max_bytes, has_disk=disk is not None
        ),
        SessionResource(keys.sessions, CLOCK.for_credentials, base_path),
        UserResource(filesystem, lambda user: keys.counts[user]),
        GroupResource(filesystem),
        KeyResource(filesystem, keys.signing),
        TokenResource(filesystem, keys.signing, CLOCK.for_credentials, config.external_url),
        changes,
        *sign_in.resources,
        WebhookResource(filesystem),
        SyncResource(filesystem),
        HistoryResource(filesystem, instance_id),
        PolicyResource(filesystem),
        recall,
        GrantResource(filesystem),
        EndpointResource(config, host_keys),
        PublicResource(filesystem, link_limits, base_path),
        UsageResource(filesystem),
        RepairResource(filesystem.context),
        ImportResource(filesystem.imports),
        status,
        HealthResource(readiness),
        MetricsResource(render),
        InternalBlobResource(
            None if disk is None else disk.blobs,
            instance_id,
            storage.jobs,
            config.integrity.verify_reads,
            partial(is_fenced, storage.metadata, storage.now()),
        ),
    ]
    # The web UI is not an API and WebDAV has its own specification, so the OpenAPI description omits both.
    web_ui = WebUIResource(link_files() | (page_files() if config.server.page else {}))
    webdav = (
        WebdavResource(
            filesystem,
            files,
            max_bytes,
            wall_clock,
            partial(_space_on, disk),
            config.external_url,
        ),
        LockResource(filesystem, wall_clock, config.external_url),
    )
    return [*resources, OpenAPIResource(route_table(resources), config.external_url), web_ui, *webdav]


def _space_on(disk: LocalDisk | None) -> tuple[int, int] | None:
    return None if disk is None else disk.watch.usage_without_history()


def site_settings(config: Config, certificates: Certificates) -> SiteSettings:
    """Return the timeouts and limits of a site."""
    server = config.server
    return SiteSettings(
        read_timeout_seconds=server.read_timeout,
        write_timeout_seconds=server.write_timeout,
        max_connections=config.limits.max_connections,
        cross_origin=CorsPolicy(server.cors_origins),
        strict_paths=server.strict_paths,
        transport_security=certificates.transport_security(config),
        alternative_service=alternative_service(config),
        slow_request_seconds=config.log.slow_request,
        trusted_proxies=TrustedProxies(str(network) for network in server.trusted_proxies),
    )


def needs_account(head: RequestHead) -> bool:
    """Return whether a request needs its user's groups and quota. An existing upload reads them when it commits."""
    if head.path.startswith(COLLECTION):
        return head.method == "POST"
    return head.path not in _PATHS_WITHOUT_METADATA


def build_thumbnail_cache(config: Config) -> Cache:
    """Build the cache. It stops growing before the node would purge history to free space."""
    low_bytes = partial(disk_low_bytes, config.server)
    return Cache(config.backend.localfs_root_path, config.thumbnails.cache_size, low_bytes)


def build_generator(cache: Cache, reactor: Any, filesystem: Filesystem, budget: Budget) -> Generator:
    """Build the generator. No process starts before the first request."""
    count = budget.decoders
    # Each decoder can block a thread with its current process and one with the previous. The cache needs another.
    pool = ResilientThreadPool(2 * count + 1, "callfs-thumbnails")
    threads = ThreadRunner(reactor, pool)
    decoders = [Decoder(threads, reactor, budget.decoder_bytes) for _ in range(count)]
    return Generator(filesystem.open_by_id, decoders, cache, threads, pool, reactor, filesystem.context.disk_key)


async def discard_outdated_thumbnails(cache: Cache, context: FileContext, jobs: ThreadRunner) -> None:
    """Delete the cache unless it was written under the current key for the disks."""
    cache.encryption_key = await context.disk_key()
    await jobs.run(cache.discard_outdated)
