"""
Directory downloads as ZIP archives, which are generated while they are sent and never stored.

Files are added without compression. If reading fails, the archive ends without its central directory, so no program
mistakes it for a complete one.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing
from enum import Enum, auto
from itertools import groupby

from callfs import paths
from callfs.backends.interfaces import IBlobReader, prepare_read, suspend_read
from callfs.errors import BadRequest, FileNotFound, InvalidPath, PeerUnavailable
from callfs.fs.filesystem import Filesystem
from callfs.fs.tree_reader import READ_AHEAD_BYTES, Entry, read_ahead
from callfs.fs.types import OpenFile
from callfs.model import Inode, Principal
from callfs.permissions import may_read_entry
from callfs.runtime.downloads import Suspension
from callfs.runtime.in_flight import map_in_order
from callfs.runtime.transfer_memory import READER_BYTES
from callfs.web.messages import IteratorMemory, Policy, Request, Response
from callfs.web.query import LIST_SEPARATORS
from callfs.web.semantics.disposition import Disposition
from callfs.web.semantics.windows_names import WindowsNames
from callfs.web.semantics.zip_stream import ZipStream

ZIP = "zip"
CHUNK_BYTES = 256 * 1024
_ROOT_NAME = "files"
_SECOND = 1_000_000
_SHORT_READ_AHEAD_BYTES = 64 * 1024
"""The content that is read ahead if memory is short. A paused download keeps it."""
_SUSPENDED_BYTES = 512 * 1024
"""The other memory that a paused download keeps: a chunk, a page of the listing, and its connection."""

_FLUSH_BYTES = 64 * 1024


class Closed(Enum):
    """The treatment of the directories that the principal cannot read."""

    NAMED = auto()
    """They are included, with only those descendants that a grant makes readable."""
    UNNAMED = auto()
    """Only those descendants are included."""
    SKIPPED = auto()
    """Nothing is included, so the archive does not reveal the paths of those descendants."""


class Reading:
    """
    The files that an archive is reading.

    :ivar current: the reader of the file that is being sent.
    """

    def __init__(self, ahead_bytes: int) -> None:
        self.ahead_bytes = ahead_bytes
        self.current: IBlobReader | None = None

    def memory(self) -> IteratorMemory:
        """Return the memory of the download."""
        suspended_bytes = self.ahead_bytes + _SUSPENDED_BYTES
        return IteratorMemory(suspended_bytes + READER_BYTES, suspended_bytes, self._suspend)

    def _suspend(self) -> Suspension:
        return Suspension.KEPT_OPEN if self.current is None else suspend_read(self.current)


def archive_name(path: str) -> str:
    """Return the file name for the archive of a directory."""
    return f"{paths.name(path) or _ROOT_NAME}.{ZIP}"


def is_requested(request: Request) -> bool:
    """
    Return whether the request asks for an archive.

    :raises callfs.errors.BadRequest: the archive format is not supported.
    """
    requested = request.query("archive")
    if requested not in (None, ZIP):
        raise BadRequest("archive must be zip")
    return requested is not None


def selected_paths(request: Request) -> list[str]:
    """
    Return the sorted paths that the ``entry`` parameters select.

    :raises callfs.errors.InvalidPath: an entry is not a valid path below the request's path.
    """
    entries = request.query("entry")
    if entries is None:
        return []
    # Canonicalize each entry on its own first, so that ".." cannot leave the directory.
    relative = {paths.canonical(each) for each in entries.split(LIST_SEPARATORS["entry"])}
    if paths.ROOT in relative:
        raise InvalidPath("entry must be the path of an entry, relative to the directory")
    return sorted(paths.canonical(request.path + each) for each in relative)


async def archive_response(
    filesystem: Filesystem,
    request: Request,
    principal: Principal,
    path: str,
    inode_id: str | None = None,
    closed: Closed = Closed.NAMED,
    selected: Sequence[str] = (),
    includes: Callable[[Inode], Awaitable[bool]] | None = None,
    name: str = "",
) -> Response:
    """
    Build the response to a GET or HEAD request for the archive of a directory.

    :param principal: the user whose permissions determine which files are included.
    :param inode_id: the ID that the directory must have, if the caller has already looked it up.
    :param selected: the sorted paths of the entries to include. If empty, the whole directory is included.
    :param includes: see :func:`archive`.
    :param name: the name to save the archive under, or empty for that of the directory.
    :raises callfs.errors.FileNotFound: the path does not exist.
    :raises callfs.errors.NotADirectory: the path is a file.
    """
    directory = await filesystem.session(principal).stat(path, directory_expected=True)
    if inode_id not in (None, directory.id):
        raise FileNotFound(f"{path} has been replaced")
    tops: dict[str, Inode] = {}
    for each, inode in zip(selected, await map_in_order(selected, filesystem.session(principal).stat), strict=True):
        if tops.keys().isdisjoint(paths.ancestors(each)):
            tops[each] = inode
    headers = {
        "Content-Type": "application/zip",
        "Content-Disposition": Disposition(True, name).header(archive_name(path)),
        "Cache-Control": "no-store",
    }
    is_head = request.method == "HEAD"
    reading = Reading(_SHORT_READ_AHEAD_BYTES if filesystem.is_memory_short else READ_AHEAD_BYTES)
    names = WindowsNames() if "Windows NT" in (request.header("user-agent") or "") else None
    chosen = list(tops.values())
    body = b"" if is_head else archive(filesystem, principal, path, closed, chosen, includes, reading, names)
    return Response(headers=headers, body=body, policy=Policy.STORED, memory=reading.memory())


async def archive(
    filesystem: Filesystem,
    principal: Principal,
    directory: str,
    closed: Closed,
    tops: Sequence[Inode],
    includes: Callable[[Inode], Awaitable[bool]] | None,
    reading: Reading,
    names: WindowsNames | None,
) -> AsyncIterator[bytes]:
    """
    Stream a ZIP archive of everything in a directory that the principal may read.

    :param directory: the path of the directory. Its name is the prefix of every name in the archive.
    :param tops: the files and subdirectories to include. If empty, the whole directory is included.
    :param includes: a further condition on each entry of a directory.
    :param names: substitutes the names, or ``None`` to keep them.
    :raises callfs.errors.FileNotFound: the directory does not exist or was removed during the download.
    :raises callfs.errors.NotADirectory: the path is a file.
    :raises callfs.errors.PeerUnavailable: the content of a file is temporarily unavailable.
    :raises callfs.errors.CallFSError: as for :class:`callfs.fs.tree_reader.TreeReader`.
    """
    stream, unreadable = ZipStream(), 0
    session = filesystem.session(principal)

    async def tree_entries(path: str) -> AsyncGenerator[Inode | OpenFile]:
        nonlocal unreadable
        tree, skipped = session.read_tree(path, includes, reading.ahead_bytes), set[str]()
        async with aclosing(tree.__aiter__()) as found:
            async for entry in found:
                inode = entry.inode if isinstance(entry, OpenFile) else entry
                if skipped and not skipped.isdisjoint(paths.ancestors(inode.path)):
                    if isinstance(entry, OpenFile):
                        entry.reader.close()
                elif not inode.is_directory or closed is Closed.NAMED or may_read_entry(principal, inode):
                    yield entry
                elif closed is Closed.SKIPPED:
                    skipped.add(inode.path)
        unreadable += tree.unreadable

    parts: list[AsyncGenerator[Entry]] = [] if tops else [tree_entries(directory)]
    for is_directory, group in groupby(tops, lambda top: top.is_directory):
        if is_directory:
            parts += (tree_entries(top.path) for top in group)
        else:
            parts.append(read_ahead(list(group), lambda top: session.open(top.path), reading.ahead_bytes))

    prefix_length = 0 if directory == paths.ROOT else len(paths.subtree_start(paths.parent(directory))) - 1

    def name_of(inode: Inode) -> str:
        path = inode.path[prefix_length:]
        return (path if names is None else names.assign(path, inode.is_directory))[1:]

    # Batch small files into larger writes.
    buffered, buffered_bytes = [], 0
    for part in parts:
        async with aclosing(part), aclosing(_entry_chunks(stream, part, name_of, reading)) as chunks:
            async for chunk in chunks:
                buffered.append(chunk)
                buffered_bytes += len(chunk)
                if buffered_bytes >= _FLUSH_BYTES:
                    yield b"".join(buffered)
                    buffered, buffered_bytes = [], 0
    yield b"".join(buffered)
    # A public listing does not reveal that private entries exist.
    is_noted = unreadable and closed is not Closed.SKIPPED
    comment = f"Private files and directories that were left out: {unreadable}" if is_noted else ""
    for chunk in stream.finish(comment):
        yield chunk


async def _entry_chunks(
    stream: ZipStream, entries: AsyncIterator[Entry], name_of: Callable[[Inode], str], reading: Reading
) -> AsyncGenerator[bytes]:
    async for entry in entries:
        if isinstance(entry, OpenFile):
            reading.current = entry.reader
            async for chunk in _file_entry(stream, entry, name_of(entry.inode)):
                yield chunk
            reading.current = None
        elif entry is not None and entry.path != paths.ROOT:
            yield stream.add_directory(f"{name_of(entry)}/", entry.mode, entry.mtime / _SECOND)


async def _file_entry(stream: ZipStream, opened: OpenFile, name: str) -> AsyncIterator[bytes]:
    """Stream the archive entry of one file."""
    inode, size = opened.inode, opened.inode.size
    try:
        await prepare_read(opened.reader, 0, size)
        yield stream.begin(name, inode.mode, inode.mtime / _SECOND, size)
        for start in range(0, size, CHUNK_BYTES):
            length = min(CHUNK_BYTES, size - start)
            data = await opened.reader.read(start, length)
            if len(data) != length:
                raise PeerUnavailable(f"the content of {inode.path} is temporarily unavailable")
            yield stream.add(data)
        yield stream.end()
    finally:
        opened.reader.close()
