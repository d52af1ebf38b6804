"""
Holds what every operation of the file system works with: metadata store, backends, peers, locks, settings, clock.
"""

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
from callfs.fs.erasure.interfaces import Jobs
from callfs.fs.placement import LOCAL_BACKEND, backend_of
from callfs.ids import TokenBytes, new_inode_id, new_inode_ids
from callfs.locks.interfaces import ILease, ILockService
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import ErasurePlacement, LocalPlacement, Placement
from callfs.paths import depth
from callfs.runtime.deferreds import BackgroundTasks, is_settled, release_if_cancelled
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.failure_log import log_failed
from callfs.runtime.threads import CallingThread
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
    Settings of erasure coding, ``erasure``; the defaults are the documented ones.

    :param enabled: whether new files are coded.
    :param shard_backend: where shards go: on the disks of the nodes, or all into the bucket.
    :param write_parity: parity shards that must be durable before a write succeeds; ``None``: half of them.
    :param automatic: whether new files are coded that nobody has asked it for.
    :param min_file_size: only those of at least so many bytes.
    """

    enabled: bool = False
    data_shards: int = 4
    parity_shards: int = 2
    chunk_size: int = 256 * 1024
    shard_backend: str = LOCAL_BACKEND
    write_parity: int | None = None
    automatic: bool = False
    min_file_size: int = 1024 * 1024

    def least_shards(self, placement: ErasurePlacement) -> int:
        """How many shards of some content must be durable before a write succeeds."""
        parity_shards = placement.parity_shards
        wanted = (parity_shards + 1) // 2 if self.write_parity is None else self.write_parity
        return placement.data_shards + min(wanted, parity_shards)


@dataclass(frozen=True, kw_only=True)
class EngineSettings:
    """
    Settings of the file system; the defaults are the documented ones.

    :param instance_id: ``instance_discovery.instance_id``: who this node is in placements.
    :param default_backend: ``backend.default_backend``: where new files go.
    :param inline_max_size: ``backend.inline_max_size``: new files up to so many bytes go into the metadata store;
        0: none do.
    :param file_op_timeout_seconds: ``server.file_op_timeout``: waiting for a lock, or for a blob to open.
    :param garbage_delay_seconds: ``backend.garbage_delay``: how long bytes that aren't on a local disk outlive
        their file.
    :param replica_backend: ``ha.replica_backend`` when ``ha.replication_enabled``: where second copies go; of a
        file whose first copy is on such a backend there is none.
    :param require_replica_success: ``ha.require_replica_success``: a write makes the second copy itself, and fails
        when it can't.
    :param erasure: how new content is coded.
    :param has_one_writer: whether the metadata store carries out one command after the other, as SQLite and raft
        do. In the others two commands for one path get into each other's way, which a lock spares them.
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
    Intervals of the janitor's background jobs; none is shorter than what safety needs.

    :param instance_id: the node whose blobs are looked after.
    :param garbage_interval_seconds: how often the garbage queue is looked at without being told: so long do bytes
        stay on a disk that were removed through another node.
    :param garbage_delay_seconds: how long bytes that aren't on a local disk outlive a removed tree.
    :param statistics_interval_seconds: how often the store is asked what it holds, which takes it a while.
    :param link_purge_interval_seconds: how often spent links are forgotten.
    :param used_link_age_seconds: how long a used link is remembered as used.
    :param copies_interval_seconds: how often folders are looked for that a broken copy has left.
    :param staging_interval_seconds: how often abandoned staged blobs are looked for.
    :param staged_age_seconds: a staged blob not written to for so long is abandoned.
    :param sweep_interval_seconds: the time between two passes over all blobs, and before the first.
    :param sweep_grace_seconds: a blob younger than this is never judged, and two passes that condemn a blob are
        at least this far apart.
    :param set_aside_seconds: how long condemned bytes are kept before they are deleted.
    :param turn_wait_seconds: how long a sweep of shared storage waits for another node's sweep to end. One that
        takes longer does the work for both.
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
    set_aside_seconds: float = 7 * _DAY_SECONDS
    turn_wait_seconds: float = _HOUR_SECONDS


_log = Logger()


def do_nothing() -> None:
    """Ignore a notification: the default of the callbacks below."""


def always() -> bool:
    """There is room: the default where nothing can tell."""
    return True


class Turns(Protocol):
    """Lets only so many at a time do something; others wait."""

    def acquire(self) -> Deferred[Any]:
        """Wait for a turn. Whoever cancels this has none."""

    def release(self) -> None:
        """End the turn."""


S3_CODINGS = 2
"""So many uploads into shards in S3 may a node have at a time: each takes up to 32 MiB of memory for each shard."""


@dataclass
class Home:
    """
    The node whose disk takes what this one stores anew; see :mod:`callfs.fs.maintenance.closed_nodes`.

    :param known_since: seconds of the clock.
    """

    instance_id: str | None = None
    known_since: float = -math.inf


@dataclass(frozen=True, kw_only=True)
class StorageContext:
    """
    Holds the collaborators of everything that reads or copies blobs.

    :param backends: this node's own, by name, as requests and ``X-CallFS-Backend`` call them.
    :param peers: the other nodes.
    :param now: the wall clock, an instant.
    :param failpoint: called at named points of a flow; a test can end the process there.
    :param background: runs what must go on to its end although its caller has gone.
    :param jobs: where content is coded and decoded.
    :param damage_reports: which shards readers have found damaged of late.
    :param s3_codings: uploads into shards in S3, of which there may be :data:`S3_CODINGS`.
    :param on_replication_queued: called when a command may have ordered a second copy, or the repair of shards.
    :param home: where new blobs go that belong on a node's disk.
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
    jobs: Jobs = field(default_factory=CallingThread)
    s3_codings: Turns = field(default_factory=lambda: DeferredSemaphore(S3_CODINGS))
    damage_reports: DamageReports = field(default_factory=DamageReports)
    on_replication_queued: Callable[[], None] = do_nothing
    home: Home = field(default_factory=Home)

    @property
    def home_id(self) -> str:
        """The node whose disk takes new blobs, this one as a rule."""
        return self.home.instance_id or self.settings.instance_id

    def own_blobs(self, placement: Placement) -> IBlobBackend | None:
        """The backend of this node that has the blobs of a placement; ``None`` when none has."""
        if isinstance(placement, LocalPlacement) and placement.instance_id != self.settings.instance_id:
            return None
        return self.backends.get(backend_of(placement))

    def blobs_at(self, placement: Placement) -> Deferred[IBlobBackend]:
        """
        The backend that has the blobs of a placement, on this node or on another one.

        :raises callfs.errors.PeerUnavailable: the placement can't be reached from here, or not just now.
        """
        own = self.own_blobs(placement)
        if own is not None:
            return succeed(own)
        if isinstance(placement, LocalPlacement) and placement.instance_id != self.settings.instance_id:
            return self.peers.blobs(placement.instance_id)
        return fail(PeerUnavailable(f"this node has no backend {backend_of(placement)}"))

    def known_backend(self, name: str) -> str:
        """
        Check that this node has a backend of this name, and return the name.

        :raises callfs.errors.BadRequest: this node has no such backend.
        """
        if name not in self.backends:
            raise BadRequest(f"there is no backend {name!r} here; known are: {', '.join(sorted(self.backends))}")
        return name

    def garbage_not_before(self, at: int) -> int:
        """When bytes that become garbage at the instant ``at`` may be deleted where readers need them still."""
        return at + microseconds(self.settings.garbage_delay_seconds)


@dataclass(frozen=True, kw_only=True)
class FileContext(StorageContext):
    """
    Holds the collaborators of every operation on files.

    :param on_garbage_queued: called when a command may have queued garbage for this node.
    :param has_inline_room: whether the disk of the metadata store has room for more than names.
    """

    locks: ILockService
    on_garbage_queued: Callable[[], None]
    has_inline_room: Callable[[], bool] = always

    def parent_ids(self, path: str) -> tuple[str, ...]:
        """New inode ids, enough for every directory above ``path``."""
        return new_inode_ids(self.now(), self.token_bytes, depth(path))

    def new_ids(self, path: str) -> tuple[str, ...]:
        """An id for a new inode at ``path``, then enough for every directory above it."""
        return new_inode_ids(self.now(), self.token_bytes, depth(path) + 1)

    def new_inode_id(self) -> str:
        """An id for an inode that is made now."""
        return new_inode_id(self.now(), self.token_bytes)


def locked(context: FileContext, *paths: str) -> AbstractAsyncContextManager[None]:
    """
    Hold the locks of ``paths``.

    :raises callfs.errors.ResourceLocked: not all could be got within ``file_op_timeout``.
    """
    return _Locks(context, paths)


class _Locks(AbstractAsyncContextManager[None]):
    """
    Holds locks during an ``async with``.

    Not an ``asynccontextmanager``: many writes take a lock, and the generator would cost as much as that does.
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
        """
        Give locks back.

        Not waited for: a lock server that falls silent now has no say in when the client gets its answer.
        """
        for lease in leases:
            released = lease.release()
            # Mostly there is nothing to wait for, and a callback would cost as much as the lock.
            if not is_settled(released) or released.result is not None:
                self._context.background.shield(released.addErrback(_not_released, lease.key))


def _not_released(failure: Failure, key: str) -> None:
    # The lease runs out by itself, and what was done under it stands: the command has decided.
    log_failed(_log, "the lock {lock} could not be released", failure, event="lock_release_failed", lock=key)
