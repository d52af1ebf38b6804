"""The connection type, aborting a connection, and the adaptation of shared SQL to PostgreSQL."""

import os
import re
import socket
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import psycopg

Connection = psycopg.Connection[tuple[Any, ...]]
Row = Sequence[Any]
_TABLES = re.compile(r"\b(store|inodes|blobs|contents|links|garbage|condemned|instances|records)\b(?!\.)")


def abort_connection(connection: Connection) -> None:
    """Shut down the socket in both directions, so that the thread blocked on it sees end of stream."""
    try:
        with socket.socket(fileno=os.dup(connection.fileno())) as duplicate:
            duplicate.shutdown(socket.SHUT_RDWR)
    except OSError, psycopg.Error:
        return  # already broken


@contextmanager
def abort_after(connection: Connection, seconds: float) -> Iterator[None]:
    """Abort the connection unless the block ends in time."""
    timer = threading.Timer(seconds, abort_connection, [connection])
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()  # the caller may close the connection next


def adapt_sql(text: str) -> str:
    """Adapt a statement shared by the SQL stores to psycopg's placeholders and this store's table names."""
    return _TABLES.sub(r"callfs_fs_\1", text).replace("callfs_fs_inodes", "callfs_fs_tree").replace("?", "%s")
