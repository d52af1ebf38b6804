"""The worker pool, which runs in the main process and starts, replaces and stops the workers."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred, DeferredList, FirstError, gatherResults
from twisted.internet.protocol import DatagramProtocol
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.config.rules import worker_count
from callfs.config.schema import AUTO, Config
from callfs.daemon.process import wall_clock
from callfs.daemon.workers.answers import AnsweringProcess
from callfs.daemon.workers.bucket import news_so_far, tell_of_bucket
from callfs.daemon.workers.channel import Channel, connect
from callfs.daemon.workers.connections import HandedOver
from callfs.daemon.workers.datagrams import LeftPort
from callfs.daemon.workers.distribution import ConnectionsOfWorker, Distribution
from callfs.daemon.workers.fork_server import ForkServer, modules_of, reap
from callfs.daemon.workers.leftovers import remove_later, staged_by
from callfs.daemon.workers.processes import Processes, ServedNode
from callfs.daemon.workers.reloading import packed
from callfs.daemon.workers.stores import Connections, SharedStore, with_connections
from callfs.errors import MetadataUnavailable, StartupError
from callfs.runtime.cores import usable_cores
from callfs.runtime.deferreds import Signal, returns_deferred, with_timeout
from callfs.telemetry.log import LogObserver
from callfs.telemetry.shared_output import shared_files

_REPLACEMENT_DELAY_SECONDS = 1.0
"""Delay before replacing a worker that never served. A worker that did serve is replaced immediately."""
_LAST_SECONDS = 3.0
"""Extra time that workers get to exit after their grace period."""

_log = Logger()


class _Worker:
    """
    The main process's record of one worker.

    :param port: the UDP port, if the worker serves that instead of connections.
    """

    def __init__(self, port: LeftPort | None) -> None:
        self.port = port
        self.connections = ConnectionsOfWorker()
        self.channel: Channel
        self.store: SharedStore
        self.pid = 0
        """The process ID, or 0 until the worker is serving."""


class Crew(AnsweringProcess):
    """
    The worker processes of this node.

    :param size: the number of workers.
    :param config: the node's configuration.
    :param observer: the log observer, whose output the workers share.
    :param fork_server: the fork server, which is started if it is not already running.
    """

    def __init__(
        self, size: int, config: Config, reactor: Any, observer: LogObserver, fork_server: ForkServer
    ) -> None:
        super().__init__(reactor)
        self._config = config
        self._size = size
        self._store_connections = Connections(config.metadata_store.pool_size, config.child_process_count(size))
        log_files = shared_files()
        observer.share(log_files)
        self._output = observer.descriptor
        self._shared = (*self.memory, *log_files)
        self._fork_server = fork_server
        self._distribution = Distribution(reactor)
        self._port: LeftPort | None = None
        self._workers: list[_Worker] = []
        self._stopping = False
        self._ended = Signal()
        self._node: ServedNode

    def own_part(self, config: Config) -> Config:
        """See :class:`ProcessModel`."""
        return with_connections(config, self._store_connections.of_main)

    def datagrams(self, serve_here: Callable[[], DatagramProtocol]) -> DatagramProtocol:
        """See :class:`ProcessModel`. An additional worker serves the UDP port."""
        self._port = LeftPort(serve_here)
        return self._port

    def prepare(self) -> None:
        """Start the fork server, so that it imports the workers' modules while this process starts up."""
        # A failure will recur, and be reported, when a worker is started.
        with suppress(OSError):
            self._fork_server.start()

    @returns_deferred
    async def begin(self, node: ServedNode, config: Config) -> None:
        """See :class:`ProcessModel`."""
        self._node, self._config = node, config
        if node.disk is not None:
            node.disk.kept.staged_elsewhere = self._staged
        if node.bucket is not None:
            node.bucket.bucket.staged_elsewhere = self._staged
            tell_of_bucket(node.bucket, self._tell_of_bucket)
        workers = [self._start_worker() for _ in range(self._size)]
        if self._port is not None:
            workers.append(self._start_worker(self._port))
        try:
            await gatherResults(workers, consumeErrors=True)
        except FirstError as error:
            self._do_without(error.subFailure.value)
            return
        node.site.elsewhere = partial(HandedOver, self._distribution.hand_over)

    def _do_without(self, error: BaseException | None) -> None:
        """Fall back to serving everything in this process, unless workers were configured explicitly."""
        reason = str(error) if isinstance(error, OSError) else self._fork_server.trouble()
        if self._config.server.workers != AUTO:
            raise StartupError(f"the worker processes can't start: {reason}") from error
        self._stopping = True
        self._fork_server.end()
        if self._port is not None:
            self._port.take_back()
        _log.warn(
            "the worker processes can't start, so a single process serves everything: {reason}",
            event="workers_unavailable",
            reason=reason,
        )

    @returns_deferred
    async def _start_worker(self, port: LeftPort | None = None) -> None:
        worker = _Worker(port)
        clients = worker.connections.source if port is None else port.socket
        channel = self._fork_server.fork_worker(clients, self._output, self._shared)
        lost = partial(self._lost, worker)
        worker.channel = self.channel_to_worker(self._node, worker.connections.answers, lost)
        worker.store = self._store_connections.take(self._node.kept)
        self._workers.append(worker)
        connect(self._reactor, channel, worker.channel)
        order = packed(self._size, self._config, news_so_far(self._node.bucket), worker.store)
        try:
            worker.pid = int(await worker.channel.call("begin", order))
        except MetadataUnavailable:
            # If the worker is running but cannot serve, closing its channel makes it exit.
            worker.channel.transport.loseConnection()  # type: ignore[union-attr]
            raise
        self.serving.append(worker.channel)
        if port is None:
            self._distribution.include(worker.connections)

    def _tell_of_bucket(self, news: bytes) -> None:
        for worker in self._workers:
            worker.channel.note("bucket", news)

    def _staged(self) -> Deferred[Collection[str]]:
        return staged_by([worker.channel for worker in self._workers])

    def reload(self, config: Config) -> Deferred[None]:
        """See :class:`ProcessModel`."""
        self._config = config
        told = [worker.channel.call("reload", packed(config)) for worker in self._workers]
        # If a worker exits in the meantime, its replacement starts with the new configuration.
        return DeferredList(told, consumeErrors=True).addCallback(lambda _: None)

    def reopen_logs(self) -> None:
        """See :class:`ProcessModel`."""
        for worker in self._workers:
            worker.channel.note("reopen")

    def _lost(self, worker: _Worker) -> None:
        self._workers.remove(worker)
        self._store_connections.give_back(worker.store)
        self._distribution.lost(worker.connections)
        if not self._stopping:
            self._reactor.callLater(_REPLACEMENT_DELAY_SECONDS, reap, worker.pid)
            _log.error(
                "a worker process exited (PID {pid}); starting a replacement",
                event="worker_ended",
                pid=worker.pid,
            )
            if self._node.disk is not None:
                remove_later(self._node.disk.kept, self._reactor, wall_clock())
            if self._node.site.elsewhere is not None:
                delay_seconds = 0.0 if worker.pid else _REPLACEMENT_DELAY_SECONDS
                self._reactor.callLater(delay_seconds, self._replace, worker.port)
        elif not self._workers:
            self._ended.fire()

    def _replace(self, port: LeftPort | None) -> None:
        if not self._stopping:
            self._start_worker(port).addErrback(self._not_replaced, port)

    def _not_replaced(self, failure: Failure, port: LeftPort | None) -> None:
        # If the worker was forked, its exit is handled like that of any other worker.
        if failure.trap(MetadataUnavailable, OSError) is OSError:
            _log.error(
                "a worker process can't start: {reason}; retrying",
                event="worker_not_started",
                reason=str(failure.value),
            )
            self._reactor.callLater(_REPLACEMENT_DELAY_SECONDS, self._replace, port)

    @returns_deferred
    async def stop(self, patience_seconds: float) -> None:
        """See :class:`ProcessModel`."""
        self._stopping = True
        self._distribution.stop()
        if self._workers:
            for worker in self._workers:
                worker.channel.note("stop", str(patience_seconds).encode())
            with suppress(TimeoutError):
                limit_seconds = patience_seconds + _LAST_SECONDS
                await with_timeout(self._ended.wait(), limit_seconds, self._reactor, TimeoutError)
        self._fork_server.end()


def processes_of(
    config: Config, reactor: Any, observer: LogObserver, fork_server: ForkServer | None = None
) -> Processes:
    """
    Return the process model for a configuration: a single process or a worker pool.

    :param fork_server: see :func:`callfs.daemon.workers.fork_server.prefork`.
    """
    size = worker_count(config, usable_cores())
    if size == 1:
        return Processes()
    return Crew(size, config, reactor, observer, fork_server or ForkServer(modules_of(config)))
