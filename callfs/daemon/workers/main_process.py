"""Handlers for calls from workers to the main process, which owns the node's singleton components."""

import os
from collections.abc import Callable
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, DeferredList

from callfs.auth.rate_limit import RateLimiter
from callfs.backends.localfs.reservations import SLOT_BYTES, ReservationTable
from callfs.backends.peer.suspicion import TABLE_BYTES, SuspicionTable
from callfs.daemon.process import CLOCK
from callfs.daemon.process_model import ProcessModel, ServedNode
from callfs.daemon.workers.channel import Channel
from callfs.daemon.workers.datagrams import PortConnectionTracker
from callfs.daemon.workers.rate_limits import SharedRateLimiter, shared_tables
from callfs.daemon.workers.requests import ForwardedRequestHandler
from callfs.daemon.workers.stores import cluster_handlers
from callfs.daemon.workers.upload_slots import WorkerPermits
from callfs.metadata.sqlite.store import SqliteStore
from callfs.runtime.clock import SHARED_BYTES
from callfs.runtime.deferreds import returns_deferred, with_timeout
from callfs.runtime.fair_queue import Queues
from callfs.runtime.ipc import IpcHandlers, Procedure
from callfs.runtime.shared_memory import shared_memory
from callfs.storage.upload_slots import LocalSlots, Slots
from callfs.telemetry.aggregation import AggregatingCollector
from callfs.telemetry.metrics import Metrics
from callfs.telemetry.registry import exposition
from callfs.web.rest.system import Render

_RATE_LIMIT_COUNT = 7
_SAMPLES_TIMEOUT_SECONDS = 1.0


class MainProcessModel(ProcessModel):
    """
    The process model of a main process that has workers, including the handlers for their calls.

    :param reactor: the clock used for timeouts.
    :param children: the maximum number of worker processes.
    :ivar reservations: the disk space that all processes have reserved. This process has the first slot.
    :ivar memory: the file descriptors of the memory that all processes share.
    :ivar serving: the channels to the workers that have finished starting.
    """

    def __init__(self, reactor: Any, children: int) -> None:
        super().__init__()
        self._reactor = reactor
        self._tables = shared_tables(_RATE_LIMIT_COUNT)
        reservations = shared_memory("callfs-reservations", (children + 1) * SLOT_BYTES)
        self.reservations = ReservationTable(reservations)
        suspected = shared_memory("callfs-suspected", TABLE_BYTES)
        self.suspected = SuspicionTable(suspected)
        CLOCK.share(clock := shared_memory("callfs-clock", SHARED_BYTES))
        self.memory = (self._tables, reservations, suspected, clock)
        self.serving: list[Channel] = []
        self._next_table = iter(range(_RATE_LIMIT_COUNT))
        self._listeners: dict[str, Callable[[], None]] = {}
        self._procedures: dict[str, Procedure] = {}
        self._resources: dict[str, object] = {}
        self._slots: Slots
        self._metrics: AggregatingCollector

    def close_memory(self) -> None:
        """Close the descriptors that are needed only to start workers. The rate limiters still lock theirs."""
        for descriptor in set(self.memory) - {self._tables}:
            os.close(descriptor)

    # Shared state

    def limiter(self, rate: float, burst: int) -> RateLimiter:
        """See :class:`ProcessModel`."""
        return SharedRateLimiter(rate, burst, descriptor=self._tables, table=next(self._next_table))

    def notifier(self, event: str, listener: Callable[[], None]) -> Callable[[], None]:
        """See :class:`ProcessModel`. Workers can trigger the listener too."""
        self._listeners[event] = listener
        return listener

    def procedure(self, name: str, handler: Procedure) -> Procedure:
        """See :class:`ProcessModel`. Workers can call the handler too."""
        self._procedures[name] = handler
        return handler

    def upload_slots(self, queues: Queues) -> Slots:
        """See :class:`ProcessModel`."""
        self._slots = LocalSlots(queues)
        return self._slots

    def wrap_resource(self, resource: object) -> object:
        """See :class:`ProcessModel`. Workers may forward requests to any resource."""
        self._resources[type(resource).__name__] = resource
        return resource

    def metrics_renderer(self, metrics: Metrics) -> Render:
        """See :class:`ProcessModel`."""
        self._metrics = AggregatingCollector(metrics.registry)
        return self._render_metrics

    @returns_deferred
    async def _render_metrics(self) -> tuple[str, bytes]:
        await DeferredList([self._fetch_samples(worker) for worker in self.serving], consumeErrors=True)
        return exposition(self._metrics)

    def _fetch_samples(self, worker: Channel) -> Deferred[None]:
        """Fetch a worker's metric samples. If the worker is too busy to reply, its previous samples are used."""
        reply = with_timeout(worker.call("samples"), _SAMPLES_TIMEOUT_SECONDS, self._reactor, TimeoutError)
        return reply.addCallback(partial(self._metrics.update, worker))

    def update_samples(self, worker: Channel, samples: bytes) -> None:
        """Store the latest metric samples of a worker."""
        self._metrics.update(worker, samples)

    # Handlers

    def channel_to_worker(
        self, node: ServedNode, extra_handlers: IpcHandlers, lost: Callable[[], object]
    ) -> Channel:
        """
        Create this process's end of the channel to a new worker.

        :param extra_handlers: additional handlers for the worker's calls.
        :param lost: called after the worker has exited and everything it held in this process has been released.
        """
        requests, permits = ForwardedRequestHandler(self._resources, self._reactor), WorkerPermits(self._slots)
        port_connections = PortConnectionTracker(node.site)
        cluster, release_locks = cluster_handlers(node.membership, node.locks.raw_service)
        channel: Channel

        def ended() -> None:
            if channel in self.serving:
                self.serving.remove(channel)
            self._metrics.process_exited(channel)
            requests.lost()
            permits.lost()
            release_locks()
            port_connections.lost()
            lost()

        handlers: IpcHandlers = {
            **_storage_handlers(node),
            **cluster,
            **requests.handlers,
            **permits.handlers,
            **port_connections.handlers,
            "samples": lambda samples: self._metrics.update(channel, samples),
            **{event: partial(_call_listener, listener) for event, listener in self._listeners.items()},
            **self._procedures,
            **extra_handlers,
        }
        channel = requests.channel = Channel(handlers, ended)
        return channel


def _storage_handlers(node: ServedNode) -> IpcHandlers:
    """Return the handlers for a worker's messages about the metadata store and the disk."""

    def stop_changes(_body: bytes) -> None:
        if isinstance(node.raw_store, SqliteStore):
            node.raw_store.stop_changes()

    def mark_disk_unwritable(_body: bytes) -> None:
        if node.disk is not None:
            node.disk.raw_backend.space.refused = True

    return {"damaged": stop_changes, "disk_refuses": mark_disk_unwritable}


def _call_listener(listener: Callable[[], None], _body: bytes) -> None:
    listener()
