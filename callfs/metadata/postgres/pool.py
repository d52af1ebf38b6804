"""
The connection pool of the PostgreSQL store, with one thread per connection.

Each unit of work is an :class:`Attempt`, which the reactor thread may abandon at any time. An attempt that has not
started never runs. A running attempt has its connection aborted, which ends it immediately even if the server is
unresponsive. A connection that was aborted, broke or leads to a read-only server is not reused.

``psycopg_pool`` and ``adbapi`` are not used, because they do not abort abandoned operations.
"""

import math
import threading
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Any, Concatenate

import psycopg
from psycopg.abc import Buffer
from psycopg.adapt import Loader
from psycopg.pq import Format, TransactionStatus
from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.interfaces import IReactorFromThreads, IReactorTime

from callfs.metadata.postgres.connect_failure import is_pooler_waiting, may_connect_later
from callfs.metadata.postgres.connection import Connection, abort_after, abort_connection
from callfs.metadata.postgres.dsn import ConnectionString
from callfs.metadata.postgres.errors import Cancelled, NotPrimary, TimedOut, is_read_only_server
from callfs.metadata.postgres.hosts import STARTED_AT, Hosts
from callfs.runtime.deferreds import shielded
from callfs.runtime.threads import ResilientThreadPool, ThreadRunner

_LINGER_SECONDS = 0.05
"""How long a thread waits for more work before returning to the thread pool. Shutdown waits for this too."""
_MAX_IDLE_SECONDS = 60.0
"""Idle time after which a connection is replaced, because the network may have dropped it silently."""
_MIN_SECONDS_LEFT = 1.0

# Every query is an index lookup or an index range scan, whatever its parameters, so it is planned only once. Other
# plans are disabled because stale statistics could make the planner read a whole large directory for one page.
# Commits are synchronous regardless of the server's default, so an acknowledged change is durable. Only a
# warning reveals that the wait for a synchronous standby was cancelled. Keepalives free the sessions and locks of a
# node that has vanished.
_SESSION = """
    SET client_encoding = 'UTF8'; SET client_min_messages = warning;
    SET default_transaction_isolation = 'read committed';
    SET enable_seqscan = off; SET enable_bitmapscan = off;
    SET enable_hashjoin = off; SET enable_mergejoin = off;
    SET plan_cache_mode = force_generic_plan; SET jit = off;
    SET statement_timeout = {timeout}; SET lock_timeout = {timeout};
    SET idle_in_transaction_session_timeout = {idle};
    SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 3;
    SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off';
"""


class _IdLoader(Loader):
    """A loader that converts a hyphenated UUID to 32 hex digits."""

    def load(self, data: Buffer) -> str:
        return bytes(data).replace(b"-", b"").decode()


class _BinaryIdLoader(Loader):
    """A loader that converts a 16-byte binary UUID to 32 hex digits."""

    format = Format.BINARY

    def load(self, data: Buffer) -> str:
        return bytes(data).hex()


def prepare_session(connection: Connection, op_timeout_seconds: float) -> object:
    """
    Configure a new connection, and return the time at which its server started.

    :raises NotPrimary: the server is a standby.
    """
    connection.adapters.register_loader("uuid", _IdLoader)
    connection.adapters.register_loader("uuid", _BinaryIdLoader)
    timeout = math.ceil(op_timeout_seconds * 1000)
    connection.execute(_SESSION.format(timeout=timeout, idle=2 * timeout + 1000))
    started_at, is_standby = connection.execute(f"{STARTED_AT}, pg_is_in_recovery()").fetchall()[0]
    if is_standby:
        raise NotPrimary("the server is a standby: it is read-only and its data may be stale")
    return started_at


class Attempt:
    """
    One attempt at an operation, on one connection.

    :ivar deadline: the time on the pool's clock at which the attempt will be abandoned, if any.
    :ivar abandoned: whether the attempt was abandoned.
    :ivar connecting: whether a new connection is being established for the attempt.
    :ivar committing: whether the COMMIT has been sent. From then on, only the server knows the outcome.
    :ivar server_began: the start time in seconds on the server's clock. It is set before ``committing``.
    :ivar ran_on: the connection that the attempt used, only as an identity.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._connection: Connection | None = None
        self.deadline: float | None = None
        self.abandoned = False
        self.connecting = False
        self.committing = False
        self.server_began = 0.0
        self.ran_on: object = None
        self._started = False

    def prepare(self, connection: Connection) -> None:
        """
        Register a new connection so that abandoning the attempt aborts it. Called on the attempt's thread.

        :raises Cancelled: the attempt was already abandoned.
        """
        with self._lock:
            if self.abandoned:
                raise Cancelled
            self._connection = connection

    def begin(self, connection: Connection) -> None:
        """
        Mark the attempt as running on ``connection``. Called on the attempt's thread.

        :raises Cancelled: the attempt was already abandoned.
        """
        with self._lock:
            if self.abandoned:
                raise Cancelled
            self._started = True
            self._connection = self.ran_on = connection

    def begin_commit(self) -> None:
        """
        Record that the COMMIT is about to be sent. Called on the attempt's thread.

        :raises Cancelled: the attempt was already abandoned and must not commit.
        """
        with self._lock:
            if self.abandoned:
                raise Cancelled
            self.committing = True

    def end(self) -> bool:
        """Release the connection and return whether the attempt was abandoned. Called on the attempt's thread."""
        with self._lock:
            self._connection = None
            return self.abandoned

    def withdraw(self) -> bool:
        """Abandon the attempt unless it has started, and return whether it is abandoned."""
        with self._lock:
            if not self._started:
                self.abandoned = True
            return self.abandoned

    def abandon(self) -> bool:
        """
        Abandon the attempt, and abort its connection if it is running.

        No cancel request is sent to the server, because that request could hang too.

        :return: whether the attempt was running.
        """
        with self._lock:
            self.abandoned = True
        return self.disconnect()

    def disconnect(self) -> bool:
        """Abort the attempt's connection, and return whether it had one. May be called on any thread."""
        with self._lock:
            if self._connection is None or self._connection.closed:
                return False
            abort_connection(self._connection)
            return True


class ConnectionPool:
    """
    A pool that runs work on at most ``size`` connections.

    The public methods, except :meth:`connect`, must be called on the reactor thread. Each pool thread has its own
    connection, which is opened on first use and replaced when it becomes unusable.

    :param clock: the clock used to measure a connection's idle time.
    :param size: the maximum number of connections and threads.
    :param op_timeout_seconds: the server-side statement timeout.
    """

    def __init__(
        self,
        dsn: ConnectionString,
        *,
        reactor: IReactorFromThreads,
        clock: IReactorTime,
        size: int,
        op_timeout_seconds: float,
    ) -> None:
        self.connections_opened = 0
        self._dsn = dsn
        self._hosts = Hosts(dsn, op_timeout_seconds)
        self._clock = clock
        self._op_timeout_seconds = op_timeout_seconds
        self._threads = ResilientThreadPool(size, "callfs-postgres")
        self._runner = ThreadRunner(reactor, self._threads, _LINGER_SECONDS)
        self._local = _ThreadConnection()
        self._open: set[Connection] = set()
        self._stale_before = self._worked_at = 0.0
        self._in_flight: set[Deferred[Any]] = set()

    def start(self) -> None:
        """Start the pool. Connections are opened on demand."""
        self._threads.start()

    def run[T](self, attempt: Attempt, work: Callable[Concatenate[Connection, ...], T], *args: Any) -> Deferred[T]:
        """
        Run ``work`` on a free connection, in submission order.

        :return: a Deferred that fires when the work has ended, even if it was abandoned. Canceling the Deferred
            does not affect the work.
        """
        done = self._runner.run(self._run, attempt, work, *args)
        self._in_flight.add(done)
        return shielded(done.addBoth(self._on_finished, done))

    async def is_transient(self, error: psycopg.Error) -> bool:
        """Return whether a connection that failed with ``error`` may succeed later without operator action."""
        if error.sqlstate is not None or isinstance(error, NotPrimary | psycopg.errors.ConnectionTimeout):
            return True
        if is_pooler_waiting(error):
            return True
        return await shielded(self._runner.run(may_connect_later, self._dsn.reveal, self._op_timeout_seconds))

    def replace_idle(self) -> None:
        """Mark all idle connections for replacement, because another connection has just stopped responding."""
        self._stale_before = self._clock.seconds()

    def _on_finished[T](self, result: T, done: Deferred[Any]) -> T:
        self._in_flight.discard(done)
        return result

    async def close(self) -> None:
        """Wait for running work to finish, then close all connections."""
        await DeferredList([shielded(done) for done in self._in_flight], consumeErrors=True)
        self._threads.stop()
        while self._open:
            self._open.pop().close()

    # The methods below run on pool threads.

    def _run[T](self, attempt: Attempt, work: Callable[Concatenate[Connection, ...], T], *args: Any) -> T:
        if attempt.abandoned:
            raise Cancelled
        # Behind a backlog, every attempt would start just before its deadline and cost its connection.
        needed_seconds = min(_MIN_SECONDS_LEFT, self._op_timeout_seconds / 5)
        if attempt.deadline is not None and attempt.deadline - self._clock.seconds() < needed_seconds:
            raise TimedOut
        connection = self._connection(attempt)
        is_reusable = True
        try:
            attempt.begin(connection)
            is_timed = attempt.deadline is not None
            with nullcontext() if is_timed else self._hosts.watched(connection, attempt.disconnect):
                result = work(connection, *args)
        except BaseException as error:
            if self._has_stalled(attempt) or is_read_only_server(error):
                self._hosts.demote(connection)
            if is_read_only_server(error):
                self.replace_idle()
            is_reusable = not is_read_only_server(error) and _reset_for_reuse(connection)
            raise
        else:
            self._worked_at = self._clock.seconds()
            return result
        finally:
            self._local.used_at = self._clock.seconds()
            # End the attempt first, so that it cannot abort a connection that is being closed.
            if attempt.end() or not is_reusable:
                self._discard()

    def _has_stalled(self, attempt: Attempt) -> bool:
        """Return whether an attempt timed out, and no other has succeeded meanwhile."""
        return attempt.abandoned and self._worked_at <= self._clock.seconds() - self._op_timeout_seconds

    def _connection(self, attempt: Attempt) -> Connection:
        """Return this thread's connection, opening a new one if necessary."""
        stale_before = max(self._stale_before, self._clock.seconds() - _MAX_IDLE_SECONDS)
        if self._local.used_at < stale_before:
            self._discard()
        if self._local.connection is None:
            attempt.connecting = True
            self._local.connection = connection = self.connect(attempt)
            self._open.add(connection)
            self.connections_opened += 1
            attempt.connecting = False
        return self._local.connection

    def connect(self, attempt: Attempt) -> Connection:
        """
        Open a connection. May be called on any thread.

        :param attempt: the attempt that needs the connection.
        """
        return self._hosts.connect(partial(self._prepare, attempt))

    def _prepare(self, attempt: Attempt, connection: Connection) -> object:
        try:
            attempt.prepare(connection)
            # Most attempts reach their own deadline first, but some have none.
            with abort_after(connection, 2 * self._op_timeout_seconds):
                return prepare_session(connection, self._op_timeout_seconds)
        except BaseException:
            attempt.end()
            connection.close()
            raise

    def _discard(self) -> None:
        """Close this thread's connection. Its next unit of work opens a new one."""
        connection, self._local.connection = self._local.connection, None
        if connection is not None:
            self._open.discard(connection)
            connection.close()


class _ThreadConnection(threading.local):
    """A thread's connection and the time of its last use."""

    connection: Connection | None = None
    used_at = 0.0


def _reset_for_reuse(connection: Connection) -> bool:
    """Roll back any transaction that failed work left open, and return whether the connection is reusable."""
    if connection.closed:
        return False
    if connection.info.transaction_status != TransactionStatus.IDLE:
        try:
            connection.rollback()
        except psycopg.Error:
            return False
    return not connection.closed
