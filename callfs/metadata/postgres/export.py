"""Exports a consistent snapshot of the PostgreSQL store."""

from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing
from itertools import chain
from typing import Any

from callfs import paths
from callfs.errors import MetadataUnavailable
from callfs.metadata.export_format import InodeRecord, Record, batch_records, inline_data_blob_ids, with_contents
from callfs.metadata.postgres import lookup, tree
from callfs.metadata.postgres.connection import Connection, adapt_sql
from callfs.metadata.postgres.queries import snapshot
from callfs.metadata.sql import statements as sql
from callfs.metadata.sql.pages import PAGE_ROWS, queue_pages
from callfs.metadata.sql.rows import INLINE_DATA_KINDS
from callfs.metadata.sql.walk import walk_all
from callfs.model import REMOVED_INODE_ID

# ruff: noqa: S608 -- statements are built only from constants

LOCKED_IMPORT = adapt_sql(f"{sql.UNFINISHED_IMPORT} FOR UPDATE")
"""The row lock serializes the steps of an import and the commands that must not run during one."""

CONTENTS = "SELECT blob_id, data FROM callfs_fs_contents WHERE blob_id = ANY(%s)"
_MAX_BIGINT = (1 << 63) - 1
# The queues as they will be once all removed trees are purged. These CTEs stand in for the tables that the shared
# queries refer to. Blobs in removed trees are due for deletion immediately.
_QUEUES = f"""{adapt_sql(sql.removed_trees(f"'{REMOVED_INODE_ID}'"))},
    links AS (SELECT l.* FROM callfs_fs_links l LEFT JOIN removed r ON r.id = l.inode_id WHERE r.id IS NULL),
    garbage AS (SELECT id, blob_id, kind, instance_id, size, sha256, not_before_at FROM callfs_fs_garbage
    UNION ALL SELECT {_MAX_BIGINT}, b.blob_id, b.kind, b.instance_id, b.size, b.sha256, 0
    FROM removed r JOIN callfs_fs_blobs b ON b.inode_id = r.id WHERE b.kind NOT IN {INLINE_DATA_KINDS}),
    condemned AS (SELECT * FROM callfs_fs_condemned), instances AS (SELECT * FROM callfs_fs_instances),
    records AS (SELECT * FROM callfs_fs_records)"""


class Export:
    """
    A single-use export of the whole store.

    :param consume: receives the records, on the reading thread.
    :ivar consumer_error: the exception that ``consume`` raised, if any.
    """

    def __init__(self, consume: Callable[[Sequence[Record]], None]) -> None:
        self._consume = consume
        self._started = False
        self.consumer_error: Exception | None = None

    def run(self, connection: Connection) -> None:
        """
        Read all records and pass them to the consumer.

        :raises callfs.errors.MetadataUnavailable: the export had already started on a connection that was lost.
        """
        if self._started:
            raise MetadataUnavailable("the connection was lost during the export; restart the export")
        with snapshot(connection, whole_store=True), closing(_records(connection)) as pages:
            # The consumer may be slow.
            connection.execute("SET LOCAL idle_in_transaction_session_timeout = 0")
            for records in pages:
                self._started = True
                try:
                    self._consume(records)
                except Exception as error:
                    self.consumer_error = error
                    return


def _records(connection: Connection) -> Generator[Sequence[Record]]:
    """Yield all records in export order."""
    root = lookup.get(connection, paths.ROOT)
    assert root is not None
    inodes = chain([root], walk_all(lambda path, inode_id: tree.walk_from(connection, (path, inode_id))))
    for page in batch_records(InodeRecord(inode=inode) for inode in inodes):
        yield with_contents(page, _contents(connection, page))
    yield from queue_pages(lambda query: _pages(connection, query))


def _contents(connection: Connection, records: Sequence[Record]) -> dict[str, bytes]:
    blob_ids = inline_data_blob_ids(records)
    return dict(connection.execute(CONTENTS, (blob_ids,), binary=True).fetchall()) if blob_ids else {}


def _pages(connection: Connection, query: str) -> Iterator[Sequence[Sequence[Any]]]:
    with connection.cursor(name="callfs_export") as cursor:
        cursor.execute(f"{_QUEUES} {query}")
        while rows := cursor.fetchmany(PAGE_ROWS):
            yield rows
