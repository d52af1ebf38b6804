"""Detects a connection pooler, such as PgBouncer, that does not preserve sessions or has too few connections."""

import threading
from collections.abc import Callable
from contextlib import closing

import psycopg
from twisted.logger import Logger

from callfs.metadata.interfaces import StoreUnusable
from callfs.metadata.postgres.connection import Connection
from callfs.metadata.postgres.errors import Cancelled
from callfs.metadata.postgres.pool import Attempt

NO_SESSIONS = (
    "metadata_store.dsn points to a connection pooler that does not preserve sessions, such as PgBouncer in "
    "transaction mode: set pool_mode = session for this database, or connect to PostgreSQL directly"
)
TOO_FEW_CONNECTIONS = (
    "no more connections are available. A pooler such as PgBouncer needs a default_pool_size of at least "
    "metadata_store.pool_size times the number of nodes, and PostgreSQL needs max_connections to be at least as "
    "high"
)

_ROUNDS = 3

_log = Logger()


def check_sessions(connection: Connection, connect: Callable[[Attempt], Connection], seconds: float) -> None:
    """
    Check that two connections get separate server processes. Runs on a pool thread.

    Prepared statements and settings belong to a server process. A pooler that hands the process to another client
    after each transaction mixes them up.

    :param connect: opens a second connection.
    :param seconds: how long the second connection may wait for a server process.
    :raises StoreUnusable: the connections share a process.
    """
    if _backend_pid(connection) == connection.info.backend_pid:
        return  # No pooler: it would have reported a made-up PID at connection time.
    # A pooler with no free server connection makes the client wait, for two minutes by default.
    attempt = Attempt()
    timer = threading.Timer(seconds, attempt.abandon)
    timer.start()
    try:
        with closing(connect(attempt)) as other:
            for _ in range(_ROUNDS):
                if _backend_pid(connection) == _backend_pid(other):
                    raise StoreUnusable(NO_SESSIONS)
            attempt.end()
    except psycopg.OperationalError, Cancelled:
        text = "the metadata database has only one connection for this node: {cause}"
        _log.warn(text, event="metadata_connections_short", cause=TOO_FEW_CONNECTIONS)
    finally:
        timer.cancel()


def _backend_pid(connection: Connection) -> int:
    return int(connection.execute("SELECT pg_backend_pid()").fetchall()[0][0])
