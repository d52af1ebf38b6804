"""
Writes a command's changes to directories that other commands may be changing concurrently.

The count of foreign entries in each directory shows whether a tree belongs to a single user (see
:mod:`callfs.metadata.decisions.tree.foreign_entries`), and no lock covers a whole tree. Every row that a command's
count
depends on is therefore written, or at least locked, under a guard: its parent, its owner and whether its count is 0
must match what the decision saw. Rows are processed in ID order to avoid deadlocks.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from callfs.metadata.decisions.effects import ChangeInode, DetachTree, Effect, SetForeignCount, TouchDirectory
from callfs.metadata.postgres.connection import adapt_sql
from callfs.metadata.postgres.lookup import IN_DIRECTORY
from callfs.metadata.postgres.statements import Statement
from callfs.metadata.sql import statements as sql
from callfs.metadata.sql.rows import inode_values
from callfs.model import REMOVED_INODE_ID, Inode

# ruff: noqa: S608 -- statements are built only from constants

CHANGE_INODE = adapt_sql(f"{sql.CHANGE_INODE} AND generation = ?")
_CHANGE_DIRECTORY = f"{CHANGE_INODE} AND (others > 0) = %s"
_DETACH = """UPDATE callfs_inodes SET parent_id = %s, name = %s, generation = generation + 1
    WHERE id = %s AND generation = %s AND (others > 0) = %s"""
_TOUCHED = "mtime = %s, ctime = %s, generation = generation + 1"
_COUNTED = "others = others + %s"
_OWNER_GUARD = "id = %s AND owner = %s"
_COUNT_GUARD = f"{_OWNER_GUARD} AND {IN_DIRECTORY} AND (others > 0) = %s AND (others + %s > 0) = %s"
_TOUCH = f"UPDATE callfs_inodes SET {_TOUCHED} WHERE {_OWNER_GUARD}"
COUNT = f"UPDATE callfs_inodes SET {_COUNTED} WHERE {_COUNT_GUARD}"
TOUCH_AND_COUNT = f"UPDATE callfs_inodes SET {_TOUCHED}, {_COUNTED} WHERE {_COUNT_GUARD}"
_LOCK_OWNER = f"SELECT 1 FROM callfs_inodes WHERE {_OWNER_GUARD} FOR SHARE"
_SET_COUNT = "UPDATE callfs_inodes SET others = %s WHERE id = %s AND others = %s"


class ObservedInode(NamedTuple):
    """The state of an inode that a decision observed, which guards the decision's writes."""

    parent_id: str
    owner: str
    others: int


class DirectoryChanges:
    """
    The directory changes of one command.

    :param seen: all inodes that the decision looked up by path, keyed by ID.
    """

    def __init__(self, seen: Mapping[str, ObservedInode], effects: Iterable[Effect]) -> None:
        self._seen = seen
        self._touched: dict[str, int] = {}
        self._counts: dict[str, int] = {}
        self._changed: dict[str, Inode] = {}
        self._detached: dict[str, Inode] = {}
        self._guarded: set[str] = set()
        for effect in effects:
            self._add(effect)

    def _add(self, effect: Effect) -> None:
        match effect:
            case TouchDirectory():
                self._touched[effect.directory_id] = effect.at
            case DetachTree():
                self._detached[effect.inode.id] = effect.inode
            case SetForeignCount():
                self._counts[effect.directory_id] = effect.count
                self._guard_parent(effect)
            case ChangeInode():
                inode = effect.inode
                if inode.is_directory:
                    self._changed[inode.id] = inode
                if inode.id in self._seen and self._seen[inode.id].owner != inode.owner:
                    self._guarded.add(self._seen[inode.id].parent_id)

    def _guard_parent(self, effect: SetForeignCount) -> None:
        """Guard the parent if the count changes to or from 0, since its owner decides whether that propagates."""
        seen = self._seen.get(effect.directory_id)
        if seen is not None and (seen.others > 0) != (effect.count > 0):
            self._guarded.add(seen.parent_id)

    def statements(self) -> Iterator[Statement]:
        """Yield the statements for all changes, in directory ID order."""
        written = {*self._touched, *self._counts, *self._changed, *self._detached}
        for directory_id in sorted(written | self._guarded):
            if directory_id in self._detached:
                yield self._detach(self._detached[directory_id])
            elif directory_id in self._changed:
                yield from self._change(self._changed[directory_id])
            elif directory_id not in self._seen:
                # This command created the directory.
                yield Statement(_SET_COUNT, (self._counts[directory_id], directory_id, 0), rows=1)
            else:
                yield self._touch_or_count(directory_id)

    def _detach(self, inode: Inode) -> Statement:
        """Move the tree into the directory of removed trees, with its ID as its name."""
        values = (REMOVED_INODE_ID, inode.id, inode.id, inode.generation, self._seen[inode.id].others > 0)
        return Statement(_DETACH, values, rows=1)

    def _change(self, inode: Inode) -> Iterator[Statement]:
        others = self._seen[inode.id].others
        values = (*inode_values(inode), inode.generation - 1, others > 0)
        yield Statement(_CHANGE_DIRECTORY, values, rows=1)
        if inode.id in self._counts:
            yield Statement(_SET_COUNT, (self._counts[inode.id], inode.id, others), rows=1)

    def _touch_or_count(self, directory_id: str) -> Statement:
        seen = self._seen[directory_id]
        owner_guard = (directory_id, seen.owner)
        change = self._counts.get(directory_id, seen.others) - seen.others
        at = self._touched.get(directory_id)
        if not change:
            if at is None:
                return Statement(_LOCK_OWNER, owner_guard, rows=1)
            return Statement(_TOUCH, (at, at, *owner_guard), rows=1, independent=True)
        # Other commands may change the count concurrently, as long as that does not affect the ancestors.
        has_others, will_have = seen.others > 0, seen.others + change > 0
        condition = (*owner_guard, seen.parent_id, has_others, change, will_have)
        if at is None:
            return Statement(COUNT, (change, *condition), rows=1, independent=True)
        return Statement(TOUCH_AND_COUNT, (at, at, change, *condition), rows=1, independent=True)
