"""The plans of SQLite's queries: everything that a request asks is a step or a range of an index."""

import random
import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from callfs.metadata.commands import Command
from callfs.metadata.selections import Selection
from callfs.metadata.sql import statements as sql
from callfs.metadata.sqlite import facts as sqlite_facts
from callfs.metadata.sqlite import indexes, queries, statements, transaction
from callfs.metadata.sqlite.database_file import DatabaseFile, schema
from callfs.metadata.sqlite.rows import ROOT, pack_id
from tests.support.commands import Commands

REQUESTS = {
    "by path": statements.by_names(4),
    "by id": statements.BY_ID,
    "the way up": statements.PARENT,
    "some names": statements.batch_lookup(4),
    "children": statements.CHILDREN,
    "children of some names": statements.NAMED_CHILDREN,
    "link": queries.LINK,
    "links of a user": sql.LINKS_OF,
    **{each.value: statements.selected(each, has_owner=True) for each in Selection},
    "garbage": queries.GARBAGE,
    "condemned": queries.CONDEMNED,
    "named blobs": queries.NAMED_BLOBS,
    "by blob": statements.INODE_OF_BLOB,
    "all blobs": statements.BLOBS,
    "blobs on a node": statements.BLOBS_ON,
    "anything on a node": statements.COPIES_ON,
    "garbage on a node": sqlite_facts.COUNT_GARBAGE_ON,
    "anything in a directory": sql.ANY_CHILD,
    "entries to be removed": statements.ENTRIES,
    "purge of links": transaction.PURGE_LINKS,
}
PAGES = (
    "children",
    "links of a user",
    "garbage",
    "condemned",
    "all blobs",
    "blobs on a node",
    "entries to be removed",
)


@pytest.fixture(name="connection")
def make_connection() -> Iterator[sqlite3.Connection]:
    """A database with the current schema."""
    connection = sqlite3.connect(":memory:")
    connection.executescript(schema())
    indexes.add_indexes(connection)
    yield connection
    connection.close()


def plan(connection: sqlite3.Connection, query: str) -> list[str]:
    """The steps of a query."""
    parameters = max(map(int, re.findall(r"\?(\d+)", query)), default=query.count("?"))
    return [row[3] for row in connection.execute(f"EXPLAIN QUERY PLAN {query}", (1,) * parameters)]


@pytest.mark.parametrize("name", REQUESTS)
def test_no_table_is_read_from_end_to_end(connection: sqlite3.Connection, name: str) -> None:
    """Only the question itself, the replicas of a blob (``r``), and what a removal is about are read whole."""
    scans = [step for step in plan(connection, REQUESTS[name]) if step.startswith("SCAN")]
    assert [step for step in scans if step.split()[1] not in ("r", "w", "tree") and "CONSTANT" not in step] == []


@pytest.mark.parametrize("name", PAGES)
def test_a_page_is_read_in_order(connection: sqlite3.Connection, name: str) -> None:
    """A page costs what it shows: nothing is sorted."""
    assert [step for step in plan(connection, REQUESTS[name]) if "TEMP B-TREE" in step] == []


def test_the_garbage_in_removed_trees_is_found_without_reading_all_blobs(connection):
    steps = plan(connection, f"{statements.WITHOUT_REMOVED} SELECT * FROM garbage")
    assert [step.split()[0] for step in steps if step.split()[1:2] == ["b"]] == ["SEARCH"]


def test_a_full_database_works_without_the_indexes_for_lists() -> None:
    """They are added once there is space."""
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        connection.executescript(f"{schema()}; PRAGMA max_page_count = 1")
        indexes.add_indexes(connection)
        assert queries.select(connection, Selection.TRASH, None, 10) is None
        connection.execute("PRAGMA max_page_count = 1000")
        indexes.add_indexes(connection)
        assert queries.select(connection, Selection.TRASH, None, 10) == []


def test_a_deep_path_is_looked_up_in_one_view(tmp_path: Path) -> None:
    """What came into a folder after it had been moved away is never found at the folder's old path."""
    file = DatabaseFile(tmp_path / "db", read_only=False, busy_seconds=1.0)
    file.prepare(random.Random(1).randbytes)
    writing, reading = file.writer(1.0), file.reader(may_wait=True)
    make = Commands()

    def apply(*commands: Command[Any]) -> None:
        writing.execute("BEGIN")
        changes = transaction.Transaction(writing)
        for command in commands:
            changes.apply(command)
        changes.flush()
        writing.execute("COMMIT")

    folder = "/a" * statements.MAX_JOINED_SEGMENTS
    apply(make.make_directory(folder))
    asked: list[str] = []

    def interfere(statement: str) -> None:
        if statement.startswith("SELECT"):
            asked.append(statement)
            if len(asked) == 2:
                apply(make.move(folder, "/b"), make.create("/b/f"))

    reading.set_trace_callback(interfere)
    assert queries.get(reading, f"{folder}/f") is None
    assert len(asked) == 2
    reading.close()
    writing.close()


def test_the_way_up_has_an_end(connection: sqlite3.Connection) -> None:
    """Of a path far below all that can be named only the end is looked for: the reactor waits for the answer."""
    connection.execute(statements.ADD_TOP, (ROOT,))
    ids = [ROOT, *(pack_id(f"{number:032x}") for number in range(1, 5001))]
    add = """INSERT INTO inodes (parent_id, name, id, is_directory, mode, owner, mtime, ctime, created_at,
        generation) VALUES (?, 'd', ?, 1, 493, 'alice', 0, 0, 0, 1)"""
    connection.executemany(add, pairwise(ids))
    connection.commit()
    found = [queries.get_by_id(connection, f"{depth:032x}") for depth in (4000, 4096, 4097, 5000)]
    assert [inode and inode.path for inode in found] == ["/d" * 4000, "/d" * 4096, *["..." + "/d" * 4096] * 2]
