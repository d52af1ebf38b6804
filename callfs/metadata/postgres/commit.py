"""
Runs a single attempt to apply a command, and resolves the outcome of an attempt whose response was lost.

Each attempt has a unique ID, which its transaction records together with the result. If the connection breaks after
the COMMIT was sent, another connection tries to insert a row with the same ID. There are three cases:

- The row exists. The transaction committed, and the row holds the result. The row is rewritten and committed
  again, which proves that any synchronous standby has the earlier commit too.
- The insert succeeds. The transaction did not commit and never can, because its own row would be a duplicate.
- The insert blocks because the transaction is still running. The lookup is retried until one of the other cases
  applies.

The rows are deleted after an hour. A process that was paused for that long (SIGSTOP, a suspended machine) could
mistake a deleted row for a command that was never applied. Its own clocks may have been paused too, so the age of
an attempt is measured on the server's clock.
"""

import math
import typing
from typing import Any

import msgspec
import psycopg
from psycopg.pq import TransactionStatus

from callfs.errors import CallFSError
from callfs.metadata.commands import Command
from callfs.metadata.postgres.connection import Connection
from callfs.metadata.postgres.locks import lock_calls
from callfs.metadata.postgres.pool import Attempt
from callfs.metadata.postgres.standby import check_standby, commit
from callfs.metadata.postgres.statements import Statement
from callfs.metadata.postgres.transaction import Batch, NeedsLock, Work, decide, initial_locks
from callfs.runtime.failpoints import Failpoint

COMMAND_ID_BYTES = 16

_RECORD_RESULT = "INSERT INTO callfs_fs_outcomes (id, result) VALUES (%s, %s)"
_SERVER_SECONDS = "extract(epoch FROM now())::float8"
_FENCE_ATTEMPT = """INSERT INTO callfs_fs_outcomes AS applied (id) VALUES (%s)
    ON CONFLICT (id) DO UPDATE SET result = applied.result RETURNING result, extract(epoch FROM now())::float8"""
_DELETE_EXPIRED = """DELETE FROM callfs_fs_outcomes WHERE id IN (
    SELECT id FROM callfs_fs_outcomes WHERE at < now() - interval '1 hour' ORDER BY at LIMIT %s)"""
_MAX_OUTCOME_AGE_SECONDS = 1800.0
"""The maximum age of an attempt whose missing row is trusted: half the retention time of the rows."""


class OutcomeExpired(Exception):
    """The attempt is so old that the server may have deleted the record of its outcome."""


class CommandAttempt(msgspec.Struct, frozen=True):
    """
    The parameters of one attempt.

    :param command_id: a random ID that is unique to this attempt.
    :param lock_key: distinguishes this store's advisory locks from those of other stores.
    :param seconds_left: the timeout for each statement.
    :param failpoint: called at the named steps of the commit.
    :param after_doubt: whether the latest commit was in doubt. If it is still waiting for a standby, this attempt
        is rejected, because it would leave another session waiting.
    """

    command: Work
    command_id: bytes
    lock_key: str
    seconds_left: float
    failpoint: Failpoint
    after_doubt: bool = False


def apply_command(connection: Connection, attempt: Attempt, params: CommandAttempt) -> Any:
    """
    Apply the command in its own transaction. Runs on a pool thread.

    :return: the command's result, once it is durable.
    :raises callfs.errors.CallFSError: the command was rejected, and nothing was written.
    :raises psycopg.Error: a database error. Nothing was written unless ``attempt.committing`` is set.
    """
    if params.after_doubt:
        check_standby(connection)
    locks = initial_locks(params.command)
    while True:
        try:
            return _apply(connection, attempt, params, locks)
        except NeedsLock as needed:
            connection.execute("ROLLBACK")
            locks = (*locks, needed.path)


def _apply(connection: Connection, attempt: Attempt, params: CommandAttempt, locks: tuple[str, ...]) -> Any:
    attempt.server_began = _last_number(connection.execute(_begin(params, locks), prepare=False))
    try:
        change = decide(connection, params.command, locks)
    except CallFSError:
        connection.execute("ROLLBACK")
        raise
    params.failpoint("metadata.decided")
    record_result = Statement(
        _RECORD_RESULT, (params.command_id, msgspec.msgpack.encode(change.result)), independent=True
    )
    attempt.begin_commit()
    params.failpoint("metadata.before_commit")
    try:
        # The result comes last, so that a lookup can fence an attempt that is still waiting for a row.
        commit(connection, (*change.statements, record_result))
    finally:
        if connection.info.transaction_status == TransactionStatus.INERROR:
            attempt.committing = False  # a statement failed, so the server skipped the COMMIT
    params.failpoint("metadata.after_commit")
    return change.result


def _begin(params: CommandAttempt, locks: tuple[str, ...]) -> str:
    """
    Return the SQL that begins the transaction, sets its timeouts and takes its locks.

    It needs one round trip but consists of separate statements, so statements after the lock see everything that
    the lock waited for. The last statement returns the start time of the transaction.
    """
    milliseconds = max(1, math.ceil(params.seconds_left * 1000))
    begin = f"BEGIN; SET LOCAL statement_timeout = {milliseconds}; SET LOCAL lock_timeout = {milliseconds}"
    return f"{begin}; SELECT {_SERVER_SECONDS}, {lock_calls(params.lock_key, locks)}"


def _last_number(cursor: psycopg.Cursor[tuple[Any, ...]]) -> float:
    """Return the first column of the last result of a multi-statement query."""
    while cursor.nextset():
        pass
    row = cursor.fetchone()
    assert row is not None
    return float(row[0])


def resolve_outcome(connection: Connection, command_id: bytes, server_began: float) -> bytes | None:
    """
    Determine the outcome of an attempt. Runs on a pool thread.

    :param server_began: see :class:`callfs.metadata.postgres.pool.Attempt`.
    :return: the encoded result, or ``None`` if the attempt was not applied and never will be.
    :raises OutcomeExpired: the server may have deleted the record of the outcome.
    """
    connection.execute("BEGIN")
    (row,) = connection.execute(_FENCE_ATTEMPT, (command_id,)).fetchall()
    commit(connection)
    result: bytes | None = row[0]
    if result is None and row[1] - server_began >= _MAX_OUTCOME_AGE_SECONDS:
        raise OutcomeExpired
    return result


def decode_result(command: Work, result: bytes) -> Any:
    """Decode a stored result."""
    if isinstance(command, Batch):
        return msgspec.msgpack.decode(result)
    return msgspec.msgpack.decode(result, type=_result_type(type(command)))


def _result_type(command: type[Command[Any]]) -> Any:
    """Return a command class's result type, for example ``Written`` for ``CreateFile(Command[Written])``."""
    (base,) = typing.cast("Any", command).__orig_bases__
    return typing.get_args(base)[0]


def prune_applied(connection: Connection, limit: int) -> int:
    """
    Delete up to ``limit`` records of commands that were applied more than an hour ago.

    :return: the number of records deleted.
    """
    return connection.execute(_DELETE_EXPIRED, (limit,)).rowcount
