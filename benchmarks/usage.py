"""Measures how the time for ``callfs du`` depends on the number of files."""

import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

from benchmarks.figures import Figure, Scale, compare, interleave_pair
from benchmarks.servers import daemon
from callfs.client import Client
from tests.support.forking import child_environment

_FEW = 10
_FILES_PER_DIRECTORY = 1000
_REQUESTS = 200


def measure(directory: Path, scale: Scale) -> Iterator[Figure]:
    """Compare the roots of two nodes. The time excludes the start of the command, which is constant."""
    many = 10 * scale.directory_entries
    with _node(directory / "many", many) as large, _node(directory / "few", _FEW) as small:
        times = interleave_pair(
            scale.load_rounds, lambda: _milliseconds(large, many), lambda: _milliseconds(small, _FEW)
        )
    yield compare(f"du of {many:,} files, vs. {_FEW}", times, "ms", "fewer")


@contextmanager
def _node(directory: Path, files: int) -> Iterator[Client]:
    """Run a node that has counted its files itself. One file per directory is uploaded, and SQL adds the others."""
    per_directory = min(files, _FILES_PER_DIRECTORY)
    with daemon(directory, {"backend": {"inline_max_size": "4KiB"}}) as (node, _):
        with Client(node.origin, node.keys["alice"]) as client:
            for number in range(files // per_directory):
                client.write(f"/{number // 100}/{number}/0", b"x")
        node.terminate()
        clone_files(node.database, per_directory - 1)
        node.start()
        recount = [sys.executable, "-m", "callfs", "fsck", "--recount", "-c", str(node.config_path)]
        subprocess.run(recount, check=True, capture_output=True, env=child_environment())
        with Client(node.origin, node.keys["alice"]) as client:
            yield client


def clone_files(database: Path, copies: int) -> None:
    """Give each file of a stopped node some copies in its directory. The content must be inline."""
    with closing(sqlite3.connect(database)) as connection, connection:
        connection.executescript("PRAGMA cache_size = -1000000; PRAGMA synchronous = OFF")
        connection.execute(
            """CREATE TEMP TABLE clones AS
            WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < ?)
            SELECT inode_id AS old_id, blob_id AS old_blob_id, n,
                CAST(printf('%016x', row_number() OVER ()) AS BLOB) AS new_id,
                printf('%026d', row_number() OVER ()) AS new_blob_id
            FROM blobs, numbers""",
            (copies,),
        )
        _clone_rows(connection, "inodes", "id = old_id", {"id": "new_id", "name": "CAST(n AS TEXT)"})
        _clone_rows(connection, "blobs", "inode_id = old_id", {"inode_id": "new_id", "blob_id": "new_blob_id"})
        _clone_rows(connection, "contents", "blob_id = old_blob_id", {"number": "NULL", "blob_id": "new_blob_id"})


def _clone_rows(connection: sqlite3.Connection, table: str, match: str, changes: Mapping[str, str]) -> None:
    columns = ", ".join(changes.get(row[1], row[1]) for row in connection.execute(f"PRAGMA table_info({table})"))
    connection.execute(f"INSERT INTO {table} SELECT {columns} FROM clones CROSS JOIN {table} ON {match}")


def _milliseconds(client: Client, files: int) -> float:
    began = time.perf_counter()
    for _ in range(_REQUESTS):
        usage = client.usage("/")
        if (usage.files, usage.accuracy) != (files, "current"):
            raise RuntimeError(f"expected {files} files: {usage}")
    return (time.perf_counter() - began) * 1000 / _REQUESTS
