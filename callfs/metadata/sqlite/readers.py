"""Runs queries on dedicated read connections: one on the reactor thread, the others in thread pools."""

import sqlite3
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred, DeferredList, fail, succeed
from twisted.internet.interfaces import IReactorFromThreads, IReactorTime
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool

from callfs.errors import MetadataUnavailable
from callfs.metadata.sqlite.disk_waits import SPIN_UP_FACTOR, DiskWaits
from callfs.metadata.sqlite.errors import is_contended, is_damaged, to_client_error
from callfs.metadata.sqlite.writer import report_fault
from callfs.runtime.deferreds import shielded, with_timeout
from callfs.runtime.threads import ThreadRunner
from callfs.telemetry.metrics import Metrics

type Query[T] = Callable[..., T]
"""A function that takes a connection followed by the query's arguments."""

INLINE_ROWS = 64
"""The largest page that is read on the reactor thread, where it costs less than a thread handoff."""


@dataclass(frozen=True)
class Lookups:
    """
    The means by which a daemon keeps short queries off its reactor while they may wait for the disk.

    :param jobs: their own threads, so that they never wait for long queries.
    """

    jobs: ThreadRunner
    waits: DiskWaits


class Readers:
    """
    The read connections of one database. All methods must be called on the reactor thread.

    :param connect: opens a connection. Its argument says whether the connection may wait on a busy database.
    :param pool: runs slow queries. Each thread has exclusive use of a connection while it reads.
    :param lookups: ``None`` to run all short queries on the reactor thread.
    :param clock: the clock used for timeouts.
    :param op_timeout_seconds: the store's timeout. A read in a thread may take ``SPIN_UP_FACTOR`` times as long.
    :param on_corruption: called when a query finds that the database is corrupt.
    """

    _log = Logger()

    def __init__(
        self,
        connect: Callable[[bool], sqlite3.Connection],
        *,
        reactor: IReactorFromThreads,
        clock: IReactorTime,
        pool: ThreadPool,
        op_timeout_seconds: float,
        observer: Metrics,
        lookups: Lookups | None = None,
        on_corruption: Callable[[], None] = lambda: None,
    ) -> None:
        self._connect = connect
        self._reactor = reactor
        self._clock = clock
        self._pool = pool
        self._lookups = lookups
        self._timeout_seconds = SPIN_UP_FACTOR * op_timeout_seconds
        self._observer = observer
        self._on_corruption = on_corruption
        self._inline = connect(False)
        self._lock = threading.Lock()
        self._idle: list[sqlite3.Connection] = []
        self._busy: list[sqlite3.Connection] = []
        self._in_flight: list[Deferred[Any]] = []
        self._closed = False

    def may_wait_for_disk(self) -> bool:
        """Return whether the next short query belongs in a thread."""
        return self._lookups is not None and self._lookups.waits.are_likely(time.monotonic())

    def run_sync[T](self, query: Query[T], *args: Any) -> T:
        """
        Run a query that takes microseconds, synchronously.

        :raises callfs.errors.MetadataUnavailable: the readers are closed.
        :raises sqlite3.Error: the query failed. :meth:`inline` can retry it or translate the error.
        """
        if self._closed:
            raise _closed_error()
        return self._run_timed(self._inline, query, *args)

    def _run_timed[T](self, connection: sqlite3.Connection, query: Query[T], *args: Any) -> T:
        if self._lookups is None:
            return query(connection, *args)
        return self._lookups.waits.run(time.monotonic(), query, connection, args)

    def inline[T](self, query: Query[T], *args: Any) -> Deferred[T]:
        """Run a query that takes microseconds on the reactor thread, unless it may have to wait."""
        if self._closed:
            return fail(_closed_error())
        lookups, now = self._lookups, time.monotonic()
        if lookups is not None and lookups.waits.are_likely(now):
            lookups.waits.note_handoff(now)
            return self._track(lookups.jobs.run(self._run, self._run_timed, query, *args), limited=True)
        try:
            if lookups is None:
                return succeed(query(self._inline, *args))
            return succeed(lookups.waits.run(now, query, self._inline, args))
        except MetadataUnavailable as error:
            return fail(error)
        except sqlite3.Error as error:
            if is_contended(error):
                return self.threaded(query, *args)
            return fail(self._handle_error(error))

    def immediate[T](self, count: int, is_resident: Callable[[], bool], query: Query[T], *args: Any) -> T | None:
        """
        Run a query that makes ``count`` short lookups, or return ``None`` if it might wait or fail.

        :param is_resident: see :meth:`DiskWaits.admit_batch`.
        """
        lookups, now = self._lookups, time.monotonic()
        if self._closed or lookups is None or not lookups.waits.admit_batch(now, count, is_resident):
            return None
        try:
            return lookups.waits.run(now, query, self._inline, args, count)
        except sqlite3.Error, ValueError:  # the latter is a row that cannot be decoded
            return None  # the ordinary query will meet the error again, and report it

    def page[T](self, limit: int, query: Query[Sequence[T]], *args: Any) -> Deferred[Sequence[T]]:
        """
        Run a paged query whose last argument is ``limit``.

        Most directories are small, so the first rows are read on the reactor thread. The pool is used only if there
        are more.
        """
        first = self.inline(query, *args, min(limit, INLINE_ROWS))
        if limit <= INLINE_ROWS:
            return first

        def complete(rows: Sequence[T]) -> Sequence[T] | Deferred[Sequence[T]]:
            return rows if len(rows) < INLINE_ROWS else self.threaded(query, *args, limit)

        return first.addCallback(complete)

    def threaded[T](self, query: Query[T], *args: Any, limited: bool = True) -> Deferred[T]:
        """
        Run a query in the pool.

        :param limited: whether the read timeout applies.
        """
        if self._closed:
            return fail(_closed_error())
        return self._track(deferToThreadPool(self._reactor, self._pool, self._run, query, *args), limited)

    def _track[T](self, work: Deferred[T], limited: bool) -> Deferred[T]:
        self._in_flight.append(work)
        work.addBoth(self._on_finished, work)
        deferred = shielded(work)
        return with_timeout(deferred, self._timeout_seconds, self._clock, _timeout_error) if limited else deferred

    def _on_finished[T](self, result: T | Failure, work: Deferred[Any]) -> T | Failure:
        self._in_flight.remove(work)
        if isinstance(result, Failure) and isinstance(result.value, sqlite3.Error):
            return Failure(self._handle_error(result.value))
        return result

    def _handle_error(self, error: sqlite3.Error) -> Exception:
        if error.__class__ is sqlite3.OperationalError and self._closed:
            return _closed_error()
        report_fault(self._log, self._observer, error)
        if is_damaged(error):
            self._on_corruption()
        return to_client_error(error)

    def _run[T](self, query: Query[T], *args: Any) -> T:
        """Run a query on a pooled connection. Called on a pool thread."""
        connection = self._acquire_connection()
        try:
            return query(connection, *args)
        finally:
            with self._lock:
                self._busy.remove(connection)
                self._idle.append(connection)

    def _acquire_connection(self) -> sqlite3.Connection:
        with self._lock:
            connection = self._idle.pop() if self._idle else None
            if connection is not None:
                self._busy.append(connection)
                return connection
        connection = self._connect(True)
        with self._lock:
            self._busy.append(connection)
        return connection

    def close(self) -> Deferred[None]:
        """Interrupt the queries in flight, then close the connections."""
        self._closed = True
        with self._lock:
            for connection in self._busy:
                connection.interrupt()
        waiting = DeferredList([shielded(work) for work in self._in_flight], consumeErrors=True)
        return waiting.addCallback(self._close_connections)

    def _close_connections(self, _results: object) -> None:
        for connection in (self._inline, *self._idle):
            connection.close()


def _closed_error() -> MetadataUnavailable:
    return MetadataUnavailable("the metadata store is closed")


def _timeout_error() -> MetadataUnavailable:
    return MetadataUnavailable("the metadata store didn't respond in time")
