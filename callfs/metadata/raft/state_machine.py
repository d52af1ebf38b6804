"""
The metadata state machine, which applies the log's commands to this node's SQLite database.

The applied index is updated in the same transaction as the commands' effects. Commits do not have to be durable,
because the Raft log is. After a power failure the state reflects some earlier entry, and the rest is replayed from
the log.
"""

import errno
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorFromThreads, IReactorTime
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool
from zope.interface import implementer

from callfs.cluster.interfaces import (
    ISnapshot,
    ISpeculativeStateMachine,
    Outcome,
    SnapshotMeta,
    StateUnusable,
    Step,
)
from callfs.encryption.keys import Keyring
from callfs.errors import InsufficientStorage, MetadataUnavailable
from callfs.ids import TokenBytes
from callfs.metadata.raft.execute import Halted, StatePart
from callfs.metadata.raft.snapshots import SNAPSHOT_DIRECTORY, SnapshotDirectory, verify_inline_content
from callfs.metadata.raft.state_files import STATE_DIRECTORY, StateDirectory, SwitchFailed
from callfs.metadata.raft.writer import StateWriter, are_metadata
from callfs.metadata.sqlite.database_file import DatabaseFile
from callfs.metadata.sqlite.errors import is_damaged
from callfs.metadata.sqlite.readers import Lookups, Readers
from callfs.metadata.sqlite.writer import report_fault
from callfs.runtime.deferreds import returns_deferred
from callfs.runtime.failpoints import Failpoint, no_failpoint
from callfs.runtime.sqlite_space import (
    diagnose_directory,
    diagnose_sqlite_error,
    disk_full_message,
    is_failed_write,
)
from callfs.runtime.threads import WorkerThread
from callfs.telemetry.metrics import Metrics

_NO_SPACE_ERRNOS = (errno.ENOSPC, errno.EDQUOT, errno.EROFS)

_BUSY_SECONDS = 10.0


@implementer(ISpeculativeStateMachine)
class MetadataState:
    """
    This node's copy of the cluster's metadata.

    :param data_dir: ``raft.data_dir``. The state and its snapshots have their own subdirectories there.
    :param reactor: the reactor on whose thread all methods are called.
    :param pool: the thread pool for snapshot I/O. It must be separate from ``query_pool``.
    :param query_pool: the thread pool for slow queries.
    :param op_timeout_seconds: see :class:`callfs.metadata.sqlite.readers.Readers`, also for ``lookups``.
    :param keys: the keys with which to verify the inline content of a snapshot.
    :param on_damaged_content: called with the blob IDs of the inline content that a snapshot had damaged.
    :param retained_snapshots: the number of snapshots created for other nodes to retain.
    :param parts: the other parts of the replicated state, keyed by the first byte of their commands. They must be
        the same on all nodes.
    :param failpoint: called on any thread at the named steps of installing a snapshot and of applying entries (see
        :class:`~callfs.metadata.raft.writer.StateWriter`).
    :ivar readers: the readers for the current state, or ``None`` while a snapshot is being installed; see
        :meth:`wait_for_readers`.
    """

    _log = Logger()

    def __init__(
        self,
        data_dir: Path,
        *,
        reactor: IReactorFromThreads,
        pool: ThreadPool,
        query_pool: ThreadPool,
        token_bytes: TokenBytes,
        op_timeout_seconds: float,
        observer: Metrics,
        keys: Keyring,
        on_damaged_content: Callable[[Sequence[str]], None],
        lookups: Lookups | None = None,
        retained_snapshots: int = 2,
        parts: Mapping[bytes, StatePart] | None = None,
        clock: IReactorTime | None = None,
        failpoint: Failpoint = no_failpoint,
    ) -> None:
        self._data_dir = data_dir
        self._reactor = reactor
        self._clock = IReactorTime(reactor) if clock is None else clock
        self._pool = pool
        self._query_pool = query_pool
        self._lookups = lookups
        self._op_timeout_seconds = op_timeout_seconds
        self._observer = observer
        self._parts = dict(parts or {})
        schemas = tuple(part.schema for part in self._parts.values())
        self._failpoint = failpoint
        self._thread = WorkerThread("callfs-raft-state", reactor)
        self._state_directory = StateDirectory(
            data_dir / STATE_DIRECTORY, token_bytes, _BUSY_SECONDS, schemas, failpoint
        )
        self._snapshots = SnapshotDirectory(data_dir / SNAPSHOT_DIRECTORY, token_bytes, retained_snapshots)
        self._file: DatabaseFile | None = None
        self._writer: StateWriter | None = None
        self._halt_reason = "the state isn't open"
        self._replacing = False
        self._waiting_for_readers: list[Deferred[Readers]] = []
        self.readers: Readers | None = None
        self.on_damaged_content = on_damaged_content
        self.keys = keys

    @returns_deferred
    async def open(self) -> SnapshotMeta:
        try:
            meta = await self._threaded(self._open)
        except BaseException:
            # Release the lock so that it does not block a later attempt to open the state.
            self._state_directory.close()
            raise
        self._begin_reading()
        return meta

    def _open(self) -> SnapshotMeta:
        self._file = self._state_directory.open()
        self._snapshots.clean()
        return self._begin_writing()

    def _begin_writing(self) -> SnapshotMeta:
        assert self._file is not None
        connection = self._file.writer(_BUSY_SECONDS)
        try:
            self._writer = StateWriter(
                connection,
                directory=self._file.path.parent,
                busy_seconds=_BUSY_SECONDS,
                parts=self._parts,
                on_failure=self._report,
                failpoint=self._failpoint,
            )
        except BaseException:
            connection.close()
            raise
        return self._writer.meta

    def _begin_reading(self) -> None:
        assert self._file is not None
        self.readers = Readers(
            self._file.reader,
            reactor=self._reactor,
            clock=self._clock,
            pool=self._query_pool,
            lookups=self._lookups,
            op_timeout_seconds=self._op_timeout_seconds,
            observer=self._observer,
        )
        self._notify_parts()

    def _notify_parts(self) -> None:
        for part in self._parts.values():
            try:
                part.committed()
            except Exception:
                # The commands stay applied even if the notification fails.
                self._log.failure("a part of the replicated state couldn't be notified of a change")

    @property
    def file_name(self) -> str:
        """The file name, within the state directory, of the database that :attr:`readers` read."""
        return "" if self._file is None else self._file.path.name

    def wait_for_readers(self) -> Deferred[Readers]:
        """
        Fire with :attr:`readers` once any snapshot installation in progress has finished.

        :raises callfs.errors.MetadataUnavailable: the state is not open or has failed.
        """
        waiter: Deferred[Readers] = Deferred()
        self._waiting_for_readers.append(waiter)
        self._resolve_reader_waiters()
        return waiter

    def _resolve_reader_waiters(self) -> None:
        if self.readers is None and self._replacing:
            return
        waiters, self._waiting_for_readers = self._waiting_for_readers, []
        for waiter in waiters:
            if waiter.called:
                continue
            if self.readers is None:
                waiter.errback(MetadataUnavailable("this node's copy of the metadata isn't open"))
            else:
                waiter.callback(self.readers)

    def apply(self, steps: Sequence[Step]) -> Deferred[Sequence[Outcome]]:
        return self._threaded(self._apply, steps).addCallback(self._on_applied)

    def _apply(self, steps: Sequence[Step]) -> Sequence[Outcome]:
        writer = self._require_writer()
        try:
            return writer.apply(steps)
        except sqlite3.Error as error:
            if not is_failed_write(error) or diagnose_sqlite_error(error, self._data_dir) is not None:
                raise
        # The cause of the write failure, such as an exceeded quota, has cleared. Retry once.
        return writer.apply(steps)

    def _on_applied(self, outcomes: Sequence[Outcome]) -> Sequence[Outcome]:
        self._notify_parts()
        return outcomes

    def execute_speculatively(self, steps: Sequence[Step]) -> Callable[[], Deferred[Sequence[Outcome] | None]]:
        return self._thread.submit(self._speculate, steps).result

    def _speculate(self, steps: Sequence[Step]) -> Sequence[Outcome] | None:
        writer = self._writer
        return None if writer is None else writer.execute_speculatively(steps)

    def can_be_delayed(self, steps: Sequence[Step]) -> bool:
        return are_metadata(steps)

    def _report(self) -> None:
        self._reactor.callFromThread(self._log.failure, "a replicated command failed", Failure())

    def checkpoint(self) -> Deferred[int]:
        return self._threaded(lambda: self._require_writer().checkpoint())

    def snapshot(self) -> Deferred[ISnapshot]:
        return self._threaded(self._create_snapshot)

    def _create_snapshot(self) -> ISnapshot:
        assert self._file is not None
        return self._snapshots.create(self._file, lambda work: deferToThreadPool(self._reactor, self._pool, work))

    @returns_deferred
    async def install(self, file: Path, meta: SnapshotMeta) -> None:
        assert self._file is not None
        current, damaged = self._file, list[str]()

        def verify(received: DatabaseFile) -> None:
            damaged.extend(verify_inline_content(received, current, _BUSY_SECONDS, self.keys))

        try:
            replacement = await self._threaded(self._state_directory.replace, file, meta, verify)
        except SwitchFailed as error:
            await self._halt(str(error))
            raise
        except InsufficientStorage as error:
            raise InsufficientStorage(
                f"there isn't enough disk space for the snapshot that a peer sent: {error.message}"
            ) from error
        old, self._file = self._file, replacement
        self._replacing = True
        try:
            await self._stop()
            await self._threaded(self._state_directory.discard, old)
            await self._threaded(self._begin_writing)
            self._begin_reading()
            self.on_damaged_content(damaged)
        except Exception as error:
            await self._halt(f"the snapshot couldn't be installed: {error}")
            raise
        finally:
            self._replacing = False
            self._resolve_reader_waiters()

    async def _halt(self, reason: str) -> None:
        """Close the state permanently, because it is unknown which database is current."""
        self._halt_reason = reason
        await self._stop()

    @returns_deferred
    async def close(self) -> None:
        try:
            await self._stop()
        finally:
            self._thread.stop()
            self._state_directory.close()

    async def _stop(self) -> None:
        readers, self.readers = self.readers, None
        if readers is not None:
            await readers.close()
        writer, self._writer = self._writer, None
        if writer is not None:
            await self._threaded(writer.close)

    def _require_writer(self) -> StateWriter:
        if self._writer is None:
            raise Halted(self._halt_reason)
        return self._writer

    def _threaded[T](self, work: Callable[..., T], *args: Any) -> Deferred[T]:
        """Run a function on the state's thread, and translate its errors to those of :class:`IStateMachine`."""
        return self._thread.run(self._run_checked, work, *args).addErrback(self._translate_failure)

    def _run_checked[T](self, work: Callable[..., T], *args: Any) -> T:
        """
        Run ``work`` on the state's thread, and diagnose failures caused by a full or read-only disk.

        :raises InsufficientStorage: the disk is currently not writable. The message gives the reason.
        """
        try:
            return work(*args)
        except sqlite3.Error as error:
            reason = diagnose_sqlite_error(error, self._data_dir)
            if reason is None:
                raise
            raise InsufficientStorage(reason) from error
        except OSError as error:
            if error.errno not in _NO_SPACE_ERRNOS:
                raise
            raise InsufficientStorage(
                diagnose_directory(self._data_dir) or disk_full_message(self._data_dir)
            ) from error

    def _translate_failure(self, failure: Failure) -> Failure:
        error = failure.value
        if isinstance(error, Halted):
            raise StateUnusable(str(error)) from error
        if isinstance(error, sqlite3.Error):
            report_fault(self._log, self._observer, error)
            raise _to_state_error(error) from error
        if isinstance(error, OSError):
            raise StateUnusable(f"the disk of the replicated metadata failed: {error.strerror or error}") from error
        return failure


def _to_state_error(error: sqlite3.Error) -> Exception:
    if is_damaged(error):
        return StateUnusable(
            f"the replicated metadata of this node is damaged ({error}): remove the node from the cluster, empty "
            "its raft.data_dir, and join it again"
        )
    return StateUnusable(f"the replicated metadata of this node can't be used: {error}")
