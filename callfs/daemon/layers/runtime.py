"""The first step of building a node: the building blocks that all layers use."""

from dataclasses import dataclass
from typing import Any

from twisted.python.threadpool import ThreadPool

from callfs import __version__
from callfs.backends.s3.part_memory import PartMemory
from callfs.config.budget import Budget
from callfs.config.schema import Config
from callfs.daemon.node_jobs import GetJobs
from callfs.daemon.process import node_budget
from callfs.daemon.process_model import ProcessModel
from callfs.runtime.failpoints import Failpoint
from callfs.runtime.fair_queue import Queues
from callfs.runtime.heap import HeapTrimmer, reuse_transfer_buffers
from callfs.runtime.threads import ResilientThreadPool, ThreadRunner
from callfs.runtime.transfer_memory import TransferMemory
from callfs.telemetry.metrics import Metrics

# More threads could fsync more small files concurrently, but they would contend for the GIL.
_DISK_THREADS = 8
_QUERY_THREADS = 4
_LOOKUP_THREADS = 4
_SENDFILE_THREADS = 8
_CLUSTER_THREADS = 4


@dataclass(frozen=True, kw_only=True)
class Pools:
    """
    The thread pools for blocking work. They are started before and stopped after all other components.

    :param disk: blob reads, writes and fsyncs, which can occupy all of its threads.
    :param queries: long metadata queries and checks of the data directory, which must not wait behind an fsync.
    :param lookups: short metadata queries that may wait for the disk, separate for the same reason.
    :param sendfile: ``sendfile`` calls for downloads, separate for the same reason.
    :param cluster: this node's copy of the Raft state, separate for the same reason.
    """

    disk: ThreadPool
    queries: ThreadPool
    lookups: ThreadPool
    sendfile: ThreadPool
    cluster: ThreadPool

    def start(self) -> None:
        """Start all pools."""
        for pool in (self.disk, self.queries, self.lookups, self.sendfile, self.cluster):
            pool.start()

    def stop(self) -> None:
        """Stop all pools, blocking until the last job has finished."""
        for pool in (self.disk, self.queries, self.lookups, self.sendfile, self.cluster):
            if pool.started:
                pool.stop()


@dataclass(frozen=True, kw_only=True)
class Runtime:
    """
    The building blocks of one process.

    :param processes: the process model, which coordinates with the node's other processes.
    :param budget: the division of the whole node's memory.
    :param queues: the queues in which this process's requests wait.
    :param memory: this process's memory for transfers.
    :param part_memory: its memory for the parts of uploads to the bucket.
    """

    instance_id: str
    reactor: Any
    processes: ProcessModel
    failpoint: Failpoint
    metrics: Metrics
    pools: Pools
    budget: Budget
    heap: HeapTrimmer
    queues: Queues
    memory: TransferMemory
    part_memory: PartMemory

    def disk_threads(self) -> ThreadRunner:
        """Return a runner for :attr:`Pools.disk`."""
        return ThreadRunner(self.reactor, self.pools.disk)

    def waiting_disk_jobs(self) -> int:
        """Return the number of jobs that are waiting for a thread of :attr:`Pools.disk`."""
        return int(self.pools.disk.q.qsize())

    def query_threads(self) -> ThreadRunner:
        """Return a runner for :attr:`Pools.queries`."""
        return ThreadRunner(self.reactor, self.pools.queries)


def build_runtime(
    config: Config, reactor: Any, processes: ProcessModel, failpoint: Failpoint, jobs: GetJobs
) -> Runtime:
    """Build the metrics, the thread pools and the memory accounts from the configuration of the whole node."""
    instance_id = config.instance_discovery.instance_id
    metrics = Metrics({"blob_checksum_mismatch": lambda: reactor.callFromThread(jobs().corruption_alarm.report)})
    metrics.build_info(__version__, instance_id)
    pools = Pools(
        disk=ResilientThreadPool(_DISK_THREADS, "callfs-disk"),
        queries=ResilientThreadPool(_QUERY_THREADS, "callfs-queries"),
        lookups=ResilientThreadPool(_LOOKUP_THREADS, "callfs-lookups"),
        sendfile=ResilientThreadPool(_SENDFILE_THREADS, "callfs-sendfile"),
        cluster=ResilientThreadPool(_CLUSTER_THREADS, "callfs-cluster"),
    )
    budget = node_budget(config)
    reuse_transfer_buffers()
    heap = HeapTrimmer(reactor, ThreadRunner(reactor, pools.disk))
    queues = Queues(reactor, config.limits.queue_timeout)
    memory = TransferMemory(queues, budget.transfer_bytes, heap.note_freed, budget.suspended_downloads)
    metrics.waiting_transfers(lambda: memory.queue.waiting)
    metrics.suspended_downloads(lambda: memory.downloads.suspended)
    metrics.queues(
        lambda: {name: queue.waiting for name, queue in queues.all.items()},
        lambda: {name: queue.refusals for name, queue in queues.all.items()},
    )
    return Runtime(
        instance_id=instance_id,
        reactor=reactor,
        processes=processes,
        failpoint=failpoint,
        metrics=metrics,
        pools=pools,
        budget=budget,
        heap=heap,
        queues=queues,
        memory=memory,
        part_memory=PartMemory(
            reactor, budget.part_bytes, budget.initial_part_bytes, heap.note_freed, memory.set_congested
        ),
    )
