"""
Assigns positions to the changes in the PostgreSQL store's feed, and reads the record table.

Transactions do not commit in the order in which they draw sequence numbers, and a shared counter would serialize
all writers. Writers therefore append to ``callfs_fs_pending_changes``. A read of the feed first moves the committed
rows to the record table, under a lock that writers never take.

If one command depends on another, it started after the other had committed (see
:mod:`callfs.metadata.postgres.locks`). Its changes then have higher numbers and never become visible first.

A long transaction, such as an export or ``pg_dump``, slows the feed, because PostgreSQL cannot remove dead rows
meanwhile.
"""

from collections.abc import Sequence

import psycopg

from callfs.metadata.feed import CHANGES, name_of
from callfs.metadata.postgres.connection import Connection, adapt_sql
from callfs.metadata.postgres.standby import check_standby, commit
from callfs.metadata.postgres.statements import Statement
from callfs.metadata.records import Row, prefix_range
from callfs.metadata.sql import statements as sql

# ruff: noqa: S608 -- statements are built only from constants

_START, _END = prefix_range(CHANGES.prefix)
_LOCK_CLASS = 0x43414C43
BATCH_SIZE = 5000
MAX_PENDING = 200

RECORDS = adapt_sql(sql.RECORDS)
LAST_RECORDS = adapt_sql(sql.LAST_RECORDS)
_APPEND_ONE = "INSERT INTO callfs_fs_pending_changes (value) VALUES (%s)"
_APPEND_MANY = """INSERT INTO callfs_fs_pending_changes (value)
    SELECT value FROM unnest(%s::bytea[]) WITH ORDINALITY AS given (value, place) ORDER BY place"""
RECORD_PAGES = """SELECT w.place, r.key, r.value
    FROM unnest(%s::text[], %s::text[]) WITH ORDINALITY w (low, high, place) CROSS JOIN LATERAL (
    SELECT key, value FROM callfs_fs_records WHERE key >= w.low AND key < w.high ORDER BY key LIMIT %s) r
    ORDER BY w.place, r.key"""
# One statement has one snapshot, so a change that is being moved appears exactly once.
RECENT = f"""(SELECT key, value FROM callfs_fs_records WHERE key >= %s AND key < '{_END}' ORDER BY key LIMIT %s)
    UNION ALL (SELECT NULL, value FROM callfs_fs_pending_changes ORDER BY number LIMIT %s)"""
_PENDING = """SELECT count(*), max(number)
    FROM (SELECT number FROM callfs_fs_pending_changes ORDER BY number LIMIT %s) oldest"""
_BEGIN = Statement("BEGIN", ())
_LOCK = Statement(
    f"SELECT pg_advisory_xact_lock({_LOCK_CLASS}, 'callfs_fs_pending_changes'::regclass::oid::integer)", ()
)
_ASSIGN_POSITIONS = f"""WITH moved AS (DELETE FROM callfs_fs_pending_changes WHERE number <= %s
    RETURNING number, value)
    INSERT INTO callfs_fs_records (key, value)
    SELECT '{_START}' || lpad((row_number() OVER (ORDER BY number) + coalesce((
    SELECT substr(key, {len(_START) + 1})::bigint FROM callfs_fs_records WHERE key >= '{_START}' AND key < '{_END}'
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


def record_pages(connection: Connection, ranges: Sequence[tuple[str, str]], limit: int) -> Sequence[Sequence[Row]]:
    """Return the first page of each of several ranges outside the feed."""
    pages: list[list[Row]] = [[] for _ in ranges]
    parameters = [start for start, _ in ranges], [end for _, end in ranges], limit
    for place, key, value in connection.execute(RECORD_PAGES, parameters, binary=True).fetchall():
        pages[place - 1].append((key, value))
    return pages


def recent_changes(connection: Connection, position: int, limit: int) -> tuple[Sequence[Row], Sequence[bytes]]:
    """Return the feed from a position, and the pending changes. Positions are assigned only if many are pending."""
    start = _START + name_of(position)
    rows = connection.execute(RECENT, (start, limit, MAX_PENDING), binary=True).fetchall()
    pending = [value for key, value in rows if key is None]
    if len(pending) < MAX_PENDING:
        return sorted(row for row in rows if row[0] is not None), pending
    return records(connection, start, _END, False, limit), ()


def _assign_positions(connection: Connection) -> None:
    """Move the pending changes to the feed. Each batch is durable before any reader sees its positions."""
    while True:
        count, last = connection.execute(_PENDING, (BATCH_SIZE,)).fetchall()[0]
        if not count:
            return
        check_standby(connection)
        # One round trip, so that the lock is never held while a message travels.
        commit(connection, (_BEGIN, _LOCK, Statement(_ASSIGN_POSITIONS, (last,))))
        if count < BATCH_SIZE:
            return
