"""
Starts workers when they are needed and retires them after a rest (``server.workers: auto``).

Few connections can be passed on once a process has read from them, so the place is chosen when they are accepted:

=========  =========================================================================================================
Protocol   Place
=========  =========================================================================================================
HTTP/1     The main process, up to a limit and while the load is low. If the load rises, it moves to a worker
           between two requests. With TLS it cannot, so its client is asked to reconnect, but may stay.
HTTP/2     The same, but the main process keeps only two, and never asks them to move: h2load and httpx fail their
           requests after a GOAWAY.
SFTP       A worker, because a session cannot move and may become busy at any time.
=========  =========================================================================================================

A connection for the workers gets an empty one, which is started if necessary, until all are running. The result is
the distribution of a fixed pool. Meanwhile the connection is *held*: the main process does not read it, and serves
it after all if no worker comes.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple, Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import LoopingCall, deferLater

from callfs.daemon.process_model import ServedNode
from callfs.daemon.tls.server_tls import ServerTLS
from callfs.daemon.workers import load
from callfs.daemon.workers.channel import Channel
from callfs.daemon.workers.client_hello import HelloReader
from callfs.daemon.workers.connections import HandoffConnection
from callfs.daemon.workers.distribution import ConnectionBalancer, WorkerConnections
from callfs.metadata.sqlite.store import SqliteStore
from callfs.metadata.sqlite.writer import CommandWriter
from callfs.runtime.heap import TRIM_AFTER_BYTES

_HOLD_SECONDS = 3.0
"""How long a connection waits for a worker to start."""
_LAST_REQUEST_SECONDS = 1.0
"""How long a connection that was held gets for its TLS handshake and its first request when the node stops."""
RETRY_SECONDS = 30
"""How long no worker is started after one has failed to start."""
_CHECKS_PER_REST = 10
_MAX_LOCAL_HTTP2 = 2
"""A browser may open two connections before it knows that one is enough. Neither should wait for a worker."""
_MAX_CONNECTION_SHARE = 32
"""The main process keeps ``limits.max_connections`` divided by this, as its WebSockets add to the workers'."""


class RunningWorker(Protocol):
    """The main process's record of a worker that serves connections."""

    pid: int
    channel: Channel
    connections: WorkerConnections


class _Arrival(NamedTuple):
    """A connection from which no process has read yet."""

    connection: HandoffConnection
    transport: Any
    is_http2: bool


@dataclass
class _Usage:
    """The totals of a worker at the latest sample of the load, and at the latest check of its rest."""

    sampled_cpu_seconds: float
    checked_cpu_seconds: float
    checked_connections: int = 0
    rest: load.Rest = field(default_factory=load.Rest)


class OnDemand:
    """
    The placement of a node's connections, and the decisions to start and retire its workers.

    :param start: starts a worker. It returns ``None`` if the pool is full. The result is whether the worker serves.
    :param retire: retires a worker that has no connections.
    :param max_local: the number of connections that the main process may serve.
    """

    def __init__(
        self,
        node: ServedNode,
        reactor: Any,
        balancer: ConnectionBalancer,
        start: Callable[[], Deferred[bool] | None],
        retire: Callable[[Any], object],
        max_local: int,
    ) -> None:
        self._node = node
        self._reactor = reactor
        self._balancer = balancer
        self._start = start
        self._retire = retire
        self._max_local = max_local
        self._workers: dict[RunningWorker, _Usage] = {}
        self._starting = 0
        self._retry_at = 0.0
        self._is_stopped = False
        self._local: dict[HandoffConnection, bool] = {}
        """The connections that the main process serves, and whether each may use HTTP/2."""
        self._held: list[_Arrival] = []
        self._hold_timer: IDelayedCall | None = None
        self._load = load.Load()
        self._sample_timer: IDelayedCall | None = None
        self._has_new_connection = False
        self._totals: Sequence[float] = ()
        self._rest_checks = LoopingCall(self._check_rests)
        self._rest_checks.clock = reactor
        node.site.connection_ended = lambda connection: self._local.pop(connection, None)

    def serve_held(self, max_seconds: float) -> Deferred[None]:
        """Release the held connections. The result fires once they have had time to begin a request."""
        if not self._held:
            return succeed(None)
        self._release_held()
        return deferLater(self._reactor, min(_LAST_REQUEST_SECONDS, max_seconds))

    def stop(self) -> None:
        """Start and retire no more workers, and release the connections that are held."""
        self._is_stopped = True
        self._release_held()
        if self._sample_timer is not None:
            self._sample_timer.cancel()
            self._sample_timer = None
        if self._rest_checks.running:
            self._rest_checks.stop()

    # Placing connections

    def place(self, connection: HandoffConnection, transport: Any) -> bool:
        """Take charge of a new connection. This is the ``hand_over`` of a :class:`HandoffConnection`."""
        transport.stopReading()
        if isinstance(self._node.site.http_listeners.get(connection.listener), ServerTLS):
            HelloReader(transport.getHandle(), self._reactor, partial(self._place, connection, transport))
        else:
            self._place(connection, transport, is_http2=False)
        return True

    def _place(self, connection: HandoffConnection, transport: Any, is_http2: bool) -> None:
        self._sample_soon()
        arrival = _Arrival(connection, transport, is_http2)
        has_room = self._has_room(arrival)
        if has_room and not self._load.is_high:
            self._serve_here(arrival)
            return
        if not self._balancer.has_empty_worker:
            self._start_workers(len(self._held) + 1)
        if self._balancer.has_empty_worker or not self._starting or not self._may_start():
            self._pass_on(arrival)
        elif has_room and not is_http2 and not self._load.has_had_transfers:
            self._serve_here(arrival)  # it moves when the workers are ready
        else:
            self._hold(arrival)

    def _has_room(self, arrival: _Arrival) -> bool:
        """Return whether the main process can serve a connection as well as a worker would, apart from CPU time."""
        site = self._node.site
        if arrival.connection.listener not in site.http_listeners or self._is_short_of_memory():
            return False
        if arrival.is_http2 and sum(self._local.values()) >= _MAX_LOCAL_HTTP2:
            return False
        return len(self._local) < min(self._max_local, site.settings.max_connections // _MAX_CONNECTION_SHARE)

    def _pass_on(self, arrival: _Arrival) -> None:
        if self._is_stopped or not self._balancer.hand_over(arrival.connection, arrival.transport):
            self._serve_here(arrival)

    def _serve_here(self, arrival: _Arrival) -> None:
        self._local[arrival.connection] = arrival.is_http2
        arrival.transport.startReading()
        arrival.connection.serve_here(arrival.transport)
        if self._is_stopped:
            arrival.connection.close_gracefully()  # the site may already have closed the others

    def _hold(self, arrival: _Arrival) -> None:
        self._held.append(arrival)
        if self._hold_timer is None:
            self._hold_timer = self._reactor.callLater(_HOLD_SECONDS, self._give_up_holding)

    def _give_up_holding(self) -> None:
        """Hold nothing further for a worker that hangs, for example because the database server does."""
        self._retry_at = self._reactor.seconds() + RETRY_SECONDS
        self._release_held()

    def _release_held(self) -> None:
        timer, self._hold_timer = self._hold_timer, None
        if timer is not None and timer.active():
            timer.cancel()
        held, self._held = self._held, []
        for arrival in held:
            self._pass_on(arrival)

    # Starting and retiring workers

    def _may_start(self) -> bool:
        return not self._is_stopped and self._reactor.seconds() >= self._retry_at

    def _start_workers(self, count: int) -> None:
        """Start workers until ``count`` are starting, as far as the pool has room."""
        while self._starting < count and self._may_start() and (started := self._start()) is not None:
            self._starting += 1
            started.addCallback(self._start_ended)

    def _start_ended(self, is_serving: bool) -> None:
        self._starting -= 1
        self._retry_at = 0.0 if is_serving else self._reactor.seconds() + RETRY_SECONDS
        if not self._starting:
            self._release_held()

    def add_worker(self, worker: RunningWorker) -> None:
        """Start watching a worker that serves."""
        used_seconds = _cpu_seconds(worker.pid)
        self._workers[worker] = _Usage(used_seconds, used_seconds, worker.connections.total)
        if not self._rest_checks.running and not self._is_stopped:
            self._rest_checks.start(load.REST_SECONDS / _CHECKS_PER_REST, now=False)

    def remove_worker(self, worker: RunningWorker) -> None:
        """Stop watching a worker, whether or not it ever served."""
        self._workers.pop(worker, None)

    def _check_rests(self) -> None:
        for worker, usage in list(self._workers.items()):
            used_seconds, total = _cpu_seconds(worker.pid), worker.connections.total
            usage.rest.add(
                load.REST_SECONDS / _CHECKS_PER_REST,
                used_seconds - usage.checked_cpu_seconds,
                total - usage.checked_connections,
            )
            usage.checked_cpu_seconds, usage.checked_connections = used_seconds, total
            if usage.rest.is_long and len(worker.connections):
                worker.channel.notify("reconnect")
            elif usage.rest.is_long:
                self._retire(worker)
        if not self._workers:
            self._rest_checks.stop()
            self._release_memory()

    def _release_memory(self) -> None:
        """Return the memory that the past load has left in the main process."""
        if (writer := _writer(self._node)) is not None:
            writer.release_cache()
        self._node.heap.note_freed(TRIM_AFTER_BYTES)

    # Measuring the load. A node without connections is not sampled.

    def _sample_soon(self) -> None:
        if self._sample_timer is None and not self._is_stopped:
            self._take_sample()  # starts the interval
            self._sample_timer = self._reactor.callLater(load.SAMPLE_SECONDS, self._check_load)
        elif self._sample_timer is not None and self._load.next_sample_seconds > load.SAMPLE_SECONDS:
            self._load.add(self._take_sample())  # the quiet time may have ended a load, and would dilute the next
            self._load.next_sample_seconds = load.SAMPLE_SECONDS
            self._sample_timer.reset(load.SAMPLE_SECONDS)
        self._has_new_connection = True

    def _check_load(self) -> None:
        self._sample_timer = None
        sample = self._take_sample()
        self._load.add(sample)
        # A node's only connection is no faster in a worker.
        if self._load.is_high and self._node.site.connection_count > 1:
            self._move_local_connections()
        if self._local or self._load.is_high or self._has_new_connection:
            self._sample_timer = self._reactor.callLater(self._load.next_sample_seconds, self._check_load)
        self._has_new_connection = False

    def _move_local_connections(self) -> None:
        """Start workers for the main process's connections, and then move them there."""
        movable = [each for each in self._local if each.is_http1]
        self._start_workers(len(movable) - len(self._workers))
        if self._workers and not self._starting:
            for connection in movable:
                connection.ask_to_move(self._move)

    def _move(self, connection: HandoffConnection, transport: Any) -> bool:
        if is_moved := not self._is_stopped and self._balancer.hand_over(connection, transport):
            del self._local[connection]
        return is_moved

    def _take_sample(self) -> load.Sample:
        """Return the activity since the previous call."""
        node = self._node
        totals = self._reactor.seconds(), time.process_time(), _commit_count(node)
        seconds, cpu_seconds, commits = (new - old for new, old in zip(totals, self._totals or totals, strict=True))
        self._totals = totals
        for worker, usage in self._workers.items():
            before, usage.sampled_cpu_seconds = usage.sampled_cpu_seconds, _cpu_seconds(worker.pid)
            cpu_seconds += max(0.0, usage.sampled_cpu_seconds - before)
        return load.Sample(
            seconds=seconds,
            cpu_seconds=cpu_seconds,
            commits=int(commits),
            has_clients=self._has_new_connection or node.site.connection_count > 0,
            transfers=node.memory.streams,
            is_congested=self._is_short_of_memory() or node.waiting_disk_jobs() > 0,
        )

    def _is_short_of_memory(self) -> bool:
        node = self._node
        return node.memory.is_short or node.part_memory.buffered_bytes > node.budget.initial_part_bytes // 2


def _commit_count(node: ServedNode) -> int:
    """Return a number that grows with each commit of the main process. With a database server, it makes none."""
    if node.membership is not None:
        return node.membership.raft.status().raft.commit
    writer = _writer(node)
    return 0 if writer is None else writer.commit_count


def _writer(node: ServedNode) -> CommandWriter | None:
    return node.raw_store.writer if isinstance(node.raw_store, SqliteStore) else None


def _cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process, or 0 if it has just exited."""
    with suppress(OSError):
        return time.clock_gettime(~pid << 3 | 2)  # Linux's result of clock_getcpuclockid(3), which Python lacks
    return 0.0
