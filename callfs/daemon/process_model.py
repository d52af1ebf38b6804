"""The process model, which defines the state that a node's processes share, and its single-process default."""

import time
from collections.abc import Callable
from typing import Any, Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.internet.protocol import DatagramProtocol
from twisted.python.threadpool import ThreadPool

from callfs.auth.rate_limit import RateLimiter
from callfs.backends.peer.suspicion import SuspicionTable
from callfs.backends.s3.part_memory import PartMemory
from callfs.config.budget import Budget
from callfs.config.schema import Config
from callfs.daemon.metadata import Locks
from callfs.daemon.storage import LocalDisk, SharedBucket
from callfs.locks.interfaces import ILockService
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.sqlite.readers import Lookups
from callfs.runtime.fair_queue import Queues
from callfs.runtime.heap import HeapTrimmer
from callfs.runtime.ipc import Procedure
from callfs.runtime.transfer_memory import TransferMemory
from callfs.storage.upload_slots import LocalSlots, Slots
from callfs.telemetry.metrics import Metrics
from callfs.web.rest.system import Render
from callfs.web.server.site import CallFSSite
lazy from callfs.daemon.cluster import Membership


class ServedNode(Protocol):
    """The parts of the main process's :class:`callfs.daemon.node.Node` that workers depend on."""

    @property
    def site(self) -> CallFSSite:
        """The site that accepts the connections."""

    @property
    def raw_store(self) -> IMetadataStore:
        """The uninstrumented metadata store, which applies the workers' commands."""

    @property
    def membership(self) -> Membership | None:
        """The Raft member, if the node belongs to a metadata cluster."""

    @property
    def locks(self) -> Locks:
        """The lock service, which is either distributed or local to this process."""

    @property
    def disk(self) -> LocalDisk | None:
        """The local disk backend, which removes stale staged blobs."""

    @property
    def bucket(self) -> SharedBucket | None:
        """The S3 backend, which may not have been verified yet."""

    @property
    def metrics(self) -> Metrics:
        """The main process's metrics."""

    @property
    def budget(self) -> Budget:
        """The division of the node's memory."""

    @property
    def memory(self) -> TransferMemory:
        """The main process's memory for transfers."""

    @property
    def part_memory(self) -> PartMemory:
        """Its memory for the parts of uploads to the bucket."""

    @property
    def heap(self) -> HeapTrimmer:
        """The job that returns its freed memory to the system."""

    def waiting_disk_jobs(self) -> int:
        """Return the number of its disk jobs that are waiting for a thread."""


class ProcessModel:
    """
    The process model of a single-process node. The main process and the workers each override it in a subclass.

    :ivar suspected: the nodes that any process suspects of being unavailable.
    :ivar started_seconds: when the node started, on the monotonic clock that all processes share.
    """

    is_worker = False
    suspected: SuspicionTable | None = None

    def __init__(self) -> None:
        self.started_seconds = time.monotonic()

    def process_config(self, config: Config) -> Config:
        """Return this process's configuration, in which node-wide limits are replaced by its share."""
        return config

    def store(
        self, config: Config, reactor: Any, pool: ThreadPool, metrics: Metrics, lookups: Lookups | None
    ) -> IMetadataStore | None:
        """Build a worker's metadata store. Return ``None`` in the process that owns the node's store."""
        return None

    def locks(self) -> ILockService | None:
        """Build a worker's proxy for the main process's locks. Return ``None`` in the main process."""
        return None

    def limiter(self, rate: float, burst: int) -> RateLimiter:
        """Create a node-wide rate limiter."""
        return RateLimiter(rate, burst)

    def notifier(self, _event: str, listener: Callable[[], None]) -> Callable[[], None]:
        """Return a function that reports an event to ``listener`` in the main process."""
        return listener

    def procedure(self, _name: str, handler: Procedure) -> Procedure:
        """Return a function that calls ``handler`` in the main process and returns its result."""
        return handler

    def metrics_renderer(self, metrics: Metrics) -> Render:
        """Return the function that renders the metrics of the whole node."""
        return metrics.render

    def upload_slots(self, queues: Queues) -> Slots:
        """Create the node's slots for erasure-coded uploads to S3. This may be called only once."""
        return LocalSlots(queues)

    def share_of_limit(self, count: int) -> int:
        """Return this process's share of a node-wide limit."""
        return count

    def wrap_resource(self, resource: object) -> object:
        """Return the object that serves a resource's routes in this process: the resource itself or a proxy."""
        return resource

    def datagram_protocol(self, serve_here: Callable[[], DatagramProtocol]) -> DatagramProtocol:
        """Create the protocol for the node's UDP port."""
        return serve_here()

    def prepare(self) -> None:
        """Begin slow preparations that depend on nothing else."""

    def start_workers(self, _node: ServedNode, _config: Config) -> Deferred[None]:
        """
        Start the workers once the store is open. They get no requests until :meth:`serve` is called.

        :raises callfs.errors.StartupError: the workers cannot start.
        """
        return succeed(None)

    def serve(self) -> Deferred[None]:
        """Pass requests to the workers from now on. Raises the errors of :meth:`start_workers`."""
        return succeed(None)

    def reload(self, _config: Config) -> Deferred[None]:
        """Send a new configuration to the workers. The result fires once they have applied it."""
        return succeed(None)

    def reopen_logs(self) -> None:
        """Make the workers reopen their log files after rotation."""

    def serve_held(self, _max_seconds: float) -> Deferred[None]:
        """Read the connections that wait for a worker to start, which a shutdown would otherwise close as idle."""
        return succeed(None)

    def stop(self, _grace_seconds: float) -> Deferred[None]:
        """Stop the workers gracefully. The result fires once they have exited."""
        return succeed(None)
