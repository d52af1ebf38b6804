"""
Sharing of the metadata store and the locks among a node's processes.

Each process is a client of a PostgreSQL or Redis store. The main process owns the Raft member and the locks.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from twisted.python.threadpool import ThreadPool

from callfs.config.schema import Config
from callfs.daemon.workers.channel import Channel
from callfs.locks.interfaces import ILockService
from callfs.locks.shared import WorkerLockHandler
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.sqlite.readers import Lookups
from callfs.runtime.ipc import IpcHandlers
from callfs.telemetry.metrics import Metrics
lazy from callfs.daemon.cluster import Membership
lazy from callfs.metadata.raft.shared_store import SharedMembership, SharedReplicatedStore, SharedState
lazy from callfs.metadata.raft.state_files import STATE_DIRECTORY


@dataclass(frozen=True)
class StoreShare:
    """
    The information that a worker needs to use the store.

    :param connections: the maximum number of connections that the worker may open.
    :param opened: the state that the main process found on opening the store. See the store's class.
    """

    connections: int
    opened: Any


class ConnectionBudget:
    """
    The division of a node's metadata store connections among its processes.

    :param count: ``metadata_store.pool_size``.
    :param workers: the number of workers. The main process gets a share of its own in addition.
    """

    def __init__(self, count: int, workers: int) -> None:
        self.main_share = max(1, count // (workers + 1))
        each, remainder = divmod(count - self.main_share, workers)
        self._free = [each + (number < remainder) for number in range(workers)]

    def allocate(self, store: IMetadataStore) -> StoreShare:
        """Allocate a share to a new worker."""
        return StoreShare(self._free.pop(0), getattr(store, "opened", None))

    def release(self, share: StoreShare) -> None:
        """Release the share of a worker that has exited."""
        self._free.insert(0, share.connections)


def with_connections(config: Config, count: int) -> Config:
    """Return the configuration for a process that may open ``count`` connections to the store."""
    return replace(config, metadata_store=replace(config.metadata_store, pool_size=count))


def uses_database_server(config: Config) -> bool:
    """Return whether the store is on a database server, which each process reads from and writes to directly."""
    return not config.raft_metadata and config.metadata_store.type in ("postgres", "redis")


def replicated_store(
    channel: Channel, config: Config, reactor: Any, pool: ThreadPool, metrics: Metrics, lookups: Lookups | None
) -> IMetadataStore:
    """Build the metadata store for a worker whose node is a member of a Raft cluster."""
    return SharedReplicatedStore(
        SharedState(
            channel.call,
            config.raft.data_dir / STATE_DIRECTORY,
            reactor=reactor,
            pool=pool,
            lookups=lookups,
            op_timeout_seconds=config.raft.apply_timeout,
            observer=metrics,
        ),
    )


def cluster_handlers(
    membership: Membership | None, locks: ILockService
) -> tuple[IpcHandlers, Callable[[], object]]:
    """
    Return the main process's handlers for one worker, and a cleanup function to call when the worker exits.

    :param locks: the uninstrumented lock service. The worker records the metrics for its own operations.
    """
    held = WorkerLockHandler(locks)
    if membership is None:
        return held.handlers, held.release_all
    return {**SharedMembership(membership.raft, membership.state).handlers, **held.handlers}, held.release_all
