"""The connection type, and the adaptation of shared SQL to PostgreSQL's table names and placeholders."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

import psycopg

Connection = psycopg.Connection[tuple[Any, ...]]
Row = Sequence[Any]
_TABLES = re.compile(
    r"\b(store|inodes|blobs|contents|links|garbage|condemned|instances|replications|records)\b(?!\.)"
)


def adapt_sql(text: str) -> str:
    """Adapt a statement shared by the SQL stores to psycopg's placeholders and this store's table names."""
    return _TABLES.sub(r"callfs_\1", text).replace("callfs_inodes", "callfs_tree").replace("?", "%s")
