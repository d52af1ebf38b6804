"""The background jobs of a node, as the other layers know them."""

from collections.abc import Callable
from dataclasses import dataclass

from twisted.application.service import Service

from callfs.daemon.bucket_checks import BucketChecks, NodeBucketReports
from callfs.daemon.health import NodeReports
from callfs.jobs.bucket.archived import ArchiveAlarm
from callfs.jobs.clock import ClockWatch
from callfs.jobs.departures import Departures
from callfs.jobs.epoch_start import EpochStart
from callfs.jobs.erase.operation import Eraser
from callfs.jobs.erase.read_caches import CacheTracker
from callfs.jobs.health.inspector import Inspector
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
from callfs.jobs.webhooks import Dispatcher
from callfs.migrations.history import HistoryUpgrade


@dataclass(frozen=True, kw_only=True)
class Jobs:
    """
    The jobs that other components call. :func:`callfs.daemon.layers.jobs.build_jobs` builds them.

    :param jobs: all background jobs. Only the main process starts them.
    :param bucket_checks: ``None`` if the node has no S3 backend.
    :param cache_keeper: ``None`` if it has no read cache.
    :param rewind_watch: a job that workers start too. ``None`` unless the store is on a database server.
    :param overload_watch: the other job that workers start.
    """

    jobs: BackgroundJobs
    clock_watch: ClockWatch
    epoch_start: EpochStart
    bucket_reports: NodeBucketReports
    bucket_checks: BucketChecks | None
    maintenance_lease: MaintenanceLease | None
    departures: Departures | None
    rewind_watch: Service | None
    overload_watch: Service
    janitor: Janitor
    reconciler: Reconciler
    scrubber: Scrubber
    monitor: Monitor
    reports: NodeReports
    inspector: Inspector
    notifier: Notifier
    dispatcher: Dispatcher
    early_purge: EarlyPurge
    history_upgrade: HistoryUpgrade
    cache_keeper: CacheKeeper | None
    cache_tracker: CacheTracker
    eraser: Eraser
    corruption_alarm: CorruptionAlarm
    archive_alarm: ArchiveAlarm


GetJobs = Callable[[], Jobs]
"""
A function that returns the jobs once the node is built.

The jobs work on the lower layers, which in turn wake or consult them. This function closes that cycle, so a step
may use it only within a callback.
"""
