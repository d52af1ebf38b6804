"""The worker process, which serves a node's clients and leaves the singleton components to the main process."""

import os
import secrets
import socket
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import msgspec
from twisted.internet.defer import Deferred, fail
from twisted.internet.task import LoopingCall
from twisted.logger import Logger, globalLogBeginner
from twisted.python.threadpool import ThreadPool

from callfs.auth.rate_limit import RateLimiter
from callfs.backends.localfs.disk_watch import INTERVAL_SECONDS, DiskWatch
from callfs.backends.localfs.reservations import ReservationTable
from callfs.backends.peer.suspicion import SuspicionTable
from callfs.config.schema import Config
from callfs.daemon.metadata import build_store
from callfs.daemon.node import Node, build
from callfs.daemon.process import CLOCK, install_resolver_pool, prepare_reactor, raise_file_limit
from callfs.daemon.process_model import ProcessModel
from callfs.daemon.reloading import apply_config, apply_site_settings
from callfs.daemon.shutdown import Shutdown
from callfs.daemon.workers.body_writer import CANCEL_WRITE, WRITE, BodyWriter
from callfs.daemon.workers.bucket import apply_bucket_event
from callfs.daemon.workers.channel import Channel, connect, unpack
from callfs.daemon.workers.command_link import CommandSender
from callfs.daemon.workers.connections import ConnectionReceiver
from callfs.daemon.workers.datagrams import serve_port
from callfs.daemon.workers.key_files import with_key_files
from callfs.daemon.workers.presence import WAITED
from callfs.daemon.workers.rate_limits import SharedRateLimiter
from callfs.daemon.workers.requests import RequestForwarder
from callfs.daemon.workers.stores import (
    StoreShare,
    replicated_store,
    uses_database_server,
    with_connections,
)
from callfs.daemon.workers.upload_slots import RemoteSlots
from callfs.errors import InsufficientStorage, MetadataUnavailable
from callfs.locks.interfaces import ILockService
from callfs.locks.shared import SharedLocks
from callfs.metadata.commands import Command
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.sqlite.disk import READ_ONLY_MESSAGE
from callfs.metadata.sqlite.readers import Lookups
from callfs.metadata.sqlite.shared_store import SharedSqliteStore
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.failpoints import no_failpoint
from callfs.runtime.fair_queue import Queues
from callfs.runtime.ipc import Procedure
from callfs.runtime.threads import ThreadRunner
from callfs.storage.upload_slots import Slots
from callfs.telemetry.aggregation import encode_samples
from callfs.telemetry.audit import AuditLog
from callfs.telemetry.log import LogObserver
from callfs.telemetry.log_stream import standard_output
from callfs.telemetry.metrics import Metrics

_SAMPLES_INTERVAL_SECONDS = 5.0
"""Interval at which metrics are sent to the main process. A killed worker loses the samples since then."""
_MIN_SAMPLED_CPU_SECONDS = 0.02

_log = Logger()


def _readiness_unavailable() -> Deferred[Any]:
    """Always fail, because readiness is only checked in the main process."""
    return fail(MetadataUnavailable("readiness is only checked in the main process"))


def _reject_command(_command: Command[Any]) -> Deferred[Any]:
    return fail(InsufficientStorage(READ_ONLY_MESSAGE))


class WorkerProcessModel(ProcessModel):
    """
    The process model of a worker, which delegates node-wide state to the main process.

    :param limits: the descriptor of the tables for :class:`callfs.daemon.workers.rate_limits.SharedRateLimiter`.
    :param shared: the worker's share of the metadata store, if that is on a database server.
    :ivar commands: the link to the SQLite writer. A database on a read-only file system has none.
    """

    is_worker = True
    commands: CommandSender | None = None

    def __init__(
        self,
        channel: Channel,
        requests: RequestForwarder,
        limits: int,
        workers: int,
        shared: StoreShare,
    ) -> None:
        super().__init__()
        self._channel = channel
        self._requests = requests
        self._limits = limits
        self._workers = workers
        self._shared = shared
        self._tables = 0

    def process_config(self, config: Config) -> Config:
        """See :class:`ProcessModel`."""
        return with_connections(config, self._shared.connections)

    def store(
        self, config: Config, reactor: Any, pool: ThreadPool, metrics: Metrics, lookups: Lookups | None
    ) -> IMetadataStore | None:
        """See :class:`ProcessModel`."""
        if uses_database_server(config):
            return build_store(config, reactor, pool, metrics, opened=self._shared.opened)
        if config.raft_metadata:
            return replicated_store(self._channel, config, reactor, pool, metrics, lookups)
        return SharedSqliteStore(
            config.metadata_store.sqlite_path,
            reactor=reactor,
            pool=pool,
            lookups=lookups,
            token_bytes=secrets.token_bytes,
            op_timeout_seconds=config.server.metadata_op_timeout,
            observer=metrics,
            submit=_reject_command if self.commands is None else self.commands.submit,
            on_corruption=lambda: self._channel.notify("damaged"),
            opened=self._shared.opened,
        )

    def locks(self) -> ILockService | None:
        """See :class:`ProcessModel`."""
        return SharedLocks(self._channel.call)

    def limiter(self, rate: float, burst: int) -> RateLimiter:
        """See :class:`ProcessModel`."""
        self._tables += 1
        return SharedRateLimiter(rate, burst, descriptor=self._limits, table=self._tables - 1)

    def notifier(self, event: str, _listener: Callable[[], None]) -> Callable[[], None]:
        """See :class:`ProcessModel`."""
        return lambda: self._channel.notify(event)

    def procedure(self, name: str, _handler: Procedure) -> Procedure:
        """See :class:`ProcessModel`."""
        return partial(self._channel.call, name)

    def upload_slots(self, _queues: Queues) -> Slots:
        """See :class:`ProcessModel`."""
        return RemoteSlots(self._channel)

    def share_of_limit(self, count: int) -> int:
        """See :class:`ProcessModel`."""
        return max(1, count // self._workers)

    def wrap_resource(self, resource: object) -> object:
        """See :class:`ProcessModel`."""
        return resource if getattr(resource, "runs_in_workers", False) else self._requests.make_proxy(resource)


class Worker:
    """
    A process that serves clients.

    :param clients: the socket on which the main process passes connections, or the UDP port for HTTP/3.
    :param shared: see :func:`run_worker`.
    """

    def __init__(self, reactor: Any, clients: socket.socket, shared: Sequence[int]) -> None:
        self._reactor = reactor
        self._shared = shared
        self._clients = clients
        self._config: Config
        self._node: Node | None = None
        self._observer: LogObserver
        self._audit: AuditLog | None = None
        self._is_retiring = False
        handlers: dict[str, Callable[[bytes], Any]] = {
            "begin": self._start,
            "reload": self._reload,
            "reopen": self._reopen,
            "samples": lambda _: self._samples(),
            "staged": self._staged,
            "bucket": self._apply_bucket_event,
            "reconnect": self._ask_to_reconnect,
            "retire": self._retire,
            "stop": self._stop,
            "body": lambda number: self._requests.body(number),
            WRITE: lambda order: self._requests.write(order),
            CANCEL_WRITE: lambda number: self._requests.cancel_write(number),
            WAITED: lambda number: self._requests.note_long_wait(number),
        }
        # Exit if the main process is gone: nothing can be acknowledged without it, and a new one may be starting.
        self.channel = Channel(handlers, lambda: os._exit(1))
        self._requests = RequestForwarder(self.channel)

    @returns_deferred
    async def _start(self, startup_args: bytes) -> bytes:
        workers, config, key_files, bucket_events, store, slot, started_seconds = unpack(startup_args)
        limits, reservations, suspected, clock, *link = self._shared
        CLOCK.share(clock)
        os.close(clock)
        self._config = config
        self._sampled_cpu_seconds = 0.0
        self._observer = standard_output()
        self._apply_log_settings(config)
        globalLogBeginner.beginLoggingTo([self._observer], redirectStandardIO=False)
        raise_file_limit()
        process_model = WorkerProcessModel(self.channel, self._requests, limits, workers, store)
        process_model.started_seconds = started_seconds
        process_model.suspected = SuspicionTable(suspected)
        if link:
            process_model.commands = CommandSender(
                socket.socket(fileno=link[0]), self._reactor, lambda: os._exit(1)
            )
        with with_key_files(config, key_files) as loaded:
            node = build(
                loaded, self._reactor, _readiness_unavailable, no_failpoint, self._exit_with_error, process_model
            )
            node.peer_clients.configure_tls(loaded)
        if node.disk is not None:
            node.disk.raw_backend.space.share(ReservationTable(reservations, slot))
        os.close(reservations)
        os.close(suspected)
        node.metrics.lost_log_events(self._observer.lost_events)
        if config.log.audit_path is not None:
            self._audit = AuditLog(config.log.audit_path, self._observer.mask_known_secrets)
        node.certificates.load_acme(is_worker=True, on_retry=lambda: apply_site_settings(node, self._config))
        apply_site_settings(node, config)
        self._requests.writer = BodyWriter(ThreadRunner(self._reactor, node.pools.disk))
        node.pools.start()
        # From here on, messages from the main process are applied to this node.
        self._node = node
        for event in bucket_events:
            self._apply_bucket_event(event)
        if node.disk is not None:
            self._repeat(partial(self._check_disk, node.disk.watch), INTERVAL_SECONDS, immediately=True)
        await node.store.open()
        if node.rewind_watch is not None:
            node.rewind_watch.startService()
        node.overload_watch.startService()
        node.site.ready = True
        self._serve(node)
        self._repeat(self._send_samples, _SAMPLES_INTERVAL_SECONDS)
        return str(os.getpid()).encode()

    def _serve(self, node: Node) -> None:
        tls = node.certificates.server
        if self._clients.type == socket.SOCK_DGRAM and tls is not None:
            serve_port(self._clients, node.site, lambda: tls.credentials, self._reactor, self.channel)
        else:
            ConnectionReceiver(self._clients, node.site, self._reactor, self._connection_ended).start()

    @returns_deferred
    async def _check_disk(self, watch: DiskWatch) -> None:
        if await watch.measure():
            self.channel.notify("disk_refuses")

    def _repeat(self, work: Callable[[], object], seconds: float, immediately: bool = False) -> None:
        repeating = LoopingCall(work)
        repeating.clock = self._reactor
        repeating.start(seconds, now=immediately)

    def _exit_with_error(self, reason: str) -> None:
        _log.critical("a worker process can't continue: {reason}", reason=reason)
        os._exit(1)

    def _connection_ended(self, number: int) -> None:
        self.channel.notify("ended", str(number).encode())

    def _apply_log_settings(self, config: Config) -> None:
        self._observer.set_secrets((*self._config.secrets(), *config.secrets()))
        self._observer.set_level(config.log.level)
        self._observer.set_format(config.log.format)

    def _reload(self, data: bytes) -> None:
        (config,) = unpack(data)
        self._apply_log_settings(config)
        if self._node is not None:
            apply_config(self._node, config)
        self._config = config

    def _reopen(self, _body: bytes) -> None:
        if self._audit is not None:
            self._audit.reopen()

    def _send_samples(self) -> None:
        """Send the metrics, unless the worker has done so little that sending would cost more."""
        if time.process_time() - self._sampled_cpu_seconds >= _MIN_SAMPLED_CPU_SECONDS:
            self.channel.notify("samples", self._samples())
            self._sampled_cpu_seconds = time.process_time()

    def _samples(self) -> bytes:
        return b"\x80" if self._node is None else encode_samples(self._node.metrics.registry)

    def _apply_bucket_event(self, event: bytes) -> None:
        if self._node is not None:
            apply_bucket_event(self._node.bucket, event)

    def _staged(self, _body: bytes) -> bytes:
        staged: list[str] = []
        if self._node is not None:
            disk, bucket = self._node.disk, self._node.bucket
            staged += () if disk is None else disk.raw_backend.staged
            staged += () if bucket is None else bucket.bucket.staged
        return msgspec.msgpack.encode(staged)

    def _ask_to_reconnect(self, _body: bytes) -> None:
        if self._node is not None:
            self._node.site.ask_to_reconnect()

    @returns_deferred
    async def _retire(self, _body: bytes) -> bytes:
        """
        Shut down, and return the final samples. The main process then closes the channel, which ends this process.

        :return: nothing if work has outlived its connection, such as a background copy. The worker then stays.
        """
        if self._node is None or not self._node.filesystem.context.background.is_idle:
            return b""
        self._is_retiring = True
        await Shutdown(self._node, self._reactor, self._config.server.shutdown_timeout).run()
        return self._samples()

    @returns_deferred
    async def _stop(self, grace_seconds: bytes) -> None:
        if self._is_retiring:
            return
        if self._node is not None and self._node.site.ready:
            await Shutdown(self._node, self._reactor, float(grace_seconds)).run()
        os._exit(0)


def run_worker(channel_descriptor: int, clients_descriptor: int, shared: Sequence[int]) -> None:
    """
    Run a worker until the main process stops it or exits.

    :param shared: the descriptors that all processes of the node share: the rate limit tables, the disk
        space reservations, the suspected nodes and the clock. With an SQLite writer, the command link follows.
    """
    from twisted.internet import reactor

    untyped_reactor: Any = reactor
    prepare_reactor(untyped_reactor)
    install_resolver_pool(untyped_reactor)
    worker = Worker(untyped_reactor, socket.socket(fileno=clients_descriptor), shared)
    connect(untyped_reactor, socket.socket(fileno=channel_descriptor), worker.channel)
    untyped_reactor.run(installSignalHandlers=False)
