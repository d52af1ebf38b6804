"""
Writes many small inline files directly into the SQLite or PostgreSQL store of a stopped daemon.

The result is a store whose files were written long ago: the usage totals include them, and their entries have left
the change feed. It writes only what the previous release also stores, so both versions can use the result.
"""

import contextlib
import mimetypes
import random
import sqlite3
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from hashlib import sha256
from itertools import chain, count
from typing import Any

import msgspec
import psycopg

from callfs import paths
from callfs.fs.usage.records import NO_FILES, Area, DirectoryUsage, UserTotals, group_of, member_name
from callfs.ids import new_blob_id
from callfs.metadata.quotas import NOTHING, Totals, user_account
from callfs.model import DIRECTORY_MODE, FILE_MODE, ROOT_INODE_ID
from tests.support.daemon import Daemon
from tests.support.waiting import eventually

OWNER = "alice"
TOP = "/files"
"""The directory that :func:`populate` creates. It is also a bucket of the S3 API."""
LARGE_DIRECTORY_FILES = 1000

_DIRECTORY_SIZES = (LARGE_DIRECTORY_FILES, 200, *[100] * 2, *[50] * 4, *[20] * 10, *[5] * 40)
"""The number of files in each directory of a project."""
_DIRECTORY_OF_FILE = [number for number, size in enumerate(_DIRECTORY_SIZES) for _ in range(size)]
PROJECT_FILES = len(_DIRECTORY_OF_FILE)
_TEAM_PROJECTS = 50
_SUBJECTS = ("Drafts", "Invoices", "Meetings", "Präsentationen", "Reports", "Scans", "src")
_NAMES = (
    "invoice-{}.pdf",
    "Meeting notes {}.md",
    "Quarterly Report {} (final).docx",
    "Résumé {}.pdf",
    "scan_{}.png",
    "module_{}.py",
    "Budget {} v2.xlsx",
    "Straßenplan {}.svg",
    "export.{}.csv",
    "README-{}.txt",
    "Σημειώσεις {}.txt",
)
_BATCH_ROWS = 20_000
_BLOB_PREFIX = 16
_STATEMENT_ROWS = 2500

_Row = tuple[Any, ...]
_INODE_COLUMNS = """parent_id, name, id, is_directory, mode, owner, mtime, ctime, created_at, generation,
    content_type, content_id"""


def directory_of(number: int) -> str:
    """Return the directory of a file. The first file of each project is in a large directory."""
    project, position = divmod(number, PROJECT_FILES)
    directory = _DIRECTORY_OF_FILE[position]
    name = f"{_SUBJECTS[directory % len(_SUBJECTS)]} {directory}" if directory else "Photos"
    return f"{TOP}/Team {project // _TEAM_PROJECTS:03}/Project {project:05}/{name}"


def _name_of(number: int) -> str:
    is_photo = number % PROJECT_FILES < LARGE_DIRECTORY_FILES
    return f"IMG_{number:08}.JPG" if is_photo else _NAMES[number % len(_NAMES)].format(number)


def path_of(number: int) -> str:
    """Return the path of a file that :func:`populate` creates. Its name contains its number."""
    return f"{directory_of(number)}/{_name_of(number)}"


def content_of(path: str) -> bytes:
    """Return the content of a file that :func:`populate` creates: about 100 to 200 bytes."""
    return f"{path}\n".encode() * 2


def populate(node: Daemon, files: int) -> None:
    """Create :data:`TOP` with ``files`` files in a tree of teams and projects. See :func:`add_files`."""

    def directories() -> Iterator[tuple[str, Iterable[str]]]:
        start = 0
        while start < files:
            end = min(files, start + _DIRECTORY_SIZES[_DIRECTORY_OF_FILE[start % PROJECT_FILES]])
            yield directory_of(start), map(_name_of, range(start, end))
            start = end

    add_files(node, directories(), content_of)


def add_files(
    node: Daemon, directories: Iterable[tuple[str, Iterable[str]]], content: Callable[[str], bytes]
) -> None:
    """
    Add files that belong to :data:`OWNER`. The daemon is started to create its store, and is left stopped.

    :param directories: the path of each directory with the names of its files. Only the root may exist already.
    :param content: returns the content for a path.
    """
    settings = node.settings["metadata_store"]
    if not node.running:
        node.start()
    store = _Postgres(settings["dsn"]) if settings.get("type") == "postgres" else _Sqlite(settings["sqlite_path"])
    with contextlib.closing(store):
        eventually(lambda: store.record(f"usage/{ROOT_INODE_ID}"), what="the usage totals")
        assert node.terminate() == 0
        store.begin()
        tree = _Tree(store.stored_id)
        with ThreadPoolExecutor(1) as writer:
            writing = writer.submit(store.add, *tree.take_rows())
            for path, names in directories:
                for _ in tree.add(path, names, content):
                    writing.result()
                    writing = writer.submit(store.add, *tree.take_rows())
            writing.result()
        store.add(*tree.take_rows())
        store.finish(sorted(tree.usage_records(store.record)), tree.top_directories)


@cache
def _content_type(suffix: str) -> str:
    return mimetypes.guess_type(f"name{suffix}")[0] or "application/octet-stream"


class _Tree:
    """A generator of rows, with IDs that sort by creation time like those of a daemon."""

    def __init__(self, stored_id: Callable[[bytes], Any]) -> None:
        self._stored_id = stored_id
        self._random = random.Random().randbytes
        self._times = count(time.time_ns() // 1000 - 30 * 86_400 * 10**6, 10_000)
        self._ids = {paths.ROOT: bytes.fromhex(ROOT_INODE_ID)}
        self._totals: dict[str, Totals] = {}
        """The files directly in each directory."""
        self.rows: tuple[list[_Row], list[_Row], list[_Row]] = ([], [], [])
        """The inodes, blobs and contents that have yet to be written."""
        self.top_directories = 0

    def _new_id(self, at: int) -> bytes:
        return (at // 1000).to_bytes(6) + self._random(10)

    def _directory(self, path: str) -> Any:
        if path not in self._ids:
            parent_id, at = self._directory(paths.parent(path)), next(self._times)
            self._ids[path] = self._new_id(at)
            attributes = (True, DIRECTORY_MODE, OWNER, at, at, at, 1, None, None)
            self.rows[0].append((parent_id, paths.name(path), self._directory(path), *attributes))
            self.top_directories += paths.depth(path) == 1
        return self._stored_id(self._ids[path])

    def take_rows(self) -> tuple[list[_Row], list[_Row], list[_Row]]:
        """Return the rows that were generated since the last call."""
        rows, self.rows = self.rows, ([], [], [])
        return rows

    def add(self, directory: str, names: Iterable[str], content: Callable[[str], bytes]) -> Iterator[None]:
        """Generate the rows of a directory's files. Pause whenever a batch is ready for :meth:`take_rows`."""
        parent_id, stored_id, at = self._directory(directory), self._stored_id, next(self._times)
        first_id, blob_prefix = int.from_bytes(self._new_id(at)), new_blob_id(at, self._random)[:_BLOB_PREFIX]
        inodes, blobs, contents = self.rows
        files = size = 0
        for files, name in enumerate(names, 1):
            data = content(f"{directory}/{name}")
            digest, inode_id = sha256(data).digest(), stored_id((first_id + files).to_bytes(16))
            blob_id, content_id = f"{blob_prefix}{files:010x}", stored_id(digest[:8] + self._random(8))
            kind = _content_type(name[name.rfind(".") :] if "." in name else "")
            inodes.append((parent_id, name, inode_id, False, FILE_MODE, OWNER, at, at, at, 1, kind, content_id))
            blobs.append((inode_id, blob_id, len(data), digest))
            contents.append((blob_id, data))
            size += len(data)
            if len(inodes) >= _BATCH_ROWS:
                yield
                inodes, blobs, contents = self.rows
        self._totals[directory] = Totals(files, size)

    def usage_records(self, stored: Callable[[str], bytes | None]) -> Iterator[tuple[str, bytes]]:
        """Yield the records that the usage job would have written; see :mod:`callfs.fs.usage.records`."""

        def record(name: str, value: object) -> tuple[str, bytes]:
            return f"usage/{name}", msgspec.msgpack.encode(value)

        account, below = user_account(OWNER), dict(self._totals)
        for path in reversed(list(self._ids)[1:]):  # children first
            own_id, parent = self._ids[path].hex(), paths.parent(path)
            below[parent] = below.get(parent, NOTHING) + below[path]
            yield record(own_id, DirectoryUsage(self._ids[parent].hex(), below[path], None))
            yield record(member_name(group_of(self._ids[parent].hex(), Area.LIVE), own_id), NOTHING)
            if path in self._totals:
                yield record(member_name(group_of(own_id, Area.LIVE), account), self._totals[path])
        root = msgspec.msgpack.decode(stored(f"usage/{ROOT_INODE_ID}") or b"", type=DirectoryUsage)
        yield record(ROOT_INODE_ID, msgspec.structs.replace(root, totals=root.totals + below[paths.ROOT]))
        old = stored(f"usage/{account}")
        user = NO_FILES if old is None else msgspec.msgpack.decode(old, type=UserTotals)
        yield record(account, user.plus(Area.LIVE, below[paths.ROOT]))


class _Sqlite:
    """A bulk writer for an SQLite store."""

    stored_id = staticmethod(bytes)

    def __init__(self, database: str) -> None:
        self._connection = sqlite3.connect(
            database, isolation_level=None, timeout=30, cached_statements=16, check_same_thread=False
        )

    def record(self, key: str) -> bytes | None:
        rows = self._connection.execute("SELECT value FROM records WHERE key = ?", (key,)).fetchall()
        return rows[0][0] if rows else None

    def begin(self) -> None:
        self._connection.executescript("PRAGMA journal_mode = OFF; PRAGMA cache_size = -50000; BEGIN")

    def add(self, inodes: Sequence[_Row], blobs: Sequence[_Row], contents: Sequence[_Row]) -> None:
        self._insert(f"inodes ({_INODE_COLUMNS})", ", ".join("?" * 12), inodes)
        self._insert("blobs (inode_id, blob_id, size, sha256, role, place)", "?, ?, ?, ?, 0, 0", blobs)
        self._insert("contents (blob_id, data)", "?, ?", contents)

    def _insert(self, table: str, values: str, rows: Sequence[_Row]) -> None:
        """Insert many rows per statement, during which the thread that generates rows can run."""
        for start in range(0, len(rows), _STATEMENT_ROWS):
            part = rows[start : start + _STATEMENT_ROWS]
            statement = f"INSERT OR FAIL INTO {table} VALUES {', '.join([f'({values})'] * len(part))}"
            self._connection.execute(statement, list(chain.from_iterable(part)))

    def finish(self, records: Sequence[_Row], foreign_entries: int) -> None:
        connection = self._connection
        connection.executemany("INSERT OR REPLACE INTO records VALUES (?, ?)", records)
        connection.execute("UPDATE inodes SET others = others + ? WHERE id = zeroblob(16)", (foreign_entries,))
        connection.execute("COMMIT")
        connection.execute("PRAGMA journal_mode = WAL")

    def close(self) -> None:
        self._connection.close()


class _Postgres:
    """A bulk writer for a PostgreSQL store. It needs a superuser."""

    stored_id = staticmethod(bytes.hex)

    def __init__(self, dsn: str) -> None:
        self._connection = psycopg.connect(dsn, autocommit=True)

    def record(self, key: str) -> bytes | None:
        rows = self._connection.execute("SELECT value FROM callfs_fs_records WHERE key = %s", (key,)).fetchall()
        return rows[0][0] if rows else None

    def begin(self) -> None:
        self._connection.execute("SET session_replication_role = replica")  # skips the check of the foreign key
        self._connection.execute("SET synchronous_commit = off")

    def _copy(self, table: str, rows: Iterable[_Row]) -> None:
        with self._connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
            for row in rows:
                copy.write_row(row)

    def add(self, inodes: Sequence[_Row], blobs: Sequence[_Row], contents: Sequence[_Row]) -> None:
        self._copy(f"callfs_fs_tree ({_INODE_COLUMNS})", inodes)
        columns = "inode_id, blob_id, size, sha256, role, kind"
        self._copy(f"callfs_fs_blobs ({columns})", ((*row, 0, "inline") for row in blobs))
        self._copy("callfs_fs_contents (blob_id, data)", contents)

    def finish(self, records: Sequence[_Row], foreign_entries: int) -> None:
        execute = self._connection.execute
        execute("DELETE FROM callfs_fs_records WHERE key = ANY(%s)", ([key for key, _ in records],))
        self._copy("callfs_fs_records (key, value)", records)
        execute("UPDATE callfs_fs_tree SET others = others + %s WHERE id = %s", (foreign_entries, ROOT_INODE_ID))
        execute("VACUUM ANALYZE callfs_fs_tree, callfs_fs_blobs, callfs_fs_contents, callfs_fs_records")
        execute("CHECKPOINT")

    def close(self) -> None:
        self._connection.close()
