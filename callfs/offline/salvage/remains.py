"""The readable rows of a damaged database and the records of a backup, indexed for a salvage. Methods block."""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, nullcontext
from functools import partial
from pathlib import Path
from typing import Any, Literal

import msgspec

from callfs.fs.changes.epochs import EPOCH_KEYS
from callfs.metadata.export_format import InodeRecord, TableRecord
from callfs.metadata.raft.state_files import state_schema
from callfs.metadata.records import EXPORTED_RANGES
from callfs.metadata.sqlite.database_file import schema
from callfs.migrations.sqlite.salvage import likely_roots, may_be_older, refusal
from callfs.model import Inode, Instance
from callfs.offline.backup.verify import check_origin
from callfs.offline.catalog import Inventory, is_damaged_inline
from callfs.offline.generation import read_manifest
from callfs.offline.keys import BackupKeys
from callfs.offline.reporting import CommandFailed
from callfs.offline.salvage.pages import PageReader, Values
from callfs.runtime.file_status import exists, is_directory
from callfs.runtime.sqlite_wal import first_lost_frame

NAME_INDEX = "sqlite_autoindex_inodes_1"
"""The index that repeats the parent and the name of each inode."""
BLOB_INDEX = "sqlite_autoindex_blobs_1"
"""The index that repeats the inode and the role of each blob."""

_TEXT = str | None
_TABLES: dict[str, tuple[tuple[Any, ...], tuple[int, ...]]] = {
    "inodes": ((bytes, str, bytes, int, int, str, int, int, int, int, _TEXT, bytes | _TEXT, _TEXT, int), (2,)),
    NAME_INDEX: ((bytes, bytes, str), (0,)),
    "blobs": ((bytes, int, str, int, int, bytes, _TEXT), (0, 1)),
    BLOB_INDEX: ((str, bytes, int), (1, 2)),
    "contents": ((int, str, bytes), (1,)),
    "links": ((bytes, bytes, str, int, int, int | None, _TEXT), (0,)),
    "garbage": ((int, str, str, _TEXT, int, bytes, int), (1,)),
    "records": ((str, bytes), (0,)),
    "places": ((int, str, _TEXT), (0,)),
    "instances": ((str, _TEXT, str, int), (0,)),
    "store": ((str, int, _TEXT), (0,)),
    "raft_state": ((int, int, int, bytes, int, int), (0,)),
}
"""The types of the stored columns of each table, and the positions of those by which it is looked up."""
_RECOGNIZABLE = ("inodes", NAME_INDEX, "blobs", BLOB_INDEX, "contents", "links", "garbage", "records")
"""The tables whose rows can be told from all others by their types."""

_encode = msgspec.msgpack.encode
_decode_inode = msgspec.msgpack.Decoder(InodeRecord).decode


class Remains:
    """
    What is left of a metadata store. It is kept in a temporary database.

    :ivar incomplete: the tables that may have lost rows.
    :ivar doubt: why the rows may be outdated, so that they must not give anybody access.
    :ivar needs_conversion: whether the rows may not have the current format.
    :ivar backup_nodes: the nodes according to the backup.
    """

    def __init__(self) -> None:
        self.incomplete = set(_TABLES)
        self.doubt = ""
        self.needs_conversion = False
        self.backup_nodes: Sequence[Instance] = ()
        self._database = scratch_database(
            """
            CREATE TABLE rows (name, key, part, data, PRIMARY KEY (name, key, part));
            CREATE TABLE saved (id PRIMARY KEY, blob_id, sha256, data);
            CREATE INDEX saved_by_blob ON saved (blob_id);
            CREATE INDEX saved_by_digest ON saved (sha256);
            """
        )

    def read_database(self, path: Path) -> None:
        """
        Read all readable rows of a database and its write-ahead log.

        :raises CommandFailed: the database has a format that cannot be salvaged.
        """
        log = path.with_name(f"{path.name}-wal")
        if first_lost_frame(path) is not None:
            self.doubt = "the write-ahead log is damaged, and the latest changes are lost"
        with open(path, "rb") as file, open(log, "rb") if exists(log) else nullcontext() as log_file:
            pages = PageReader(file, log_file)
            if (reason := refusal(pages.version)) is not None:
                raise CommandFailed(f"{path} {reason}. Nothing was changed")
            self.needs_conversion = may_be_older(pages.version)
            listed = list(pages.tree(1))
            roots = {row[1]: row[3] for row in listed if row and len(row) == 5 and isinstance(row[3], int)}
            if None in listed:
                roots = likely_roots(_usual_roots(), partial(_may_hold_records, PageReader(file, log_file))) | roots
            self.incomplete = {
                name for name in _TABLES if name in roots and not self._read_table(name, pages.tree(roots[name]))
            } | (_TABLES.keys() - roots.keys())
            if "records" not in roots:
                self.incomplete.remove("records")  # the database never had this table
            self._read_strays(pages, pages.skip_free_pages())
            if pages.has_read_free_pages:
                self.doubt = "a table leads to free pages, so some rows may have been deleted or changed"

    def _read_table(self, name: str, rows: Iterable[Values | None]) -> bool:
        """Add the rows of a table, and return whether it is complete."""
        is_complete, has_gap, last_key = True, False, ""
        for row in rows:
            if row is None or not self._add(name, row):
                has_gap = True
            elif name == "records":
                # Most records are derived data, so a gap between two of those loses nothing.
                is_complete &= not (has_gap and is_exported(last_key, row[0]))
                has_gap, last_key = False, row[0]
        return is_complete and not has_gap

    def _read_strays(self, pages: PageReader, are_current: bool) -> None:
        """Add the rows below damaged interior pages."""
        if not (names := [name for name in _RECOGNIZABLE if name in self.incomplete]):
            return
        for row in pages.stray_rows():
            for name in names:
                before = self._database.total_changes
                self._add(name, row)
                # Content is verified by its digest, and garbage never stops being garbage.
                if (
                    self._database.total_changes > before
                    and not are_current
                    and name not in ("contents", "garbage")
                ):
                    self.doubt = "the list of free pages is damaged, so some rows may have been deleted or changed"

    def _add(self, name: str, row: Values) -> bool:
        """Add a row unless its key is taken, and return whether it fits the table."""
        types, key = _TABLES[name]
        if name == "links" and len(row) == len(types) - 1:
            row = (*row, None)  # SQLite omits a column that was added after the row
        if len(row) != len(types) or not all(map(isinstance, row, types, strict=True)):
            return False
        if name != "records" or is_exported(row[0], row[0]):
            self._put(name, row[key[0]], row[key[1]] if key[1:] else 0, row)
        elif EPOCH_KEYS[0] <= row[0] < EPOCH_KEYS[1]:
            self._put("epochs", row[0], 0, row)
        return True

    def _put(self, name: str, key: object, part: int, row: Values) -> None:
        self._database.execute("INSERT OR IGNORE INTO rows VALUES (?, ?, ?, ?)", (name, key, part, _encode(row)))

    def read_backup(self, generation: Path, keys: BackupKeys) -> None:
        """
        Read the metadata of a backup. Its record table becomes the table ``saved_records``.

        :raises NoBackup: the backup is unusable.
        """
        manifest = read_manifest(generation)
        inventory = Inventory(generation, manifest.instance_id, keys)
        for record in inventory.records():
            if isinstance(record, InodeRecord):
                blob = None if is_damaged_inline(record, keys.keyring) else record.inode.blob
                values = record.inode.id, blob and blob.id, blob and blob.sha256, _encode(record)
                self._database.execute("INSERT OR IGNORE INTO saved VALUES (?, ?, ?, ?)", values)
            elif isinstance(record, TableRecord):
                self._put("saved_records", record.key, 0, (record.key, record.value))
        check_origin(generation, manifest, inventory)
        self.backup_nodes = inventory.instances

    def rows(self, table: str) -> Iterator[list[Any]]:
        """Yield the rows of a table."""
        for (data,) in self._database.execute("SELECT data FROM rows WHERE name = ? ORDER BY key, part", (table,)):
            yield msgspec.msgpack.decode(data)

    def find(self, table: str, key: object) -> list[list[Any]]:
        """Return the rows of a table that have a key."""
        query = "SELECT data FROM rows WHERE name = ? AND key = ? ORDER BY part"
        return [msgspec.msgpack.decode(data) for (data,) in self._database.execute(query, (table, key))]

    def saved(self, column: Literal["id", "blob_id", "sha256"], value: object) -> InodeRecord | None:
        """Return an entry of the backup."""
        row = self._database.execute(f"SELECT data FROM saved WHERE {column} = ?", (value,)).fetchone()  # noqa: S608
        return None if row is None else _decode_inode(row[0])

    def all_saved(self) -> Iterator[Inode]:
        """Yield all entries of the backup."""
        return (_decode_inode(data).inode for (data,) in self._database.execute("SELECT data FROM saved"))


def scratch_database(tables: str) -> sqlite3.Connection:
    """Return a database that is held in memory while it is small, and is deleted when the process exits."""
    database = sqlite3.connect("", isolation_level=None, check_same_thread=False)
    database.executescript(f"PRAGMA journal_mode = OFF; {tables}; BEGIN")
    return database


def keep_scratch_beside(metadata_path: Path) -> None:
    """
    Make this process put SQLite's temporary files, including those for sorting, where the metadata is.

    No other thread may be using SQLite.

    :raises sqlite3.OperationalError: the directory is not writable.
    """
    directory = next(each for each in (metadata_path, *metadata_path.absolute().parents) if is_directory(each))
    quoted = str(directory).replace("'", "''")
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute(f"PRAGMA temp_store_directory = '{quoted}'")


def is_exported(first: str, last: str) -> bool:
    """Return whether an export would have any of the records from one key to another."""
    return any(start <= last and first < end for start, end in EXPORTED_RANGES)


def _may_hold_records(pages: PageReader, root: int) -> bool:
    first = next(pages.tree(root), ())
    return first is None or tuple(map(type, first)) == _TABLES["records"][0]


def _usual_roots() -> dict[str, int]:
    """Return the root pages that the tables get in a new database."""
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(schema() + state_schema())
        return dict(database.execute("SELECT name, rootpage FROM sqlite_schema"))
