"""
Assigns positions to the changes in the PostgreSQL store's feed, and reads the record table.

Transactions do not commit in the order in which they draw sequence numbers, and a shared counter would serialize
all writers. Writers therefore append to ``callfs_pending_changes``. A read of the feed first moves the committed
rows to the record table, under a lock that writers never take.

If one command depends on another, it started after the other had committed (see
:mod:`callfs.metadata.postgres.locks`). Its changes then have higher numbers and never become visible first.
"""

from __future__ import annotations

from collections.abc import Sequence

import psycopg

from callfs.metadata.feed import CHANGES
from callfs.metadata.postgres.connection import Connection, adapt_sql
from callfs.metadata.postgres.standby import check_standby, commit
from callfs.metadata.postgres.statements import Statement
from callfs.metadata.records import Row, prefix_range
from callfs.metadata.sql import statements as sql

# ruff: noqa: S608 -- statements are built only from constants

_START, _END = prefix_range(CHANGES.prefix)
_LOCK_CLASS = 0x43414C43
BATCH_SIZE = 5000

RECORDS = adapt_sql(sql.RECORDS)
LAST_RECORDS = adapt_sql(sql.LAST_RECORDS)
_APPEND_ONE = "INSERT INTO callfs_pending_changes (value) VALUES (%s)"
_APPEND_MANY = """INSERT INTO callfs_pending_changes (value)
    SELECT value FROM unnest(%s::bytea[]) WITH ORDINALITY AS given (value, place) ORDER BY place"""
_ANY_PENDING = "SELECT 1 FROM callfs_pending_changes ORDER BY number LIMIT 1"
_BEGIN = f"BEGIN; SELECT pg_advisory_xact_lock({_LOCK_CLASS}, 'callfs_pending_changes'::regclass::oid::integer)"
_ASSIGN_POSITIONS = f"""WITH moved AS (DELETE FROM callfs_pending_changes WHERE number = ANY(ARRAY(
    SELECT number FROM callfs_pending_changes ORDER BY number LIMIT %s)) RETURNING number, value)
    INSERT INTO callfs_records (key, value)
    SELECT '{_START}' || lpad((row_number() OVER (ORDER BY number) + coalesce((
    SELECT substr(key, {len(_START) + 1})::bigint FROM callfs_records WHERE key >= '{_START}' AND key < '{_END}'
    ORDER BY key DESC LIMIT 1), 0))::text, 16, '0'), value FROM moved"""


def append(values: Sequence[bytes]) -> Statement:
    """Return the statement that appends a command's changes, in order."""
    if len(values) == 1:
        return Statement(_APPEND_ONE, (values[0],), independent=True)
    return Statement(_APPEND_MANY, (list(values),), independent=True)


def records(connection: Connection, start: str, end: str, reverse: bool, limit: int) -> Sequence[Row]:
    """
    Return a page of the record table. A page of the feed includes all changes that are committed.

    On a full disk, a page that has no room for new changes ends early, so that the feed can still be trimmed.
    """
    disk_full = None
    if start < _END and end > _START:
        try:
            _assign_positions(connection)
        except psycopg.errors.DiskFull as error:
            connection.execute("ROLLBACK")
            disk_full = error
    rows = connection.execute(LAST_RECORDS if reverse else RECORDS, (start, end, limit), binary=True).fetchall()
    if disk_full is not None and not rows:
        raise disk_full
    return rows


def _assign_positions(connection: Connection) -> None:
    """Move the pending changes to the feed. Each batch is durable before any reader sees its positions."""
    while connection.execute(_ANY_PENDING).fetchone() is not None:
        check_standby(connection)
        connection.execute(_BEGIN)
        count = connection.execute(_ASSIGN_POSITIONS, (BATCH_SIZE,)).rowcount
        commit(connection)
        if count < BATCH_SIZE:
            return
