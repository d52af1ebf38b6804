"""
The Prometheus metrics of a node. Metric names are a stable interface, because dashboards depend on them.

Every label has a small, fixed set of values: routes are labeled by their pattern, and unknown methods as ``OTHER``.
"""

import time
from collections.abc import Callable, Collection, Mapping
from typing import Literal

from prometheus_client import Gauge

from callfs.telemetry.registry import MetricRegistry, ReadByLabel

FileOperation = Literal["create", "read", "update", "delete", "move"]
LinkConsumption = Literal["success", "expired", "invalid", "not_found"]
ReplicationStatus = Literal["made", "failed"]
SweepFinding = Literal["unnamed", "condemned", "set_aside", "put_back", "purged"]

KNOWN_METHODS = frozenset(
    {"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "CONNECT", "TRACE"}
    | {"PROPFIND", "PROPPATCH", "MKCOL", "COPY", "MOVE", "LOCK", "UNLOCK"}
)
OTHER_METHOD = "OTHER"

# Histogram buckets in seconds. A transfer can take hours, whereas a point read in SQLite takes microseconds.
REQUEST_BUCKETS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 1800)
BACKEND_BUCKETS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60)
METADATA_BUCKETS = (0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 5)
LOCK_BUCKETS = (0.0001, 0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10)


class Metrics(MetricRegistry):
    """
    All metrics of a node. The methods are safe to call from any thread.

    :param error_listeners: the function to call when an error is counted, by error type.
    """

    def __init__(self, error_listeners: Mapping[str, Callable[[], object]] | None = None) -> None:
        super().__init__()
        self._error_listeners = error_listeners or {}
        self._create_request_metrics()
        self._create_storage_metrics()
        self._create_maintenance_metrics()

    def _create_request_metrics(self) -> None:
        self._http_requests = self._counters(
            "callfs_http_requests_total", "Completed HTTP requests.", "method", "path", "status_code"
        )
        self._http_seconds = self._histograms(
            "callfs_http_request_duration_seconds",
            "Time from receiving a request's headers to the end of its response.",
            REQUEST_BUCKETS,
            "method",
            "path",
        )
        self._short_reads = self._counter(
            "callfs_http_short_reads_total", "Reads of small files that took the short path."
        )
        self._internal_requests = self._counters(
            "callfs_internal_requests_total", "Completed requests from peers.", "method", "path", "status_code"
        )
        self._open_requests = 0
        in_flight = self._gauge("callfs_http_requests_in_progress", "Requests in flight.")
        in_flight.set_function(lambda: self._open_requests)
        self._connections = self._gauge("callfs_http_connections", "Open client connections.")
        self._workers = self._gauge("callfs_workers", "Running worker processes, including the one for HTTP/3.")
        self._refused_connections = self._counter(
            "callfs_http_connections_refused_total", "Connections refused because of limits.max_connections."
        )
        self._received_bytes = self._counter(
            "callfs_http_received_bytes_total", "Bytes received in request bodies."
        )
        self._sent_bytes = self._counter("callfs_http_sent_bytes_total", "Bytes sent in response bodies.")
        self._auth_failures = self._counter("callfs_auth_failures_total", "Requests with an invalid API key.")
        self._rate_limited = self._counters("callfs_rate_limited_total", "Requests refused with 429.", "limit")
        self._open_uploads = self._gauge("callfs_open_uploads", "Uploads in flight.")
        self._waiting_transfers = self._gauge("callfs_waiting_transfers", "Transfers that are waiting for memory.")
        self._suspended_downloads = self._gauge(
            "callfs_suspended_downloads", "Paused downloads that have released their memory."
        )
        self._unfinished_uploads = self._gauge(
            "callfs_unfinished_uploads", "Unfinished resumable uploads on this node."
        )
        self._open_websockets = self._gauge("callfs_open_websockets", "Open WebSocket transfers.")
        self._sftp_sessions = self._gauge("callfs_sftp_sessions", "Open SFTP sessions.")
        self._sftp_operations = self._counters(
            "callfs_sftp_operations_total", "Completed SFTP operations.", "method", "status_code"
        )
        self._link_generations = self._counter(
            "callfs_single_use_link_generations_total", "Single-use links issued."
        )
        self._link_consumptions = self._counters(
            "callfs_single_use_link_consumptions_total", "Attempts to use a single-use link.", "status"
        )

    def _create_storage_metrics(self) -> None:
        self._backend_seconds = self._histograms(
            "callfs_backend_op_duration_seconds",
            "Duration of backend operations.",
            BACKEND_BUCKETS,
            "backend_type",
            "operation",
        )
        self._backend_seconds.export_counts(
            "callfs_backend_ops_total", "Operations on backends.", "backend_type", "operation"
        )
        self._s3_cache_hits = self._counter(
            "callfs_s3_cache_hits_total", "Blocks of up to 256 KiB that downloads got without a request to S3."
        )
        self._s3_cache_misses = self._counter(
            "callfs_s3_cache_misses_total", "Blocks that the read cache has fetched from S3."
        )
        self._s3_cache_size = self._gauge("callfs_s3_cache_size_bytes", "Disk space that the read cache takes.")
        self._metadata_seconds = self._histograms(
            "callfs_metadata_db_query_duration_seconds",
            "Duration of metadata store operations.",
            METADATA_BUCKETS,
            "operation",
        )
        self._metadata_seconds.export_counts(
            "callfs_metadata_db_queries_total", "Operations on the metadata store.", "operation"
        )
        self._metadata_commits = self._counter(
            "callfs_metadata_group_commits_total",
            "Transactions committed by the metadata writer, each with one or more commands.",
        )
        self._lock_operations = self._counters(
            "callfs_lock_operations_total", "Operations on locks.", "operation", "status"
        )
        self._lock_seconds = self._histograms(
            "callfs_lock_operation_duration_seconds",
            "Duration of lock operations, including time spent waiting.",
            LOCK_BUCKETS,
            "operation",
        )
        for operation in ("acquire", "release"):  # export from startup: small files may take no lock
            self._lock_operations[operation, "success"].inc(0)
            self._lock_seconds[operation,].snapshot()
        self._active_locks = 0
        self._gauge("callfs_active_locks", "Locks held by this node.").set_function(lambda: self._active_locks)
        self._file_operations = self._counters(
            "callfs_file_operations_total", "File operations.", "operation", "backend_type"
        )
        self._errors = self._counters(
            "callfs_errors_total", "Errors by component and type.", "component", "error_type"
        )

    def _create_maintenance_metrics(self) -> None:
        self._files = self._gauge("callfs_files", "Files, counted every 5 minutes, plus 5 per million entries.")
        self._directories = self._gauge(
            "callfs_directories", "Directories, counted every 5 minutes, plus 5 per million entries."
        )
        self._file_bytes = self._gauge("callfs_file_bytes", "Total file size, computed together with callfs_files.")
        self._garbage_queued = self._gauge("callfs_garbage_queue_length", "Blobs queued for deletion.")
        self._garbage_deleted = self._counters(
            "callfs_garbage_deleted_total", "Blobs deleted from the garbage queue.", "backend_type"
        )
        self._garbage_failures = self._counters(
            "callfs_garbage_failures_total", "Failed deletions, which are retried.", "backend_type"
        )
        self._staged_removed = self._counters(
            "callfs_staged_removed_total", "Abandoned staged blobs removed.", "backend_type"
        )
        self._links_purged = self._counter("callfs_single_use_links_purged_total", "Expired and used links purged.")
        self._sweep_passes = self._counter("callfs_sweep_passes_total", "Completed passes of the orphan sweep.")
        self._sweep_blobs = self._counters(
            "callfs_sweep_blobs_total", "Blobs that the orphan sweep acted on, by action.", "finding"
        )
        self._sweep_orphaned = self._gauges(
            "callfs_sweep_unnamed_blobs", "Orphaned blobs found in the sweep's last pass.", "backend_type"
        )
        self._sweep_alarm = self._gauges(
            "callfs_sweep_alarm", "1 while the sweep is halted: too many blobs look orphaned.", "backend_type"
        )
        self._history_purged_early = self._counters(
            "callfs_history_purged_early_bytes_total", "Bytes of history purged before they expired.", "reason"
        )
        for reason in ("disk", "metadata", "quota"):  # export from startup, so that the first purge is an increase
            self._history_purged_early[reason,].inc(0)
        self._history_thinned = self._counters(
            "callfs_history_thinned_bytes_total", "Bytes of versions purged from the middle of bursts.", "reason"
        )
        self._history_purge_paused = self._gauges(
            "callfs_history_purge_paused", "1 while space is low but purging history frees none.", "reason"
        )
        self._replications = self._counters(
            "callfs_replications_total", "Background replication attempts, by outcome.", "status"
        )
        self._replication_backlog = self._gauge(
            "callfs_replication_backlog", "This node's share of the files that wait for the reconciler."
        )
        self._replication_failing = self._gauge(
            "callfs_replication_failing", "Pending replications that have failed and are being retried."
        )
        self._replication_age = self._gauge(
            "callfs_replication_oldest_age_seconds", "Age of this node's oldest pending replication."
        )
        self._shards_damaged = self._counter(
            "callfs_shards_damaged_total", "Damaged or lost shards that this node found."
        )
        self._shards_rebuilt = self._counter("callfs_shards_rebuilt_total", "Shards that this node rebuilt.")
        self._repairs_waiting = self._gauge(
            "callfs_shard_repairs_waiting",
            "Erasure-coded files that wait for the reconciler, across all nodes.",
        )
        self._lost_files = self._gauge(
            "callfs_lost_files", "Files in the cluster with no intact copy or too few intact shards."
        )
        self._unreadable_files = self._gauge(
            "callfs_files_unreadable", "Files in the cluster that are unreadable until a node returns."
        )
        self._files_at_risk = self._gauge(
            "callfs_files_at_risk", "Files in the cluster that should survive the loss of a zone and would not."
        )
        self._files_below_target = self._gauge(
            "callfs_files_below_target", "Files in the cluster whose tolerance is above 0 but below their target."
        )
        self._unprotected_files = self._gauge(
            "callfs_files_unprotected", "Files in the cluster that are in one zone because no policy sets survive."
        )
        self._redundancy_incomplete = self._gauge(
            "callfs_redundancy_incomplete", "1 while the counts of lost and deficient files may be inaccurate."
        )
        self._webhook_deliveries = self._counters(
            "callfs_webhook_deliveries_total", "Webhook delivery attempts, by outcome.", "status"
        )
        self._webhook_backlog = self._gauge(
            "callfs_webhook_backlog", "Undelivered changes of all enabled webhooks, on the node that delivers them."
        )
        self._webhook_age = self._gauge(
            "callfs_webhook_oldest_age_seconds", "Age of the oldest undelivered change of an enabled webhook."
        )
        self._webhooks_disabled = self._gauge(
            "callfs_webhooks_disabled", "Webhooks that their receivers disabled with status 410."
        )
        self._usage_lag = self._gauge(
            "callfs_usage_lag_seconds",
            "Age of the oldest change that the stored usage totals do not include. It is normally below 10.",
        )
        self._usage_recounting = self._gauge(
            "callfs_usage_recounting", "1 while the usage is being recounted and quotas are inactive."
        )
        self._history_bytes = self._gauges(
            "callfs_history_bytes", "Size of the deleted files and old versions in the whole store.", "retention"
        )
        self._job_finished = self._gauges(
            "callfs_job_last_finished_timestamp_seconds",
            "Unix time at which a background job last finished.",
            "name",
        )
        self._job_overdue = self._gauges(
            "callfs_job_overdue",
            "1 while a background job is long overdue to finish.",
            "name",
        )
        self._verdict = self._gauges("callfs_status_verdict", "1 for the verdict of callfs status.", "verdict")
        self._needs_action = self._gauge("callfs_status_needs_action", "1 while callfs status exits with status 1.")
        self._alarms = self._gauges(
            "callfs_alarm", "1 while an alarm of this node or of the cluster is active.", "name", "severity"
        )
        self._last_backup = self._gauge(
            "callfs_last_backup_timestamp_seconds",
            "Unix time of the last verified backup of the whole store, or 0.",
        )
        self._sync_lag = self._gauge(
            "callfs_sync_lag_seconds",
            "Longest time since a target of callfs sync --watch had all changes of its source, or 0.",
        )
        self._ready = self._gauge("callfs_ready", "1 while the node is ready.")
        self._info = Gauge(
            "callfs_build_info", "Build information; always 1.", ["version", "instance_id"], registry=self.registry
        )

    # Requests

    def http_request(self, method: str, route: str, status: int, seconds: float) -> None:
        """
        Record a completed request.

        :param route: the route's pattern, never the raw path.
        :param seconds: the time from receiving the headers to the end of the response.
        """
        method = bounded_method(method)
        self._http_requests[method, route, str(status)].inc()
        self._http_seconds[method, route].observe(seconds)

    def short_reads(self, count: int) -> None:
        """Count the requests that the short path has answered."""
        self._short_reads.inc(count)

    def internal_request(self, method: str, route: str, status: int) -> None:
        """Record a completed request from a peer. ``route`` is the route's pattern."""
        self._internal_requests[bounded_method(method), route, str(status)].inc()

    def request_started(self) -> None:
        """
        Record that a request's headers have arrived. Call this and :meth:`request_ended` on the reactor thread.
        """
        self._open_requests += 1

    def request_ended(self, received_bytes: int, sent_bytes: int) -> None:
        """Record the end of a started request, with the sizes of its request and response bodies."""
        self._open_requests -= 1
        if received_bytes:
            self._received_bytes.inc(received_bytes)
        if sent_bytes:
            self._sent_bytes.inc(sent_bytes)

    def connections(self, change: int) -> None:
        """Change the number of open client connections, which several sites share."""
        self._connections.inc(change)

    def workers(self, count: Callable[[], int]) -> None:
        """Set the function that returns the number of running workers."""
        self._workers.set_function(count)

    def connection_refused(self) -> None:
        """Count a connection that was refused because of ``limits.max_connections``."""
        self._refused_connections.inc()

    def refused_connections(self) -> int:
        """Return the number of connections that this process has refused."""
        return int(self._refused_connections.value)

    def auth_failure(self) -> None:
        """Count a request with an invalid API key."""
        self._auth_failures.inc()

    def rate_limited(self, limit: str) -> None:
        """Count a request that was rejected by the named rate limit (``link_generate``, ``download``)."""
        self._rate_limited[limit,].inc()

    def upload_started(self) -> None:
        """Record that a request body has started streaming into a staged blob."""
        self._open_uploads.inc()

    def upload_ended(self) -> None:
        """Record the end of a started upload, whatever its outcome."""
        self._open_uploads.dec()

    def waiting_transfers(self, count: Callable[[], int]) -> None:
        """Set the function that returns the number of transfers that are waiting for memory."""
        self._waiting_transfers.set_function(count)

    def suspended_downloads(self, count: Callable[[], int]) -> None:
        """Set the function that returns the number of paused downloads that have released their memory."""
        self._suspended_downloads.set_function(count)

    def queues(self, waiting: ReadByLabel, refusals: ReadByLabel) -> None:
        """Export the numbers of waiting and of refused requests, by the name of the queue. Call this only once."""
        self._computed_gauges(
            "callfs_queue_waiting_requests", "Requests that are waiting for their turn.", "queue", read=waiting
        )
        self._computed_counters(
            "callfs_queue_refusals_total", "Requests that a busy queue refused with 503.", "queue", read=refusals
        )

    def unfinished_uploads(self, count: int) -> None:
        """Set the number of unfinished resumable uploads."""
        self._unfinished_uploads.set(count)

    def websocket_opened(self) -> None:
        """Record the start of a WebSocket transfer."""
        self._open_websockets.inc()

    def websocket_closed(self) -> None:
        """Record the end of a WebSocket transfer."""
        self._open_websockets.dec()

    def sftp_sessions(self, change: int) -> None:
        """Record the start or the end of an SFTP session."""
        self._sftp_sessions.inc(change)

    def sftp_operation(self, method: str, status: int) -> None:
        """Count a completed SFTP operation, with the HTTP status of its outcome."""
        self._sftp_operations[method, str(status)].inc()

    # Files, backends, metadata, locks, links

    def file_operation(self, operation: FileOperation, backend_type: str) -> None:
        """Count an operation on a file whose content is stored on ``backend_type``."""
        self._file_operations[operation, backend_type].inc()

    def backend_operation(self, backend_type: str, operation: str, seconds: float) -> None:
        """Record the duration of a backend operation, whether or not it succeeded."""
        self._backend_seconds[backend_type, operation].observe(seconds)

    def metadata_query(self, operation: str, seconds: float) -> None:
        """Record the duration of a metadata store operation, whether or not it succeeded."""
        self._metadata_seconds[operation,].observe(seconds)

    def metadata_group_commit(self) -> None:
        """Count a group commit by the metadata writer."""
        self._metadata_commits.inc()

    def lock_operation(self, operation: str, status: str, seconds: float) -> None:
        """
        Record a completed lock operation.

        :param operation: ``acquire`` or ``release``.
        :param status: ``success``, ``timeout``, ``cancelled`` or ``error``.
        """
        self._lock_operations[operation, status].inc()
        self._lock_seconds[operation,].observe(seconds)

    def active_locks(self, count: int) -> None:
        """Set the number of locks that this node holds."""
        self._active_locks = count

    def link_generated(self) -> None:
        """Count a newly issued link."""
        self._link_generations.inc()

    def link_consumed(self, status: LinkConsumption) -> None:
        """Count an attempt to use a link. ``expired`` includes links that have been used up."""
        self._link_consumptions[status,].inc()

    def error(self, component: str, error_type: str) -> None:
        """
        Count an error.

        :param component: the component of CallFS (``http``, ``backend``, ``metadata``, ``locks``, ``janitor`` ...).
        :param error_type: an error code or the name of an exception class, never a message.
        """
        self._errors[component, error_type].inc()
        if listener := self._error_listeners.get(error_type):
            listener()

    # Garbage collection and the orphan sweep

    def stored(self, files: int, directories: int, size: int) -> None:
        """Set the number of files and directories in the metadata store, and the total size of the files."""
        self._files.set(files)
        self._directories.set(directories)
        self._file_bytes.set(size)

    def garbage_queue_length(self, count: int) -> None:
        """Set the number of blobs in the garbage queue."""
        self._garbage_queued.set(count)

    def s3_cache_hit(self) -> None:
        """Count a block that the read cache has supplied."""
        self._s3_cache_hits.inc()

    def s3_cache_miss(self) -> None:
        """Count a block that it has fetched."""
        self._s3_cache_misses.inc()

    def s3_cache_size(self, used_bytes: Callable[[], int]) -> None:
        """Set the function that returns its size."""
        self._s3_cache_size.set_function(used_bytes)

    def garbage_deleted(self, backend_type: str, count: int = 1) -> None:
        """Count blobs that were deleted from the garbage queue."""
        self._garbage_deleted[backend_type,].inc(count)

    def garbage_failed(self, backend_type: str) -> None:
        """Count a failed attempt to delete a blob from the garbage queue."""
        self._garbage_failures[backend_type,].inc()

    def staged_removed(self, backend_type: str, count: int) -> None:
        """Count abandoned staged blobs that were removed."""
        self._staged_removed[backend_type,].inc(count)

    def links_purged(self, count: int) -> None:
        """Count expired and used links that were purged."""
        self._links_purged.inc(count)

    def sweep_passed(self, orphaned: int, backend_type: str) -> None:
        """Record a completed sweep of a backend and the number of orphaned blobs that it found."""
        self._sweep_passes.inc()
        self.sweep_orphans(orphaned, backend_type)

    def sweep_orphans(self, orphaned: int, backend_type: str) -> None:
        """Set the number of orphaned blobs that the last sweep of a backend found, on any node."""
        self._sweep_orphaned[backend_type,].set(orphaned)

    def sweep_blobs(self, finding: SweepFinding, count: int) -> None:
        """Count blobs by the action that the sweep took on them."""
        self._sweep_blobs[finding,].inc(count)

    def history_purged_early(self, reason: str, size: int) -> None:
        """Count the bytes of files that were purged from the history before they expired."""
        self._history_purged_early[reason,].inc(size)

    def history_thinned(self, reason: str, size: int) -> None:
        """Count the surplus versions of bursts that were purged."""
        self._history_thinned[reason,].inc(size)

    def history_purge_paused(self, reason: str, is_paused: bool) -> None:
        """Set whether the early purge is paused because it frees no space."""
        self._history_purge_paused[reason,].set(int(is_paused))

    def sweep_alarm(self, raised: bool, backend_type: str) -> None:
        """Set whether the sweep of a backend is halted because too many blobs look orphaned."""
        self._sweep_alarm[backend_type,].set(int(raised))

    # Replication

    def replicated(self, status: ReplicationStatus) -> None:
        """Count a successful or failed background replication."""
        self._replications[status,].inc()

    def replication_backlog(self, waiting: int, failing: int, oldest_age_seconds: float) -> None:
        """Set this node's numbers of pending and failing replications, and the age of the oldest one."""
        self._replication_backlog.set(waiting)
        self._replication_failing.set(failing)
        self._replication_age.set(oldest_age_seconds)

    # Shards

    def shards_damaged(self, count: int) -> None:
        """Count damaged or lost shards that were found and queued for repair."""
        self._shards_damaged.inc(count)

    def shards_rebuilt(self, count: int) -> None:
        """Count shards that were rebuilt and committed to the metadata."""
        self._shards_rebuilt.inc(count)

    def repairs_waiting(self, count: int) -> None:
        """Set the number of files with shards waiting to be rebuilt."""
        self._repairs_waiting.set(count)

    def lost_files(self, count: int) -> None:
        """Set the number of files with no intact copy or too few intact shards."""
        self._lost_files.set(count)

    # Redundancy

    def deficient_files(self, *, unreadable: int, at_risk: int, below_target: int, unprotected: int) -> None:
        """Set the numbers of files that do not meet their target."""
        self._unreadable_files.set(unreadable)
        self._files_at_risk.set(at_risk)
        self._files_below_target.set(below_target)
        self._unprotected_files.set(unprotected)

    def redundancy_incomplete(self, is_incomplete: bool) -> None:
        """Set whether the last assessment failed or could not cover all files."""
        self._redundancy_incomplete.set(int(is_incomplete))

    # Webhooks

    def webhook_attempted(self, delivered: bool) -> None:
        """Count a successful or failed delivery attempt."""
        self._webhook_deliveries["delivered" if delivered else "failed",].inc()

    def webhook_backlog(self, waiting: int, oldest_age_seconds: float, disabled: int) -> None:
        """Set the number of undelivered changes, the age of the oldest, and the number of disabled webhooks."""
        self._webhook_backlog.set(waiting)
        self._webhook_age.set(oldest_age_seconds)
        self._webhooks_disabled.set(disabled)

    # Usage

    def usage_progress(self, lag_seconds: float, is_recounting: bool) -> None:
        """Set how far the stored usage totals lag behind the change feed, and whether they are incomplete."""
        self._usage_lag.set(lag_seconds)
        self._usage_recounting.set(int(is_recounting))

    def history_size(self, ordinary_bytes: int, firm_bytes: int) -> None:
        """Set the size of the store's history."""
        self._history_bytes["ordinary",].set(ordinary_bytes)
        self._history_bytes["firm",].set(firm_bytes)

    # The node

    def status(self, verdicts: Mapping[str, bool], needs_action: bool, backup_seconds: float) -> None:
        """Set the result of an assessment. ``verdicts`` says for each verdict whether it applies."""
        for verdict, applies in verdicts.items():
            self._verdict[verdict,].set(applies)
        self._needs_action.set(needs_action)
        self._last_backup.set(backup_seconds)

    def sync_lag(self, seconds: float) -> None:
        """Set the largest lag of a sync target."""
        self._sync_lag.set(seconds)

    def alarms(self, active: Collection[tuple[str, str]]) -> None:
        """Set the name and severity of each active alarm, and clear all others."""
        for labels in {*self._alarms, *active}:
            self._alarms[labels].set(labels in active)

    def job_finished(self, name: str, unix_seconds: float | None = None) -> None:
        """Record that a run of a background job has finished, by default just now."""
        self._job_finished[name,].set(unix_seconds or time.time())

    def job_overdue(self, name: str, overdue: bool) -> None:
        """Set whether a background job is overdue."""
        self._job_overdue[name,].set(int(overdue))

    def lost_log_events(self, count: Callable[[], int]) -> None:
        """Export the number of dropped log events, as returned by ``count``. Call this only once."""
        self._computed_counter(
            "callfs_log_events_lost_total", "Log events dropped because the output was full.", count
        )

    def ready(self, is_ready: bool) -> None:
        """Set whether the node is ready."""
        self._ready.set(int(is_ready))

    def build_info(self, version: str, instance_id: str) -> None:
        """Export the version and node ID. Call this only once."""
        self._info.labels(version, instance_id).set(1)


def bounded_method(method: str) -> str:
    """Return a known method unchanged and any other as ``OTHER``, so that clients cannot create new series."""
    return method if method in KNOWN_METHODS else OTHER_METHOD
