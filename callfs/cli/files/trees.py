"""The interface of local and remote directory trees, and the walk that every recursive command uses."""

import heapq
import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any, Protocol

from callfs.cli.files.failures import EXPECTED_ERRORS, is_fatal
from callfs.client import Entry
from callfs.client.parallel import ReadAhead


class Kind(Enum):
    """The type of an entry. The value describes it in messages."""

    FILE = "a file"
    DIRECTORY = "a directory"
    FILE_SYMLINK = "a symlink to a file"
    DIRECTORY_SYMLINK = "a symlink to a directory"
    BROKEN_SYMLINK = "a symlink that cannot be resolved"
    SPECIAL = "a pipe, socket or device"
    UNKNOWN = "an entry that cannot be examined"


@dataclass(frozen=True, slots=True)
class Item:
    """
    An entry of a tree, as it was when its directory was listed.

    :param path: the path relative to the tree's root, without a leading slash. It is empty for the root.
    :param mtime: the modification time in microseconds since the Unix epoch.
    :param private: whether the entry's own mode keeps other users from reading it.
    :param restrictable: whether :meth:`Tree.restrict` would change the entry's mode.
    :param inode: the inode number of a local entry.
    :param entry: the full metadata of a remote entry.
    """

    path: str
    kind: Kind
    size: int = 0
    mtime: int = 0
    private: bool = False
    restrictable: bool = False
    inode: int = 0
    entry: Entry | None = None

    @property
    def name(self) -> str:
        """The last segment of the path."""
        return self.path.rpartition("/")[2]

    @property
    def is_directory(self) -> bool:
        """Whether the entry is a directory, and not a symlink to one."""
        return self.kind is Kind.DIRECTORY

    @property
    def is_lost(self) -> bool:
        """Whether the entry is a file whose server knows that it has no intact content."""
        return self.entry is not None and self.entry.is_lost

    @property
    def is_copyable(self) -> bool:
        """Whether the entry is a file or a directory, the only types that a server stores."""
        return self.kind in (Kind.FILE, Kind.DIRECTORY)


def join(directory: str, name: str) -> str:
    """Return the relative path of an entry of a directory."""
    return f"{directory}/{name}" if directory else name


def parent(path: str) -> str:
    """Return the relative path of an entry's directory."""
    return path.rpartition("/")[0]


def is_relative(path: str) -> bool:
    """Return whether a path from elsewhere is a relative path that stays inside its tree."""
    return not path or not {"", ".", ".."} & set(path.split("/"))


def lineage(path: str) -> Iterator[str]:
    """Yield a relative path and its ancestors, the root last."""
    yield path
    while path:
        yield (path := parent(path))


class Node(Protocol):
    """A value that a walk visits."""

    @property
    def path(self) -> str:
        """The path relative to the tree's root."""


def path_bytes(node: Node) -> bytes:
    """Return a node's position in bytewise path order."""
    return node.path.encode("utf-8", "surrogateescape")


def walk[N: Node](
    top: N,
    children: Callable[[N], Iterable[N]],
    on_error: Callable[[Exception, N], object],
    key: Callable[[N], Any] = path_bytes,
) -> Iterator[N]:
    """
    Yield a node and all its descendants, by default in bytewise path order.

    The walk is not recursive, so the depth is unlimited. It holds the unvisited entries of the current directories.

    :param children: returns a node's children. It is called after the node was yielded.
    :param on_error: called if ``children`` fails. The walk then skips that subtree and continues, unless the error
        would affect every other node too.
    :param key: the sort key. A node must sort before its children.
    """
    numbers = itertools.count()
    pending = [(key(top), next(numbers), top)]
    while pending:
        node = heapq.heappop(pending)[2]
        yield node
        try:
            found = list(children(node))
        except EXPECTED_ERRORS as error:
            if is_fatal(error):
                raise
            on_error(error, node)
            continue
        for child in found:
            heapq.heappush(pending, (key(child), next(numbers), child))


class Tree(ABC):
    """A local or remote file or directory with its descendants. All paths are relative to its root."""

    server = ""
    """The name of a remote tree's server, unless it is the default one."""

    @abstractmethod
    def locate(self, path: str) -> str:
        """Return the full path of an entry."""

    @abstractmethod
    def stat(self, path: str) -> Item:
        """Return an entry."""

    @abstractmethod
    def children(self, directory: Item) -> Sequence[Item]:
        """Return all entries of a directory, or none for any other type of entry."""

    @abstractmethod
    def lookup(self, directory: str, names: Collection[str]) -> Sequence[Item]:
        """Return the part of a directory's listing that has these names, or names that may be aliases of them."""

    def aliases(self, directory: str, names: Iterable[str], children: Sequence[Item]) -> Mapping[str, Item | None]:
        """
        Find the names that are not in a directory's listing but resolve to one of its entries.

        :return: the entry for each such name, or ``None`` if it cannot be identified.
        """
        return {}

    def check_name(self, path: str) -> None:  # noqa: B027 - only a request shows what a server accepts
        """Raise :class:`OSError` if it is known that the tree cannot store an entry under its name."""

    def may_ignore_case(self, item: Item) -> bool:
        """Return whether an entry may also be reachable under its name in another case."""
        return False

    def is_in_private(self, path: str) -> bool:
        """Return whether an entry is in a directory that was private already, so that its downloads are private."""
        return False

    def admitted_readers(self, path: str, with_owner: bool) -> Sequence[str]:
        """Return the other users and groups who can read an existing directory even if it is private."""
        return ()

    def has_own_readers(self, item: Item) -> bool:
        """Return whether others can read a file even if it, or a directory above it, counts as private."""
        return False

    def can_move_between(self, old: str, new: str) -> bool:
        """Return whether an entry that is moved between two directories gets the protection of the new one."""
        return True

    def mkdir_from_closed(self, path: str) -> bool:
        """Create the copy of a local directory that is closed to others. Return whether it is new and private."""
        self.mkdir(path, private=True)
        return True

    def has_grants(self, path: str) -> bool:
        """Return whether an existing directory has grants of its own, as a share or a home does."""
        return False

    def excluded_readers(self, path: str) -> Sequence[str]:
        """Return the users and groups who could read a private entry if it were not private."""
        return ()

    def other_readers(self, path: str) -> Sequence[str]:
        """Like :meth:`excluded_readers`, but include those who need no grant."""
        return ()

    @abstractmethod
    def sha256(self, item: Item) -> bytes | None:
        """Return the digest of a file's content, if it is known."""

    @abstractmethod
    def mkdir(self, path: str, private: bool) -> None:
        """Create a directory. If it is ``private``, call :meth:`restrict` before you add entries."""

    @abstractmethod
    def restrict(self, item: Item) -> bool:
        """Make an entry private. Return false for a directory that exists to be shared by all users."""

    @abstractmethod
    def set_attributes(self, item: Item, source: Item) -> None:
        """Copy the attributes that both trees store to a file, unless it has changed since it was listed."""

    @abstractmethod
    def rename(self, item: Item, path: str) -> None:
        """Rename an entry within its directory, without replacing another entry."""

    @abstractmethod
    def move(self, item: Item, path: str, replaced: Item | None = None) -> None:
        """Move an entry into an existing directory. It replaces only the file ``replaced``."""

    @abstractmethod
    def remove(self, item: Item) -> None:
        """Remove an empty directory, or any other entry unless it has changed since it was listed."""

    def note_unchanged(self, path: str) -> None:  # noqa: B027 - a server's files are always durable
        """Make :meth:`flush` also cover a file that needed no copy."""

    @abstractmethod
    def flush(self) -> None:
        """Make the completed changes durable."""

    def walk(self, top: Item, on_error: Callable[[Exception, str], object], jobs: int = 1) -> Iterator[Item]:
        """
        Yield an entry and all its descendants.

        :param on_error: called with the error and the full path of each directory that cannot be listed.
        :param jobs: the number of directories to list concurrently.
        """
        with ReadAhead(self.children, _directories, path_bytes, jobs) as ahead:
            yield from walk(top, ahead.children, lambda error, item: on_error(error, self.locate(item.path)))


def _directories(items: Sequence[Item]) -> list[Item]:
    return [item for item in items if item.is_directory]
