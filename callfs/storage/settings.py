"""Settings of the file system layer and its background jobs."""

from dataclasses import dataclass

from callfs.model import ErasurePlacement
from callfs.storage.placement.rules import LOCAL_BACKEND

_HOUR_SECONDS = 3600.0
_DAY_SECONDS = 24 * _HOUR_SECONDS


@dataclass(frozen=True, kw_only=True)
class ErasureSettings:
    """
    The ``erasure`` settings, with their documented defaults.

    :param enabled: whether new files can be erasure-coded.
    :param shard_backend: the backend for shards: the nodes' disks or the S3 bucket.
    :param write_parity: the number of parity shards that must be durable before a write succeeds. ``None`` means
        half of them.
    :param automatic: whether new files are erasure-coded even if the client does not request it.
    :param min_file_size: the minimum size in bytes for automatic erasure coding.
    """

    enabled: bool = False
    data_shards: int = 4
    parity_shards: int = 2
    chunk_size: int = 256 * 1024
    shard_backend: str = LOCAL_BACKEND
    write_parity: int | None = None
    automatic: bool = False
    min_file_size: int = 1024 * 1024

    def min_shards(self, placement: ErasurePlacement) -> int:
        """Return the number of shards that must be durable before a write succeeds."""
        parity_shards = placement.parity_shards
        wanted = (parity_shards + 1) // 2 if self.write_parity is None else self.write_parity
        return placement.data_shards + min(wanted, parity_shards)


@dataclass(frozen=True, kw_only=True)
class EngineSettings:
    """
    The file system's settings, with their documented defaults.

    :param instance_id: ``instance_discovery.instance_id``, this node's ID in placements.
    :param default_backend: ``backend.default_backend``, the backend for new files.
    :param inline_max_size: ``backend.inline_max_size``, the maximum size of a new file that is stored inline. 0
        disables inline content.
    :param file_op_timeout_seconds: ``server.file_op_timeout``, the timeout for acquiring a lock or opening a blob.
    :param garbage_delay_seconds: ``backend.garbage_delay``, how long blobs that are not on a local disk outlive
        their file.
    :param replica_backend: ``ha.replica_backend`` if ``ha.replication_enabled`` is set, the backend for replicas. A
        file whose primary copy is on that backend gets no replica.
    :param require_replica_success: ``ha.require_replica_success``, whether a write creates the replica
        synchronously and fails if it cannot.
    :param erasure: the erasure coding settings for new content.
    :param has_metadata_replica: whether each node has its own copy of the metadata, as with Raft.
    :param has_one_writer: whether the metadata store applies commands serially, as SQLite and Raft do. In the other
        stores, concurrent commands for one path conflict, which a lock avoids.
    :param verify_reads: ``integrity.verify_reads``, whether content is verified as it is read.
    """

    instance_id: str
    default_backend: str = "localfs"
    inline_max_size: int = 0
    file_op_timeout_seconds: float = 10.0
    garbage_delay_seconds: float = _HOUR_SECONDS
    replica_backend: str | None = None
    require_replica_success: bool = False
    erasure: ErasureSettings = ErasureSettings()
    has_metadata_replica: bool = False
    has_one_writer: bool = False
    verify_reads: bool = True


@dataclass(frozen=True, kw_only=True)
class JanitorSettings:
    """
    The intervals of the janitor's background jobs. None is shorter than safety requires.

    :param instance_id: the node whose blobs the janitor manages.
    :param garbage_interval_seconds: the polling interval of the garbage queue. Content removed through another node
        stays on disk for up to this long.
    :param garbage_delay_seconds: how long blobs that are not on a local disk outlive a removed tree.
    :param statistics_interval_seconds: the interval between queries for the store's statistics, which are slow.
    :param link_purge_interval_seconds: the interval between purges of expired links and locks.
    :param used_link_age_seconds: how long a used link is retained at least, unless it expires first.
    :param copies_interval_seconds: the interval between checks for directories left by interrupted copies.
    :param staging_interval_seconds: the interval between checks for abandoned staged blobs.
    :param staged_age_seconds: the idle time after which a staged blob counts as abandoned.
    :param sweep_interval_seconds: the time between orphan sweeps, and before the first one.
    :param sweep_grace_seconds: the minimum age of a blob that the sweep examines, and the minimum time between the
        two passes that condemn a blob.
    :param quarantine_seconds: how long condemned blobs are quarantined before they are deleted.
    :param sweep_lock_timeout_seconds: how long a sweep of shared storage waits for another node's sweep to finish.
        If that sweep takes longer, it does the work for both nodes.
    """

    instance_id: str
    garbage_interval_seconds: float = 10.0
    garbage_delay_seconds: float = _HOUR_SECONDS
    statistics_interval_seconds: float = 300.0
    link_purge_interval_seconds: float = 300.0
    used_link_age_seconds: float = _DAY_SECONDS
    copies_interval_seconds: float = 60.0
    staging_interval_seconds: float = _HOUR_SECONDS
    staged_age_seconds: float = _DAY_SECONDS
    sweep_interval_seconds: float = 6 * _HOUR_SECONDS
    sweep_grace_seconds: float = _HOUR_SECONDS
    quarantine_seconds: float = 7 * _DAY_SECONDS
    sweep_lock_timeout_seconds: float = _HOUR_SECONDS
