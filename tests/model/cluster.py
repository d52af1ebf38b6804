"""Nodes that run the daemon's engine and background jobs, with all their I/O passing through the scheduler."""

from collections import Counter
from functools import partial
from random import Random
from types import SimpleNamespace

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import deferLater
from zope.interface import directlyProvides, implementer, providedBy

from callfs.backends.encrypted.backend import encrypted_backend
from callfs.backends.interfaces import IBlobReader, IPartialUpload, IPeers, IStagedBlob
from callfs.encryption.keys import Keyring
from callfs.jobs.clock import ClockWatch
from callfs.jobs.guarded_store import guarded_store
from callfs.jobs.maintenance_lease import MaintenanceLease
from callfs.jobs.purge.held_retention import RetentionGuard
from callfs.jobs.purge.space_requests import Verdict
from callfs.jobs.redundancy.reconciler import Reconciler
from callfs.jobs.redundancy.scrubber import Scrubber
from callfs.jobs.rewinds.watch import Keeper, RewindGuard, RewindWatch
from callfs.locks.local import LocalLocks
from callfs.metadata.interfaces import StoredFile
from callfs.metadata.receipts import Receipts
from callfs.metadata.server_store import ServerStore
from callfs.metadata.storage.topology import NodeReport
from callfs.runtime.clock import NodeClock
from callfs.runtime.periodic_job import LeaseState
from callfs.runtime.threads import SynchronousRunner
from callfs.storage.settings import EngineSettings, ErasureSettings, JanitorSettings
from tests.model.caches import CacheDisk, DaemonCache
from tests.model.disks import Disk, PartialUploads, RangeBucket
from tests.model.scheduler import Scheduler, State
from tests.support import unguarded
from tests.support.encryption import confirmed_keyring
from tests.support.engine import START_AT, USERS, build_filesystem
from tests.support.nodes import FAST_SCRUB
from tests.support.rewinds import MemoryWitness

THRESHOLD = 8192
"""The size from which policies and ``erasure.automatic`` select shards."""
PROFILES = ((2, 1), (4, 2), (2, 2), (3, 2))
REPAIR_DELAY_SECONDS = 30.0
_CAPACITY = 1 << 30
_SYNCHRONOUS = ("supports", "close", "abort", "fileno", "start_hashing", "read_cached", "announce")


class _Scheduled:
    """A store, backend or open blob whose methods run when the scheduler says so."""

    def __init__(self, inner, submit):
        self._inner, self._submit = inner, submit
        directlyProvides(self, providedBy(inner))

    def __getattr__(self, name):
        if name.startswith("_"):
            raise AttributeError(name)
        value = getattr(self._inner, name)
        if name in _SYNCHRONOUS or not callable(value):
            return value
        return lambda *args, **kwargs: self._submit(partial(value, *args, **kwargs)).addCallback(self._wrap)

    def _wrap(self, result):
        is_handle = any(each.providedBy(result) for each in (IStagedBlob, IBlobReader, IPartialUpload))
        return _Scheduled(result, self._submit) if is_handle else result


class _Replica:
    """A node's copy of the metadata. As with Raft, its inline content can be damaged on that node alone."""

    def __init__(self, store, node):
        self._store, self._node = store, node

    def __getattr__(self, name):
        return getattr(self._store, name)

    def _stored(self, blob_id, content):
        return (
            bytes([content[0] ^ 1]) + content[1:] if content and blob_id in self._node.damaged_inline else content
        )

    async def get_content(self, blob_id):
        return self._stored(blob_id, await self._store.get_content(blob_id))

    async def get_with_content(self, *arguments):
        found = await self._store.get_with_content(*arguments)
        return found and StoredFile(found.inode, found.content and self._stored(found.inode.blob.id, found.content))

    async def get_likely_chain(self, *arguments, **options):
        chain, content = await self._store.get_likely_chain(*arguments, **options)
        return chain, content and self._stored(chain[-1].blob.id, content)


class _NoMetrics:
    def __getattr__(self, name):
        return lambda *args, **kwargs: None


@implementer(IPeers)
class _Peers:
    def __init__(self, cluster, process):
        self._cluster, self._process = cluster, process
        self._suspected = set()

    def blobs(self, instance_id):
        node = self._cluster.all_nodes[instance_id]
        return succeed(
            _Scheduled(self._cluster.backends_of(node)["localfs"], partial(self._submit, node, node.server))
        )

    def inline_content(self, instance_id, blob_id, size):
        node = self._cluster.all_nodes[instance_id]
        return self._submit(node, node.server, partial(_Replica(self._cluster.store, node).get_content, blob_id))

    def _submit(self, node, host, function):
        def suspect_if_silent(failure):
            if not node.is_up:
                self.suspect(node.id)
            return failure

        return self._cluster.scheduler.submit(self._process, host, function).addErrback(suspect_if_silent)

    def probe(self, instance_id):
        def conclude():
            self.suspect(instance_id)
            return not self.is_suspected(instance_id)

        is_frozen = self._cluster.all_nodes[instance_id].server.state is State.FROZEN
        return deferLater(self._cluster.clock, 1.0, conclude) if is_frozen else succeed(conclude())

    def suspect(self, instance_id):
        self._suspected.add(instance_id)

    def is_suspected(self, instance_id):
        if self._cluster.all_nodes[instance_id].is_up:
            self._suspected.discard(instance_id)
        return instance_id in self._suspected


class _InstantProbes(_Peers):
    def probe(self, instance_id):
        return succeed(self._cluster.all_nodes[instance_id].is_up)


class Process:
    """
    A daemon or a command that runs on a node.

    :ivar crash_at: the failpoints at which the process crashes.
    """

    def __init__(self, cluster, node):
        self.state, self.crash_at = State.RUNNING, ()
        self.cluster, self.node = cluster, node
        self.services = []
        self.parts = cluster.parts_of(node) | {
            "metadata": self.scheduled(_Replica(cluster.observed_store, node)),
            "backends": {
                name: self.scheduled(disk, cluster.bucket_server if name == "s3" else None)
                for name, disk in cluster.backends_of(node).items()
            },
            "peers": _Peers(cluster, self),
            "failpoint": self._reach,
        }

    def scheduled(self, inner, host=None):
        return _Scheduled(inner, partial(self.cluster.scheduler.submit, self, host or self))

    def _reach(self, failpoint):
        if failpoint in self.crash_at and self.state is State.RUNNING:
            self.cluster.log(f"{self.node.id} crashes at {failpoint}")
            self.crash()

    def crash(self):
        self.state = State.DEAD
        self.cluster.outages += 1
        for service in self.services:
            self.cluster.clock.callLater(0, service.stopService)
        self.services = []


class Daemon(Process):
    """The parts of the daemon that store content, connected as :mod:`callfs.daemon.node` connects them."""

    def __init__(self, cluster, node):
        super().__init__(cluster, node)
        parts = self.parts | {"on_replication_queued": lambda: self.reconciler.kick()}
        clock = NodeClock(lambda: cluster.now() + node.clock_error, lambda: cluster.now() - START_AT)
        rewinds = RewindGuard(lambda: self.rewind_watch, lambda: succeed(True), clock.now)
        store = guarded_store(
            parts["metadata"],
            retention=RetentionGuard(clock),
            space=unguarded.space_requests(
                self._free_space, cluster.clock, parts["settings"].file_op_timeout_seconds
            ),
            rewinds=rewinds,
        )
        parts |= {"now": clock.now, "lower_bound": clock.earliest}
        parts |= {
            "metadata": store,
            "is_rewound": rewinds.is_rewound,
            "may_delete_objects": rewinds.may_delete_objects,
        }
        self.cache = None if node.cache is None else DaemonCache(self)
        if self.cache is not None:
            parts["read_cache"] = self.cache.read_cache
        self.context = context = unguarded.storage_context(
            **parts, maintenance=LeaseState(isinstance(cluster.store, ServerStore))
        )
        if self.cache is not None:
            self.cache.add_keeper(context)
        self.clock_watch = ClockWatch(context, clock)
        self.reconciler = Reconciler(context, REPAIR_DELAY_SECONDS)
        self.scrubber = Scrubber(context, cluster.scrub_settings)
        self.rewind_watch = None
        if isinstance(cluster.store, ServerStore):
            keepers = {
                "localfs": Keeper(node.witness, lambda: succeed(True), self.scrubber.inventory_soon, lambda: True)
            }
            self.rewind_watch = RewindWatch(
                context, Receipts(None), lambda: cluster.failovers, keepers, lambda: None
            )
        common = {name: parts[name] for name in ("metadata", "now", "clock", "metrics")}
        self.heartbeat = unguarded.heartbeat(
            instance_id=node.id,
            root_id=f"root of {node.id}",
            api_endpoint=f"https://{node.id}.example",
            zone=node.zone,
            report=self._report,
            on_displaced=cluster.log,
            **common | {"now": clock.system},
        )
        self.scrubber.on_checked = self.heartbeat.beat_soon
        settings = JanitorSettings(
            instance_id=node.id,
            garbage_delay_seconds=context.settings.garbage_delay_seconds,
            copies_interval_seconds=3600.0,
            link_purge_interval_seconds=30.0,
        )
        self.janitor = unguarded.janitor(
            backends=context.backends,
            settings=settings,
            earliest=clock.earliest,
            is_rewound=context.is_rewound,
            may_delete_objects=context.may_delete_objects,
            lease=context.maintenance,
            **common,
        )
        self.filesystem = build_filesystem(
            locks=cluster.locks,
            users=USERS,
            on_garbage_queued=self.janitor.kick,
            upload_store=self.scheduled(PartialUploads(node.disk)),
            **parts,
        )

    def crash(self):
        super().crash()
        if self.cache is not None:
            self.cache.unlock()

    def _free_space(self, _request):
        """Stand in for the early purge."""
        self.cluster.is_store_full = False
        return succeed(Verdict.GRANTED.value)

    def _report(self):
        free = 0 if self.node.disk.is_full else _CAPACITY
        usage = (free, _CAPACITY - free) if self.cluster.reports_space else (None, 0)
        return NodeReport(*usage, self.scrubber.is_checked)

    async def start(self):
        await self.heartbeat.register()
        await self.clock_watch.check()
        if self.cache is not None:
            await self.cache.keeper.open()
        self.node.server = self
        self.services = [self.clock_watch, self.heartbeat, self.scrubber, self.reconciler, self.janitor]
        if self.cache is not None:
            self.services.append(self.cache.keeper)
        if self.context.maintenance.is_contested:
            self.services.insert(0, MaintenanceLease(self.context, lambda: True))
        for service in self.services:
            service.startService()


class Node:
    """
    A machine.

    :ivar server: the daemon that last accepted requests.
    :ivar started_at: when that daemon was started, in seconds.
    :ivar clock_error: how far its system clock is ahead, in microseconds.
    :ivar damaged_inline: the IDs of the inline content that is damaged in its copy of the metadata.
    :ivar cache: the disk of its read cache, if it has one.
    """

    def __init__(self, name, zone, disk):
        self.id, self.zone, self.disk = name, zone, disk
        self.started_at, self.clock_error, self.damaged_inline = 0.0, 0, set()
        self.witness, self.cache = MemoryWitness(), None
        self.server = SimpleNamespace(state=State.DEAD, crash=lambda: None)

    @property
    def is_up(self):
        return self.server.state is State.RUNNING


class Cluster:
    """
    A cluster whose shape and settings follow from a seed.

    :param cache_directory: if given, the cluster has a bucket, and each node has a read cache below this path.
    :ivar nodes: the registered nodes. ``all_nodes`` also has the forgotten ones.
    :ivar observed_store: the store as the processes see it.
    :ivar outages: the number of faults so far that made a node unavailable or full.
    :ivar failovers: the number of times that the nodes have reached another database server.
    :ivar is_store_full: whether the store refuses the commands that need space.
    :ivar cache_counts: how often each event has occurred in any read cache.
    :ivar events: the history so far, for the report of a failure.
    """

    def __init__(self, store, seed, has_keys=False, cache_directory=None):
        self.keys = confirmed_keyring() if has_keys else Keyring()
        self.random = random = Random(seed)
        self.store = self.observed_store = store
        self.scheduler = Scheduler(Random(random.random()))
        self.clock = self.scheduler.clock
        self.locks = LocalLocks(self.clock)
        self.nodes, self.all_nodes = {}, {}
        self.outages, self.events = 0, []
        self.failovers, self.is_store_full = 0, False
        self.scrub_settings = FAST_SCRUB
        self.size = 3 + seed % 4
        self.zone_count = random.choice((None, None, 2, 3, 3, 4))
        self.bucket = Disk("s3", self.now) if random.random() < 0.5 else None
        self._cache_directory, self.cache_counts = cache_directory, Counter()
        if cache_directory is not None:
            self.bucket = RangeBucket("s3", self.now)
        self.bucket_server = SimpleNamespace(state=State.RUNNING)
        self.reports_space = random.random() < 0.5
        data_shards, parity_shards = random.choice(PROFILES)
        self.erasure = ErasureSettings(
            enabled=True,
            data_shards=data_shards,
            parity_shards=parity_shards,
            chunk_size=4096,
            automatic=random.random() < 0.6,
            min_file_size=THRESHOLD,
        )
        self._settings = {
            "erasure": self.erasure,
            "garbage_delay_seconds": 10.0,
            "inline_max_size": random.choice((0, 64)),
            "has_metadata_replica": True,
            "has_one_writer": random.random() < 0.5,
            "replica_backend": "s3" if self.bucket and random.random() < 0.3 else None,
            "require_replica_success": random.random() < 0.5,
        }
        self._ids = Random(random.random())
        self.log(f"{self.zone_count} zones, bucket {bool(self.bucket)}, {self._settings}")

    def set_garbage_delay(self, seconds):
        """Change the setting for the daemons that start from now on."""
        self._settings["garbage_delay_seconds"] = seconds

    def log(self, text):
        self.events.append(f"{self.clock.seconds():8.1f} s, step {self.scheduler.steps}: {text}")

    def now(self):
        return START_AT + int(self.clock.seconds() * 1_000_000)

    @property
    def is_bucket_down(self):
        return self.bucket_server.state is State.DEAD

    def is_impaired(self):
        """Return whether a node is unavailable or full."""
        return any(not node.is_up or node.disk.is_full for node in self.nodes.values())

    def up_nodes(self):
        return [node for node in self.nodes.values() if node.is_up]

    def backends_of(self, node):
        disks = {"localfs": node.disk} | ({} if self.bucket is None else {"s3": self.bucket})
        return {name: encrypted_backend(disk, self.keys, SynchronousRunner()) for name, disk in disks.items()}

    def parts_of(self, node):
        return {
            "settings": EngineSettings(instance_id=node.id, **self._settings),
            "now": self.now,
            "clock": self.clock,
            "token_bytes": self._ids.randbytes,
            "metrics": _NoMetrics(),
            "keys": self.keys,
        }

    def inspector(self):
        """Return the context of a running node, in which nothing waits for the scheduler."""
        node = self.up_nodes()[0]
        peers = _InstantProbes(self, None)
        return unguarded.storage_context(
            metadata=self.store, backends=self.backends_of(node), peers=peers, **self.parts_of(node)
        )

    async def finish(self, task):
        """Run the scheduler until a task has ended, and return its result."""
        await self.scheduler.run_until(lambda: task.called)
        return await task

    async def start(self, node):
        await self.finish(Deferred.fromCoroutine(Daemon(self, node).start()))
        node.started_at = self.clock.seconds()

    async def add_node(self):
        number = len(self.all_nodes)
        name = f"node-{number + 1}"
        zone = name if self.zone_count is None else f"zone-{number % self.zone_count + 1}"
        node = self.nodes[name] = self.all_nodes[name] = Node(name, zone, Disk("localfs", self.now))
        if self._cache_directory is not None:
            node.cache = CacheDisk(self._cache_directory / name, self.random)
        await self.start(node)

    async def stop(self):
        for node in self.all_nodes.values():
            node.server.crash()
        await self.scheduler.wait(60)
