"""What a salvage must know about damaged databases of older formats. It does not upgrade them."""

import sqlite3
from collections.abc import Callable, Mapping

from callfs.migrations.sqlite.upgrade import USER_VERSION, format_of

_QUEUE_PAGES = 3
"""The root pages of the replication queue and its indexes, which preceded the record table until format 8."""


def refusal(user_version: int | None) -> str | None:
    """Return why a database cannot be salvaged, as the predicate of a sentence, or ``None`` if it can."""
    if user_version is not None and format_of(user_version) < 2:
        return "is not a database of CallFS 0.2.0 or later"
    return None


def may_be_older(user_version: int | None) -> bool:
    """Return whether the rows of a database may need conversion. The version is ``None`` if it is lost."""
    return user_version is None or user_version < USER_VERSION


def can_export(connection: sqlite3.Connection) -> bool:
    """Return whether an intact database has all tables that an export reads. Format 2 had no record table."""
    return bool(connection.execute("SELECT 1 FROM sqlite_schema WHERE name = 'records'").fetchall())


def likely_roots(current: Mapping[str, int], may_hold_records: Callable[[int], bool]) -> dict[str, int]:
    """
    Return the root pages of the tables of a database whose list of tables is lost. An upgrade does not move them.

    :param current: the root pages in a new database.
    :param may_hold_records: returns whether a page is damaged, or leads to rows of the record table.
    """
    first = current["records"]
    shift = _QUEUE_PAGES if may_hold_records(first + _QUEUE_PAGES) else 0
    return {name: page + shift if page >= first else page for name, page in current.items()}
