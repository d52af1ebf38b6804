"""
Traverses a directory tree in bytewise path order, in constant memory.

Each directory is read in name order. A subdirectory's contents sort at ``name/``, which is after siblings such as
``name b`` and ``name.txt``, whose next character sorts before the slash. The subdirectory is *pending* until the
walk reaches that point. A position in the walk is therefore just a path, and a walk can resume from any path, even
one that no longer exists.

A walk does not descend into directories whose paths are too long. :func:`walk_all` starts a new walk at each of
them, so a tree of any depth needs little memory.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from callfs import paths
from callfs.model import ROOT_INODE_ID, Inode

_FIRST_ROWS = 64
_MOST_ROWS = 1024


class Entry(NamedTuple):
    """
    A directory entry.

    :ivar id: the inode ID in the store's representation.
    :ivar row: the rest of the store's data for the entry.
    """

    name: str
    id: Any
    is_directory: bool
    row: Any


Children = Callable[[Any, str, int], Sequence[Entry]]
"""A function that lists a directory in name order, given its ID, the name to start after, and a limit."""
Named = Callable[[Any, Sequence[str]], Sequence[Entry]]
"""A function that returns a directory's entries with the given names, in any order."""
Announce = Callable[[Iterator[Any]], None]
"""A callback that receives the IDs of the upcoming directories, nearest first, just before one is read."""


class _Folder:
    """A cursor over one directory, with the subdirectories whose contents are still pending."""

    def __init__(self, path: str, folder_id: Any, children: Children, after_name: str = "") -> None:
        self.path = path
        self.owed: list[Entry] = []
        self._id = folder_id
        self._children = children
        self._after_name = after_name
        self._rows: list[Entry] = []
        self._asked = _FIRST_ROWS
        self._complete = False

    def upcoming(self) -> Entry | None:
        """Return the next entry in name order without consuming it; see :meth:`advance`."""
        if not self._rows and not self._complete:
            rows = self._children(self._id, self._after_name, self._asked)
            self._complete = len(rows) < self._asked
            self._asked = min(2 * self._asked, _MOST_ROWS)
            self._rows = list(reversed(rows))
        return self._rows[-1] if self._rows else None

    def take(self) -> None:
        """Consume the next entry."""
        self._after_name = self._rows.pop().name

    def folders(self) -> Iterator[Entry]:
        """Yield the known subdirectories that have not been read yet."""
        yield from reversed(self.owed)
        yield from (entry for entry in reversed(self._rows) if entry.is_directory)


def walk(
    children: Children,
    named: Named,
    top: tuple[str, Any],
    after_path: str,
    deepest: int | None,
    announce: Announce | None = None,
) -> Iterator[tuple[str, Entry]]:
    """
    Yield the path and entry of each descendant of a directory, in path order.

    :param top: the directory's path and ID.
    :param after_path: the path to resume after. A path outside the directory, such as the empty string, starts from
        the beginning.
    :param max_depth: the maximum absolute depth of the yielded paths, or ``None`` for no limit.
    :param prefetch: lets a store read several upcoming directories with one query.
    """
    stack = _resumed(children, named, top, after_path, deepest)
    while stack:
        folder = stack[-1]
        entry = folder.upcoming()
        if folder.owed and (entry is None or entry.name > folder.owed[-1].name + "/"):
            if announce is not None:
                announce(_next_folders(stack, deepest))
            owed = folder.owed.pop()
            stack.append(_Folder(paths.join(folder.path, owed.name), owed.id, children))
        elif entry is None:
            stack.pop()
        else:
            folder.take()
            path = paths.join(folder.path, entry.name)
            is_entered = entry.is_directory and not paths.is_too_long(path)
            if is_entered and (deepest is None or paths.depth(path) < deepest):
                folder.owed.append(entry)
            yield path, entry


def _next_folders(stack: Sequence[_Folder], deepest: int | None) -> Iterator[Any]:
    """Yield the IDs of the known upcoming directories, approximately in order."""
    for folder in reversed(stack):
        if deepest is None or paths.depth(folder.path) + 1 < deepest:
            yield from (entry.id for entry in folder.folders())


def _resumed(
    children: Children, named: Named, top: tuple[str, Any], after_path: str, deepest: int | None
) -> list[_Folder]:
    """Rebuild the cursor stack as it was just after ``after_path`` was yielded."""
    path, folder_id = top
    start = paths.subtree_start(path)
    if not after_path.startswith(start) or after_path == start:
        return [_Folder(path, folder_id, children)]
    stack: list[_Folder] = []
    names = after_path[len(start) :].split("/")
    for position, name in enumerate(names):
        is_last = position == len(names) - 1
        # For an ancestor, the walk was already inside it, so the siblings between ``name`` and ``name/`` are done.
        folder = _Folder(path, folder_id, children, name if is_last else name + "/")
        stack.append(folder)
        if deepest is not None and paths.depth(path) + 1 >= deepest:
            break
        found = {entry.name: entry for entry in named(folder_id, [*owed_beside(name), name]) if entry.is_directory}
        inside = found.get(name) if is_last else found.pop(name, None)
        owed = [entry for entry in found.values() if not paths.is_too_long(paths.join(path, entry.name))]
        folder.owed = sorted(owed, key=lambda entry: entry.name)
        if is_last or inside is None:
            break
        path, folder_id = paths.join(path, name), inside.id
    return stack


def walk_all(inodes_below: Callable[[str, str], Iterator[Inode]]) -> Iterator[Inode]:
    """
    Yield all descendants of the root at any depth, each directory before its contents.

    :param inodes_below: walks one directory, given its path and ID.
    """
    waiting = [(paths.ROOT, ROOT_INODE_ID)]
    while waiting:
        for inode in inodes_below(*waiting.pop()):
            if inode.is_directory and paths.is_too_long(inode.path):
                waiting.append((paths.ELLIPSIS, inode.id))
            yield inode


def owed_beside(name: str) -> list[str]:
    """Return the possible sibling directories that sort before ``name`` but whose contents sort after it."""
    return [name[:end] for end in range(1, len(name)) if name[end] < "/"]
