"""The dependencies of every file system operation: metadata store, backends, peers, locks, settings and clock."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Any, Protocol

from twisted.internet.defer import Deferred, DeferredSemaphore, fail, succeed
from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.backends.interfaces import IBlobBackend, IPeers
from callfs.errors import BadRequest, PeerUnavailable
from callfs.fs.erasure.damage_reports import DamageReports
from callfs.fs.erasure.interfaces import JobRunner
from callfs.fs.placement import LOCAL_BACKEND, backend_of
from callfs.ids import TokenBytes, new_inode_id, new_inode_ids
from callfs.locks.interfaces import ILease, ILockService
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import ErasurePlacement, LocalPlacement, Placement
from callfs.paths import depth
from callfs.runtime.deferreds import BackgroundTasks, is_settled, release_if_cancelled
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.failure_log import log_failed
from callfs.runtime.threads import SynchronousRunner
from callfs.telemetry.metrics import Metrics

_HOUR_SECONDS = 3600.0
_DAY_SECONDS = 24 * _HOUR_SECONDS

MICROSECONDS = 1_000_000


def microseconds(seconds: float) -> int:
    """Convert a duration to the unit of timestamps."""
    return int(seconds * MICROSECONDS)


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
    :param has_one_writer: whether the metadata store applies commands serially, as SQLite and Raft do. In the other
        stores, concurrent commands for one path conflict, which a lock avoids.
    """

    instance_id: str
    default_backend: str = "localfs"
    inline_max_size: int = 0
    file_op_timeout_seconds: float = 10.0
    garbage_delay_seconds: float = _HOUR_SECONDS
    replica_backend: str | None = None
    require_replica_success: bool = False
    erasure: ErasureSettings = ErasureSettings()
    has_one_writer: bool = False


@dataclass(frozen=True, kw_only=True)
class JanitorSettings:
    """
    The intervals of the janitor's background jobs. None is shorter than safety requires.

    :param instance_id: the node whose blobs the janitor manages.
    :param garbage_interval_seconds: the polling interval of the garbage queue. Content removed through another node
        stays on disk for up to this long.
    :param garbage_delay_seconds: how long blobs that are not on a local disk outlive a removed tree.
    :param statistics_interval_seconds: the interval between queries for the store's statistics, which are slow.
    :param link_purge_interval_seconds: the interval between purges of expired and used links.
    :param used_link_age_seconds: how long the record of a used link is retained.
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


_log = Logger()


def do_nothing() -> None:
    """Ignore a notification. This is the default for the callbacks below."""


def always_true() -> bool:
    """Return ``True``. This is the default for free space checks."""
    return True


class Semaphore(Protocol):
    """A limit on concurrent operations. Operations over the limit wait."""

    def acquire(self) -> Deferred[Any]:
        """Wait for a slot. A caller that cancels the wait does not hold one."""

    def release(self) -> None:
        """Release the slot."""


MAX_S3_CODED_UPLOADS = 2
"""Maximum number of concurrent erasure-coded uploads to S3 per node. Each uses up to 32 MiB of memory per shard."""


@dataclass
class WriteTarget:
    """
    The cached choice of the node whose disk receives this node's new blobs.

    See :mod:`callfs.fs.maintenance.drain_state`.

    :param refreshed_seconds: the clock's time when the choice was made.
    """

    instance_id: str | None = None
    refreshed_seconds: float = -math.inf


@dataclass(frozen=True, kw_only=True)
class StorageContext:
    """
    The dependencies of all code that reads or copies blobs.

    :param backends: this node's backends, keyed by the names used in requests and in ``X-CallFS-Backend``.
    :param peers: the other nodes.
    :param now: a function that returns the current wall-clock timestamp.
    :param failpoint: a hook called at named points, where a test can terminate the process.
    :param background: the runner for work that must complete even if its caller is cancelled.
    :param jobs: the runner for erasure encoding and decoding.
    :param damage_reports: the shards that readers have recently found damaged.
    :param s3_upload_slots: the semaphore that limits erasure-coded uploads to S3 to :data:`MAX_S3_CODED_UPLOADS`.
    :param on_replication_queued: called when a command may have queued a replica or a shard repair.
    :param write_target: the node whose disk receives new local blobs.
    """

    metadata: IMetadataStore
    backends: Mapping[str, IBlobBackend]
    peers: IPeers
    settings: EngineSettings
    now: Callable[[], int]
    clock: IReactorTime
    token_bytes: TokenBytes
    metrics: Metrics
    failpoint: Failpoint = no_failpoint
    background: BackgroundTasks = field(default_factory=BackgroundTasks)
    jobs: JobRunner = field(default_factory=SynchronousRunner)
    s3_upload_slots: Semaphore = field(default_factory=lambda: DeferredSemaphore(MAX_S3_CODED_UPLOADS))
    damage_reports: DamageReports = field(default_factory=DamageReports)
    on_replication_queued: Callable[[], None] = do_nothing
    write_target: WriteTarget = field(default_factory=WriteTarget)

    @property
    def write_target_id(self) -> str:
        """The ID of the node whose disk receives new blobs. This is normally this node."""
        return self.write_target.instance_id or self.settings.instance_id

    def own_backend(self, placement: Placement) -> IBlobBackend | None:
        """Return this node's backend for a placement, or ``None`` if it has none."""
        if isinstance(placement, LocalPlacement) and placement.instance_id != self.settings.instance_id:
            return None
        return self.backends.get(backend_of(placement))

    def backend_at(self, placement: Placement) -> Deferred[IBlobBackend]:
        """
        Return the backend for a placement, whether it is on this node or on a peer.

        :raises callfs.errors.PeerUnavailable: the placement is temporarily or permanently unreachable from this
            node.
        """
        own = self.own_backend(placement)
        if own is not None:
            return succeed(own)
        if isinstance(placement, LocalPlacement) and placement.instance_id != self.settings.instance_id:
            return self.peers.blobs(placement.instance_id)
        return fail(PeerUnavailable(f"this node has no backend {backend_of(placement)}"))

    def require_backend(self, name: str) -> str:
        """
        Check that this node has the named backend, and return the name.

        :raises callfs.errors.BadRequest: this node has no such backend.
        """
        if name not in self.backends:
            raise BadRequest(f"unknown backend {name!r}; available backends: {', '.join(sorted(self.backends))}")
        return name

    def garbage_not_before(self, at: int) -> int:
        """
        Return the earliest time to delete blobs that become garbage at ``at`` while readers may still need them.
        """
        return at + microseconds(self.settings.garbage_delay_seconds)


@dataclass(frozen=True, kw_only=True)
class FileContext(StorageContext):
    """
    The dependencies of every file operation.

    :param on_garbage_queued: called when a command may have queued garbage for this node.
    :param has_inline_space: a function that returns whether the metadata store's disk has space for inline content.
    """

    locks: ILockService
    on_garbage_queued: Callable[[], None]
    has_inline_space: Callable[[], bool] = always_true

    def parent_ids(self, path: str) -> tuple[str, ...]:
        """Return enough new inode IDs for all ancestors of ``path``."""
        return new_inode_ids(self.now(), self.token_bytes, depth(path))

    def new_ids(self, path: str) -> tuple[str, ...]:
        """Return a new inode ID for ``path``, followed by enough IDs for all its ancestors."""
        return new_inode_ids(self.now(), self.token_bytes, depth(path) + 1)

    def new_inode_id(self) -> str:
        """Return a new inode ID."""
        return new_inode_id(self.now(), self.token_bytes)


def locked(context: FileContext, *paths: str) -> AbstractAsyncContextManager[None]:
    """
    Return a context manager that holds the locks on ``paths``.

    :raises callfs.errors.ResourceLocked: the locks were not all acquired within ``file_op_timeout``.
    """
    return _Locks(context, paths)


class _Locks(AbstractAsyncContextManager[None]):
    """
    An asynchronous context manager that holds path locks.

    This is not an ``asynccontextmanager``, because many writes take a lock and the generator would cost as much as
    the lock itself.
    """

    __slots__ = ("_context", "_leases", "_paths")

    def __init__(self, context: FileContext, paths: tuple[str, ...]) -> None:
        self._context = context
        self._paths = paths
        self._leases: tuple[ILease, ...] = ()

    async def __aenter__(self) -> None:
        context = self._context
        acquiring = context.locks.acquire(self._paths, context.settings.file_op_timeout_seconds)
        self._leases = await release_if_cancelled(acquiring, self._release)

    async def __aexit__(self, *_exception: object) -> None:
        self._release(self._leases)

    def _release(self, leases: tuple[ILease, ...]) -> None:
        """Release the locks without waiting, so that an unresponsive lock server cannot delay the response."""
        for lease in leases:
            released = lease.release()
            # The release has usually completed already, and adding a callback would cost as much as the lock
            # itself.
            if not is_settled(released) or released.result is not None:
                self._context.background.shield(released.addErrback(_log_release_failure, lease.key))


def _log_release_failure(failure: Failure, key: str) -> None:
    # The lease will expire. Work done under it remains valid, because the command itself checks for conflicts.
    log_failed(_log, "the lock {lock} could not be released", failure, event="lock_release_failed", lock=key)
