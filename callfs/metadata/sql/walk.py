"""
Traverses a directory tree in bytewise path order, in constant memory.

Each directory is read in name order. A subdirectory's contents sort at ``name/``, which is after siblings such as
``name b`` and ``name.txt``, whose next character sorts before the slash. The subdirectory is *pending* until the
walk reaches that point. A position in the walk is therefore just a path, and a walk can resume from any path, even
one that no longer exists.

A walk does not descend into directories whose paths are too long. :func:`walk_all` starts a new walk at each of
them, so a tree of any depth needs little memory.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from callfs import paths
from callfs.model import ROOT_INODE_ID, Inode

_FIRST_ROWS = 64
_MAX_ROWS = 256  # more would read up to twice the rows that a page of 1,000 entries needs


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


ListChildren = Callable[[Any, str, int], Sequence[Entry]]
"""A function that lists a directory in name order, given its ID, the name to start after, and a limit."""
LookUpChildren = Callable[[Any, Sequence[str]], Sequence[Entry]]
"""A function that returns a directory's entries with the given names, in any order."""
Prefetch = Callable[[Iterator[Any]], None]
"""A callback that receives the IDs of the upcoming directories, nearest first, just before one is read."""


class _DirectoryCursor:
    """A cursor over one directory, with the subdirectories whose contents are still pending."""

    def __init__(self, path: str, directory_id: Any, children: ListChildren, after_name: str = "") -> None:
        self.path = path
        self.pending: list[Entry] = []
        self._id = directory_id
        self._children = children
        self._after_name = after_name
        self._rows: list[Entry] = []
        self._page_size = _FIRST_ROWS
        self._complete = False

    def peek(self) -> Entry | None:
        """Return the next entry in name order without consuming it; see :meth:`advance`."""
        if not self._rows and not self._complete:
            rows = self._children(self._id, self._after_name, self._page_size)
            self._complete = len(rows) < self._page_size
            self._page_size = min(2 * self._page_size, _MAX_ROWS)
            self._rows = list(reversed(rows))
        return self._rows[-1] if self._rows else None

    def advance(self) -> None:
        """Consume the next entry."""
        self._after_name = self._rows.pop().name

    def subdirectories(self) -> Iterator[Entry]:
        """Yield the known subdirectories that have not been read yet."""
        yield from reversed(self.pending)
        yield from (entry for entry in reversed(self._rows) if entry.is_directory)


def walk(
    children: ListChildren,
    look_up_children: LookUpChildren,
    top: tuple[str, Any],
    after_path: str,
    max_depth: int | None,
    prefetch: Prefetch | None = None,
) -> Iterator[tuple[str, Entry]]:
    """
    Yield the path and entry of each descendant of a directory, in path order.

    :param top: the directory's path and ID.
    :param after_path: the path to resume after. A path outside the directory, such as the empty string, starts from
        the beginning.
    :param max_depth: the maximum absolute depth of the yielded paths, or ``None`` for no limit.
    :param prefetch: lets a store read several upcoming directories with one query.
    """
    stack = _resume_stack(children, look_up_children, top, after_path, max_depth)
    while stack:
        directory = stack[-1]
        entry = directory.peek()
        if directory.pending and (entry is None or entry.name > directory.pending[-1].name + "/"):
            if prefetch is not None:
                prefetch(_upcoming_directories(stack, max_depth))
            subdirectory = directory.pending.pop()
            stack.append(_DirectoryCursor(paths.join(directory.path, subdirectory.name), subdirectory.id, children))
        elif entry is None:
            stack.pop()
        else:
            directory.advance()
            path = paths.join(directory.path, entry.name)
            descends = entry.is_directory and not paths.is_too_long(path)
            if descends and (max_depth is None or paths.depth(path) < max_depth):
                directory.pending.append(entry)
            yield path, entry


def _upcoming_directories(stack: Sequence[_DirectoryCursor], max_depth: int | None) -> Iterator[Any]:
    """Yield the IDs of the known upcoming directories, approximately in order."""
    for directory in reversed(stack):
        if max_depth is None or paths.depth(directory.path) + 1 < max_depth:
            yield from (entry.id for entry in directory.subdirectories())


def _resume_stack(
    children: ListChildren,
    look_up_children: LookUpChildren,
    top: tuple[str, Any],
    after_path: str,
    max_depth: int | None,
) -> list[_DirectoryCursor]:
    """Rebuild the cursor stack as it was just after ``after_path`` was yielded."""
    path, directory_id = top
    start = paths.subtree_start(path)
    if not after_path.startswith(start) or after_path == start:
        return [_DirectoryCursor(path, directory_id, children)]
    stack: list[_DirectoryCursor] = []
    names = after_path[len(start) :].split("/")
    for position, name in enumerate(names):
        is_last = position == len(names) - 1
        # For an ancestor, the walk was already inside it, so the siblings between ``name`` and ``name/`` are done.
        directory = _DirectoryCursor(path, directory_id, children, name if is_last else name + "/")
        stack.append(directory)
        if max_depth is not None and paths.depth(path) + 1 >= max_depth:
            break
        found = {
            entry.name: entry
            for entry in look_up_children(directory_id, [*pending_siblings(name), name])
            if entry.is_directory
        }
        inside = found.get(name) if is_last else found.pop(name, None)
        pending = [entry for entry in found.values() if not paths.is_too_long(paths.join(path, entry.name))]
        directory.pending = sorted(pending, key=lambda entry: entry.name)
        if is_last or inside is None:
            break
        path, directory_id = paths.join(path, name), inside.id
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


def pending_siblings(name: str) -> list[str]:
    """Return the possible sibling directories that sort before ``name`` but whose contents sort after it."""
    return [name[:end] for end in range(1, len(name)) if name[end] < "/"]
