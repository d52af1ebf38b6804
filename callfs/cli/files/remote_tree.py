"""A directory tree on a server."""

__lazy_modules__ = ["callfs.client.values.retention", "hashlib"]

import hashlib
import posixpath
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from functools import cache
from itertools import islice
from typing import Any

from callfs.cli.files.failures import ChangedSinceListing, continuing, is_fatal
from callfs.cli.files.trees import Item, Kind, Tree, join, parent
from callfs.client import (
    ApiError,
    Client,
    Entry,
    FileNotFound,
    NotADirectory,
    PermissionDenied,
    PreconditionFailed,
)
from callfs.client.base import PAGE_ENTRIES
from callfs.client.files import MAX_DEPTH
from callfs.client.parallel import run_all
from callfs.client.readers import directory_of
from callfs.client.values import from_microseconds, to_microseconds
from callfs.client.values.retention import Retention

_ENTRIES_PER_LEVEL = 32


class RemoteTree(Tree):
    """
    A tree on a server.

    To save requests, a directory is listed with the start of a recursive listing, and the listings of the
    subdirectories that are complete in that part are cached until they are visited.

    :param root: the absolute path of the root. A trailing slash requires it to be a directory.
    :param details: whether listed files have their checksums, tags and other attributes.
    :param checksums: whether listings ask for checksums, which saves :meth:`sha256` a request for each file.
    :ivar retained: the deletions that can be undone.
    :ivar private_directories: the absolute paths of the directories that were found or made private.
    :ivar new_private_directories: those of them that this tree created.
    """

    def __init__(
        self, client: Client, root: str, server: str = "", *, details: bool = False, checksums: bool = False
    ) -> None:
        self.client = client
        self.server = server
        self.retained: list[Retention] = []
        self.private_directories: set[str] = set()
        self.new_private_directories: set[str] = set()
        self._made_private: set[str] = set()
        self._readers: dict[str, list[str]] = {}
        self._other_readers = cache(client._other_readers)
        self._root = root
        self._details = details
        self._lists_details = details or checksums
        self._looked_up: dict[str, Item | None] = {}
        normalized = posixpath.normpath(root.lstrip("/"))
        self._prefix = "/" if normalized == "." else f"/{normalized}/"
        self._cached: dict[str, list[Item]] = {}
        self._large: set[str] = set()
        """The directories whose subtrees are known not to fit in a page."""

    def locate(self, path: str) -> str:
        return self._prefix + path if path else self._root

    def private_above(self, path: str) -> str | None:
        """Return the nearest private ancestor. If it is moved, a write must not recreate it as a public one."""
        ancestor = parent(self._absolute(path))
        while ancestor and ancestor not in self.private_directories:
            ancestor = parent(ancestor)
        return ancestor or None

    def is_in_private(self, path: str) -> bool:
        ancestor = parent(self._absolute(path))
        while ancestor and (ancestor not in self.private_directories or ancestor in self._made_private):
            ancestor = parent(ancestor)
        return bool(ancestor)

    def admitted_readers(self, path: str, with_owner: bool) -> Sequence[str]:
        try:
            found = self.client.access(self.locate(path), links=False)
        except FileNotFound:
            return ()
        granted = {
            each.subject for each in found.grants if each.directory == found.path and each.covers_new_files
        } - {f"user:{found.user}"}
        return sorted(granted) or ([f"user:{found.owner}"] if with_owner and found.owner != found.user else [])

    def has_grants(self, path: str) -> bool:
        try:
            found = self.client.access(self.locate(path), links=False)
        except FileNotFound:
            return False
        return any(each.directory == found.path and each.covers_new_files for each in found.grants)

    def excluded_readers(self, path: str) -> Sequence[str]:
        directory = parent(self._absolute(path)) or "/"
        if directory not in self._readers:
            subjects: set[str] = set()
            with suppress(FileNotFound, PermissionDenied):  # a new directory, or a key for this entry alone
                found = self.client.access(directory, links=False)
                subjects = {each.subject for each in found.grants if each.covers_new_files and not each.blocked_by}
                subjects.discard(f"user:{found.user}")
            self._readers[directory] = sorted(subjects)  # only now, because other transfers read the cache
        return self._readers[directory]

    def other_readers(self, path: str) -> Sequence[str]:
        return self._other_readers(directory_of(self._absolute(path)))

    def _absolute(self, path: str) -> str:
        return (self._prefix + path).rstrip("/")

    def _item(self, path: str, entry: Entry) -> Item:
        if entry.is_directory and entry.is_private:
            self.private_directories.add(self._absolute(path))
        kind = Kind.DIRECTORY if entry.is_directory else Kind.FILE
        restrictable = not entry.is_private and posixpath.normpath(entry.path) != "/"
        return Item(
            path, kind, entry.size, to_microseconds(entry.mtime), entry.is_private, restrictable, entry=entry
        )

    def stat(self, path: str) -> Item:
        return self._item(path, self.client.stat(self.locate(path)))

    def root_from(self, entry: Entry) -> Item:
        """Return the root, given its entry."""
        return self._item("", entry)

    def list_ahead(self, directory: Item) -> None:
        """Make the first request of a coming call of :meth:`children`, which reports an error that is not fatal."""
        if directory.is_directory:
            with continuing(lambda _error, _label: None):
                self._prefetch(directory.path)

    def children(self, directory: Item) -> Sequence[Item]:
        if not directory.is_directory:
            return []
        path = directory.path
        if path not in self._cached and path not in self._large:
            self._prefetch(path)
        if path in self._cached:
            return self._cached.pop(path)
        return self._items(path, self.client.list(self.locate(path), details=self._lists_details))

    def lookup(self, directory: str, names: Collection[str]) -> Sequence[Item]:
        paths = [join(directory, name) for name in sorted(names)]
        found = (self._looked_up.pop(path) if path in self._looked_up else self._look_up(path) for path in paths)
        return [item for item in found if item is not None]

    def look_up_ahead(self, paths: Sequence[str], jobs: int) -> None:
        """Make the requests of the coming calls of :meth:`lookup` concurrently."""
        self._looked_up = dict(zip(paths, run_all(self._look_up, paths, jobs=jobs), strict=True))

    def _look_up(self, path: str) -> Item | None:
        try:
            return self.stat(path)
        except FileNotFound, NotADirectory:
            return None
        except ApiError as error:
            if is_fatal(error):
                raise
            return Item(path, Kind.UNKNOWN, private=isinstance(error, PermissionDenied))

    def _prefetch(self, path: str) -> None:
        entries = self.client.list(
            self.locate(path), recursive=True, max_depth=MAX_DEPTH, details=self._lists_details
        )
        items: list[Item] = []
        top_depth, depth, is_complete = join(path, "").count("/"), 0, False
        # Each incomplete directory costs a request. In a deep tree, further pages are cheaper.
        while not is_complete and len(items) <= depth * _ENTRIES_PER_LEVEL:
            page = self._items(path, islice(entries, PAGE_ENTRIES))
            items += page
            depth = max([depth, *(item.path.count("/") - top_depth for item in page)])
            is_complete = len(page) < PAGE_ENTRIES
        # A subdirectory that appears empty is not cached. It may be unreadable or too deep, and only its own
        # listing reveals that.
        listings: dict[str, list[Item]] = {path: []}
        for item in items:
            listings.setdefault(parent(item.path), []).append(item)
        incomplete = path if is_complete else items[-1].path
        while incomplete != path:
            incomplete = parent(incomplete)
            listings.pop(incomplete, None)
            self._large.add(incomplete)
        self._cached |= listings

    def _items(self, directory: str, entries: Iterable[Entry]) -> list[Item]:
        prefix = self._prefix + join(directory, "")
        items = []
        for entry in entries:
            if not entry.path.startswith(prefix) or {"", ".", ".."} & set(entry.path[len(prefix) :].split("/")):
                raise ValueError(f"the server listed {entry.path}, which is outside {prefix}")
            item = self._item(entry.path[len(self._prefix) :], entry)
            if self._details and not entry.is_directory and entry.sha256 is None:  # the listing has no access to it
                item = self._look_up(item.path) or item
            items.append(item)
        return items

    def sha256(self, item: Item) -> bytes | None:
        path = self.locate(item.path)
        entry = item.entry if item.entry and item.entry.sha256 else self.client.stat(path)
        if entry.sha256 is not None or entry.is_lost:
            return entry.sha256
        # The server has yet to compute it. A download costs less than a needless copy, which would add a version.
        with self.client.open(path) as file:
            return hashlib.file_digest(file, "sha256").digest()

    def mkdir(self, path: str, private: bool) -> None:
        is_created = self.client.mkdir(self.locate(path), private=private, if_private=self.private_above(path))
        if is_created and private:
            self.new_private_directories.add(self._absolute(path))
            self.private_directories.add(self._absolute(path))

    def mkdir_from_closed(self, path: str) -> bool:
        is_private = self.client._mkdir_from_closed(self.locate(path), self.private_above(path))
        if is_private:
            self.new_private_directories.add(self._absolute(path))
            self.private_directories.add(self._absolute(path))
        return is_private

    def restrict(self, item: Item) -> bool:
        if self._prefix + item.path == "/":
            return False
        # A new directory is usually private already, and an append key could not change it.
        if not item.private and (item.entry is not None or not self.client.stat(self.locate(item.path)).is_private):
            self.client.change(self.locate(item.path), mode=0o700 if item.is_directory else 0o600)
            self._made_private.add(self._absolute(item.path))
        if item.is_directory:
            self.private_directories.add(self._absolute(item.path))
        return True

    def set_attributes(self, item: Item, source: Item) -> None:
        changes: dict[str, Any] = {}
        if (old := item.entry) is not None and (new := source.entry) is not None:
            changes = {
                "content_type": new.content_type,
                "tags": dict.fromkeys(old.tags) | dict(new.tags),
                "metadata": dict.fromkeys(old.metadata) | dict(new.metadata),
                "headers": dict.fromkeys(old.headers, "") | dict(new.headers) or None,
            }
        mtime = from_microseconds(source.mtime)
        try:
            self.client.change(self.locate(item.path), mtime=mtime, if_match=_etag(item), **changes)
        except PreconditionFailed as error:
            raise ChangedSinceListing from error

    def rename(self, item: Item, path: str) -> None:
        self.move(item, path)

    def move(self, item: Item, path: str, replaced: Item | None = None) -> None:
        self.client.move(self.locate(item.path), self.locate(path), overwrite=replaced is not None)

    def flush(self) -> None:
        """Do nothing, because a server acknowledges only durable changes."""

    def remove(self, item: Item) -> None:
        try:
            # The trailing slash spares a file that has replaced the directory.
            path = self.locate(item.path) + ("/" if item.is_directory else "")
            retention = self.client.remove(path, if_match=_etag(item))
        except PreconditionFailed as error:
            raise ChangedSinceListing from error
        if retention is not None:
            self.retained.append(retention)


def _etag(item: Item) -> str | None:
    return item.entry.etag if item.entry else None
