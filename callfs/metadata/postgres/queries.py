"""
Read queries of the PostgreSQL store. Each takes a connection and sees one consistent view.

Connections are in autocommit mode, so a single statement sees everything that any node committed before it began
(READ COMMITTED). A query that needs several statements takes a snapshot (REPEATABLE READ).
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import Any

from callfs.errors import MetadataUnavailable
from callfs.metadata.interfaces import ANY_CREATOR, StoreStatistics
from callfs.metadata.postgres import feed, indexes, lookup, tree
from callfs.metadata.postgres.connection import Connection, adapt_sql
from callfs.metadata.postgres.search import SearchSource
from callfs.metadata.postgres.standby import check_standby
from callfs.metadata.search import Found, Search
from callfs.metadata.selections import Selection
from callfs.metadata.sql import statements as sql
from callfs.metadata.sql.rows import (
    ERASURE_KIND,
    INLINE_KIND,
    garbage_from_row,
    inode_from_row,
    instance_from_row,
    link_from_row,
    placement,
)
from callfs.metadata.sql.search import search as search_tree
from callfs.model import ROOT_INODE_ID, BlobRef, Garbage, Inode, Instance, Link
from callfs.paths import ELLIPSIS, MAX_PATH_BYTES

# ruff: noqa: S608 -- statements are built only from constants

_MAX_FINDINGS = 1000

_GARBAGE = """SELECT id, blob_id, size, sha256, kind, instance_id, not_before_at FROM callfs_fs_garbage
    WHERE kind = %s AND {instance} AND not_before_at <= %s
    ORDER BY instance_id, not_before_at, id LIMIT %s"""
LINK = adapt_sql(sql.LINK)
ALL_LINKS = adapt_sql(sql.ALL_LINKS)
LINKS_OF = adapt_sql(sql.LINKS_OF)
LINKS_TO = """SELECT token_hash, inode_id, created_by, created_at, expires_at, used_at, terms FROM callfs_fs_links
    WHERE inode_id = ANY(%s)"""
_APPLIED_COMMANDS = """SELECT extract(epoch FROM now())::float8,
    ARRAY(SELECT id FROM callfs_fs_outcomes WHERE id = ANY(%s) AND result IS NOT NULL)"""
GARBAGE_OF_INSTANCE = _GARBAGE.format(instance="instance_id = %s")
GARBAGE_OF_ALL = _GARBAGE.format(instance="instance_id IS NULL")
NAMED_BLOBS = f"""SELECT blob_id FROM callfs_fs_blobs WHERE blob_id = ANY(%(ids)s) AND kind <> '{ERASURE_KIND}'
    UNION SELECT blob_id FROM callfs_fs_garbage WHERE blob_id = ANY(%(ids)s) AND %(with_garbage)s"""
WITH_FOREIGN_ENTRIES = (
    "SELECT replace(id::text, '-', '') FROM callfs_fs_tree WHERE id = ANY(%s::uuid[]) AND others > 0"
)
CONDEMNED = adapt_sql(sql.CONDEMNED)
_BLOBS = "SELECT blob_id, size, sha256, kind, instance_id, inode_id FROM callfs_fs_blobs"
BLOBS = f"{_BLOBS} WHERE blob_id > %s AND kind <> '{ERASURE_KIND}' ORDER BY blob_id LIMIT %s"
BLOBS_ON = f"{_BLOBS} WHERE instance_id = %s AND blob_id > %s ORDER BY instance_id, blob_id LIMIT %s"
LISTED = f"""{lookup.UP}, folder AS (
    SELECT CASE WHEN bool_or(id = '{ROOT_INODE_ID}') AND sum(octet_length(name) + 1) <= {MAX_PATH_BYTES + 1} THEN
    coalesce(string_agg('/' || name, '' ORDER BY depth DESC) FILTER (WHERE name > ''), '') END AS path FROM way)
    SELECT {lookup.COLUMNS}, (SELECT path FROM folder) {tree.OF_CHILDREN}"""
_DISPLAY_ID = r"ltrim(replace({}::text, '-', ''), '\x')".format
INVARIANTS = tuple(
    (sentence, adapt_sql(query))
    for sentence, query in (
        *sql.invariants("'{}'".format, _DISPLAY_ID),
        *sql.invariants_of_contents(f"b.kind = '{INLINE_KIND}'", f"b.kind = '{ERASURE_KIND}'", _DISPLAY_ID),
    )
)

get, get_by_id, get_by_blob, get_chain = lookup.get, lookup.get_by_id, lookup.get_by_blob, lookup.get_chain
get_with_content, get_content = lookup.get_with_content, lookup.get_content
records, record_pages, recent_changes = feed.records, feed.record_pages, feed.recent_changes

# A group's keys sort before its name with "0" in place of the last slash. Each step is one index scan that stops at
# the first live row. It marks the dead entries that it passes, so later scans skip them without reading the table.
_FIRST_GROUP = """SELECT substring(key FROM '^.*/') FROM callfs_fs_records
    WHERE key >= {} AND key < %(end)s ORDER BY key LIMIT 1"""
RECORD_GROUPS = f"""WITH RECURSIVE found (name) AS (SELECT ({_FIRST_GROUP.format("%(start)s")}) UNION ALL
    SELECT ({_FIRST_GROUP.format("left(name, -1) || '0'")}) FROM found WHERE name IS NOT NULL)
    SELECT name FROM found WHERE name IS NOT NULL ORDER BY name"""
COUNT_RECORDS = adapt_sql(sql.COUNT_RECORDS)
_PROBE = """SELECT id, current_setting('transaction_read_only'), current_setting('synchronous_standby_names')
    FROM callfs_fs_store"""
MANY_ROWS = 10_000
"""The number of rows from which a count needs its own connection."""
_COUNT_FEW_RECORDS = (
    "SELECT count(*) FROM (SELECT FROM callfs_fs_records WHERE key >= %s AND key < %s LIMIT %s) few"
)


def record_groups(connection: Connection, start: str, end: str) -> Sequence[str]:
    """Return the groups of the keys in a range."""
    return [row[0] for row in connection.execute(RECORD_GROUPS, {"start": start, "end": end}).fetchall()]


def count_records(connection: Connection, start: str, end: str) -> int:
    """Return the number of records in a range."""
    with snapshot(connection):
        connection.execute("SET LOCAL statement_timeout = 0")
        return int(connection.execute(COUNT_RECORDS, (start, end)).fetchall()[0][0])


def count_few_records(connection: Connection, start: str, end: str) -> int | None:
    """Like :func:`count_records`, but return ``None`` instead of reading :data:`MANY_ROWS` or more."""
    ((count,),) = connection.execute(_COUNT_FEW_RECORDS, (start, end, MANY_ROWS)).fetchall()
    return int(count) if count < MANY_ROWS else None


def probe(connection: Connection) -> None:
    """
    Check that the store is reachable and writable.

    :raises callfs.errors.MetadataUnavailable: the store is read-only or is waiting for a standby.
    """
    _, read_only, standbys = connection.execute(_PROBE).fetchall()[0]
    if read_only != "off":
        raise MetadataUnavailable("the metadata store is currently read-only")
    if standbys:
        check_standby(connection)


def list_children(connection: Connection, directory_id: str, after_name: str, limit: int) -> Sequence[Inode]:
    """Return a page of a directory's children. The root is its own parent, but its empty name excludes it."""
    rows = connection.execute(LISTED, (directory_id, directory_id, after_name, limit)).fetchall()
    # A NULL path means that the directory is in a removed tree or is too deep for a request to address.
    return [inode_from_row(row, f"{row[-1]}/{row[2]}") for row in rows if row[-1] is not None]


def walk(
    connection: Connection, directory: str, after_path: str, max_depth: int | None, limit: int
) -> Sequence[Inode]:
    """Return a page of a directory's descendants."""
    with snapshot(connection):
        return tree.page(connection, directory, after_path, max_depth, limit)


def search(connection: Connection, directory: str, after_path: str, step: Search) -> Found:
    """Return the next descendants of a directory that may match."""
    with snapshot(connection):
        if (top_id := tree.id_at(connection, directory)) is None:
            return Found((), 0, True)
        return search_tree(SearchSource(connection, step.user, after_path), (directory, top_id), after_path, step)


def walk_below(connection: Connection, directory_id: str, after_path: str, limit: int) -> Sequence[Inode]:
    """Return a page of the descendants of the directory with this ID."""
    with snapshot(connection):
        return list(islice(tree.walk_from(connection, (ELLIPSIS, directory_id), after_path), limit))


def get_link(connection: Connection, token_hash: bytes) -> Link | None:
    """Return the link with this token hash."""
    row = connection.execute(LINK, (token_hash,)).fetchone()
    return None if row is None else link_from_row(row)


def links_to(connection: Connection, inode_ids: Sequence[str]) -> Sequence[Link]:
    """Return all links to these inodes."""
    return [link_from_row(row) for row in connection.execute(LINKS_TO, (list(inode_ids),)).fetchall()]


def list_links(connection: Connection, created_by: str, after: tuple[int, bytes], limit: int) -> Sequence[Link]:
    """Return a page of a user's links."""
    if created_by == ANY_CREATOR:
        rows = connection.execute(ALL_LINKS, (*after, limit)).fetchall()
    else:
        rows = connection.execute(LINKS_OF, (created_by, *after, limit)).fetchall()
    return [link_from_row(row) for row in rows]


def garbage(connection: Connection, now: int, kind: str, instance_id: str | None, limit: int) -> Sequence[Garbage]:
    """Return a page of the garbage queue."""
    if instance_id is None:
        rows = connection.execute(GARBAGE_OF_ALL, (kind, now, limit)).fetchall()
    else:
        rows = connection.execute(GARBAGE_OF_INSTANCE, (kind, instance_id, now, limit)).fetchall()
    return [garbage_from_row(row) for row in rows]


def with_children(connection: Connection, directory_ids: Sequence[str]) -> frozenset[str]:
    """Return the IDs of those directories that are not empty."""
    return frozenset(row[1] for row in connection.execute(tree.FIRST_CHILDREN, (list(directory_ids), 1)).fetchall())


def select(connection: Connection, selection: Selection, owner: str | None, limit: int) -> Sequence[Inode] | None:
    """Return the inodes of a selection, if they are few and have an index."""
    with snapshot(connection):
        return indexes.select(connection, selection, owner, limit)


def with_foreign_entries(connection: Connection, directory_ids: Sequence[str]) -> frozenset[str]:
    """Return the IDs of those directories that have foreign entries."""
    rows = connection.execute(WITH_FOREIGN_ENTRIES, (list(directory_ids),)).fetchall()
    return frozenset(row[0] for row in rows)


def named_blobs(connection: Connection, blob_ids: Sequence[str], with_garbage: bool = True) -> frozenset[str]:
    """See :meth:`IMetadataStore.named_blobs`."""
    rows = connection.execute(NAMED_BLOBS, {"ids": list(blob_ids), "with_garbage": with_garbage}).fetchall()
    return frozenset(row[0] for row in rows)


def condemned_blobs(connection: Connection, before_at: int, after_id: str, limit: int) -> Sequence[str]:
    """Return a page of the condemned blobs."""
    return [row[0] for row in connection.execute(CONDEMNED, (after_id, before_at, limit)).fetchall()]


def list_blobs(
    connection: Connection, after_id: str, instance_id: str | None, limit: int
) -> Sequence[tuple[BlobRef, str]]:
    """Return a page of referenced blobs and their paths, by blob ID. See :meth:`IMetadataStore.list_blobs`."""
    with snapshot(connection):
        if instance_id is None:
            rows = connection.execute(BLOBS, (after_id, limit)).fetchall()
        else:
            rows = connection.execute(BLOBS_ON, (instance_id, after_id, limit)).fetchall()
        paths_by_id = lookup.paths_of(connection, [row[5] for row in rows])
    return [
        (BlobRef(row[0], row[1], row[2], placement(row[3], row[4])), paths_by_id.get(row[5], "")) for row in rows
    ]


def instances(connection: Connection) -> Sequence[Instance]:
    """Return all nodes that have ever registered."""
    return [instance_from_row(row) for row in connection.execute(adapt_sql(sql.INSTANCES)).fetchall()]


def applied_commands(connection: Connection, command_ids: Sequence[bytes]) -> tuple[float, Sequence[bytes]]:
    """See :data:`callfs.metadata.receipts.LookUp`."""
    ((server_seconds, applied),) = connection.execute(_APPLIED_COMMANDS, (list(command_ids),)).fetchall()
    return server_seconds, applied


def has_garbage(connection: Connection) -> bool:
    """Return whether the garbage queue has any entry."""
    return bool(_row(connection, sql.HAS_GARBAGE)[0])


def count_garbage(connection: Connection) -> int:
    """Return the length of the garbage queue."""
    return int(_row(connection, sql.COUNT_GARBAGE)[0])


def statistics(connection: Connection) -> StoreStatistics:
    """Return store-wide counts. The directory count includes the root but not the directory of removed trees."""
    with snapshot(connection, whole_store=True):
        files, directories = _row(connection, sql.COUNT_INODES)
        (size,) = _row(connection, sql.SUM_OF_SIZES)
        (links,) = _row(connection, sql.COUNT_LINKS)
        waiting = count_garbage(connection)
    return StoreStatistics(files, directories - 1, int(size), links, waiting)


def verify(connection: Connection) -> Sequence[str]:
    """
    Check the store's invariants. This is slow on large stores.

    :return: one sentence per violation, or an empty sequence if the store is consistent.
    """
    with snapshot(connection, whole_store=True):
        return [
            sentence.format(row[0])
            for sentence, query in INVARIANTS
            for row in connection.execute(f"{query} LIMIT {_MAX_FINDINGS}").fetchall()
        ]


def is_empty(connection: Connection) -> bool:
    """Return whether the store contains only the root."""
    return connection.execute(adapt_sql(sql.ANY_CHILD), (ROOT_INODE_ID,)).fetchone() is None


def _row(connection: Connection, query: str) -> tuple[Any, ...]:
    return connection.execute(adapt_sql(query)).fetchall()[0]


@contextmanager
def snapshot(connection: Connection, whole_store: bool = False) -> Iterator[None]:
    """
    Run several statements against one read-only snapshot.

    :param whole_store: whether the caller reads the whole store. If so, the statement timeout is disabled and full
        table scans are allowed.
    """
    connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
    if whole_store:
        connection.execute(
            "SET LOCAL statement_timeout = 0; SET LOCAL enable_seqscan = on; SET LOCAL enable_bitmapscan = on;"
            "SET LOCAL enable_hashjoin = on; SET LOCAL enable_mergejoin = on"
        )
    try:
        yield
    finally:
        if not connection.broken and not connection.closed:
            connection.execute("ROLLBACK")
