"""The plans of PostgreSQL's queries: everything that a request asks is a step or a range of an index."""

import re
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from callfs.metadata.postgres import effects, export, facts, feed, indexes, lookup, queries, transaction, tree
from callfs.metadata.postgres.pool import prepare_session
from callfs.metadata.selections import Selection
from tests.metadata.postgres.binding import prepare
from tests.support.postgres import shared_server

pytestmark = pytest.mark.postgres

FOLDER = "'00000000-0000-0000-0000-000000000000'"
NAMES = "ARRAY['d', '7']"
REQUESTS = {
    "by path": (lookup.BY_PATH, f"{NAMES}, 2, 'x'"),
    "by path with content": (lookup.WITH_CONTENT, f"{NAMES}, 2, 'x'"),
    "content": (lookup.CONTENT, "'b'"),
    "contents of a page": (export.CONTENTS, "ARRAY['b']"),
    "contents of some inodes": (effects.DROP_CONTENTS, f"ARRAY[{FOLDER}]::uuid[]"),
    "by id": (lookup.BY_ID, FOLDER),
    "by blob": (lookup.BY_BLOB, "'a'"),
    "chain": (lookup.CHAIN, NAMES),
    "two chains": (lookup.CHAINS, f"{NAMES}, {NAMES}"),
    "chain and condemned": (facts.CHAIN_AND_CONDEMNED, f"{NAMES}, ARRAY['b']"),
    "paths of many": (lookup.ANCESTORS, f"ARRAY[{FOLDER}]::uuid[]"),
    "entries with their path": (queries.LISTED, f"{FOLDER}, {FOLDER}, 'b', 100"),
    "entries": (tree.CHILDREN, f"{FOLDER}, 'b', 100"),
    "entries of many folders": (tree.FIRST_CHILDREN, f"ARRAY[{FOLDER}]::uuid[], 16"),
    "beside a path": (tree.RESUME_SIBLINGS, f"{FOLDER}, {NAMES}, {NAMES}"),
    "beginning of a walk": (tree.ID_BY_PATH, f"{NAMES}, 2"),
    "link": (queries.LINK, "'\\x00'"),
    "links of a user": (queries.LINKS_OF, "'a', 1, '', 100"),
    "garbage of an instance": (queries.GARBAGE_OF_INSTANCE, "'localfs', 'a', 1, 100"),
    "garbage of all": (queries.GARBAGE_OF_ALL, "'s3', 1, 100"),
    "named blobs": (queries.NAMED_BLOBS % {"ids": "%s", "with_garbage": "%s"}, "ARRAY['a'], ARRAY['a'], true"),
    "condemned": (queries.CONDEMNED, "'a', 1, 100"),
    "all blobs": (queries.BLOBS, "'a', 100"),
    "blobs on a node": (queries.BLOBS_ON, "'a', 'b', 100"),
    "anything on a node": (facts.COPIES_ON, "'a'"),
    "anything in a directory": (facts.ANY_CHILD, FOLDER),
    "foreign entries": (facts.FOREIGN_ENTRIES, f"{FOLDER}, 'alice'"),
    "condemned or not": (facts.ANY_CONDEMNED, "ARRAY['a']"),
    "purge of links": (transaction.PURGE_LINKS, "1, 1, 1, 100"),
    "leaves of a tree": (transaction.LEAVES, f"{FOLDER}, 50"),
    "lock on leaves": (effects.LOCK_INODES, f"ARRAY[{FOLDER}]::uuid[], ARRAY[1]"),
    "leaves that come to the top": (transaction.MOVE_TO_TOP, f"ARRAY[{FOLDER}]::uuid[]"),
    "removal of leaves": (effects.REMOVE_INODES, f"ARRAY[{FOLDER}]::uuid[]"),
    "records": (feed.RECORDS, "'a', 'b', 100"),
    "last records": (feed.LAST_RECORDS, "'a', 'b', 100"),
    "links of an inode": (facts.LOCKED_LINKS_OF, FOLDER),
    "foreign key": ("SELECT 1 FROM ONLY callfs_fs_tree x WHERE %s = parent_id FOR KEY SHARE OF x", FOLDER),
    "garbage of some inodes": (effects.QUEUE_GARBAGE, f"'localfs', 1, 1, ARRAY[{FOLDER}]::uuid[]"),
    "links of some inodes": (effects.UNLINK, f"ARRAY[{FOLDER}]::uuid[]"),
    "blobs of some inodes": (effects.DETACH_BLOBS, f"ARRAY[{FOLDER}]::uuid[]"),
}
PAGES = (
    "entries with their path",
    "entries",
    "links of a user",
    "garbage of an instance",
    "garbage of all",
    "condemned",
    "all blobs",
    "blobs on a node",
    "records",
    "last records",
)
ENTRIES = r"Index Cond: \(\(parent_id = \$1\) AND \(name > \$2\)\)"
RANGES = {
    "links of a user": r"Index Cond: \(\(created_by = \$1\) AND",
    "entries": ENTRIES,
    "entries with their path": ENTRIES.replace("1", "2").replace("> \\$2", "> \\$3"),
    "blobs on a node": r"Index Cond: \(\(instance_id = \$1\) AND \(blob_id > \$2\)\)",
}


@pytest.fixture(name="connection", scope="module")
def make_connection() -> Iterator[psycopg.Connection[Any]]:
    """The store's own tables on a connection as the store has it, filled behind the planner's back."""
    with psycopg.connect(shared_server().new_schema(), autocommit=True) as connection:
        prepare_session(connection, 10)
        prepare(connection)
        connection.execute("ANALYZE")
        connection.execute(
            """INSERT INTO callfs_fs_tree (parent_id, id, mtime, ctime, created_at, generation, mode, is_directory,
            name, owner, content_id)
            SELECT repeat('0', 32)::uuid, md5(n::text)::uuid, 0, 0, 0, 1, 420, false, n::text, 'x', md5('c')::uuid
            FROM generate_series(1, 5000) n"""
        )
        connection.execute(
            """INSERT INTO callfs_fs_blobs (inode_id, size, role, blob_id, kind, sha256)
            SELECT md5(n::text)::uuid, 0, 0, 'b' || n, 's3', '' FROM generate_series(1, 5000) n"""
        )
        yield connection


def plan(connection: psycopg.Connection[Any], query: str, arguments: str) -> str:
    """The steps of a query as it is prepared."""
    numbers = iter(range(1, 100))
    text = re.sub("%s", lambda _: f"${next(numbers)}", query)
    connection.execute(f"PREPARE asked AS {text}")
    try:
        return "\n".join(row[0] for row in connection.execute(f"EXPLAIN EXECUTE asked({arguments})"))
    finally:
        connection.execute("DEALLOCATE asked")


@pytest.mark.parametrize("name", REQUESTS)
def test_no_table_is_read_from_end_to_end(connection: psycopg.Connection[Any], name: str) -> None:
    """Every table is entered through an index, with a condition, however old the planner's numbers are."""
    steps = plan(connection, *REQUESTS[name])
    assert "Seq Scan" not in steps
    assert "Materialize" not in steps
    assert steps.count("Index Cond:") >= steps.count(" Scan using ")


@pytest.mark.parametrize("name", REQUESTS)
def test_a_plan_from_a_new_store_suits_a_full_one(name):
    """A connection keeps its plans while an import fills the store."""
    with psycopg.connect(shared_server().new_schema(), autocommit=True) as connection:
        prepare_session(connection, 10)
        prepare(connection)
        steps = plan(connection, *REQUESTS[name])
    assert "Materialize" not in steps, steps
    assert steps.count("Index Cond:") >= steps.count(" Scan using "), steps


@pytest.mark.parametrize("selection", Selection)
def test_a_selection_is_read_from_its_index(connection: psycopg.Connection[Any], selection: Selection) -> None:
    """The index of the hidden directories' entries would match too, but has all items."""
    for has_owner, arguments in ((True, "'a', 100"), (False, "100")):
        assert f"inodes_of_{selection.value}" in plan(connection, indexes.query_of(selection, has_owner), arguments)


def test_a_store_gets_its_missing_indexes_without_a_new_schema() -> None:
    """A start beside a long transaction gives up on them, and leaves the session as it was."""
    dsn = shared_server().new_schema()
    with psycopg.connect(dsn, autocommit=True) as connection, psycopg.connect(dsn) as other_node:
        prepare_session(connection, 10)
        prepare(connection)
        connection.execute("DROP INDEX callfs_inodes_of_trash; SET lock_timeout = 50")
        other_node.execute("LOCK TABLE callfs_fs_tree IN ROW EXCLUSIVE MODE")
        prepare(connection)
        assert queries.select(connection, Selection.TRASH, None, 10) is None
        assert connection.execute("SHOW statement_timeout").fetchall() == [("10s",)]
        other_node.commit()
        connection.execute("SET lock_timeout = 0")
        prepare(connection)
        assert queries.select(connection, Selection.TRASH, None, 10) == []


def test_indexes_are_built_concurrently_in_a_used_store() -> None:
    """Only a concurrent build gets past a writer's lock, far enough to leave an invalid index."""
    dsn = shared_server().new_schema()
    with psycopg.connect(dsn, autocommit=True) as connection, psycopg.connect(dsn) as other_node:
        prepare_session(connection, 10)
        prepare(connection)
        connection.execute("DROP INDEX callfs_inodes_of_trash; SET lock_timeout = 50")
        other_node.execute("LOCK TABLE callfs_fs_tree IN ROW EXCLUSIVE MODE")
        prepare(connection)
        query = "SELECT indisvalid FROM pg_index WHERE indexrelid = to_regclass('callfs_inodes_of_trash')"
        assert connection.execute(query).fetchall() == [(False,)]


@pytest.mark.parametrize("name", PAGES)
def test_a_page_is_read_in_order(connection: psycopg.Connection[Any], name: str) -> None:
    """A page costs what it shows: nothing is sorted."""
    assert "Sort" not in plan(connection, *REQUESTS[name])


@pytest.mark.parametrize("name", RANGES)
def test_a_range_of_names_is_a_range_of_an_index(connection: psycopg.Connection[Any], name: str) -> None:
    """Both ends of the range are conditions of the index itself, on a server whose own order isn't bytewise."""
    collation = connection.execute("SELECT 'a' < 'B'").fetchall()
    assert collation == [(True,)]
    assert re.search(RANGES[name], plan(connection, *REQUESTS[name]))


class Watched:
    """A connection that keeps what the server did for one of the queries."""

    def __init__(self, connection: psycopg.Connection[Any], query: str) -> None:
        self._connection = connection
        self._query = query
        self.steps = ""

    def execute(self, query: str, parameters: Any) -> psycopg.Cursor[Any]:
        """Run a query."""
        if query == self._query:
            rows = self._connection.execute(f"EXPLAIN ANALYZE {query}", parameters).fetchall()
            self.steps = "\n".join(row[0] for row in rows)
        return self._connection.execute(query, parameters)


def test_a_walk_goes_on_far_down(connection: psycopg.Connection[Any]) -> None:
    """What stands beside a deep path is found by name, however much is in the folders above it."""
    watched = Watched(connection, tree.RESUME_SIBLINGS)
    with connection.transaction(force_rollback=True):
        connection.execute(
            """INSERT INTO callfs_fs_tree (parent_id, id, mtime, ctime, created_at, generation, mode, is_directory,
            name, owner)
            SELECT CASE n WHEN 1 THEN repeat('0', 32) ELSE md5('d' || n - 1) END::uuid, md5('d' || n)::uuid,
            0, 0, 0, 1, 493, true, 'd', 'x' FROM generate_series(1, 100) n"""
        )
        found = [inode.path for inode in tree.walk_path(watched, "/", "/d" * 98)]  # type: ignore[arg-type]
    assert found == ["/d" * 99, "/d" * 100]
    assert "Index Cond" in watched.steps
    assert "Rows Removed" not in watched.steps
