"""
Walks local and remote directory trees in the same way: each entry once, in bytewise path order.

A local walk holds only the listings of the directories being visited in memory. A remote walk holds one page.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

from callfs.client import Client, Entry, FileNotFound, PermissionDenied
from callfs.client.local_files import PARTIAL_SUFFIX
from callfs.client.values import to_microseconds

Warn = Callable[[Exception], object]

_OTHERS_MAY_READ = 0o004


@dataclass(frozen=True, slots=True)
class Item:
    """
    A file or directory in a tree.

    :param path: the path relative to the tree's root, without a leading slash.
    :param mtime: the modification time in microseconds since the Unix epoch.
    :param etag: the entity tag of a remote file.
    :param skipped: whether the entry is of a kind that is not copied, such as a symlink to a directory.
    """

    path: str
    is_directory: bool
    size: int = 0
    mtime: int = 0
    etag: str | None = None
    skipped: bool = False

    @property
    def key(self) -> bytes:
        """The sort key."""
        return _bytes(self.path)


def local_items(root: str, warn: Warn) -> Iterator[Item]:
    """
    Walk a local directory.

    Symlinks to files are treated as files. Symlinks to directories, devices and other special files are marked as
    skipped.

    :param warn: called with the error for each directory or file that cannot be examined.
    :raises OSError: the root itself cannot be read.
    """
    stack: list[tuple[str, os.DirEntry[str] | None]] = _sorted(os.scandir(root), "")
    while stack:
        path, entry = stack.pop()
        try:
            if entry is None:
                stack += _sorted(os.scandir(os.path.join(root, path)), path)
                continue
            status = entry.stat()
        except OSError as error:
            # Ignore an entry that vanished or became a file after it was listed, but report a dangling symlink.
            is_gone = isinstance(error, FileNotFoundError | NotADirectoryError)
            if not is_gone or (entry is not None and entry.is_symlink()):
                warn(error)
            continue
        if stat.S_ISDIR(status.st_mode) and not entry.is_symlink():
            yield Item(path, True)
        elif stat.S_ISREG(status.st_mode) and not path.endswith(PARTIAL_SUFFIX):
            yield Item(path, False, status.st_size, status.st_mtime_ns // 1000)
        else:
            yield Item(path, False, skipped=True)


def _sorted(entries: Iterable[os.DirEntry[str]], directory: str) -> list[tuple[str, os.DirEntry[str] | None]]:
    """
    Return the entries to visit as a stack, in reverse order.

    A directory appears twice: as an entry, and as its name plus a slash, which is where its contents sort.
    """
    found: list[tuple[str, os.DirEntry[str] | None]] = []
    for entry in entries:
        path = f"{directory}{entry.name}"
        found.append((path, entry))
        if entry.is_dir(follow_symlinks=False):
            found.append((path + "/", None))
    return sorted(found, key=lambda each: _bytes(each[0]), reverse=True)


def _bytes(path: str) -> bytes:
    return path.encode("utf-8", "surrogateescape")


def server_items(client: Client, root: str, warn: Warn | None = None) -> Iterator[Item]:
    """
    Walk a directory on a server.

    :param root: the directory, without a trailing slash. It is empty for the root.
    :param warn: called with the error for each directory that the user cannot read. Such a directory appears empty.
    :raises callfs.client.CallFSError: the directory cannot be listed.
    """
    for entry in client.list(root, recursive=True):
        path = entry.path[len(root) + 1 :]
        if not entry.path.startswith(f"{root}/") or {"", ".", ".."} & set(path.split("/")):
            raise ValueError(f"the server listed {entry.path}, which is outside {root or '/'}")
        if warn is not None:
            warn_if_unreadable(client, entry, warn)
        yield Item(path, entry.is_directory, entry.size, to_microseconds(entry.mtime), entry.etag)


def warn_if_unreadable(client: Client, entry: Entry, warn: Warn) -> None:
    """Warn if a directory appears empty in a recursive listing only because the user cannot read it."""
    if entry.is_directory and not entry.mode & _OTHERS_MAY_READ:
        try:
            next(client.list(entry.path), None)
        except PermissionDenied as error:
            warn(error)


def empty_if_missing(items: Iterator[Item]) -> Iterator[Item]:
    """Yield the items, or nothing if the root does not exist."""
    try:
        yield from items
    except (FileNotFound, FileNotFoundError):
        return


def merge_trees(
    source: Iterator[Item], target: Iterator[Item]
) -> Iterator[tuple[Item, None] | tuple[None, Item] | tuple[Item, Item]]:
    """Merge two sorted trees, yielding a pair for each path with ``None`` on the side that lacks it."""
    source_item, target_item = next(source, None), next(target, None)
    while source_item is not None or target_item is not None:
        if target_item is None or (source_item is not None and source_item.key < target_item.key):
            assert source_item is not None
            yield source_item, None
            source_item = next(source, None)
        elif source_item is None or target_item.key < source_item.key:
            yield None, target_item
            target_item = next(target, None)
        else:
            yield source_item, target_item
            source_item, target_item = next(source, None), next(target, None)
