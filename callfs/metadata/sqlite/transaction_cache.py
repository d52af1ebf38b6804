"""
Caches what a transaction has read and changed, so that it asks for nothing twice.

Many commands of one transaction put something into the same few directories. The times and the generation that a
directory gets by that are kept here and written once, at the end.
"""

from __future__ import annotations

import sqlite3
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain, groupby
from typing import Any

import msgspec

from callfs import paths
from callfs.metadata.sql.rows import inode_from_row, placement_columns
from callfs.metadata.sqlite.rows import packed
from callfs.metadata.sqlite.statements import (
    ADD_PLACE,
    BY_ID,
    COUNT_FOREIGN,
    ERASURE_PLACE,
    OTHERS,
    PLACES,
    some_names,
)
from callfs.model import ROOT_INODE_ID, ErasurePlacement, Inode, Placement


class InodeCache:
    """Caches the inodes of some paths as the transaction sees them, and which paths are free."""

    def __init__(self) -> None:
        self._at: dict[str, Inode | None] = {}
        self._paths: dict[str, str] = {}
        self._touched: dict[str, None] = {}

    def __len__(self) -> int:
        return len(self._at)

    def unknown(self, wanted: Iterable[str]) -> list[str]:
        """Those of some paths of which nothing is known."""
        return [path for path in wanted if path not in self._at]

    def chain(self, wanted: Iterable[str]) -> list[Inode]:
        """
        What exists of a path and its ancestors.

        :param wanted: all of them, the root first.
        :raises KeyError: nothing is known of one that matters.
        """
        chain: list[Inode] = []
        for path in wanted:
            inode = self._at[path]
            if inode is None:
                break
            chain.append(inode)
        return chain

    def at(self, path: str) -> Inode | None:
        """
        What is at a path; ``None`` where nothing is.

        :raises KeyError: nothing is known of it.
        """
        return self._at[path]

    def by_id(self, inode_id: str) -> Inode | None:
        """The inode with this id; ``None`` when nothing is known of it."""
        path = self._paths.get(inode_id)
        return None if path is None else self._at[path]

    def learn_nothing(self, paths: Iterable[str]) -> None:
        """Nothing is at these paths."""
        self._at.update(dict.fromkeys(paths))

    def learn(self, inode: Inode) -> None:
        """The inode is this from now on, at its path and nowhere else; what is below it isn't spoken of."""
        if inode.path.startswith(paths.CUT):
            return  # others may have the same end of a path
        path = self._paths.get(inode.id)
        if path is not None and path != inode.path:
            self._at[path] = None
        self._at[inode.path] = inode
        self._paths[inode.id] = inode.path

    def remove(self, inode: Inode) -> None:
        """The inode is gone."""
        self._at[inode.path] = None
        self._paths.pop(inode.id, None)
        self._touched.pop(inode.id, None)

    def touch(self, directory_id: str, at: int) -> bool:
        """
        Touch a directory, to be written later; see :class:`callfs.metadata.decisions.effects.TouchDirectory`.

        :return: whether the directory is known; if not, nothing was done.
        """
        directory = self.by_id(directory_id)
        if directory is None:
            return False
        self._at[directory.path] = msgspec.structs.replace(
            directory, mtime=at, ctime=at, generation=directory.generation + 1
        )
        self._touched[directory_id] = None
        return True

    def take_touched(self) -> list[Inode]:
        """The directories whose new times and generation are to be written now."""
        touched, self._touched = self._touched, {}
        return [inode for inode in map(self.by_id, touched) if inode is not None]

    def forget(self) -> None:
        """Know nothing any more; what was touched has been written."""
        self._at.clear()
        self._paths.clear()


MOST_KNOWN = 20_000
"""Of paths; beyond it a transaction begins to learn anew, so that its memory has a bound."""

TOUCHED = "UPDATE inodes SET mtime = ?, ctime = ?, generation = ? WHERE id = ?"
FILLED = """SELECT EXISTS (SELECT 1 FROM links), EXISTS (SELECT 1 FROM replications),
    EXISTS (SELECT 1 FROM condemned)"""

_TOGETHER = (1, 2, 4, 8, 16, 32, 64, 128, 256)
"""So many paths are looked up by one statement: few statements, so that all stay prepared."""


_BY_NAMES = tuple(some_names(count) for count in _TOGETHER)


class NonEmptyTables:
    """
    Remembers which of the tables beside the inodes may have rows; most often they have none.

    :ivar links: links.
    :ivar replications: the replication queue.
    :ivar condemned: condemned blobs.
    """

    def __init__(self, links: int, replications: int, condemned: int) -> None:
        self.links = bool(links)
        self.replications = bool(replications)
        self.condemned = bool(condemned)


Group = tuple[str, ...]
"""Statements that are kept back together; see :meth:`TransactionCache.defer_write`."""


class TransactionCache:
    """
    Caches inodes and defers writes within a transaction.

    A change that goes around :attr:`known` calls :meth:`invalidate` before.

    :param connection: with the transaction open, in which nothing else changes inodes.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        self.known = InodeCache()
        self._connection = connection
        self._filled: NonEmptyTables | None = None
        self._group: Group = ()
        self._later: dict[str, list[tuple[Any, ...]]] = {}
        self._places: dict[tuple[str, str | None], int] | None = None
        self._numbers: dict[Placement, int] = {}
        self._foreign: dict[str, int] = {}

    @property
    def connection(self) -> sqlite3.Connection:
        """To ask and to change; nothing is kept back any more, but for what :meth:`flush` writes."""
        if self._later:
            self._write_later()
        return self._connection

    def defer_write(self, group: Group, statement: str, values: tuple[Any, ...]) -> None:
        """
        Carry a statement out together with what follows, at the latest when the connection is asked for.

        :param group: it is one of them. They are carried out in this order, each for all commands, so it must not
            matter whether those come one after the other. Another group waits until this one has been written.
        """
        if group is not self._group:
            if self._later:
                self._write_later()
            self._group = group
        rows = self._later.get(statement)
        if rows is None:
            self._later[statement] = [values]
        else:
            rows.append(values)

    def _write_later(self) -> None:
        defer_write, self._later = self._later, {}
        for statement in self._group:
            rows = defer_write.get(statement)
            if rows is not None:
                self._connection.executemany(statement, rows)

    @property
    def filled(self) -> NonEmptyTables:
        """Code that adds to these tables sets their flag."""
        if self._filled is None:
            self._filled = NonEmptyTables(*self._connection.execute(FILLED).fetchall()[0])
        return self._filled

    def place(self, placement: Placement) -> int:
        """The number of a place, which gets one when a blob comes there first."""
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
        """How many entries of a directory are foreign to it; 0 for one that this transaction has made."""
        count = self._foreign.get(directory_id)
        if count is None:
            # What is kept back changes nothing of it: counts are kept here until the end.
            rows = self._connection.execute(OTHERS, (packed(directory_id),)).fetchall()
            return rows[0][0] if rows else 0
        return count

    def count_foreign(self, directory_id: str, count: int) -> None:
        """The directory has so many from now on."""
        self._foreign[directory_id] = count

    def look_up(self, wanted: Iterable[str]) -> None:
        """See to it that it is known what is at these paths, the folders above them included."""
        # What is known isn't asked for again: the database doesn't have yet what was put off.
        entries: dict[str, dict[str, str]] = {}
        for path in self.known.unknown(wanted):
            while path != paths.ROOT:
                folder = paths.parent(path)
                was_met = folder in entries
                entries.setdefault(folder, {})[path] = paths.name(path)
                # What is above a folder that was met before was met with it.
                if was_met or not self.known.unknown((folder,)):
                    break
                path = folder
            else:
                self._look_up_root()
        for _, folders in groupby(sorted(entries, key=paths.depth), paths.depth):
            self._look_up_level({folder: entries[folder] for folder in folders})

    def _look_up_root(self) -> None:
        row = self.connection.execute(BY_ID, (packed(ROOT_INODE_ID),)).fetchall()[0]
        self.known.learn(inode_from_row(row, paths.ROOT))

    def _look_up_level(self, level: Mapping[str, Mapping[str, str]]) -> None:
        """Look up entries of folders that are known: by folder, the name of each path."""
        inside: list[tuple[bytes | str, str, str]] = []
        for above, names in level.items():
            self.known.learn_nothing(names)
            folder = self.known.at(above)
            if folder is not None and folder.is_directory:
                folder_id = packed(folder.id)
                inside += [(folder_id, name, path) for path, name in names.items()]
        for start in range(0, len(inside), _TOGETHER[-1]):
            self._look_up_names(inside[start : start + _TOGETHER[-1]])

    def _look_up_names(self, some: Sequence[tuple[bytes | str, str, str]]) -> None:
        size = bisect_left(_TOGETHER, len(some))
        values = [(number, folder_id, name) for number, (folder_id, name, _) in enumerate(some)]
        values += [values[-1]] * (_TOGETHER[size] - len(some))
        # What is kept back has moved inodes that nothing is known of any more: it has to be there first.
        for row in self.connection.execute(_BY_NAMES[size], [*chain.from_iterable(values)]).fetchall():
            self.known.learn(inode_from_row(row, some[row[-1]][2]))

    def flush(self) -> None:
        """Write what was put off."""
        touched, connection = self.known.take_touched(), self.connection
        if touched:
            connection.executemany(
                TOUCHED, [(inode.mtime, inode.ctime, inode.generation, packed(inode.id)) for inode in touched]
            )
        if self._foreign:
            counts, self._foreign = self._foreign, {}
            connection.executemany(COUNT_FOREIGN, [(count, packed(id_)) for id_, count in counts.items()])

    def invalidate(self) -> None:
        """Write what was put off, and know nothing any more: many inodes are about to change."""
        self.flush()
        self.known.forget()
