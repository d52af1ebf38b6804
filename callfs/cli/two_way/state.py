"""
The state of a sync: tables that are kept in memory, and whose changes are saved together.

After an exception the tables may be ahead of the database, so the next pass must load them again.
"""
# ruff: noqa: S608 - the names of tables and columns are constants

import sqlite3
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from typing import Any, NamedTuple, Protocol, cast

from callfs.cli.two_way import halts
from callfs.cli.two_way.planning.values import (
    ABSENT,
    Action,
    BaseEntry,
    LocalEntry,
    Operation,
    RemoteEntry,
    Trees,
)
from callfs.migrations.sync_state import VERSION, convert, version_of


class Sent(NamedTuple):
    """A deletion or overwrite on the server: the digest that it has left there, and its time."""

    digest: bytes
    at: float


class Trashed(NamedTuple):
    """
    A file in the local trash.

    :ivar path: its former path.
    :ivar is_uploaded: whether the server has had its content.
    :ivar is_pinned: whether an unconfirmed mass change has displaced it.
    """

    path: str
    at: float
    inode: int
    size: int
    mtime: int
    is_uploaded: bool
    is_pinned: bool


_FEW_PATHS = 1000
_ROW_TYPES: dict[str, Any] = {
    "base": BaseEntry,
    "local": LocalEntry,
    "remote": RemoteEntry,
    "pending": Operation,
    "sent": Sent,
    "trashed": Trashed,
}
"""The tables with several columns. Their field names are stored."""


class Table[V](dict[str, V]):
    """
    A mapping that remembers which keys :meth:`put` has changed. No other method may modify it.

    :ivar changed: the keys since the last commit.
    :ivar uncompared: the keys since :meth:`Trees.differences` has last seen them, once it keeps track.
    """

    def __init__(self, rows: Iterable[tuple[str, V]]) -> None:
        super().__init__(rows)
        self.changed: set[str] = set()
        self.uncompared: set[str] | None = None

    def put(self, key: str, value: V | None) -> None:
        """Set a value, or delete it with ``None``."""
        if self.get(key) != value:
            self.changed.add(key)
            if self.uncompared is not None:
                self.uncompared.add(key)
            if value is None:
                del self[key]
            else:
                self[key] = value

    def replace(self, rows: Mapping[str, V]) -> None:
        """Make the table equal to a mapping."""
        for key in [key for key in self if key not in rows]:
            self.put(key, None)
        for key, value in rows.items():
            self.put(key, value)


class _TrackedTrees(Trees):
    """Trees of tables. After the first comparison, they compare only the paths that have differed or changed."""

    def differences(self) -> Iterator[str]:
        """See :meth:`Trees.differences`."""
        tables = cast(tuple[Table[Any], ...], self)
        if (paths := tables[0].uncompared) is None or len(paths) > max(_FEW_PATHS, len(self.local) // 4):
            paths = set(super().differences())
        else:
            subset = ({path: table[path] for path in paths if path in table} for table in tables)
            paths = set(Trees(*subset).differences())
        for table in tables:
            table.uncompared = paths
        return iter(list(paths))


class Store(Protocol):
    """The durable form of the tables."""

    def load(self, table: str) -> Iterable[tuple[str, Any]]:
        """Return the rows of a table."""

    def save(self, tables: Mapping[str, Table[Any]]) -> None:
        """Save the changed rows of all given tables atomically."""


class State:
    """
    The tables of one sync. Unless stated otherwise, their keys are paths.

    :param flush: makes the local changes durable that the base is about to describe.
    :ivar settings: by name: ``root``, ``identity``, ``birth``, ``url``, ``user``, ``cursor``, ``server_time``,
        ``excludes`` as JSON, and those of :mod:`callfs.cli.two_way.brake`.
    :ivar local: the result of the last scan, which saves hashing.
    :ivar remote: the server's tree as of the cursor, except at ``stale`` paths.
    :ivar stale: the paths that the feed has named since they were fetched, and whether that includes descendants.
    :ivar measured: the digests of files for which the server has none, by entity tag.
    :ivar shared: whether other people can read a directory, for those that contain a private entry.
    :ivar withheld: the private entries that were reported, each with a checksum of what it contains.
    :ivar held: see :mod:`callfs.cli.two_way.planning.holds`.
    :ivar born_private: the digests of new files that were withheld from their upload on. They enter the base once
        they are shared.
    :ivar pending: the operations whose outcome is not in the base yet.
    :ivar interrupted: those that an earlier process has left, until the first pass. This is no table.
    :ivar renames: see :mod:`callfs.cli.two_way.planning.renames`.
    :ivar displaced: the hexadecimal digests of the local files that the sync has removed since the last scan.
    :ivar displaced_files: the identities, in decimal, of those that it has replaced.
    :ivar refused: the local entries that could not be uploaded even before the current deletions were made.
    :ivar destroyed: when a file was last deleted or overwritten, by side and path.
    :ivar sent: the latest deletions and overwrites on the server, also those that the brake does not count.
    :ivar created: when this sync created an entry on the server, for a day.
    :ivar received: the files of the unconfirmed mass changes from the server, and whether each was displaced yet.
    :ivar unsent: the hexadecimal digests of the content that ``--resolve server`` gives up, and the server lacks.
    :ivar trashed: the files in the local trash, by their location.
    """

    def __init__(self, store: Store, flush: Callable[[], object]) -> None:
        self._store = store
        self._flush = flush
        self._tables: dict[str, Table[Any]] = {}
        self.settings: Table[Any] = self._load("settings")
        self.base: Table[BaseEntry] = self._load("base")
        self.local: Table[LocalEntry] = self._load("local")
        self.remote: Table[RemoteEntry] = self._load("remote")
        self.stale: Table[bool] = self._load("stale")
        self.measured: Table[bytes] = self._load("measured")
        self.shared: Table[bool] = self._load("shared")
        self.withheld: Table[int] = self._load("withheld")
        self.held: Table[bytes] = self._load("held")
        self.born_private: Table[bytes] = self._load("born_private")
        self.pending: Table[Operation] = self._load("pending")
        self.displaced: Table[bool] = self._load("displaced")
        self.displaced_files: Table[bool] = self._load("displaced_files")
        self.interrupted = list(self.pending.values())
        self.renames: Table[str] = self._load("renames")
        self.refused: Table[bool] = self._load("refused")
        self.destroyed: Table[float] = self._load("destroyed")
        self.sent: Table[Sent] = self._load("sent")
        self.created: Table[float] = self._load("created")
        self.received: Table[bool] = self._load("received")
        self.unsent: Table[bool] = self._load("unsent")
        self.trashed: Table[Trashed] = self._load("trashed")
        self.trees: Trees = _TrackedTrees(self.base, self.local, self.remote)

    def _load(self, name: str) -> Table[Any]:
        table = self._tables[name] = Table(self._store.load(name))
        return table

    def void(self, path: str) -> None:
        """End the agreement on a path, but remember its privacy."""
        if path in self.base:
            self.base.put(path, BaseEntry(ABSENT, self.base[path].is_private))

    def commit(self) -> None:
        """Save all changes durably."""
        if changed := {name: table for name, table in self._tables.items() if table.changed}:
            # If a power failure undid a local change that the base has, it would pass for the user's.
            self._flush()
            self._store.save(changed)
            for table in changed.values():
                table.changed = set()


class Database:
    """
    A store in a SQLite file.

    :param is_read_only: whether to discard all changes, and to read the tables as they are at this moment.
    :raises OSError: the database cannot be read or written. Any method can raise this.
    :raises callfs.cli.two_way.halts.Halt: it is damaged or too new, so that trying again is pointless.
    """

    def __init__(self, path: str, *, is_read_only: bool = False) -> None:
        self._path = path
        self._is_read_only = is_read_only
        self._digests: dict[bytes, bytes] = {}
        with self._errors():
            self._connection = sqlite3.connect(path, isolation_level=None, timeout=30)
            if (version := version_of(self._connection)) > VERSION:
                raise halts.state_unreadable(path, "has a layout that this callfs does not know; upgrade it")
            if not is_read_only:
                self._connection.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")
            elif version < VERSION:  # only a copy may be converted
                with closing(self._connection) as file:
                    self._connection = sqlite3.connect(":memory:", isolation_level=None)
                    file.backup(self._connection)
            convert(self._connection)
            if is_read_only:
                self._connection.execute("BEGIN")
            self._existing = {name for (name,) in self._connection.execute("SELECT name FROM sqlite_master")}

    def load(self, table: str) -> Iterator[tuple[str, Any]]:
        """See :meth:`Store.load`."""
        if table not in self._existing:
            return
        row_type = _ROW_TYPES.get(table)
        columns = _columns(table)
        with self._errors():
            for key, first, *others in self._connection.execute(f"SELECT key, {columns} FROM {table}"):
                if row_type is Operation:
                    first = Action(first)
                elif row_type is not None:  # the three trees share their paths and digests, which saves memory
                    first = self._digests.setdefault(first, first)
                yield sys.intern(key), first if row_type is None else row_type(first, *others)
        if table == "remote":
            self._digests = {}

    def save(self, tables: Mapping[str, Table[Any]]) -> None:
        """See :meth:`Store.save`."""
        if self._is_read_only:
            return
        connection = self._connection
        with self._errors(), connection:
            connection.execute("BEGIN IMMEDIATE")
            for name, table in tables.items():
                columns = _columns(name)
                if name not in self._existing:
                    connection.execute(f"CREATE TABLE {name} (key TEXT PRIMARY KEY, {columns}) WITHOUT ROWID")
                keys = sorted(table.changed)
                connection.executemany(
                    f"DELETE FROM {name} WHERE key = ?", ((key,) for key in keys if key not in table)
                )
                connection.executemany(
                    f"REPLACE INTO {name} (key, {columns}) VALUES (?, ?{', ?' * columns.count(',')})",
                    (
                        (key, *table[key]) if name in _ROW_TYPES else (key, table[key])
                        for key in keys
                        if key in table
                    ),
                )
        self._existing.update(tables)

    def close(self) -> None:
        """Close the file."""
        self._connection.close()

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.OperationalError as error:
            raise OSError(f"{self._path}: {error}") from error
        except sqlite3.DatabaseError as error:
            raise halts.state_unreadable(self._path, f"is damaged ({error})") from error


def _columns(table: str) -> str:
    return ", ".join(f'"{name}"' for name in _ROW_TYPES[table]._fields) if table in _ROW_TYPES else "value"
