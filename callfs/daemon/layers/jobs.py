"""The step that builds a node's background jobs."""

from functools import partial

from callfs.backends.peer.forwarding import PeerRequestForwarder
from callfs.config.schema import Config
from callfs.daemon.bucket_checks import BucketChecks, NodeBucketReports
from callfs.daemon.health import NodeReports
from callfs.daemon.layers.adapters import Adapters
from callfs.daemon.layers.files import Files
from callfs.daemon.layers.read_cache import build_cache_keeper
from callfs.daemon.layers.runtime import Runtime
from callfs.daemon.metadata import (
    extra_connection,
)
from callfs.daemon.node_jobs import Jobs
from callfs.daemon.process import CLOCK, wall_clock
from callfs.daemon.rewinds import build_rewind_watch
from callfs.daemon.settings import (
    scrub_settings,
)
from callfs.daemon.space import build_early_purge, build_early_tiering
from callfs.daemon.storage import (
    SharedBucket,
)
from callfs.fs.thumbnails.outdated import CheckRunning
from callfs.jobs.bucket.archived import ArchiveAlarm
from callfs.jobs.bucket.location import UnconfiguredBucketWatch
from callfs.jobs.charges import ChargeJob
from callfs.jobs.clock import ClockWatch
from callfs.jobs.departures import Departures
from callfs.jobs.epoch_start import EpochStart
from callfs.jobs.erase.operation import Eraser
from callfs.jobs.erase.orders import EraseOrders
from callfs.jobs.erase.read_caches import CacheTracker
from callfs.jobs.expiring_files import ExpiringFilesJob
from callfs.jobs.feed_trimming import MAX_BYTES, MAX_ENTRIES, MAX_REDIS_BYTES, MAX_REDIS_ENTRIES, FeedTrimmer
from callfs.jobs.health.bucket_hold import BucketHolds, HoldPublisher
from callfs.jobs.health.inspector import Inspector, StatusWatch
from callfs.jobs.health.last_backup import record_directory
from callfs.jobs.health.overload import OverloadWatch
from callfs.jobs.leftovers import LeftoversJob
from callfs.jobs.lifecycle import LifecycleJob
from callfs.jobs.maintenance.janitor import Janitor
from callfs.jobs.maintenance_lease import MaintenanceLease
from callfs.jobs.notifications.notifier import Notifier
from callfs.jobs.purge.early_purge import EarlyPurge
from callfs.jobs.read_cache import CacheKeeper
from callfs.jobs.redundancy.monitor import Monitor
from callfs.jobs.redundancy.reconciler import Reconciler
from callfs.jobs.redundancy.scrubber import Scrubber
from callfs.jobs.services import BackgroundJobs
from callfs.jobs.stored_alarms import CorruptionAlarm
from callfs.jobs.usage import UsageJob
from callfs.jobs.webhooks import DeliveryContext, Dispatcher
from callfs.metadata.server_store import ServerStore
from callfs.migrations.history import HistoryUpgrade
from callfs.migrations.links import LinkPrivacyJob
from callfs.runtime.threads import WorkerThread
from callfs.storage.context import StorageContext
from callfs.storage.settings import JanitorSettings
from callfs.web.rest.system import (
    ReadinessCheck,
)


def build_jobs(
    config: Config,
    runtime: Runtime,
    adapters: Adapters,
    storage: StorageContext,
    files: Files,
    readiness: ReadinessCheck,
) -> Jobs:
    """Build the background jobs. They start in the order in which they are added."""
    disk, bucket, membership = adapters.disk, adapters.bucket, adapters.membership
    jobs = BackgroundJobs()

    # The checks of this node's clock and environment, on which the other jobs rely
    clock_watch = ClockWatch(storage, CLOCK)
    jobs.add("the clock check", clock_watch)
    epoch_start = EpochStart(storage, runtime.processes.procedure)
    jobs.add("the record of the start", epoch_start)
    reports = _build_reports(config, runtime, adapters, storage, readiness, clock_watch)
    bucket_reports = NodeBucketReports(storage, bucket, files.encryption.spare_bytes, reports.bucket_report)
    bucket_checks = _add_bucket_checks(jobs, config, storage, bucket, bucket_reports)
    lease = departures = None
    if storage.maintenance.is_contested:
        lease = MaintenanceLease(storage, lambda: bucket_checks is not None and bucket_checks.can_maintain())
        jobs.add("the maintenance lease", lease, stops_first=True)
    if not config.raft_metadata:
        departures = Departures(storage, reports, clock_watch, config.advertise_url)
        jobs.add("the check for departed nodes", departures)
    if disk is not None:
        jobs.add("the disk check", disk.watch)

    # The maintenance of the content, and the assessment of its health
    bucket_holds = BucketHolds(config, adapters.store, runtime.query_threads(), wall_clock)
    janitor = _build_janitor(config, runtime, adapters, storage, bucket_holds)
    reconciler = Reconciler(storage, config.erasure.repair_delay)
    scrubber = Scrubber(storage, scrub_settings(config))
    monitor = Monitor(storage, reconciler, membership.raft.status if membership else lambda: None)
    max_backup_age = 0 if config.server.trial else config.integrity.max_backup_age  # a trial makes no backups
    inspector = Inspector(storage, reports, monitor.raft_status, config.metadata_store.type, max_backup_age)
    status_watch = StatusWatch(storage, inspector)
    overload_watch = OverloadWatch(
        runtime.queues,
        runtime.metrics.refused_connections,
        storage.alarms,
        runtime.processes.procedure,
        status_watch.assess_soon,
    )
    notifier = _build_notifier(config, runtime, storage, inspector, reports)
    rewind_watch = None
    if isinstance(adapters.raw_store, ServerStore):
        rewind_watch = build_rewind_watch(
            storage,
            adapters.raw_store,
            disk,
            bucket,
            lambda: bucket_checks is not None and bucket_checks.claim.is_sole,
            scrubber,
            janitor,
            runtime.processes,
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
    jobs.add("the overload check", overload_watch, stops_first=True)
    jobs.add("the notifier", notifier, stops_first=True)

    if (cache_keeper := build_cache_keeper(config, runtime, storage, disk)) is not None:
        jobs.add("the read cache", cache_keeper)
    cache_tracker = CacheTracker(storage, cache_keeper, can_depart=departures is not None and storage.is_diskless)
    if cache_tracker.needs_record:
        jobs.add("the record of the read cache", cache_tracker)
    trimmer, dispatcher = _add_feed_jobs(jobs, config, storage, files)
    early_purge = _add_cleanup_jobs(jobs, config, runtime, adapters, storage, files, trimmer, cache_keeper)
    eraser = _add_erase_jobs(jobs, config, adapters, storage, files, bucket_holds, cache_keeper)
    history_upgrade = HistoryUpgrade(storage, files.filesystem.policies, config.default_keep_seconds)
    jobs.add("the upgrade of the history policy", history_upgrade)
    return Jobs(
        jobs=jobs,
        clock_watch=clock_watch,
        epoch_start=epoch_start,
        bucket_reports=bucket_reports,
        bucket_checks=bucket_checks,
        maintenance_lease=lease,
        departures=departures,
        rewind_watch=rewind_watch,
        overload_watch=overload_watch,
        janitor=janitor,
        reconciler=reconciler,
        scrubber=scrubber,
        monitor=monitor,
        reports=reports,
        inspector=inspector,
        notifier=notifier,
        dispatcher=dispatcher,
        early_purge=early_purge,
        history_upgrade=history_upgrade,
        cache_keeper=cache_keeper,
        cache_tracker=cache_tracker,
        eraser=eraser,
        corruption_alarm=CorruptionAlarm(storage),
        archive_alarm=ArchiveAlarm(storage),
    )


def _build_reports(
    config: Config,
    runtime: Runtime,
    adapters: Adapters,
    storage: StorageContext,
    readiness: ReadinessCheck,
    clock_watch: ClockWatch,
) -> NodeReports:
    renewal = adapters.certificates.renewal
    return NodeReports(
        config,
        storage,
        adapters.disk,
        adapters.bucket,
        adapters.peer_clients.client,
        runtime.query_threads(),
        readiness,
        lambda: renewal.state if renewal else None,
        getattr(adapters.raw_store, "eviction_policy", None),
        lambda: clock_watch.last_run_at,
    )


def _add_bucket_checks(
    jobs: BackgroundJobs,
    config: Config,
    storage: StorageContext,
    bucket: SharedBucket | None,
    reports: NodeBucketReports,
) -> BucketChecks | None:
    if bucket is None:
        jobs.add("the search for content in S3", UnconfiguredBucketWatch(storage))
        return None
    checks = BucketChecks(config, storage, bucket, reports)
    jobs.add("the probe of the bucket", checks.probe, stops_first=True)
    jobs.add("the check for a second database", checks.claim)
    return checks


def _build_janitor(
    config: Config, runtime: Runtime, adapters: Adapters, storage: StorageContext, holds: BucketHolds
) -> Janitor:
    slow_reader = None
    if config.metadata_store.type == "postgres" and not config.raft_metadata:
        slow_reader = partial(extra_connection, adapters.raw_store, runtime.metrics, runtime.reactor)
    return Janitor(
        metadata=storage.metadata,
        backends=storage.backends,
        now=storage.now,
        settings=JanitorSettings(
            instance_id=runtime.instance_id, garbage_delay_seconds=config.backend.garbage_delay
        ),
        clock=storage.clock,
        metrics=storage.metrics,
        locks=adapters.locks.service,
        earliest=storage.earliest,
        alarms=storage.alarms,
        is_rewound=storage.is_rewound,
        held_from=holds.held_from,
        may_delete_objects=storage.may_delete_objects,
        lease=storage.maintenance,
        slow_reader=slow_reader,
    )


def _build_notifier(
    config: Config, runtime: Runtime, storage: StorageContext, inspector: Inspector, reports: NodeReports
) -> Notifier:
    return Notifier(
        config,
        storage,
        inspector,
        reports.sender_state,
        WorkerThread("callfs-notify", runtime.reactor),
        WorkerThread("callfs-receipts", runtime.reactor),
    )


def _add_feed_jobs(
    jobs: BackgroundJobs, config: Config, storage: StorageContext, files: Files
) -> tuple[FeedTrimmer, Dispatcher]:
    """Add the jobs that trim and follow the change feed."""
    store, recent, clock, metrics = storage.metadata, storage.recent_metadata, storage.clock, storage.metrics
    instance_id, lease = storage.settings.instance_id, storage.maintenance
    is_redis = config.metadata_store.type == "redis"
    max_entries, max_bytes = (MAX_REDIS_ENTRIES, MAX_REDIS_BYTES) if is_redis else (MAX_ENTRIES, MAX_BYTES)
    trimmer = FeedTrimmer(store, max_entries, max_bytes, storage.earliest, clock, metrics, recent, lease)
    jobs.add("the feed trimmer", trimmer)
    dispatcher = Dispatcher(
        DeliveryContext(
            instance_id=instance_id,
            metadata=store,
            recent_metadata=recent,
            relies_on_holder=lambda: storage.relies_on_holder,
            feed=files.filesystem.changes,
            sender=files.webhook_sender,
            now=storage.now,
            clock=clock,
            metrics=metrics,
        )
    )
    if not config.server.trial:
        jobs.add("the webhook dispatcher", dispatcher, stops_first=True)  # so that another node takes over at once
    jobs.add("the usage job", UsageJob(instance_id, store, storage.now, clock, metrics, recent, lease))
    return trimmer, dispatcher


def _add_erase_jobs(
    jobs: BackgroundJobs,
    config: Config,
    adapters: Adapters,
    storage: StorageContext,
    files: Files,
    holds: BucketHolds,
    cache_keeper: CacheKeeper | None,
) -> Eraser:
    async def clean_caches(check_running: CheckRunning) -> None:
        await files.thumbnail_generator.remove_outdated(storage.metadata, check_running)
        if cache_keeper is not None:
            await cache_keeper.remove_deleted()

    keep_up = partial(files.thumbnail_generator.keep_up, storage.metadata)
    orders = EraseOrders(storage, files.filesystem.uploads, clean_caches, keep_up)
    jobs.add("the erase orders", orders)
    forwarder = PeerRequestForwarder(adapters.peer_clients.peers, config.server.file_op_timeout)
    eraser = Eraser(files.filesystem.context, orders, forwarder, holds.held_from)
    jobs.add("the erase operations", eraser, stops_first=True)
    return eraser


def _add_cleanup_jobs(
    jobs: BackgroundJobs,
    config: Config,
    runtime: Runtime,
    adapters: Adapters,
    storage: StorageContext,
    files: Files,
    trimmer: FeedTrimmer,
    cache_keeper: CacheKeeper | None,
) -> EarlyPurge:
    """Add the jobs that free space, and those that finish what a request or an upgrade has left."""
    filesystem, disk, queries = files.filesystem, adapters.disk, runtime.query_threads()
    early_tiering = build_early_tiering(config, storage, disk, queries, cache_keeper)
    early_purge = build_early_purge(
        config,
        storage,
        filesystem.users,
        adapters.raw_store,
        disk,
        queries,
        trimmer.trim,
        files.thumbnail_cache,
        cache_keeper,
        early_tiering,
    )
    jobs.add("the cleanup after ended credentials", LeftoversJob(storage, filesystem, early_purge.is_disk_low))
    jobs.add("the charge job", ChargeJob(storage))
    jobs.add("the upgrade of links", LinkPrivacyJob(filesystem.context, filesystem.links))
    jobs.add("the early purge", early_purge)
    if early_tiering is not None:
        jobs.add("the early tiering", early_tiering)
    jobs.add("the expiry of files", ExpiringFilesJob(filesystem.buckets, filesystem.policies.expiry))
    if config.s3.listen_addr:
        jobs.add("the lifecycle job", LifecycleJob(filesystem.buckets, config.s3.lifecycle_day))
    return early_purge
