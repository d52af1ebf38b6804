"""The worker pool, which runs in the main process and starts, replaces and stops the workers."""

import socket
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, DeferredList, FirstError, gatherResults
from twisted.internet.protocol import DatagramProtocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.backends.interfaces import IBlobBackend
from callfs.config.schema import AUTO, Config
from callfs.daemon.process import node_budget
from callfs.daemon.process_model import ProcessModel, ServedNode
from callfs.daemon.workers.bucket import initial_bucket_events, publish_bucket_events
from callfs.daemon.workers.channel import Channel, connect, pack
from callfs.daemon.workers.command_link import CommandReceiver
from callfs.daemon.workers.connections import HandoffConnection
from callfs.daemon.workers.datagrams import DelegatedPort
from callfs.daemon.workers.distribution import ConnectionBalancer, WorkerConnections
from callfs.daemon.workers.fork_server import ForkServer, extra_modules, reap
from callfs.daemon.workers.key_files import KeyFiles
from callfs.daemon.workers.main_process import MainProcessModel
from callfs.daemon.workers.on_demand import OnDemand
from callfs.daemon.workers.stores import ConnectionBudget, StoreShare, uses_database_server, with_connections
from callfs.errors import CallFSError, MetadataUnavailable, StartupError
from callfs.metadata.sqlite.store import SqliteStore
from callfs.runtime.clock import system_clock
from callfs.runtime.deferreds import Signal, returns_deferred, with_timeout
from callfs.runtime.threads import start_thread
from callfs.telemetry.log import LogObserver
from callfs.telemetry.log_relay import LogRelay
from callfs.telemetry.log_stream import report_unwritten_lines

_REPLACEMENT_DELAY_SECONDS = 1.0
"""Delay before replacing a worker that never served. A worker that did serve is replaced immediately."""
_EXIT_GRACE_SECONDS = 3.0
"""Extra time that workers get to exit after their grace period."""
_LOG_FLUSH_SECONDS = 0.5
"""How long a shutdown waits for a full output to accept any more of the workers' last log lines."""

_log = Logger()

CLEANUP_DELAY_SECONDS = 60.0
"""
Delay before the cleanup. No process reports its single-step writes of small blobs, so those must finish first.
"""


class _Worker:
    """
    The main process's record of one worker.

    :param port: the UDP port, if the worker serves that instead of connections.
    :param slot: the worker's slot in the table of disk space reservations.
    """

    def __init__(self, port: DelegatedPort | None, slot: int) -> None:
        self.port = port
        self.slot = slot
        self.connections = WorkerConnections()
        self.channel: Channel
        self.store: StoreShare
        self.pid = 0
        """The process ID, or 0 until the worker is serving."""
        self.has_retired = False


class WorkerPool(MainProcessModel):
    """
    The worker processes of this node.

    :param size: the number of workers. With ``server.workers: auto``, it is their maximum.
    :param config: the node's configuration.
    :param observer: the log observer, whose output the workers share.
    :param fork_server: the fork server, which is started if it is not already running.
    """

    def __init__(
        self, size: int, config: Config, reactor: Any, observer: LogObserver, fork_server: ForkServer
    ) -> None:
        super().__init__(reactor, size + 1)  # one more may serve HTTP/3
        self._config = config
        self._size = size
        self._store_connections = ConnectionBudget(
            config.metadata_store.pool_size, config.child_process_count(size)
        )
        self._observer = observer
        self._log_relay: LogRelay | None = None
        self._fork_server = fork_server
        self._is_auto = config.server.workers == AUTO
        self._distribution = ConnectionBalancer(reactor, self._is_auto)
        self._on_demand: OnDemand | None = None
        self._key_files = KeyFiles(config) if self._is_auto else None
        self._has_reported_failure = False
        self._port: DelegatedPort | None = None
        self._workers: list[_Worker] = []
        self._has_workers = False
        self._stopping = False
        self._all_exited = Signal()
        self._node: ServedNode

    def process_config(self, config: Config) -> Config:
        """See :class:`ProcessModel`."""
        return with_connections(config, self._store_connections.main_share)

    def datagram_protocol(self, serve_here: Callable[[], DatagramProtocol]) -> DatagramProtocol:
        """See :class:`ProcessModel`. An additional worker serves the UDP port."""
        self._port = DelegatedPort(serve_here)
        return self._port

    def prepare(self) -> None:
        """Start the fork server, so that it imports the workers' modules while this process starts up."""
        # A failure will recur, and be reported, when a worker is started.
        with suppress(OSError):
            self._fork_server.start()

    @returns_deferred
    async def start_workers(self, node: ServedNode, config: Config) -> None:
        """See :class:`ProcessModel`."""
        self._node, self._config = node, config
        # Not in the constructor: twistd forks after that, and the relay's thread would not survive.
        if self._observer.start_relay is not None:
            self._log_relay = self._observer.start_relay(start_thread)
        if node.disk is not None:
            node.disk.raw_backend.staged_elsewhere = self._staged
            node.disk.raw_backend.space.share(self.reservations)
        if node.bucket is not None:
            node.bucket.bucket.staged_elsewhere = self._staged
            publish_bucket_events(node.bucket, self._broadcast_bucket_event)
        node.metrics.workers(lambda: len(self.serving))
        await self._await_workers([] if self._is_auto else [self._start_worker() for _ in range(self._size)])

    @returns_deferred
    async def serve(self) -> None:
        """See :class:`ProcessModel`."""
        if self._has_workers and self._port is not None:  # this worker serves as soon as it has started
            await self._await_workers([self._start_worker(self._port)])
        if self._has_workers and self._is_auto:
            self._on_demand = OnDemand(
                self._node, self._reactor, self._distribution, self._grow, self._retire, self._main_connections()
            )
            self._node.site.handoff = partial(HandoffConnection, self._on_demand.place)
        elif self._has_workers:
            self._node.site.handoff = partial(HandoffConnection, self._distribution.hand_over)
        elif self._port is not None:
            self._port.serve_locally()

    def _main_connections(self) -> int:
        """Return the number of connections that the main process can serve without making any of them wait."""
        count = self._node.budget.main_connections
        return min(count, self._store_connections.main_share) if uses_database_server(self._config) else count

    async def _await_workers(self, workers: list[Deferred[None]]) -> None:
        try:
            await gatherResults(workers, consumeErrors=True)
        except FirstError as error:
            self._has_workers = False
            self._fall_back_to_single_process(error.subFailure.value)
        else:
            self._has_workers = True

    def _fall_back_to_single_process(self, error: BaseException | None) -> None:
        """Fall back to serving everything in this process, unless workers were configured explicitly."""
        reason = self._failure_reason(error)
        if not self._is_auto:
            raise StartupError(f"the worker processes can't start: {reason}") from error
        self._stopping = True
        self._fork_server.kill()
        _log.warn(
            "the worker processes can't start, so a single process serves everything: {reason}",
            event="workers_unavailable",
            reason=reason,
        )

    def _failure_reason(self, error: BaseException | None) -> str:
        return str(error) if isinstance(error, OSError) else self._fork_server.failure_reason()

    def _grow(self) -> Deferred[bool] | None:
        """Start another worker, unless the pool is full. The result is whether it serves."""
        if sum(worker.port is None for worker in self._workers) >= self._size:
            return None
        return self._start_on_demand()

    @returns_deferred
    async def _start_on_demand(self) -> bool:
        try:
            await self._start_worker()
        except (MetadataUnavailable, OSError) as error:
            reason = self._failure_reason(error)
            if not self._stopping and not self._has_reported_failure:
                self._has_reported_failure = True
                _log.warn(
                    "a worker process can't start, so the running processes serve everything: {reason}",
                    event="workers_unavailable",
                    reason=reason,
                )
            return False
        self._has_reported_failure = False
        return True

    @returns_deferred
    async def _retire(self, worker: _Worker) -> None:
        """End a worker that has no connections, unless it still has work."""
        self._dismiss(worker)
        with suppress(MetadataUnavailable):  # it has died, which is handled as usual
            if samples := await worker.channel.call("retire"):
                self.update_samples(worker.channel, samples)
                worker.has_retired = True
                worker.channel.transport.loseConnection()  # type: ignore[union-attr]
            else:
                self._employ(worker)

    def _employ(self, worker: _Worker) -> None:
        self._distribution.add_worker(worker.connections)
        if self._on_demand is not None:
            self._on_demand.add_worker(worker)

    def _dismiss(self, worker: _Worker) -> None:
        self._distribution.withdraw_worker(worker.connections)
        if self._on_demand is not None:
            self._on_demand.remove_worker(worker)

    @returns_deferred
    async def _start_worker(self, port: DelegatedPort | None = None) -> None:
        worker = _Worker(port, min(set(range(1, self._size + 2)) - {each.slot for each in self._workers}))
        clients = worker.connections.source if port is None else port.socket
        log = self._observer.descriptor if self._log_relay is None else self._log_relay.sink.fileno()
        with self._command_link() as link:
            channel = self._fork_server.fork_worker(clients, log, (*self.memory, *link))
        lost = partial(self._worker_exited, worker)
        worker.channel = self.channel_to_worker(self._node, worker.connections.handlers, lost)
        worker.store = self._store_connections.allocate(self._node.raw_store)
        self._workers.append(worker)
        connect(self._reactor, channel, worker.channel)
        bucket_events = initial_bucket_events(self._node.bucket)
        key_files = {} if self._key_files is None else self._key_files.content
        startup_args = pack(
            self._size, self._config, key_files, bucket_events, worker.store, worker.slot, self.started_seconds
        )
        try:
            worker.pid = int(await worker.channel.call("begin", startup_args))
        except MetadataUnavailable:
            # If the worker is running but cannot serve, closing its channel makes it exit.
            worker.channel.transport.loseConnection()  # type: ignore[union-attr]
            raise
        self.serving.append(worker.channel)
        if port is None:
            self._employ(worker)
        if port is None and self._is_auto:
            _log.info("started a worker process (PID {pid})", event="worker_started", pid=worker.pid)

    @contextmanager
    def _command_link(self) -> Iterator[tuple[int, ...]]:
        """Yield the descriptor on which a new worker sends its commands, if the node has an SQLite writer."""
        store = self._node.raw_store
        if not isinstance(store, SqliteStore) or store.writer is None:
            yield ()
            return
        main_end, worker_end = socket.socketpair()
        with worker_end:
            store.writer.serve(CommandReceiver(main_end))
            yield (worker_end.fileno(),)

    def _broadcast_bucket_event(self, event: bytes) -> None:
        for worker in self._workers:
            worker.channel.notify("bucket", event)

    def _staged(self) -> Deferred[Collection[str]]:
        return collect_staged_blobs([worker.channel for worker in self._workers])

    def reload(self, config: Config) -> Deferred[None]:
        """See :class:`ProcessModel`."""
        self._config = config
        if self._key_files is not None:
            self._key_files.reload(config)
        replies = [worker.channel.call("reload", pack(config)) for worker in self._workers]
        # If a worker exits in the meantime, its replacement starts with the new configuration.
        return DeferredList(replies, consumeErrors=True).addCallback(lambda _: None)

    def reopen_logs(self) -> None:
        """See :class:`ProcessModel`."""
        for worker in self._workers:
            worker.channel.notify("reopen")

    def _worker_exited(self, worker: _Worker) -> None:
        self._workers.remove(worker)
        self._store_connections.release(worker.store)
        self.reservations.release_slot(worker.slot)
        self._dismiss(worker)
        self._distribution.remove_worker(worker.connections)
        if self._stopping:
            if not self._workers:
                self._all_exited.fire()
            return
        self._reactor.callLater(_REPLACEMENT_DELAY_SECONDS, reap, worker.pid)
        if worker.has_retired:
            _log.info("retired an idle worker process (PID {pid})", event="worker_retired", pid=worker.pid)
            return
        is_on_demand = self._is_auto and worker.port is None
        _log.error(
            "a worker process exited (PID {pid}); {remedy}",
            event="worker_ended",
            pid=worker.pid,
            remedy="another starts when it is needed" if is_on_demand else "starting a replacement",
        )
        if self._node.disk is not None:
            schedule_cleanup(self._node.disk.raw_backend, self._reactor, system_clock())
        if self._has_workers and not is_on_demand:
            delay_seconds = 0.0 if worker.pid else _REPLACEMENT_DELAY_SECONDS
            self._reactor.callLater(delay_seconds, self._replace, worker.port)

    def _replace(self, port: DelegatedPort | None) -> None:
        if not self._stopping:
            self._start_worker(port).addErrback(self._replacement_failed, port)

    def _replacement_failed(self, failure: Failure, port: DelegatedPort | None) -> None:
        # If the worker was forked, its exit is handled like that of any other worker.
        if failure.trap(MetadataUnavailable, OSError) is OSError:
            _log.error(
                "a worker process can't start: {reason}; retrying",
                event="worker_not_started",
                reason=str(failure.value),
            )
            self._reactor.callLater(_REPLACEMENT_DELAY_SECONDS, self._replace, port)

    @returns_deferred
    async def serve_held(self, max_seconds: float) -> None:
        """See :class:`ProcessModel`."""
        if self._on_demand is not None:
            await self._on_demand.serve_held(max_seconds)

    @returns_deferred
    async def stop(self, grace_seconds: float) -> None:
        """See :class:`ProcessModel`."""
        self._stopping = True
        self._distribution.stop()
        if self._on_demand is not None:
            self._on_demand.stop()
        if self._workers:
            for worker in self._workers:
                worker.channel.notify("stop", str(grace_seconds).encode())
            with suppress(TimeoutError):
                limit_seconds = grace_seconds + _EXIT_GRACE_SECONDS
                await with_timeout(self._all_exited.wait(), limit_seconds, self._reactor, TimeoutError)
        self._fork_server.kill()
        self.close_memory()
        if self._log_relay is not None and not self._log_relay.close(_LOG_FLUSH_SECONDS):
            report_unwritten_lines()


def build_process_model(
    config: Config, reactor: Any, observer: LogObserver, fork_server: ForkServer | None = None
) -> ProcessModel:
    """
    Return the process model for a configuration: a single process or a worker pool.

    :param fork_server: see :func:`callfs.daemon.workers.fork_server.prefork`.
    """
    size = node_budget(config).workers
    if size == 1:
        return ProcessModel()
    return WorkerPool(size, config, reactor, observer, fork_server or ForkServer(extra_modules(config)))


@returns_deferred
async def collect_staged_blobs(workers: Sequence[Channel]) -> Collection[str]:
    """
    Ask the workers which blobs they are writing.

    :raises callfs.errors.MetadataUnavailable: a worker did not reply.
    """
    try:
        replies = await gatherResults([worker.call("staged") for worker in workers], consumeErrors=True)
    except FirstError as error:
        raise MetadataUnavailable("a worker of this node didn't report its staged blobs") from error
    return {blob_id for reply in replies for blob_id in msgspec.msgpack.decode(reply, type=list[str])}


def schedule_cleanup(blobs: IBlobBackend, clock: Any, exited_at: int) -> None:
    """
    Schedule the removal of the staged blobs of a process that has exited.

    :param blobs: this node's disk backend, which knows the blobs that live processes are writing.
    :param exited_at: the time of the exit, in microseconds.
    """

    def remove() -> None:
        blobs.remove_stale_staged(exited_at).addErrback(_leave_to_janitor)

    clock.callLater(CLEANUP_DELAY_SECONDS, remove)


def _leave_to_janitor(failure: Failure) -> None:
    """Leave the blobs to the janitor if a process did not report its staged blobs or the disk is read-only."""
    failure.trap(CallFSError)
