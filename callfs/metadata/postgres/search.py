"""The queries of a search in the PostgreSQL store. Directories are read in batches, to save round trips."""

from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any

from callfs.metadata.postgres.connection import Connection
from callfs.metadata.postgres.lookup import BLOB, COLUMNS
from callfs.metadata.postgres.tree import DirectoryReader
from callfs.metadata.sql.search import IS_CLOSED, Condition, Names, Upcoming
from callfs.model import ROOT_INODE_ID

# ruff: noqa: S608 -- statements are built only from constants

_PREFETCH_DIRECTORIES = 64

NAMES = f"""SELECT w.id, found.* FROM unnest(%s::uuid[]) w (id) CROSS JOIN LATERAL (
    SELECT string_agg(name, '/'), string_agg(name || '/' || replace(id::text, '-', '') || '/'
    || {IS_CLOSED.replace("?", "%s")}, '/') FILTER (WHERE is_directory)
    FROM (SELECT name, id, is_directory, mode, owner FROM callfs_fs_tree c WHERE c.parent_id = w.id AND c.name > %s
    ORDER BY c.parent_id, c.name LIMIT %s) part) found"""
# With a plain join instead of the limit, stale statistics can make the planner scan all names.
ROWS = f"""SELECT {COLUMNS} FROM unnest(%s::uuid[], %s::text[]) w (id, names)
    CROSS JOIN LATERAL unnest(string_to_array(w.names, '/')) n (name) CROSS JOIN LATERAL (
    SELECT * FROM callfs_fs_tree c WHERE c.parent_id = w.id AND c.name = n.name LIMIT 1) i {BLOB}"""


class SearchSource:
    """
    A :class:`callfs.metadata.sql.search.Source` on a connection with an open snapshot.

    :param user: see :class:`callfs.metadata.search.Search`.
    :param after_path: the position where the search resumes.
    """

    def __init__(self, connection: Connection, user: str | None, after_path: str) -> None:
        self._execute = connection.execute
        self._user = user
        self._prefetched: dict[str, Names] = {}
        self.named = DirectoryReader(connection, ROOT_INODE_ID, after_path).named

    def names(self, directory_id: str, after_name: str, limit: int, upcoming: Upcoming) -> Names:
        """Return the next names in a directory. The first reads of all open directories have the same limit."""
        if after_name or limit == 1:
            return self._read([directory_id], after_name, limit)[directory_id]
        if directory_id not in self._prefetched:
            self._prefetched |= self._read(
                [directory_id, *islice(upcoming(), _PREFETCH_DIRECTORIES - 1)], "", limit
            )
        return self._prefetched.pop(directory_id)

    def _read(self, directory_ids: list[str], after_name: str, limit: int) -> dict[str, Names]:
        rows = self._execute(NAMES, (directory_ids, self._user, after_name, limit)).fetchall()
        # The server does not promise to aggregate in order, and asking for it would make it sort.
        return {row[0]: (row[1] and "/".join(sorted(row[1].split("/"))), row[2]) for row in rows}

    def rows(self, names: Mapping[str, Sequence[str]], condition: Condition) -> Sequence[Sequence[Any]]:
        """Return the inode rows that have the given names and meet a condition."""
        parameters = (list(names), ["/".join(each) for each in names.values()], *condition[1])
        return self._execute(f"{ROWS} WHERE {condition[0].replace('?', '%s')}", parameters).fetchall()
