"""Worker access to the Raft metadata and the distributed locks, which the main process owns."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from twisted.python.threadpool import ThreadPool

from callfs.config.schema import Config
from callfs.daemon.settings import local_node
from callfs.daemon.workers.channel import Channel
from callfs.locks.interfaces import ILockService
from callfs.locks.shared import SharedLocks, WorkerLockHandler
from callfs.metadata.interfaces import IMetadataStore
from callfs.runtime.ipc import IpcHandlers
from callfs.telemetry.metrics import Metrics

if TYPE_CHECKING:
    from callfs.daemon.cluster import Membership


def replicated_store(
    channel: Channel, config: Config, reactor: Any, pool: ThreadPool, metrics: Metrics
) -> IMetadataStore:
    """Build the metadata store for a worker whose node is a member of a Raft cluster."""
    from callfs.metadata.raft.shared_store import SharedReplicatedStore, SharedState
    from callfs.metadata.raft.state_files import STATE_DIRECTORY

    return SharedReplicatedStore(
        SharedState(
            channel.call,
            config.raft.data_dir / STATE_DIRECTORY,
            reactor=reactor,
            pool=pool,
            op_timeout_seconds=config.raft.apply_timeout,
            observer=metrics,
        ),
        local_node(config),
    )


def shared_locks(channel: Channel, config: Config) -> ILockService | None:
    """Build a worker's lock service, or return ``None`` if locks are local to each process."""
    return None if config.dlm.type == "local" else SharedLocks(channel.call)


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
    from callfs.metadata.raft.shared_store import SharedMembership

    return {**SharedMembership(membership.raft, membership.state).handlers, **held.handlers}, held.release_all
