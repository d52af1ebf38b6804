"""
The parts that let the fsspec file system work on many entries at once.

fsspec's ``get``, ``put`` and ``copy`` decide where each entry goes, and then transfer one after another. The file
system keeps their rules by running them against a :class:`Planner`, and makes the transfers itself.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from fsspec import AbstractFileSystem

from callfs.client.client import Client
from callfs.client.errors import FileNotFound, NotADirectory
from callfs.client.parallel import run_all
from callfs.client.readers import directory_of
from callfs.client.values import Entry


class Planner(AbstractFileSystem):  # type: ignore[misc]
    """
    A stand-in for the file system, which records transfers instead of making them.

    :param expand: returns the paths that names and patterns stand for, each with its description if it was listed.
    :ivar pairs: the source and the target of each transfer, in order.
    """

    cachable = False

    def __init__(self, fs: AbstractFileSystem, expand: Callable[..., Mapping[str, Mapping[str, Any]]]) -> None:
        super().__init__()
        self._strip_protocol = fs._strip_protocol
        self._fs = fs
        self._expand = expand
        self._found: Mapping[str, Mapping[str, Any]] = {}
        self.pairs: list[tuple[str, str]] = []

    def expand_path(self, path: Any, recursive: bool = False, maxdepth: int | None = None, **_: Any) -> list[str]:
        """Expand the source, and remember the types of its entries."""
        self._found = self._expand(path, recursive, maxdepth)
        return sorted(self._found)

    def isdir(self, path: str) -> bool:
        """Return whether a path is a directory. An entry of the source needs no request."""
        if info := self._found.get(path):
            return bool(info["type"] == "directory")
        return bool(self._fs.isdir(path))

    def cp_file(self, source: str, target: str, **_: Any) -> None:
        """Record a transfer."""
        self.pairs.append((source, target))

    get_file = put_file = cp_file


def descendants(client: Client, directory: str, levels: int | None) -> Iterator[Entry]:
    """
    Yield the entries below a directory. Unlike a recursive listing, fail at a directory that cannot be read.

    :param levels: the number of levels to include, or ``None`` for all.
    """

    def listing(top: tuple[str, int | None]) -> tuple[list[Entry], list[tuple[str, int | None]]]:
        """Return a tree's entries, and the directories that appear empty with their remaining levels."""
        path, limit = top
        try:
            entries = list(client.list(path, recursive=True, max_depth=None if limit is None else limit - 1))
        except FileNotFound, NotADirectory:
            return [], []
        filled = {directory_of(entry.path) for entry in entries}
        empty = [entry.path for entry in entries if entry.is_directory and entry.path not in filled]
        if limit is None or not entries:
            return entries, [(each, None) for each in empty]
        end = entries[0].path.count("/") - 1 + limit
        return entries, [(each, end - each.count("/")) for each in empty if each.count("/") < end]

    # An unreadable directory appears empty, and only its own listing reveals the difference.
    pending = [(directory, levels)]
    while pending:
        listings, pending = run_all(listing, pending), []
        for entries, empty in listings:
            yield from entries
            pending += empty
