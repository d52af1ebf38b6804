"""Reading of a whole tree that other clients may be changing, without omitting anything silently."""

from array import array
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable
from contextlib import aclosing, closing

from callfs.backends.interfaces import ContentReader, prepare_read
from callfs.errors import Conflict, FileNotFound, InvalidPath, NotADirectory, NotAFile, PermissionDenied
from callfs.fs.context import FileContext
from callfs.fs.listing import open_listing
from callfs.fs.read import open_file
from callfs.fs.types import OpenFile, Page
from callfs.model import Inode, Principal
from callfs.paths import is_hidden, is_too_long, parent
from callfs.permissions import may_read_entry
from callfs.runtime.in_flight import in_order
from callfs.storage.context import microseconds

Filter = Callable[[Inode], Awaitable[bool]]
Entry = Inode | OpenFile | None
"""A directory, an open file, or nothing for an entry that is left out."""

READ_AHEAD_BYTES = 4 << 20
"""The content that one reader of a tree holds in memory. A larger file is opened only when its turn has come."""

_MAX_CLOCK_SKEW = microseconds(300)
"""How far the clock of a node that moves an entry may be behind this node's."""


class TreeReader:
    """
    An iterator over a directory and its descendants, in path order. It yields directories and open files.

    Entries that are created or deleted in the meantime may or may not be included. Paths are not a stable cursor,
    so the iteration fails with :class:`callfs.errors.Conflict` if a move may have hidden an entry from it. It fails
    with :class:`callfs.errors.InvalidPath` if entries are too deep to address. The caller closes the readers
    and the iterator, which reads ahead.

    :param includes: a condition that each descendant must meet too. The others count as unreadable.
    :param opens_files: false to get only inodes, including those that cannot be read or are too deep.
    :ivar unreadable: the number of files and directories whose content the principal may not read.
    """

    def __init__(
        self,
        context: FileContext,
        principal: Principal,
        path: str,
        includes: Filter | None = None,
        opens_files: bool = True,
        read_ahead_bytes: int = READ_AHEAD_BYTES,
    ) -> None:
        self._read_ahead_bytes = read_ahead_bytes
        self._context = context
        self._includes = includes
        self._opens_files = opens_files
        self._principal = principal
        self._path = path
        self._visited = array("q")
        self.unreadable = 0

    async def __aiter__(self) -> AsyncGenerator[Inode | OpenFile]:
        started_at = self._context.now()
        pages = await self._pages()
        first = await anext(pages)
        yield await self._directory(first.directory)
        inodes = self._inodes(first, pages)
        entries = (
            read_ahead(inodes, self._visit, self._read_ahead_bytes)
            if self._opens_files
            else (await self._visit(each) async for each in inodes)
        )
        async with aclosing(entries):
            async for entry in entries:
                if entry is not None:
                    yield entry
        await self._check_nothing_missed(first.directory, started_at)

    async def _inodes(self, page: Page | None, following: AsyncIterator[Page]) -> AsyncIterator[Inode]:
        while page is not None:
            for inode in page.entries:
                yield inode
            if page.after is not None:
                await self._check_in_place(page.entries[-1].parent_id, parent(page.after))
            page = await anext(following, None)

    async def _visit(self, inode: Inode) -> Inode | OpenFile | None:
        entry = await self._entry(inode)
        self._visited.append(_identity(entry.inode if isinstance(entry, OpenFile) else inode))
        return entry

    async def _pages(self) -> AsyncIterator[Page]:
        return (await open_listing(self._context, self._principal, self._path, recursive=True)).pages()

    async def _entry(self, inode: Inode) -> Inode | OpenFile | None:
        if not self._opens_files:
            return inode
        read = self._directory if inode.is_directory else self._open
        if self._includes is None:
            return await read(inode)
        if not await self._includes(inode):
            await self._check_in_place(inode.id, inode.path)
            self.unreadable += 1
            return None
        entry = await read(inode)
        # The file may have been replaced since it was listed.
        if isinstance(entry, OpenFile) and entry.inode != inode:
            entry.reader.close()
            return await self._entry(entry.inode)
        return entry

    async def _directory(self, inode: Inode) -> Inode:
        if not may_read_entry(self._principal, inode):
            self.unreadable += 1
        else:
            await check_listable(self._context, inode)
        return inode

    async def _open(self, inode: Inode) -> OpenFile | None:
        """Open the file at a listed path. Return ``None`` if it is unreadable or has been deleted."""
        try:
            return await open_file(self._context, self._principal, inode.path, is_download=True)
        except PermissionDenied:
            self.unreadable += 1
        except FileNotFound, NotAFile, NotADirectory:
            if await self._current_path(inode.id) is not None:
                raise _moved() from None
        return None

    async def _check_in_place(self, inode_id: str, path: str) -> None:
        if await self._current_path(inode_id) not in (None, path):
            raise _moved()

    async def _current_path(self, inode_id: str) -> str | None:
        """Return an inode's path, or ``None`` if it has been deleted."""
        inode = await self._context.metadata.get_by_id(inode_id)
        return None if inode is None or is_hidden(inode.path) else inode.path

    async def _check_nothing_missed(self, top: Inode, started_at: int) -> None:
        """List the tree again to find entries that were moved behind the cursor."""
        changed: set[int] = set()
        async for page in await self._pages():
            if page.directory.id != top.id:
                raise _moved()
            changed.update(
                _identity(each)
                for each in page.entries
                if each.created_at < started_at <= each.ctime + _MAX_CLOCK_SKEW
            )
        if changed:
            changed.difference_update(self._visited)
        if changed:
            raise _moved()


def read_ahead(
    inodes: Iterable[Inode] | AsyncIterable[Inode], open_entry: Callable[[Inode], Awaitable[Entry]], max_bytes: int
) -> AsyncGenerator[Entry]:
    """
    Open several entries at once, and yield them in order. The caller closes the readers and the generator.

    Small files are read into memory, so a client that stalls holds no descriptors or connections for them.
    """

    async def load(inode: Inode) -> Entry:
        entry = await open_entry(inode)
        if isinstance(entry, OpenFile) and entry.inode.size <= min(inode.size, max_bytes):
            return await _in_memory(entry)
        return entry

    return in_order(inodes, load, share=lambda inode: inode.size / max_bytes, release=_close)


async def _in_memory(opened: OpenFile) -> OpenFile:
    size = opened.inode.size
    with closing(opened.reader):
        await prepare_read(opened.reader, 0, size)
        return OpenFile(opened.inode, ContentReader(await opened.reader.read(0, size) if size else b""))


def _close(entry: Entry) -> None:
    if isinstance(entry, OpenFile):
        entry.reader.close()


async def check_listable(context: FileContext, directory: Inode) -> None:
    """Raise :class:`callfs.errors.InvalidPath` if a directory has entries that are too deep for a listing."""
    if is_too_long(directory.path) and await context.metadata.walk_below(directory.id, limit=1):
        raise InvalidPath("the directory contains paths that are too long; move them closer to the root")


def _identity(inode: Inode) -> int:
    """Return a 64-bit key for an entry. A directory's includes its path, because it may have been read in part."""
    return hash((inode.id, inode.path if inode.is_directory else ""))


def _moved() -> Conflict:
    return Conflict("entries were moved while the directory was being read; try again")
