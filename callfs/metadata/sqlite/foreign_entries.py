"""Recomputes the foreign entry counts of all directories, deepest first, after an upgrade or an import."""

import sqlite3

from callfs.metadata.sqlite.rows import ROOT

_DIRECTORIES = """CREATE TEMP TABLE folders AS
    WITH RECURSIVE tree (id, depth) AS (SELECT ?, 0 UNION ALL SELECT i.id, tree.depth + 1 FROM tree
    JOIN main.inodes i ON i.parent_id = tree.id AND i.name > '' WHERE i.is_directory) SELECT depth, id FROM tree"""
_COUNT = """UPDATE main.inodes AS d SET others = (SELECT count(*) FROM main.inodes c
    WHERE c.parent_id = d.id AND c.name > '' AND (c.owner <> d.owner OR c.others > 0))
    WHERE d.id IN (SELECT id FROM folders WHERE depth = ?)"""


def count_foreign_entries(connection: sqlite3.Connection) -> None:
    """
    Recompute the ``others`` column of every directory; see :mod:`callfs.metadata.decisions.tree.foreign_entries`.

    :param connection: a connection with an open transaction.
    """
    connection.execute(_DIRECTORIES, (ROOT,))
    connection.execute("CREATE INDEX temp.folders_by_depth ON folders (depth, id)")
    for (depth,) in connection.execute("SELECT DISTINCT depth FROM folders ORDER BY depth DESC").fetchall():
        connection.execute(_COUNT, (depth,))
    connection.execute("DROP TABLE temp.folders")
