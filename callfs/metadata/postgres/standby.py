"""
Handles a synchronous standby that is down. Everything in this module runs on a pool thread.

A COMMIT then waits indefinitely. No timeout applies to it, and its session remains even if the client disconnects.
If the wait is canceled or the server restarts, the transaction becomes visible although no standby has it.
"""

from collections.abc import Sequence

from psycopg.errors import Diagnostic

from callfs.errors import MetadataUnavailable
from callfs.metadata.postgres.connection import Connection
from callfs.metadata.postgres.errors import UnconfirmedCommit
from callfs.metadata.postgres.statements import Statement, execute_statements

# The first condition is evaluated once, so servers without synchronous replication do not list their sessions.
_STALLED_COMMIT = """SELECT FROM pg_stat_activity
    WHERE current_setting('synchronous_standby_names') <> '' AND current_setting('synchronous_commit') <> 'local'
    AND wait_event = 'SyncRep' AND usename = session_user AND datname = current_database()
    AND query_start < now() - current_setting('statement_timeout')::interval / 2 LIMIT 1"""


def check_standby(connection: Connection) -> None:
    """
    Check that no commit of any node has waited for a standby for more than half of the operation timeout.

    :raises MetadataUnavailable: a commit is stalled, so the next one would stall too.
    """
    if connection.execute(_STALLED_COMMIT).fetchall():
        raise MetadataUnavailable("the metadata store is waiting for its synchronous standby; nothing was changed")


def commit(connection: Connection, statements: Sequence[Statement] = ()) -> None:
    """
    Execute the last statements of a transaction and commit it, in one round trip.

    :raises UnconfirmedCommit: the server reported success with a warning, as it does if the wait was canceled.
    """
    severities: list[str | None] = []

    def on_notice(notice: Diagnostic) -> None:
        severities.append(notice.severity_nonlocalized)

    connection.add_notice_handler(on_notice)
    try:
        execute_statements(connection, statements, commit=True)
    finally:
        connection.remove_notice_handler(on_notice)
    if "WARNING" in severities:
        raise UnconfirmedCommit
