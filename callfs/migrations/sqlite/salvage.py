"""What a salvage must know about damaged databases of older formats. It does not upgrade them."""

import sqlite3
from collections.abc import Callable, Mapping

from callfs.migrations.sqlite.upgrade import USER_VERSION, format_of

_OLD_ROOTS = {"records": 28, "raft_state": 29}
"""The root pages that differ in a database from formats 3 to 7, where the replication queue preceded them."""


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
    return {**current, **_OLD_ROOTS} if may_hold_records(_OLD_ROOTS["records"]) else dict(current)
