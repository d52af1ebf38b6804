"""The queries of a search in the SQLite store."""

import json
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from callfs.metadata.sql.search import Condition, Names, Upcoming
from callfs.metadata.sql.walk import Entry
from callfs.metadata.sqlite.rows import pack_id
from callfs.metadata.sqlite.statements import NAMED_CHILDREN, NAMES


class SearchSource:
    """
    A :class:`callfs.metadata.sql.search.Source` on a connection with an open transaction.

    :param user: see :class:`callfs.metadata.search.Search`.
    """

    def __init__(self, connection: sqlite3.Connection, user: str | None) -> None:
        self._execute = connection.execute
        self._user = user

    def names(self, directory_id: str, after_name: str, limit: int, upcoming: Upcoming) -> Names:
        """Return the next names in a directory."""
        found: Names = self._execute(NAMES, (self._user, pack_id(directory_id), after_name, limit)).fetchall()[0]
        return found

    def named(self, directory_id: str, names: Sequence[str]) -> Sequence[Entry]:
        """Return a directory's entries with the given names."""
        return [Entry(row[2], row[0], bool(row[3]), row) for row in self.rows({directory_id: names}, ("TRUE", ()))]

    def rows(self, names: Mapping[str, Sequence[str]], condition: Condition) -> Iterator[Sequence[Any]]:
        """Yield the inode rows that have the given names and meet a condition."""
        query = f"{NAMED_CHILDREN} AND {condition[0]}"
        for directory_id, wanted in names.items():
            yield from self._execute(query, (pack_id(directory_id), json.dumps(wanted), *condition[1])).fetchall()
