"""
The single connection that writes to a node's copy of the replicated state.

::

            ┌────────────── prepare ──────────────┐
            │                                     ▼
    as applied ◄─── anything but these steps ── prepared: an open transaction, which no reader sees
            ▲                                     │
            └────── apply: these steps, COMMIT ───┘

The outcome of a step depends only on the state before it. Steps can therefore be executed speculatively while their
entries are being replicated, so that the outcomes are ready as soon as a quorum has stored them.
"""

import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from callfs.cluster.interfaces import Outcome, SnapshotMeta, Step
from callfs.metadata.raft.execute import METADATA, Execution, Halted, StatePart, is_deterministic
from callfs.metadata.raft.sessions import NEW_CLIENT, Sessions
from callfs.metadata.raft.state_files import read_meta, store_id_of, write_meta
from callfs.metadata.sqlite.errors import is_full
from callfs.runtime.failpoints import Failpoint
from callfs.runtime.sqlite_space import checkpoint_if_possible, is_failed_write

_RESTART_AFTER_FRAMES = 16_384
_RESTART_BUSY_MILLISECONDS = 100
_CHECKPOINT_AFTER_PAGES = 8000
"""The checkpoint threshold. Write-ahead log pages are estimated as one per entry plus a few per commit."""
_PAGES_PER_COMMIT = 7


class _Speculation(NamedTuple):
    """Steps that were executed in the open transaction, with their outcomes and the resulting log position."""

    steps: Sequence[Step]
    outcomes: list[Outcome]
    meta: SnapshotMeta
    log_at: int


class StateWriter:
    """
    Applies steps to the state. Only one thread may use it at a time.

    :param connection: the state's dedicated write connection, which :meth:`close` closes.
    :param directory: the directory that holds the database.
    :param busy_seconds: the connection's busy timeout.
    :param parts: the other parts of the replicated state, keyed by the first byte of their commands.
    :param on_failure: called from an ``except`` clause to report a programming error.
    :param failpoint: called at the named steps: ``metadata.prepared``, ``metadata.before_commit`` and
        ``metadata.after_commit``.
    :raises callfs.cluster.interfaces.StateUnusable: the state has no valid applied index.
    """

    def __init__(
        self,
        connection: sqlite3.Connection,
        *,
        directory: Path,
        busy_seconds: float,
        parts: Mapping[bytes, StatePart],
        on_failure: Callable[[], None],
        failpoint: Failpoint,
    ) -> None:
        connection.execute("PRAGMA synchronous = NORMAL")
        self._connection = connection
        self._directory = directory
        self._busy_seconds = busy_seconds
        self._parts = parts
        self._on_failure = on_failure
        self._failpoint = failpoint
        self._speculation: _Speculation | None = None
        self._uncheckpointed = 0
        self.meta = read_meta(connection)
        """The log position and membership of the committed state."""
        self._log_at = connection.execute("SELECT log_at FROM raft_state").fetchall()[0][0]
        for part in parts.values():
            part.replaced(connection)

    def close(self) -> None:
        """Close the connection, rolling back any speculation."""
        self._speculation = None
        self._connection.close()

    def execute_speculatively(self, steps: Sequence[Step]) -> Sequence[Outcome] | None:
        """
        Execute the steps that are likely to be applied next, and leave the transaction open.

        :return: their outcomes, or ``None`` if the steps cannot be executed speculatively.
        """
        try:
            self.rollback_speculation()
            if (
                steps[0].index != self.meta.index + 1
                or not are_metadata(steps)
                or self._uncheckpointed >= _CHECKPOINT_AFTER_PAGES
            ):
                return None
            self._speculation = self._execute(steps, use_savepoints=False)
        except Exception:
            # These steps may never be applied. If they are, the error recurs and is reported then.
            return None
        self._failpoint("metadata.prepared")
        return self._speculation.outcomes

    def rollback_speculation(self) -> None:
        """Roll back any speculation. Call this before using the connection for anything else."""
        self._speculation = None
        if self._connection.in_transaction:
            self._connection.execute("ROLLBACK")

    def apply(self, steps: Sequence[Step]) -> list[Outcome]:
        """
        Apply steps atomically.

        :raises Halted: the steps are out of sequence, or this version does not know one of the commands.
        :raises sqlite3.Error: the disk failed or is full. Nothing was applied.
        """
        prepared = self._speculation
        if prepared is not None and prepared.steps == steps:
            self._speculation = None
            self._commit(prepared)
            outcomes = prepared.outcomes
        else:
            self.rollback_speculation()
            if self._uncheckpointed >= _CHECKPOINT_AFTER_PAGES:
                self.checkpoint_wal()
            outcomes = self._execute_and_commit(steps)
        self._uncheckpointed += len(steps) + _PAGES_PER_COMMIT
        if self._uncheckpointed >= _CHECKPOINT_AFTER_PAGES:
            self.checkpoint_wal()
        return outcomes

    def _execute_and_commit(self, steps: Sequence[Step]) -> list[Outcome]:
        try:
            executed = self._execute(steps, use_savepoints=False)
        except Exception as error:
            if not is_deterministic(error):
                raise
            # One command failed. Rerun each under a savepoint so that the others still take effect.
            executed = self._execute(steps, use_savepoints=True)
        self._commit(executed)
        return executed.outcomes

    def _execute(self, steps: Sequence[Step], use_savepoints: bool) -> _Speculation:
        """Execute steps and leave the transaction open. On an exception, the transaction is rolled back."""
        connection = self._connection
        for part in self._parts.values():
            part.transaction_started()
        connection.execute("BEGIN IMMEDIATE")
        sessions = Sessions(connection, self._log_at)
        execution = Execution(connection, self._parts, self._on_failure, use_savepoints)
        try:
            meta = self._advance_meta(steps)
            execution.prefetch(steps)
            outcomes = [execution.execute_step(sessions, step) for step in steps]
            execution.flush()
            sessions.store()
            write_meta(connection, meta, sessions.log_at)
        except BaseException as error:
            self._roll_back(error)
            raise
        return _Speculation(steps, outcomes, meta, sessions.log_at)

    def _commit(self, executed: _Speculation) -> None:
        """Commit the open transaction. The schema has no deferred constraints, so only disk errors can occur."""
        self._failpoint("metadata.before_commit")
        try:
            self._connection.execute("COMMIT")
        except BaseException as error:
            self._roll_back(error)
            raise
        self.meta, self._log_at = executed.meta, executed.log_at
        self._failpoint("metadata.after_commit")

    def _roll_back(self, error: BaseException) -> None:
        if self._connection.in_transaction:
            self._connection.execute("ROLLBACK")
        if isinstance(error, sqlite3.Error) and (is_full(error) or is_failed_write(error)):
            # The write-ahead log may be what fills the disk, so checkpoint it first when space becomes available.
            self._uncheckpointed = _CHECKPOINT_AFTER_PAGES

    def _advance_meta(self, steps: Sequence[Step]) -> SnapshotMeta:
        """Return the log position and membership of the state after these steps."""
        membership = self.meta.membership
        for expected, step in enumerate(steps, self.meta.index + 1):
            if step.index != expected:
                raise Halted(f"log entry {step.index} arrived out of order, after entry {expected - 1}")
            if step.membership is not None:
                if not membership.cluster_id:
                    # Derive the store ID from the cluster ID, so that it is the same on all nodes.
                    identity = store_id_of(step.membership.cluster_id)
                    self._connection.execute("UPDATE store SET id = ?", (identity,))
                membership = step.membership
        return SnapshotMeta(steps[-1].index, steps[-1].term, membership)

    def checkpoint(self) -> int:
        """
        Make the whole state durable. One fsynced commit also makes all earlier frames durable.

        :return: the log index up to which the state is durable.
        """
        self.rollback_speculation()
        connection = self._connection
        connection.execute("PRAGMA synchronous = FULL")
        try:
            connection.execute("UPDATE raft_state SET settled = settled + 1")
        finally:
            connection.execute("PRAGMA synchronous = NORMAL")
        self.checkpoint_wal()
        return self.meta.index

    def checkpoint_wal(self) -> None:
        """Checkpoint the write-ahead log to limit its growth."""
        connection = self._connection
        self._uncheckpointed = 0
        if checkpoint_if_possible(connection, self._directory) > _RESTART_AFTER_FRAMES:
            # Truncation waits for long reads and blocks applying, so use a short timeout.
            connection.execute(f"PRAGMA busy_timeout = {_RESTART_BUSY_MILLISECONDS}")
            checkpoint_if_possible(connection, self._directory, "TRUNCATE")
            connection.execute(f"PRAGMA busy_timeout = {int(self._busy_seconds * 1000)}")


def are_metadata(steps: Iterable[Step]) -> bool:
    """Return whether all steps are metadata commands from registered clients."""
    return all(
        step.request is not None and step.request.client != NEW_CLIENT and step.request.command[:1] == METADATA
        for step in steps
    )
