"""The dependencies of all code that reads or copies blobs: metadata store, backends, peers, settings and clock."""

import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.interfaces import IReactorTime

from callfs.backends.interfaces import IBlobBackend, IPeers
from callfs.backends.read_cache.interfaces import IReadCache
from callfs.encryption.keys import Key, Keyring
from callfs.errors import BadRequest, KeyUnavailable, PeerUnavailable
from callfs.ids import TokenBytes, new_blob_id, new_small_blob_id, with_key_number
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.storage.encryption import NO_ENCRYPTION, Encryption, encryption_of
from callfs.metadata.storage.topology import NodeReport
from callfs.model import Inode, Instance, LocalPlacement, Placement
from callfs.paths import ROOT
from callfs.runtime.deferreds import BackgroundTasks
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.periodic_job import LeaseState
from callfs.runtime.threads import JobRunner, SynchronousRunner
from callfs.runtime.transfer_memory import TransferMemory
from callfs.storage.alarms import Alarms
from callfs.storage.placement.cluster import Cluster
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND, backend_of
from callfs.storage.settings import EngineSettings
from callfs.storage.sidecar_builds import SidecarBuilds
from callfs.storage.upload_slots import Slots
from callfs.telemetry.metrics import Metrics

MICROSECONDS = 1_000_000

REPORT_INTERVAL_SECONDS = 60.0
"""Time after which a shard that is still damaged is reported again."""


ENCRYPTION_CACHE_SECONDS = 1.0
"""Time after which every write follows a change of the encryption key."""
_REGISTERED_SECONDS = 45.0
"""A node whose heartbeat is younger than this is not forgotten for as long again; see ``jobs.departures``."""


class DamageReports:
    """The shards that were reported within the last minute."""

    def __init__(self) -> None:
        self._reported: dict[str, float] = {}

    def take_unreported(self, shard_ids: Iterable[str], seconds: float) -> list[str]:
        """
        Return the shards that have not been reported recently, and mark them as reported.

        :param seconds: the current time of a monotonic clock.
        """
        while self._reported and next(iter(self._reported.values())) <= seconds - REPORT_INTERVAL_SECONDS:
            del self._reported[next(iter(self._reported))]
        unreported = [shard_id for shard_id in shard_ids if shard_id not in self._reported]
        self._reported.update(dict.fromkeys(unreported, seconds))
        return unreported


def microseconds(seconds: float) -> int:
    """Convert a duration to the unit of timestamps."""
    return int(seconds * MICROSECONDS)


def do_nothing() -> None:
    """Ignore a notification. This is the default for the callbacks below."""


@dataclass
class ClusterCache:
    """The state that writes last read, and when. See :mod:`callfs.storage.cluster_state`."""

    root: Inode | None = None
    root_seconds: float = -math.inf
    instances: tuple[Instance, ...] = ()
    reports: dict[str, NodeReport] = field(default_factory=dict)
    nodes_seconds: float = -math.inf
    cluster: Cluster | None = None
    cluster_inputs: object = None
    encryption: Encryption = NO_ENCRYPTION
    encryption_seconds: float = -math.inf
    keyless_until_seconds: float = -math.inf
    plaintext_buckets: set[str] = field(default_factory=set)
    """The top-level directories that were found to have no default encryption, since ``encryption`` was read."""


@dataclass
class OmittedHeartbeat:
    """The last heartbeat that this node did not store because it was idle. Only the main process knows of it."""

    at: int | None = None

    def record(self, at: int) -> None:
        """Record another one."""
        self.at = at


@dataclass
class QuotaSettings:
    """
    :param protected_seconds: ``limits.protect_history_for``, or 0; see ``fs.history_protection``.
    :param single_key_users: the users with one key in the configuration. The history cannot tell several apart.
    """

    protected_seconds: float = 0
    single_key_users: frozenset[str] = frozenset()


def never_rewound() -> Deferred[bool]:
    """Return ``False``. This is the check for rewinds in work that a rewind must not pause."""
    return succeed(False)


def disk_is_present() -> Deferred[bool]:
    """Return ``True``. This replaces the check of the data directory on a diskless node, and in a backup."""
    return succeed(True)


@dataclass(frozen=True, kw_only=True)
class StorageContext:
    """
    The dependencies of all code that reads or copies blobs. Those that protect data have no default.

    :param backends: this node's backends, keyed by the names used in requests and in ``X-CallFS-Backend``.
    :param peers: the other nodes.
    :param now: a function that returns the current wall-clock timestamp.
    :param is_rewound: returns whether the database has lost commits that the operator has yet to deal with.
    :param may_delete_objects: returns whether a job may delete from the bucket. It may not after a rewind, or
        while a second database may use the bucket.
    :param lower_bound: the function behind :meth:`earliest`, or ``None`` if ``now`` is never in doubt.
    :param credential_clock: the function behind :meth:`credential_time`, or ``None`` in the same case.
    :param recent_metadata: the store's view behind :attr:`recent`, or ``None`` if it has none.
    :param read_cache: the cache of the bucket's content, which only :attr:`through_cache` reads.
    :param without_cache: the context whose :attr:`through_cache` this is.
    :param failpoint: a hook called at named points, where a test can terminate the process.
    :param background: the runner for work that must complete even if its caller is cancelled.
    :param jobs: the runner for erasure encoding and decoding.
    :param memory: this process's memory for transfers.
    :param damage_reports: the copies and shards that readers have recently found damaged.
    :param sidecar_builds: the blobs without checksums that are being verified for readers.
    :param s3_upload_slots: the limit on erasure-coded uploads to S3.
    :param on_replication_queued: called when a command may have given the reconciler work.
    :param has_disk: a function that returns whether the data directory is still the one that the node started with.
    :param keys: the encryption keys, which the backends share.
    :param maintenance: whether this node does the periodic work on shared state; see ``jobs.maintenance_lease``.
    """

    metadata: IMetadataStore
    backends: Mapping[str, IBlobBackend]
    peers: IPeers
    settings: EngineSettings
    now: Callable[[], int]
    clock: IReactorTime
    token_bytes: TokenBytes
    metrics: Metrics
    is_rewound: Callable[[], Awaitable[bool]]
    may_delete_objects: Callable[[], Awaitable[bool]]
    has_disk: Callable[[], Deferred[bool]]
    lower_bound: Callable[[], int] | None
    credential_clock: Callable[[], int] | None
    quotas: QuotaSettings
    keys: Keyring
    maintenance: LeaseState
    memory: TransferMemory
    s3_upload_slots: Slots
    recent_metadata: IMetadataStore | None = None
    read_cache: IReadCache | None = None
    without_cache: StorageContext | None = None
    failpoint: Failpoint = no_failpoint
    background: BackgroundTasks = field(default_factory=BackgroundTasks)
    jobs: JobRunner = field(default_factory=SynchronousRunner)
    damage_reports: DamageReports = field(default_factory=DamageReports)
    sidecar_builds: SidecarBuilds = field(default_factory=SidecarBuilds)
    on_replication_queued: Callable[[], None] = do_nothing
    cache: ClusterCache = field(default_factory=ClusterCache)
    alarms: Alarms = field(default_factory=Alarms)
    omitted_heartbeat: OmittedHeartbeat = field(default_factory=OmittedHeartbeat)

    @cached_property
    def recent(self) -> StorageContext:
        """
        A context for polling, whose reads are cheaper but may miss the last few seconds.

        Use it only to look for work, or for metrics. The work itself must read its evidence from this context.
        """
        if self.recent_metadata is None:
            return self
        return replace(self, metadata=self.recent_metadata, recent_metadata=None, cache=ClusterCache())

    @cached_property
    def through_cache(self) -> StorageContext:
        """
        A context that reads the bucket through the read cache.

        Use it only for content that goes to a client. Its reads prove nothing about what the bucket holds.
        """
        if self.read_cache is None:
            return self
        return replace(self, backends={**self.backends, S3_BACKEND: self.read_cache.blobs}, without_cache=self)

    @property
    def is_diskless(self) -> bool:
        """Whether this node stores neither blobs nor a copy of the Raft state."""
        return LOCAL_BACKEND not in self.backends and not self.settings.has_metadata_replica

    @property
    def relies_on_holder(self) -> bool:
        """Whether this node has nothing of its own to watch, and another node has the maintenance lease."""
        return self.is_diskless and not self.maintenance.is_held

    @property
    def diskless_audience(self) -> LeaseState:
        """The lease for results that only diskless nodes use. A Raft cluster has none, and would log them."""
        return LeaseState() if self.settings.has_metadata_replica else self.maintenance

    def earliest(self) -> int:
        """Return a time that has certainly been reached. Only this may decide that data has expired."""
        return (self.lower_bound or self.now)()

    def credential_time(self) -> int:
        """See :meth:`callfs.runtime.clock.NodeClock.for_credentials`."""
        return (self.credential_clock or self.now)()

    async def encryption(self) -> Encryption:
        """Return the encryption state for new content, which may be :data:`ENCRYPTION_CACHE_SECONDS` old."""
        cache = self.cache
        if self.keys.path is None:
            if self._may_have_missed_key():
                await self._require_no_key()
            return NO_ENCRYPTION
        if (seconds := self.clock.seconds()) >= cache.encryption_seconds + ENCRYPTION_CACHE_SECONDS:
            root = await self.metadata.get(ROOT)
            assert root is not None
            if seconds >= cache.encryption_seconds:  # a later read may have finished first
                cache.encryption, cache.encryption_seconds = encryption_of(root), seconds
                cache.plaintext_buckets = set()
        return cache.encryption

    def _may_have_missed_key(self) -> bool:
        """Return whether this node may have been forgotten. No key can be enabled that a registered node lacks."""
        return self.is_diskless and self.clock.seconds() >= self.cache.keyless_until_seconds

    async def _require_no_key(self) -> None:
        seconds, own_id = self.clock.seconds(), self.settings.instance_id
        ages = [
            abs(self.now() - each.last_seen_at) for each in await self.metadata.instances() if each.id == own_id
        ]
        root = await self.metadata.get(ROOT)
        assert root is not None
        if encryption_of(root).fingerprints:
            raise KeyUnavailable("encryption was enabled while this node was cut off; set encryption.key_file")
        stays_registered = any(age < microseconds(_REGISTERED_SECONDS) for age in ages)
        valid_seconds = _REGISTERED_SECONDS if stays_registered else ENCRYPTION_CACHE_SECONDS
        self.cache.keyless_until_seconds = seconds + valid_seconds

    async def disk_key(self) -> Key | None:
        """Return the key for new data on the disks, or ``None`` if that is plaintext."""
        number = (await self.encryption()).on_disks
        return await self.keys.require(number) if number else None

    async def new_blob_id(self, placement: Placement, is_small: bool = False) -> str:
        """
        Return the ID for a new blob, which decides its encryption.

        :param is_small: see :func:`callfs.ids.new_small_blob_id`.
        """
        is_plaintext = self.keys.path is None and not self._may_have_missed_key()
        number = 0 if is_plaintext else (await self.encryption()).key_for(placement)
        blob_id = (new_small_blob_id if is_small else new_blob_id)(self.now(), self.token_bytes)
        return with_key_number(blob_id, number) if number else blob_id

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
