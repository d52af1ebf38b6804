"""
Writes the timestamps and foreign entry counts of directories, which concurrent commands share.

A command holds only a shared lock on its ancestors. It therefore changes a count (see
:mod:`callfs.metadata.decisions.tree.foreign_entries`) by a difference, under a guard: the count must be 0, before
and after, exactly if the decision assumed so. Rows are processed in ID order to avoid deadlocks.
"""

from collections.abc import Iterator, Mapping, Sequence

from callfs.metadata.decisions.effects import Effect, SetForeignCount, TouchDirectory
from callfs.metadata.postgres.statements import Statement

# ruff: noqa: S608 -- statements are built only from constants

_TOUCHED = "mtime = %s, ctime = %s, generation = generation + 1"
_COUNTED = "others = others + %s WHERE id = %s AND (others > 0) = %s AND (others + %s > 0) = %s"
_TOUCH = f"UPDATE callfs_fs_tree SET {_TOUCHED} WHERE id = %s"
COUNT = f"UPDATE callfs_fs_tree SET {_COUNTED}"
TOUCH_AND_COUNT = f"UPDATE callfs_fs_tree SET {_TOUCHED}, {_COUNTED}"


def directory_statements(effects: Sequence[Effect], seen_counts: Mapping[str, int]) -> Iterator[Statement]:
    """
    Yield the statements for the effects :class:`TouchDirectory` and :class:`SetForeignCount`.

    :param seen_counts: the counts that the decision read, by directory ID. The command creates all other
        directories.
    """
    touched = {effect.directory_id: effect.at for effect in effects if isinstance(effect, TouchDirectory)}
    counts = {effect.directory_id: effect.count for effect in effects if isinstance(effect, SetForeignCount)}
    for directory_id in sorted(touched | counts):
        old, at = seen_counts.get(directory_id, 0), touched.get(directory_id)
        change = counts.get(directory_id, old) - old
        count = (change, directory_id, old > 0, change, old + change > 0)
        exists = directory_id in seen_counts
        if at is not None and change:
            yield Statement(TOUCH_AND_COUNT, (at, at, *count), rows=1, independent=exists)
        elif at is not None:
            yield Statement(_TOUCH, (at, at, directory_id), rows=1, independent=exists)
        elif change:
            yield Statement(COUNT, count, rows=1, independent=exists)
