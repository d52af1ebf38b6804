"""Translates a decision's changes to the record table into PostgreSQL statements."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from callfs.metadata.postgres.connection import adapt_sql
from callfs.metadata.postgres.statements import Statement
from callfs.metadata.records import DropRecords, SetRecord
from callfs.metadata.sql import statements as sql

_ADD = "INSERT INTO callfs_records (key, value) VALUES (%s, %s)"
_REPLACE = "UPDATE callfs_records SET value = %s WHERE key = %s AND value = %s"
_DELETE = "DELETE FROM callfs_records WHERE key = %s AND value = %s"
_DROP_KEY = "DELETE FROM callfs_records WHERE key = %s"
_DROP_RANGE = adapt_sql(sql.DROP_RECORDS)
# An unchanged record is not rewritten, so that it leaves no dead row behind.
_OVERWRITE = f"""{_ADD} ON CONFLICT (key) DO UPDATE SET value = excluded.value
    WHERE callfs_records.value <> excluded.value"""


def record_statements(writes: Sequence[SetRecord | DropRecords]) -> list[Statement]:
    """Return statements that have the same result as applying ``writes`` in order."""
    merged = _one_per_key(writes)
    return [statement for write in writes for statement in _in_order(write)] if merged is None else merged


def _one_per_key(writes: Sequence[SetRecord | DropRecords]) -> list[Statement] | None:
    """
    Return one independent statement per key, or ``None`` if that is not possible.

    This covers the index records of a file write, which can then share a statement with its other changes.
    """
    merged: dict[str, Statement] = {}
    for write in writes:
        key = write.key
        if key is None:
            return None
        previous = merged[key].text if key in merged else None
        if isinstance(write, DropRecords) and previous != _ADD:
            merged[key] = Statement(_DROP_KEY, (key,), independent=True)
        elif isinstance(write, SetRecord) and write.old is None and write.new is not None:
            if previous not in (None, _DROP_KEY):
                return None
            merged[key] = Statement(_OVERWRITE if previous else _ADD, (key, write.new), independent=True)
        else:
            return None
    return list(merged.values())


def _in_order(write: SetRecord | DropRecords) -> Iterator[Statement]:
    if isinstance(write, DropRecords):
        yield Statement(_DROP_RANGE, (write.start, write.end))
        return
    if write.old is None:
        # An assertion that the record is absent inserts it too, because that makes a concurrent insert wait.
        yield Statement(_ADD, (write.key, write.new or b""))
    if write.new is None:
        yield Statement(_DELETE, (write.key, write.old or b""), rows=1)
    elif write.old is not None:
        yield Statement(_REPLACE, (write.new, write.key, write.old), rows=1)
