"""
Caches the reads and writes of a transaction, so that nothing is queried twice.

The commands of a batch often add entries to the same few directories. The resulting timestamps and generations of
those directories are kept here and written once, at the end.
"""

import sqlite3
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, groupby
from typing import Any

import msgspec

from callfs import paths
from callfs.metadata.feed import CHANGES, name_of
from callfs.metadata.records import prefix_range
from callfs.metadata.sql.rows import inode_from_row, placement_columns
from callfs.metadata.sql.statements import LAST_RECORDS
from callfs.metadata.sqlite.rows import pack_id
from callfs.metadata.sqlite.statements import (
    ADD_PLACE,
    BY_ID,
    DELETE_RECORD,
    ERASURE_PLACE,
    GET_FOREIGN_COUNT,
    PLACES,
    SET_FOREIGN_COUNT,
    SET_RECORD,
    batch_lookup,
)
from callfs.model import ROOT_INODE_ID, ErasurePlacement, Inode, Placement


class InodeCache:
    """A cache of inodes by path, as the transaction sees them, including paths known not to exist."""

    def __init__(self) -> None:
        self._by_path: dict[str, Inode | None] = {}
        self._paths: dict[str, str] = {}
        self._touched: dict[str, None] = {}

    def __len__(self) -> int:
        return len(self._by_path)

    def uncached(self, wanted: Iterable[str]) -> list[str]:
        """Return the paths that are not cached."""
        return [path for path in wanted if path not in self._by_path]

    def chain(self, wanted: Iterable[str]) -> list[Inode]:
        """
        Return the existing inodes along a path.

        :param wanted: the path's ancestors, root first, followed by the path itself.
        :raises KeyError: a required path is not cached.
        """
        chain: list[Inode] = []
        for path in wanted:
            inode = self._by_path[path]
            if inode is None:
                break
            chain.append(inode)
        return chain

    def at(self, path: str) -> Inode | None:
        """
        Return the inode at a path, or ``None`` if the path is known not to exist.

        :raises KeyError: the path is not cached.
        """
        return self._by_path[path]

    def by_id(self, inode_id: str) -> Inode | None:
        """Return the inode with this ID, or ``None`` if it is not cached."""
        path = self._paths.get(inode_id)
        return None if path is None else self._by_path[path]

    def mark_absent(self, paths: Iterable[str]) -> None:
        """Record that these paths do not exist."""
        self._by_path.update(dict.fromkeys(paths))

    def put(self, inode: Inode) -> None:
        """Cache an inode at its path and mark its previous path as absent. Cached descendants are not updated."""
        if inode.path.startswith(paths.ELLIPSIS):
            return  # truncated paths are not unique
        path = self._paths.get(inode.id)
        if path is not None and path != inode.path:
            self._by_path[path] = None
        self._by_path[inode.path] = inode
        self._paths[inode.id] = inode.path

    def remove(self, inode: Inode) -> None:
        """Record that the inode was removed."""
        self._by_path[inode.path] = None
        self._paths.pop(inode.id, None)
        self._touched.pop(inode.id, None)

    def touch(self, directory_id: str, at: int) -> bool:
        """
        Touch a directory and defer the write; see :class:`callfs.metadata.decisions.effects.TouchDirectory`.

        :return: whether the directory is cached. If it is not, nothing was done.
        """
        directory = self.by_id(directory_id)
        if directory is None:
            return False
        self._by_path[directory.path] = msgspec.structs.replace(
            directory, mtime=at, ctime=at, generation=directory.generation + 1
        )
        self._touched[directory_id] = None
        return True

    def take_touched(self) -> list[Inode]:
        """Return the directories whose timestamps and generations need writing, and mark them as clean."""
        touched, self._touched = self._touched, {}
        return [inode for inode in map(self.by_id, touched) if inode is not None]

    def clear(self) -> None:
        """Empty the cache. Touched directories must already have been written."""
        self._by_path.clear()
        self._paths.clear()


MAX_CACHED_PATHS = 20_000
"""The maximum number of cached paths. A transaction clears its cache beyond this, which bounds its memory."""

UPDATE_TOUCHED = "UPDATE inodes SET mtime = ?, ctime = ?, generation = ? WHERE id = ?"
NON_EMPTY_TABLES = "SELECT EXISTS (SELECT 1 FROM links), EXISTS (SELECT 1 FROM condemned)"

_NEWEST_CHANGE = (*prefix_range(CHANGES.prefix), 1)

_LOOKUP_BATCH_SIZES = (1, 2, 4, 8, 16, 32, 64, 128, 256)
"""The batch sizes for path lookups. There are few of them, so that all their statements stay prepared."""


_BY_NAMES = tuple(batch_lookup(count) for count in _LOOKUP_BATCH_SIZES)


class NonEmptyTables:
    """
    Flags for the auxiliary tables that may have rows. These tables are usually empty.

    :ivar links: whether there may be links.
    :ivar condemned: whether there may be condemned blobs.
    """

    def __init__(self, links: int, condemned: int) -> None:
        self.links = bool(links)
        self.condemned = bool(condemned)


Group = tuple[str, ...]
"""Statements that are deferred together; see :meth:`TransactionCache.defer_write`."""


class TransactionCache:
    """
    The inode cache and deferred writes of one transaction.

    Call :meth:`invalidate` before any change that bypasses :attr:`inodes`.

    :param connection: a connection with an open transaction, in which no other code changes inodes.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        self.inodes = InodeCache()
        self._connection = connection
        self._non_empty: NonEmptyTables | None = None
        self._group: Group = ()
        self._deferred: dict[str, list[tuple[Any, ...]]] = {}
        self._places: dict[tuple[str, str | None], int] | None = None
        self._numbers: dict[Placement, int] = {}
        self._foreign: dict[str, int] = {}
        self._changes: list[bytes] = []
        self._records: dict[str, bytes | None] = {}

    @property
    def connection(self) -> sqlite3.Connection:
        """
        The connection, after executing deferred statements. Directory touches and counts still need :meth:`flush`.
        """
        if self._deferred:
            self._write_deferred()
        if self._records:
            self._write_records()
        return self._connection

    def defer_write(self, group: Group, statement: str, values: tuple[Any, ...]) -> None:
        """
        Defer a statement so that it can be batched. It runs no later than the next access to :attr:`connection`.

        :param group: the group that contains ``statement``. A group's statements run in order, each for all
            commands at once, which must be equivalent to running the commands one by one. Switching to another
            group first writes the current one.
        """
        if group is not self._group:
            if self._deferred:
                self._write_deferred()
            self._group = group
        rows = self._deferred.get(statement)
        if rows is None:
            self._deferred[statement] = [values]
        else:
            rows.append(values)

    def _write_deferred(self) -> None:
        deferred, self._deferred = self._deferred, {}
        for statement in self._group:
            rows = deferred.get(statement)
            if rows is not None:
                self._connection.executemany(statement, rows)

    @property
    def non_empty(self) -> NonEmptyTables:
        """The flags for tables that may have rows. Code that inserts into one of these tables must set its flag."""
        if self._non_empty is None:
            self._non_empty = NonEmptyTables(*self._connection.execute(NON_EMPTY_TABLES).fetchall()[0])
        return self._non_empty

    def place_number(self, placement: Placement) -> int:
        """Return the number of a placement in the ``places`` table, assigning one on first use."""
        number = self._numbers.get(placement)
        if number is None:
            number = self._numbers[placement] = self._find_place(placement)
        return number

    def _find_place(self, placement: Placement) -> int:
        columns = placement_columns(placement)
        if self._places is None:
            self._places = {(row[0], row[1]): row[2] for row in self._connection.execute(PLACES).fetchall()}
        number = self._places.get(columns)
        if number is None:
            fixed = ERASURE_PLACE if isinstance(placement, ErasurePlacement) else None
            rows = self._connection.execute(ADD_PLACE, (fixed, *columns)).fetchall()
            number = self._places[columns] = rows[0][0]
        return number

    def foreign_entries(self, directory_id: str) -> int:
        """Return a directory's foreign entry count, which is 0 for a directory created in this transaction."""
        count = self._foreign.get(directory_id)
        if count is None:
            # Deferred statements cannot affect the result, because changed counts stay in memory until the flush.
            rows = self._connection.execute(GET_FOREIGN_COUNT, (pack_id(directory_id),)).fetchall()
            return rows[0][0] if rows else 0
        return count

    def set_foreign_count(self, directory_id: str, count: int) -> None:
        """Set a directory's foreign entry count."""
        self._foreign[directory_id] = count

    def set_record(self, key: str, value: bytes | None) -> None:
        """
        Write a record, or delete it if ``value`` is ``None``, no later than the next access to :attr:`connection`.

        No other statement depends on records, so this does not end the current group of deferred statements.
        """
        self._records[key] = value

    def _write_records(self) -> None:
        records, self._records = self._records.items(), {}
        self._connection.executemany(DELETE_RECORD, [(key,) for key, value in records if value is None])
        self._connection.executemany(SET_RECORD, [row for row in records if row[1] is not None])

    def append_change(self, value: bytes) -> None:
        """Append an entry to the change feed. The write is deferred until :meth:`flush`."""
        self._changes.append(value)

    def _write_changes(self) -> None:
        changes, self._changes = self._changes, []
        newest = self._connection.execute(LAST_RECORDS, _NEWEST_CHANGE).fetchall()
        first = int(newest[0][0].removeprefix(CHANGES.prefix)) + 1 if newest else 1
        rows = [(CHANGES.prefix + name_of(position), value) for position, value in enumerate(changes, first)]
        self._connection.executemany(SET_RECORD, rows)

    def look_up(self, wanted: Iterable[str]) -> None:
        """Load these paths and their ancestors into the cache."""
        # Never reload a cached path, because the database does not have the deferred changes yet.
        entries: dict[str, dict[str, str]] = {}
        for path in self.inodes.uncached(wanted):
            while path != paths.ROOT:
                directory = paths.parent(path)
                was_visited = directory in entries
                entries.setdefault(directory, {})[path] = paths.name(path)
                # The ancestors of a directory that was already visited were collected with it.
                if was_visited or not self.inodes.uncached((directory,)):
                    break
                path = directory
            else:
                self._look_up_root()
        for _, directories in groupby(sorted(entries, key=paths.depth), paths.depth):
            self._look_up_level({directory: entries[directory] for directory in directories})

    def _look_up_root(self) -> None:
        row = self.connection.execute(BY_ID, (pack_id(ROOT_INODE_ID),)).fetchall()[0]
        self.inodes.put(inode_from_row(row, paths.ROOT))

    def _look_up_level(self, level: Mapping[str, Mapping[str, str]]) -> None:
        """Load entries of cached directories. ``level`` maps each directory to its entries' paths and names."""
        lookups: list[tuple[bytes | str, str, str]] = []
        for parent_path, names in level.items():
            self.inodes.mark_absent(names)
            directory = self.inodes.at(parent_path)
            if directory is not None and directory.is_directory:
                directory_id = pack_id(directory.id)
                lookups += [(directory_id, name, path) for path, name in names.items()]
        for start in range(0, len(lookups), _LOOKUP_BATCH_SIZES[-1]):
            self._look_up_names(lookups[start : start + _LOOKUP_BATCH_SIZES[-1]])

    def _look_up_names(self, lookups: Sequence[tuple[bytes | str, str, str]]) -> None:
        size = bisect_left(_LOOKUP_BATCH_SIZES, len(lookups))
        values = [(number, directory_id, name) for number, (directory_id, name, _) in enumerate(lookups)]
        values += [values[-1]] * (_LOOKUP_BATCH_SIZES[size] - len(lookups))
        # Deferred statements may move inodes that are no longer cached, so they must run before this query.
        for row in self.connection.execute(_BY_NAMES[size], [*chain.from_iterable(values)]).fetchall():
            self.inodes.put(inode_from_row(row, lookups[row[-1]][2]))

    def flush(self) -> None:
        """Execute all deferred writes."""
        touched, connection = self.inodes.take_touched(), self.connection
        if touched:
            connection.executemany(
                UPDATE_TOUCHED,
                [(inode.mtime, inode.ctime, inode.generation, pack_id(inode.id)) for inode in touched],
            )
        if self._changes:
            self._write_changes()
        if self._foreign:
            counts, self._foreign = self._foreign, {}
            connection.executemany(SET_FOREIGN_COUNT, [(count, pack_id(id_)) for id_, count in counts.items()])

    def invalidate(self) -> None:
        """Flush and empty the cache, before a change that affects many inodes."""
        self.flush()
        self.inodes.clear()
