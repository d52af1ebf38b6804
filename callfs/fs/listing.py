"""Directory listings: one page as a principal sees it, and iteration over any length in constant memory."""

from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred

from callfs import paths
from callfs.errors import NotADirectory
from callfs.fs.access import Waypoints, access_to, readable_or_waypoint
from callfs.fs.context import FileContext
from callfs.fs.types import Page
from callfs.metadata.history.series import membership_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Inode, Principal
from callfs.permissions import Access

PAGE_ENTRIES = 500

_PAGE_SIZE_AFTER_SKIP = 8
"""
Page size after skipping an unreadable directory.

Unreadable directories, such as home directories, are often adjacent, and entries read from them are wasted.
"""


@dataclass(frozen=True)
class Listing:
    """
    A listing whose first page has been read, so that most errors are raised before a response begins.

    :param read: returns the page after a cursor, given the number of entries read so far.
    :param limit: the maximum total number of entries.
    """

    first: Page
    read: Callable[[str, int], Coroutine[Any, Any, Page]]
    limit: int | None

    async def pages(self, read_ahead: bool = False) -> AsyncGenerator[Page]:
        """
        Yield all pages. The last one has a cursor only if the limit ended the listing.

        :param read_ahead: read each page while the caller processes the previous one.
        """
        page, count = self.first, len(self.first.entries)
        while page.after is not None and count != self.limit:
            reading = Deferred.fromCoroutine(self.read(page.after, count)) if read_ahead else None
            try:
                yield page
            except GeneratorExit:
                if reading is not None:
                    reading.addErrback(lambda _: None).cancel()
                raise
            page = await (self.read(page.after, count) if reading is None else reading)
            count += len(page.entries)
        yield page


async def open_listing(
    context: FileContext,
    principal: Principal,
    path: str,
    recursive: bool,
    max_depth: int | None = None,
    after: str = "",
    limit: int | None = None,
) -> Listing:
    """
    Begin a listing that is read page by page. Raises the errors of :func:`list_page`.

    :param limit: the maximum total number of entries.
    """

    async def read(after: str, count: int) -> Page:
        size = PAGE_ENTRIES if limit is None else min(PAGE_ENTRIES, limit - count)
        return await list_page(context, principal, path, recursive, max_depth, after, size)

    return Listing(await read(after, 0), read, limit)


async def list_page(
    context: FileContext,
    principal: Principal,
    path: str,
    recursive: bool,
    max_depth: int | None,
    after: str,
    limit: int,
) -> Page:
    """
    Return one page of a directory listing.

    One extra entry is read so that a full last page does not announce another page. The directory is looked up
    again afterwards, because the page is invalid if the directory was moved or removed between the two reads.

    :param after: ``Page.after`` of the previous page, or empty for the first page.
    :raises callfs.errors.FileNotFound: the path does not exist.
    :raises callfs.errors.NotADirectory: the path is a file.
    """
    metadata = context.metadata
    directory, access = await open_directory(metadata, principal, path)
    while True:
        visibility = Visibility(metadata, access)
        if recursive:
            entries = await _walk(metadata, path, visibility, after, max_depth, limit + 1)
        elif access.level_at(path):
            entries = await metadata.list_children(directory.id, paths.name(after), limit + 1)
        else:
            points = await Waypoints.of(metadata, principal)
            entries = await points.children(path, paths.subtree_start(path) + paths.name(after), limit + 1)
        before = directory
        directory, access = await open_directory(metadata, principal, path)
        if before.id == directory.id:
            break
    directories = visibility.readable | {path: access}
    if len(entries) <= limit:
        return Page(directory, entries, None, directories)
    return Page(directory, entries[:limit], entries[limit - 1].path, directories)


async def open_directory(metadata: IMetadataStore, principal: Principal, path: str) -> tuple[Inode, Access]:
    """Return a directory that the principal can list, and their access. Raises the errors of :func:`list_page`."""
    access = await access_to(metadata, principal, path)
    directory = await readable_or_waypoint(metadata, access, path)
    if not directory.is_directory:
        raise NotADirectory(f"{path} is a file")
    return directory, access


async def _walk(
    metadata: IMetadataStore, directory: str, visibility: Visibility, after: str, max_depth: int | None, limit: int
) -> Sequence[Inode]:
    """Return one page of a recursive listing."""
    found: list[Inode] = []
    page_size = limit
    while len(found) < limit:
        requested = min(page_size, limit - len(found))
        page = await metadata.walk(directory, after, max_depth, requested)
        visible, skip_to = await visibility.select(page, after)
        found += visible
        if skip_to is not None:
            after, page_size = skip_to, _PAGE_SIZE_AFTER_SKIP
        elif len(page) < requested:
            break
        else:
            after, page_size = page[-1].path, 2 * page_size
    return found


class Visibility:
    """
    The permission check of a walk. Of an unreadable directory's entries, a principal sees only the waypoints.

    :param top: the access to the directory that is walked.
    :ivar readable: the access to the directories that have been found readable, by path.
    """

    def __init__(self, metadata: IMetadataStore, top: Access) -> None:
        self._metadata = metadata
        self._principal = top.principal
        self._points: Waypoints | None = None
        self._chain: Sequence[Inode] = ()
        self._unreadable: set[str] = set()
        self.readable: dict[str, Access] = {}
        self.sees_everything = top.principal.is_admin
        self._note(top.whole_chain[-1].path, top)

    def _note(self, directory: str, access: Access | None) -> None:
        if access is not None and access.level_at(directory):
            self.readable[directory] = access
        else:
            self.readable.pop(directory, None)
            self._unreadable.add(directory)

    def _forget(self, directory: str) -> None:
        """Drop all knowledge of a path and its descendants, after another directory has taken its place."""
        self._chain = ()
        self.readable = {path: each for path, each in self.readable.items() if not paths.is_within(path, directory)}
        self._unreadable = {path for path in self._unreadable if not paths.is_within(path, directory)}

    async def _access_to(self, directory: str) -> Access:
        """Look up a directory. A walk that resumes deep in a tree then needs its ancestors, so keep the chain."""
        depth = paths.depth(directory)
        if depth >= len(self._chain) or self._chain[depth].path != directory:
            self._chain = await self._metadata.get_chain(directory)
        return Access.along(self._principal, self._chain[: depth + 1])

    def is_readable(self, directory: str, inode_id: str) -> bool:
        """Return whether the directory with this path and ID is known to be readable."""
        access = self.readable.get(directory)
        return access is not None and access.whole_chain[-1].id == inode_id

    def may_have_grants(self, directory: str) -> bool:
        """Return false if it is known that no entry point is at or below a directory."""
        return self._points is None or self._points.may_exist(directory)

    async def select(self, page: Sequence[Inode], start: str) -> tuple[Sequence[Inode], str | None]:
        """
        Return the visible entries of a page, up to the first unreadable directory.

        :param start: the path after which the page was read.
        :return: also the path after which the walk must continue, if it has reached such a directory.
        """
        if self.sees_everything:
            return page, None
        found: list[Inode] = []
        for inode in page:
            parent = paths.parent(inode.path)
            if (known := self.readable.get(parent)) is not None and known.whole_chain[-1].id != inode.parent_id:
                self._forget(parent)
            if parent not in self.readable and parent not in self._unreadable:
                # The parent precedes the cursor, but need not be its ancestor: /a sorts before /a.txt and /a/b.
                access = await self._access_to(parent)
                has_moved = access.whole_chain[-1].id != inode.parent_id
                if has_moved and any(map(membership_of, access.whole_chain)):
                    # A directory may have been replaced just now. Skipping it would show neither tree.
                    self._chain = ()
                    return found, found[-1].path if found else start
                # If the parent was moved just now, its permissions are unknown.
                self._note(parent, None if has_moved else access)
            if (of_parent := self.readable.get(parent)) is None:
                self._points = self._points or await Waypoints.of(self._metadata, self._principal)
                after, point = await self._points.next_stop(parent, inode.path)
                return found if point is None else [*found, point], after
            found.append(inode)
            if inode.is_directory:
                self._note(inode.path, of_parent.child(inode))
        return found, None
