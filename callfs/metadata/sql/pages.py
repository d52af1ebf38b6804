"""Reads the queues and the record table of an SQL store in pages, for an export."""

from collections.abc import Callable, Generator, Iterator, Sequence
from typing import Any

from callfs.metadata.export_format import (
    CondemnedRecord,
    GarbageRecord,
    InstanceRecord,
    LinkRecord,
    Record,
    TableRecord,
)
from callfs.metadata.records import EXPORTED_RANGES
from callfs.metadata.sql import statements as sql
from callfs.metadata.sql.rows import instance_from_row, link_from_row, placement, unpack_id
from callfs.model import BlobRef

PAGE_ROWS = 1000

_Row = Sequence[Any]
_LINKS = """SELECT token_hash, inode_id, created_by, created_at, expires_at, used_at, terms FROM links
    ORDER BY token_hash"""
_GARBAGE = "SELECT blob_id, size, sha256, kind, instance_id, not_before_at FROM garbage ORDER BY id"
_CONDEMNED = "SELECT blob_id, condemned_at FROM condemned ORDER BY blob_id"
_RECORDS = "SELECT key, value FROM records WHERE key >= '{}' AND key < '{}' ORDER BY key"


Pages = Callable[[str], Iterator[Sequence[_Row]]]
"""A function that yields a query's rows in pages of :data:`PAGE_ROWS`."""


def queue_pages(pages: Pages) -> Generator[Sequence[Record]]:
    """Yield pages of all records except inodes, in export order."""
    queries: tuple[tuple[str, Callable[[_Row], Record]], ...] = (
        (_LINKS, lambda row: LinkRecord(link=link_from_row((row[0], unpack_id(row[1]), *row[2:])))),
        (_GARBAGE, _garbage),
        (_CONDEMNED, lambda row: CondemnedRecord(blob_id=row[0], condemned_at=row[1])),
        (sql.INSTANCES, lambda row: InstanceRecord(instance=instance_from_row(row))),
        *((_RECORDS.format(*bounds), _table_record) for bounds in EXPORTED_RANGES),
    )
    for query, record in queries:
        for rows in pages(query):
            yield [record(row) for row in rows]


def _garbage(row: _Row) -> Record:
    return GarbageRecord(blob=BlobRef(row[0], row[1], row[2], placement(row[3], row[4])), not_before_at=row[5])


def _table_record(row: _Row) -> Record:
    return TableRecord(key=row[0], value=row[1])
