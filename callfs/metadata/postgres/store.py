"""A metadata store in a PostgreSQL database that any number of nodes can share."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

import psycopg
from twisted.internet.defer import Deferred, DeferredLock, fail
from twisted.internet.interfaces import IReactorFromThreads, IReactorTime
from twisted.logger import Logger
from zope.interface import implementer

from callfs.errors import MetadataUnavailable
from callfs.ids import TokenBytes
from callfs.metadata.command_scheduler import CommandScheduler
from callfs.metadata.commands import Command
from callfs.metadata.export_format import Record
from callfs.metadata.interfaces import IMetadataStore, StoreUnusable, UnfinishedImport
from callfs.metadata.postgres import queries, reserve
from callfs.metadata.postgres.apply import CommandExecutor
from callfs.metadata.postgres.commit import prune_applied
from callfs.metadata.postgres.connection import Connection
from callfs.metadata.postgres.dsn import ConnectionString
from callfs.metadata.postgres.errors import error_text, lost_connection
from callfs.metadata.postgres.export import Export
from callfs.metadata.postgres.opening import Opened, prepare
from callfs.metadata.postgres.pool import Attempt, ConnectionPool
from callfs.metadata.postgres.pooler_check import check_sessions
from callfs.metadata.postgres.retry import AttemptRunner, retry_delays
from callfs.metadata.receipts import Receipts
from callfs.metadata.records import Row
from callfs.metadata.server_store import ServerStore
from callfs.migrations.stores.takeover import Takeover
from callfs.model import Inode, Principal
from callfs.runtime.deferreds import returns_deferred, shielded
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.periodic_job import PeriodicJob
from callfs.telemetry.metrics import Metrics

_PRUNE_INTERVAL_SECONDS = 300.0
_PRUNE_BATCH_SIZE = 10_000


@implementer(IMetadataStore)
class PostgresStore(ServerStore):
    """
    A metadata store in one schema of a PostgreSQL database.

    Reads go to the primary and see everything that was committed before they began. A command is retried if its
    connection is lost, and its outcome is looked up if its COMMIT got no response. Timeouts apply to both.

    :param dsn: a libpq connection string, either a URL or ``key=value`` pairs. It is passed on unchanged and never
        displayed.
    :param reactor: the reactor on whose thread all methods are called.
    :param token_bytes: generates command IDs and the ID of a new store.
    :param op_timeout_seconds: the timeout for an operation, including the wait for a connection. If a command's
        COMMIT was sent by then, the lookup of its outcome gets the same time again.
    :param pool_size: the maximum number of connections and threads. A quarter of them are reserved for reads (at
        least one, if there is more than one connection).
    :param clock: the clock used for timeouts. Defaults to the reactor.
    :param read_only: if true, tables are neither created nor upgraded. Meant for inspection tools.
    :param opened: information from another process of this node that already has the store open. If given, nothing
        is prepared or checked, the server does not have to be reachable, and the other process prunes old command
        IDs.
    :param node_id: the node whose daemon opens the store. An upgrade does not wait for its previous process.
    :param observer: the metrics that count faults.
    :param failpoint: called on a pool thread with the name of each step that a commit reaches: ``metadata.decided``
        (nothing is written yet), ``metadata.before_commit`` and ``metadata.after_commit``.
    """

    queries = queries
    _log = Logger()

    def __init__(
        self,
        dsn: str,
        *,
        reactor: IReactorFromThreads,
        token_bytes: TokenBytes,
        op_timeout_seconds: float,
        pool_size: int,
        clock: IReactorTime | None = None,
        read_only: bool = False,
        opened: Opened | None = None,
        node_id: str | None = None,
        observer: Metrics | None = None,
        failpoint: Failpoint = no_failpoint,
    ) -> None:
        self.opened = self._shared = opened
        self.store_id = ""
        self.was_empty = False
        self.receipts = Receipts(lambda ids: self._threaded(queries.applied_commands, ids))
        self._dsn = dsn
        self._reactor = reactor
        self._token_bytes = token_bytes
        self._op_timeout_seconds = op_timeout_seconds
        self._pool_size = pool_size
        self._clock = IReactorTime(reactor) if clock is None else clock
        self._observer = Metrics() if observer is None else observer
        self._read_only = read_only
        self._takeover = Takeover(self._clock.seconds, node_id)
        self._failpoint = failpoint
        self._extras: set[PostgresStore] = set()
        self._counting = DeferredLock()
        self._pool: ConnectionPool | None = None
        self._attempts: AttemptRunner | None = None
        self._executor: CommandExecutor | None = None
        self._prune_job = PeriodicJob(
            "forget_commands",
            self._prune_command_ids,
            interval_seconds=_PRUNE_INTERVAL_SECONDS,
            clock=self._clock,
            metrics=self._observer,
            on_failure=self._log_prune_failure,
        )

    @returns_deferred
    async def open(self, importing: bool = False, expected_id: str | None = None) -> None:
        """
        Connect, and create or upgrade the tables.

        :param importing: whether to accept a store with an unfinished import.
        :param expected_id: the ID that the store must have. No other store is created, upgraded or used.
        :raises StoreUnusable: the store cannot be used, for the reason in the message. No resources remain open.
        :raises callfs.errors.MetadataUnavailable: the server is unreachable. The message is meant for the operator.
        :raises callfs.errors.UpgradeWaiting: other nodes must stop before the tables can be upgraded.
        """
        dsn = ConnectionString(self._dsn)
        pool = ConnectionPool(
            dsn,
            reactor=self._reactor,
            clock=self._clock,
            size=self._pool_size,
            op_timeout_seconds=self._op_timeout_seconds,
        )
        pool.start()
        attempts = AttemptRunner(
            pool,
            clock=self._clock,
            op_timeout_seconds=self._op_timeout_seconds,
            observer=self._observer,
            redacted=dsn.redacted,
        )
        try:
            opened = self._shared or await self._connect_and_prepare(attempts, pool, dsn, expected_id)
            if not (opened.is_whole or importing):
                raise UnfinishedImport
        except BaseException:
            await pool.close()
            raise
        self.opened, self.store_id, self.was_empty = opened, opened.store_id, opened.was_empty
        self._pool, self._attempts = pool, attempts
        self._executor = CommandExecutor(
            attempts,
            CommandScheduler(max(1, self._pool_size - max(1, self._pool_size // 4))),
            receipts=self.receipts,
            lock_key=opened.schema,
            token_bytes=self._token_bytes,
            observer=self._observer,
            failpoint=self._failpoint,
        )
        if self._shared is None:
            self._prune_job.start()

    async def _connect_and_prepare(
        self, attempts: AttemptRunner, pool: ConnectionPool, dsn: ConnectionString, expected_id: str | None
    ) -> Opened:
        """Connect and prepare the tables. The timeout applies to reaching the server, but not to migrations."""
        deadline = attempts.deadline()
        prepare_args = (self._token_bytes, self._takeover, expected_id, self._read_only)
        for delay in retry_delays():
            attempt = Attempt()
            try:
                return await attempts.run_once(attempt, None, self._prepare, pool, prepare_args)
            except psycopg.Error as error:
                dsn.check_reason(error_text(error))
                reason = dsn.redacted(error_text(error)).strip()
                if not (lost_connection(error) and await pool.is_transient(error)):
                    raise StoreUnusable(f"can't use the PostgreSQL database: {reason}") from None
                self._takeover.note_outage()
                if not await attempts.wait_before_retry(delay, deadline):
                    raise MetadataUnavailable(f"can't reach the PostgreSQL database: {reason}") from None
        raise AssertionError

    def _prepare(self, connection: Connection, pool: ConnectionPool, prepare_args: tuple[Any, ...]) -> Opened:
        """Check for an unsuitable pooler, then prepare the tables. Runs on a pool thread."""
        check_sessions(connection, pool.connect, self._op_timeout_seconds)
        return prepare(connection, *prepare_args)

    @returns_deferred
    async def close(self) -> None:
        """Wait for in-flight commands, abort reads, and close the connections."""
        pool, self._pool = self._pool, None
        executor, self._executor = self._executor, None
        attempts, self._attempts = self._attempts, None
        prune_job_stopped = self._prune_job.stop()
        if attempts is not None:
            attempts.abort_reads()
        if executor is not None:
            await executor.wait_until_idle()
        await prune_job_stopped
        while self._extras:
            await self._extras.pop().close()
        if pool is not None:
            await pool.close()

    @property
    def connections_opened(self) -> int:
        """See :class:`ServerStore`."""
        return 0 if self._pool is None else self._pool.connections_opened

    def check(self) -> Deferred[None]:
        """
        Check that the server responds, is writable and is not waiting for a synchronous standby.

        :raises callfs.errors.MetadataUnavailable: the server is unreachable or cannot commit.
        """
        return self._threaded(queries.probe)

    def apply[R](self, command: Command[R]) -> Deferred[R]:
        """
        Apply a command. The change is durable when the Deferred fires.

        Canceling withdraws the command if it has no connection yet. Otherwise the command runs to completion.
        """
        return _not_open() if self._executor is None else self._executor.submit(command)

    @returns_deferred
    async def export(self, consume: Callable[[Sequence[Record]], None]) -> None:
        """Export all records from one snapshot. ``consume`` is called on a pool thread."""
        export = Export(consume)
        await self._threaded(export.run, limited=False)
        if export.consumer_error is not None:
            raise export.consumer_error

    @asynccontextmanager
    async def extra_connection(self) -> AsyncIterator[PostgresStore]:
        """Provide this store on a temporary connection, for slow reads. A main process may have only one other."""
        if self._pool is None:
            await _not_open()
        extra = PostgresStore(
            self._dsn,
            reactor=self._reactor,
            token_bytes=self._token_bytes,
            op_timeout_seconds=self._op_timeout_seconds,
            pool_size=1,
            clock=self._clock,
            opened=self.opened,
            observer=self._observer,
        )
        await extra.open(importing=True)
        self._extras.add(extra)
        try:
            yield extra
        finally:
            self._extras.discard(extra)
            await shielded(extra.close())

    @returns_deferred
    async def count_records(self, start: str, end: str) -> int:
        """Count few records in the pool, and many on a temporary connection without a timeout."""
        if (count := await self._threaded(queries.count_few_records, start, end)) is not None:
            return count
        async with self._counting, self.extra_connection() as extra:
            return await extra._threaded(queries.count_records, start, end, limited=False)

    def vacuum(self) -> Deferred[None]:
        """Make the space of deleted rows reusable now, instead of waiting for autovacuum."""
        return self._threaded(_vacuum, limited=False)

    def refill_reserve(self) -> Deferred[None]:
        """See :func:`callfs.metadata.postgres.reserve.refill`."""
        return self._threaded(reserve.refill)

    def release_reserve(self) -> Deferred[bool]:
        """See :func:`callfs.metadata.postgres.reserve.release`."""
        return self._threaded(reserve.release)

    def with_children(self, directory_ids: Sequence[str]) -> Deferred[frozenset[str]]:
        """Return the IDs of those directories that are not empty, in one round trip."""
        return self._threaded(queries.with_children, directory_ids)

    def record_pages(self, ranges: Sequence[tuple[str, str]], limit: int) -> Deferred[Sequence[Sequence[Row]]]:
        """Return the first page of each range, in one round trip."""
        return self._threaded(queries.record_pages, ranges, limit)

    def recent_changes(self, position: int, limit: int) -> Deferred[tuple[Sequence[Row], Sequence[bytes]]]:
        """Return the end of the feed, usually in one round trip and without a lock."""
        return self._threaded(queries.recent_changes, position, limit)

    def _get_visible(self, path: str, principal: Principal) -> Deferred[Inode | None]:
        return self._threaded(queries.get, path, principal)

    def _threaded[R](self, query: Callable[..., R], *args: Any, limited: bool = True) -> Deferred[R]:
        if self._attempts is None:
            return _not_open()
        return Deferred.fromCoroutine(self._attempts.read(query, *args, limited=limited))

    async def _prune_command_ids(self) -> None:
        """Delete the IDs of commands that are too old to be looked up."""
        while self._attempts is not None:
            if await self._attempts.read(prune_applied, _PRUNE_BATCH_SIZE) < _PRUNE_BATCH_SIZE:
                break

    def _log_prune_failure(self, error: Exception) -> None:
        self._log.warn(
            "could not prune old metadata command IDs: {reason}; will retry",
            event="commands_not_forgotten",
            reason=error,
        )


def _vacuum(connection: Connection) -> None:
    for table in ("outcomes", "pending_changes", "records", "garbage", "contents", "blobs", "tree"):
        # A table's first vacuum needs space for its maps. Truncation would lock the table.
        with suppress(psycopg.errors.DiskFull):
            connection.execute(f"VACUUM (SKIP_LOCKED, TRUNCATE false, INDEX_CLEANUP true) callfs_fs_{table}")


def _not_open() -> Deferred[Any]:
    return fail(MetadataUnavailable("the metadata store isn't open"))
