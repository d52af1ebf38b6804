"""The dependencies of every file system operation: metadata store, backends, peers, locks, settings and clock."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Mapping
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
from callfs.fs.health.alarms import Alarms
from callfs.fs.links.lifetime import LinkLifetime
from callfs.fs.placement.cluster import Cluster
from callfs.fs.placement.rules import backend_of
from callfs.fs.settings import EngineSettings
from callfs.fs.usage.reader import UsageReader
from callfs.fs.users import Users
from callfs.ids import TokenBytes, new_inode_id, new_inode_ids
from callfs.locks.interfaces import ILease, ILockService
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.topology import NodeReport
from callfs.model import Inode, Instance, LocalPlacement, Placement
from callfs.paths import depth
from callfs.runtime.deferreds import BackgroundTasks, is_settled, release_if_cancelled
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.failure_log import log_failed
from callfs.runtime.threads import SynchronousRunner
from callfs.telemetry.metrics import Metrics

MICROSECONDS = 1_000_000


def microseconds(seconds: float) -> int:
    """Convert a duration to the unit of timestamps."""
    return int(seconds * MICROSECONDS)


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
class ClusterCache:
    """The state that writes last read, and when. See :mod:`callfs.fs.placement.cluster_state`."""

    root: Inode | None = None
    root_seconds: float = -math.inf
    instances: tuple[Instance, ...] = ()
    reports: dict[str, NodeReport] = field(default_factory=dict)
    nodes_seconds: float = -math.inf
    cluster: Cluster | None = None
    cluster_inputs: object = None


def disk_is_present() -> Deferred[bool]:
    """Return ``True``. This is the default for the check of the data directory."""
    return succeed(True)


@dataclass(frozen=True, kw_only=True)
class StorageContext:
    """
    The dependencies of all code that reads or copies blobs.

    :param backends: this node's backends, keyed by the names used in requests and in ``X-CallFS-Backend``.
    :param peers: the other nodes.
    :param now: a function that returns the current wall-clock timestamp.
    :param lower_bound: the function behind :meth:`earliest`, or ``None`` if ``now`` is never in doubt.
    :param failpoint: a hook called at named points, where a test can terminate the process.
    :param background: the runner for work that must complete even if its caller is cancelled.
    :param jobs: the runner for erasure encoding and decoding.
    :param damage_reports: the copies and shards that readers have recently found damaged.
    :param s3_upload_slots: the semaphore that limits erasure-coded uploads to S3 to :data:`MAX_S3_CODED_UPLOADS`.
    :param on_replication_queued: called when a command may have given the reconciler work.
    :param has_disk: a function that returns whether the data directory is still the one that the node started with.
    """

    metadata: IMetadataStore
    backends: Mapping[str, IBlobBackend]
    peers: IPeers
    settings: EngineSettings
    now: Callable[[], int]
    clock: IReactorTime
    token_bytes: TokenBytes
    metrics: Metrics
    lower_bound: Callable[[], int] | None = None
    failpoint: Failpoint = no_failpoint
    background: BackgroundTasks = field(default_factory=BackgroundTasks)
    jobs: JobRunner = field(default_factory=SynchronousRunner)
    s3_upload_slots: Semaphore = field(default_factory=lambda: DeferredSemaphore(MAX_S3_CODED_UPLOADS))
    damage_reports: DamageReports = field(default_factory=DamageReports)
    on_replication_queued: Callable[[], None] = do_nothing
    has_disk: Callable[[], Deferred[bool]] = disk_is_present
    cache: ClusterCache = field(default_factory=ClusterCache)
    usage: UsageReader = field(default_factory=UsageReader)
    alarms: Alarms = field(default_factory=Alarms)

    def earliest(self) -> int:
        """Return a time that has certainly been reached. Only this may decide that data has expired."""
        return (self.lower_bound or self.now)()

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

    :param users: the users on whose behalf links and unfinished uploads exist.
    :param on_garbage_queued: called when a command may have queued garbage for this node.
    :param has_inline_space: a function that returns whether the metadata store's disk has space for inline content.
    :param free_inline_space: a function that purges history to make such space, and returns whether it has.
    """

    locks: ILockService
    users: Users = field(default_factory=Users)
    link_lifetime: LinkLifetime = field(default_factory=LinkLifetime)
    on_garbage_queued: Callable[[], None]
    has_inline_space: Callable[[], bool] = always_true
    free_inline_space: Callable[[], Awaitable[bool]] | None = None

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
