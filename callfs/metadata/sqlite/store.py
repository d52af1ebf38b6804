"""The single-node metadata store, backed by an SQLite database."""

import dataclasses
import os
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.internet.interfaces import IReactorFromThreads, IReactorTime
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from callfs.errors import CallFSError, InsufficientStorage, MetadataUnavailable
from callfs.ids import TokenBytes
from callfs.metadata.commands import Command
from callfs.metadata.export_format import Record
from callfs.metadata.interfaces import BlobScan, IMetadataStore, StoredChain, StoreUnusable, UnfinishedImport
from callfs.metadata.reads import StoreReads, after_hidden
from callfs.metadata.records import Row
from callfs.metadata.search import Found, Search
from callfs.metadata.sqlite import queries, statements
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.metadata.sqlite.disk import READ_ONLY_MESSAGE, DatabaseDisk, free_page_bytes, has_free_pages
from callfs.metadata.sqlite.file_lock import FileLock
from callfs.metadata.sqlite.readers import INLINE_ROWS, Lookups, Readers
from callfs.metadata.sqlite.residency import MappedFile
from callfs.metadata.sqlite.writer import CommandWriter
from callfs.model import Inode, Principal
from callfs.runtime.deferreds import gather_all, returns_deferred
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.telemetry.metrics import Metrics

_WRITER_BUSY_SECONDS = 0.1
"""How long each attempt to begin a transaction waits for another process before it is retried."""


@implementer(IMetadataStore)
class SqliteStore(StoreReads):
    """
    A metadata store in one database file.

    :param path: the database file, which is created if missing. Its directory must exist. The ``-wal``, ``-shm``,
        ``-lock`` and ``-reserve`` files are created next to it.
    :param reactor: the reactor on whose thread all methods are called and point reads run.
    :param pool: the thread pool for slower work. It must run from :meth:`open` until :meth:`close` has fired.
    :param lookups: see :class:`callfs.metadata.sqlite.readers.Readers`.
    :param token_bytes: the source of randomness for the ID of a new store.
    :param op_timeout_seconds: how long an operation may wait for a lock. It may wait longer for the disk.
    :param clock: the clock used for timeouts. Defaults to the reactor.
    :param read_only: take no lock and reject all commands. Meant for tools that run alongside a daemon.
    :param log_may_be_torn: whether the write-ahead log was written without an fsync per commit, because another log
        can replay the commits lost in a power failure.
    :param observer: receives metrics on commits and errors.
    :param failpoint: called on the writer thread with the name of each commit step: ``metadata.before_commit`` and
        ``metadata.after_commit``. An upgrade also calls it with ``metadata.upgrading``.
    :ivar opened: the device and inode number of the database file.
    """

    queries = queries

    def __init__(
        self,
        path: str | Path,
        *,
        reactor: IReactorFromThreads,
        pool: ThreadPool,
        token_bytes: TokenBytes,
        op_timeout_seconds: float,
        lookups: Lookups | None = None,
        clock: IReactorTime | None = None,
        read_only: bool = False,
        log_may_be_torn: bool = False,
        observer: Metrics | None = None,
        failpoint: Failpoint = no_failpoint,
    ) -> None:
        self.store_id = ""
        self.opened: tuple[int, int] | None = None
        self.was_empty = False
        self._reactor = reactor
        self._pool = pool
        self._lookups = lookups
        self._token_bytes = token_bytes
        self._op_timeout_seconds = op_timeout_seconds
        self._clock = IReactorTime(reactor) if clock is None else clock
        self._observer = Metrics() if observer is None else observer
        self._failpoint = failpoint
        self._log_may_be_torn = log_may_be_torn
        # Resolve symlinks, because the lock and reserve files belong next to the actual database file.
        real_path = Path(os.path.realpath(path))
        self._file = DatabaseFile(real_path, read_only, op_timeout_seconds)
        self._disk = DatabaseDisk(real_path)
        self._lock = FileLock(real_path)
        self._readers: Readers | None = None
        self._writer: CommandWriter | None = None
        self._mapped: list[MappedFile] = []

    @returns_deferred
    async def open(self, importing: bool = False, expected_id: str | None = None) -> None:
        """
        Acquire the lock, create or upgrade the database, and start the writer.

        :param importing: also open a store that has an unfinished import.
        :param expected_id: the ID that the store must have. No other store is created, upgraded or used.
        :raises callfs.metadata.interfaces.StoreUnusable: the message gives the reason. No resources remain held.
        """
        try:
            write_connection = await deferToThreadPool(
                self._reactor, self._pool, self._prepare, importing, expected_id
            )
            self._readers = self._new_readers()
            self._map("-wal")
        except BaseException:
            self._unmap()
            self._lock.release()
            raise
        if write_connection is not None:
            writer = self._new_writer(write_connection)
            writer.start()
            self._writer = writer  # closing waits for the thread, so it must exist

    def _new_readers(self) -> Readers:
        return Readers(
            self._file.reader,
            reactor=self._reactor,
            clock=self._clock,
            pool=self._pool,
            lookups=self._lookups,
            op_timeout_seconds=self._op_timeout_seconds,
            observer=self._observer,
            on_corruption=self.stop_changes,
        )

    @property
    def writer(self) -> CommandWriter | None:
        """The writer, or ``None`` if the store is closed or read-only."""
        return self._writer

    def stop_changes(self) -> None:
        """Reject all further changes because the database is corrupt."""
        if self._writer is not None:
            self._writer.stop_changes()

    def _new_writer(self, connection: sqlite3.Connection) -> CommandWriter:
        return CommandWriter(
            connection,
            self._disk,
            reactor=self._reactor,
            clock=self._clock,
            op_timeout_seconds=self._op_timeout_seconds,
            observer=self._observer,
            failpoint=self._failpoint,
        )

    def _prepare(self, importing: bool, expected_id: str | None) -> sqlite3.Connection | None:
        """
        Do the blocking part of opening, on a pool thread. Return the writer's connection, or ``None`` if read-only.
        """
        self._file.check_expected(expected_id)
        if not self._file.read_only:
            self._file.check_location()
            self._lock.acquire()
        if not self._log_may_be_torn:
            self._file.check_write_ahead_log()
        if not self._file.read_only:
            self._file.check_log_belongs()
        while True:
            try:
                write_connection = self._open_database(importing, expected_id)
            except (StoreUnusable, sqlite3.Error) as error:
                cause = error if isinstance(error, sqlite3.Error) else error.__cause__
                explanation = self._disk.describe_problem(cause) if isinstance(cause, sqlite3.Error) else None
                if explanation is None:
                    raise
                # Startup needs some disk space for the write-ahead log index that all connections share.
                if self._file.read_only or not self._disk.reserve.release():
                    raise StoreUnusable(f"can't use the database {self._file.path}: {explanation}") from cause
            else:
                if write_connection is not None:
                    self._disk.reserve.refill()
                return write_connection

    def _open_database(self, importing: bool, expected_id: str | None) -> sqlite3.Connection | None:
        self._file.prepare(self._token_bytes, expected_id, failpoint=self._failpoint)
        self.opened = self._identify_file()
        self._map("")
        connection = self._file.reader(may_wait=True)
        try:
            self.store_id = connection.execute("SELECT id FROM store").fetchall()[0][0]
            self.was_empty = queries.is_empty(connection)
            if not importing and queries.unfinished_import(connection) is not None:
                raise UnfinishedImport
        finally:
            connection.close()
        if self._file.read_only:
            return None
        return self._file.writer(_WRITER_BUSY_SECONDS)

    def _identify_file(self) -> tuple[int, int] | None:
        try:
            status = os.stat(self._file.path)
        except OSError:
            return None
        return status.st_dev, status.st_ino

    @returns_deferred
    async def close(self) -> None:
        """Finish the commands in flight, interrupt reads, close the database, and release the lock."""
        readers, self._readers = self._readers, None
        writer, self._writer = self._writer, None
        # Close the writer last, because the last connection to close checkpoints the write-ahead log.
        if readers is not None:
            await readers.close()
        if writer is not None:
            await writer.stop()
        self._unmap()
        self._lock.release()

    @returns_deferred
    async def check(self) -> None:
        """
        Fire if the database is readable and the writer is healthy.

        :raises callfs.errors.MetadataUnavailable: either check failed.
        """
        if self._writer is not None:
            self._writer.check()
        await self._inline(_probe)

    def has_free_pages(self) -> bool:
        """Return whether the database can store more small files without growing."""
        try:
            return self._readers is not None and self._readers.run_sync(has_free_pages)
        except MetadataUnavailable, sqlite3.Error:
            return False

    def free_page_bytes(self) -> Deferred[int]:
        """Return the reusable space in the database."""
        return self._inline(free_page_bytes)

    def apply[R](self, command: Command[R]) -> Deferred[R]:
        """
        Apply a command. It is durable when the Deferred fires.

        A command that is canceled or times out while it waits for the writer is withdrawn. Once the writer has
        taken it, it runs to completion.
        """
        if self._file.is_unwritable:
            return fail(InsufficientStorage(READ_ONLY_MESSAGE))
        if self._writer is None:
            reason = "was opened for reading only" if self._file.read_only else "isn't open"
            return fail(MetadataUnavailable(f"the metadata store {reason}"))
        return self._writer.submit(command)

    def export(self, consume: Callable[[Sequence[Record]], None]) -> Deferred[None]:
        """Export one consistent view, even while a daemon is running. ``consume`` is called on a pool thread."""
        return self._threaded(queries.export, consume, limited=False)

    @returns_deferred
    async def verify(self) -> Sequence[str]:
        """Check the file, and then all invariants on as many threads as the pool has."""
        if damage := await self._threaded(queries.file_damage, limited=False):
            return damage
        checks = [self._threaded(queries.violations, *each, limited=False) for each in statements.invariants()]
        return [finding for findings in await gather_all(checks) for finding in findings]

    @returns_deferred
    async def scan_blobs(self, after_id: str, limit: int) -> BlobScan:
        """Return a page of all referenced blobs, and verify its inline content."""
        try:
            return await self._threaded(queries.scan_blobs, after_id, limit, limited=False)
        except CallFSError:
            # One unreadable row must not hide the others, so the caller reads them one by one.
            return await super().scan_blobs(after_id, limit)

    def get_likely_chain(self, path: str, with_content: bool) -> Deferred[StoredChain]:
        """Return the existing inodes along a path that probably exists."""
        return self._inline(queries.get_likely_chain, path, with_content)

    def chains_now(self, wanted: Sequence[str]) -> Mapping[str, StoredChain] | None:
        """See :class:`callfs.metadata.interfaces.ImmediateReads`."""
        return self._immediate(len(wanted), queries.existing_chains, wanted)

    def records_now(self, start: str, end: str, limit: int) -> Sequence[Row] | None:
        """See :class:`callfs.metadata.interfaces.ImmediateReads`."""
        return self._immediate(1, queries.records, start, end, False, limit)

    def _immediate[R](self, count: int, query: Callable[..., R], *args: Any) -> R | None:
        return None if self._readers is None else self._readers.immediate(count, self._is_resident, query, *args)

    def _is_resident(self) -> bool:
        return bool(self._mapped) and all(each.is_resident() for each in self._mapped)

    def _map(self, suffix: str) -> None:
        """Map the database or its log. SQLite locks only the former, which must thus come before any connection."""
        if self._lookups is not None:
            self._mapped.append(MappedFile(Path(f"{self._file.path}{suffix}")))

    def _unmap(self) -> None:
        while self._mapped:
            self._mapped.pop().close()

    def search(self, directory: str, after_path: str, step: Search) -> Deferred[Found]:
        """Take a step of a search. Most directories are small, so first try to finish without a thread."""
        in_thread = partial(super().search, directory, after_path, step)
        if after_path:
            return in_thread()
        short = dataclasses.replace(step, max_examined=min(step.max_examined, INLINE_ROWS))
        first = self._inline(queries.search, directory, after_hidden(directory, after_path), short)
        return first.addCallback(lambda found: found if found.is_finished else in_thread())

    def _get_visible(self, path: str, principal: Principal) -> Deferred[Inode | None]:
        return self._inline(queries.get_visible, path, principal)

    def _inline[R](self, query: Callable[..., R], *args: Any) -> Deferred[R]:
        return _not_open() if self._readers is None else self._readers.inline(query, *args)

    def _threaded[R](self, query: Callable[..., R], *args: Any, limited: bool = True) -> Deferred[R]:
        return _not_open() if self._readers is None else self._readers.threaded(query, *args, limited=limited)

    def _page[R](self, limit: int, query: Callable[..., Sequence[R]], *args: Any) -> Deferred[Sequence[R]]:
        return _not_open() if self._readers is None else self._readers.page(limit, query, *args)


def _probe(connection: sqlite3.Connection) -> None:
    connection.execute("SELECT id FROM store").fetchall()


def _not_open() -> Deferred[Any]:
    return fail(MetadataUnavailable("the metadata store isn't open"))
