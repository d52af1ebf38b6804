"""
Directory downloads as ZIP archives, which are generated while they are sent and never stored.

Files are added without compression. If reading fails, the archive ends without its central directory, so no program
mistakes it for a complete one.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

from callfs import paths
from callfs.errors import BadRequest, FileNotFound, NotADirectory, NotAFile, PeerUnavailable, PermissionDenied
from callfs.fs.filesystem import Filesystem, OpenFile
from callfs.model import Inode, Principal
from callfs.web.messages import Policy, Request, Response
from callfs.web.semantics.representation import attachment
from callfs.web.semantics.zip_stream import ZipStream

ZIP = "zip"
PIECE_BYTES = 256 * 1024
_ROOT_NAME = "files"
_PAGE = 500
_SECOND = 1_000_000
_SENT_BYTES = 64 * 1024
_LEFT_OUT = (FileNotFound, NotAFile, NotADirectory, PermissionDenied)
"""Errors that skip a file: it was removed while the archive was being built, or the user may not read it."""


def archive_name(path: str) -> str:
    """Return the file name for the archive of a directory."""
    return f"{paths.name(path) or _ROOT_NAME}.{ZIP}"


def is_wanted(request: Request) -> bool:
    """
    Return whether the request asks for an archive.

    :raises callfs.errors.BadRequest: the archive format is not supported.
    """
    wanted = request.query("archive")
    if wanted not in (None, ZIP):
        raise BadRequest("archive must be zip")
    return wanted is not None


async def archive_response(filesystem: Filesystem, request: Request, principal: Principal, path: str) -> Response:
    """
    Build the response to a GET or HEAD request for the archive of a directory.

    :param principal: the user whose permissions determine which files are included.
    :raises callfs.errors.FileNotFound: the path does not exist.
    :raises callfs.errors.NotADirectory: the path is a file.
    """
    await filesystem.stat(principal, path, directory_expected=True)
    headers = {
        "Content-Type": "application/zip",
        "Content-Disposition": attachment(archive_name(path)),
        "Cache-Control": "no-store",
    }
    body = b"" if request.method == "HEAD" else archive(filesystem, principal, path)
    return Response(headers=headers, body=body, policy=Policy.STORED)


async def archive(filesystem: Filesystem, principal: Principal, folder: str) -> AsyncIterator[bytes]:
    """
    Stream a ZIP archive of everything in a directory that the principal may read.

    :param directory: the path of the directory. Its name is the prefix of every name in the archive.
    :raises callfs.errors.FileNotFound: the directory does not exist or was removed during the download.
    :raises callfs.errors.NotADirectory: the path is a file.
    :raises callfs.errors.PeerUnavailable: the content of a file is temporarily unavailable.
    """
    stream = ZipStream()
    # Batch small files into larger writes.
    waiting, waiting_bytes = [], 0
    async for piece in _pieces(stream, filesystem, principal, folder):
        waiting.append(piece)
        waiting_bytes += len(piece)
        if waiting_bytes >= _SENT_BYTES:
            yield b"".join(waiting)
            waiting, waiting_bytes = [], 0
    yield b"".join(waiting)
    for piece in stream.finish():
        yield piece


async def _pieces(
    stream: ZipStream, filesystem: Filesystem, principal: Principal, folder: str
) -> AsyncIterator[bytes]:
    above = 1 if folder == paths.ROOT else len(paths.subtree_start(paths.parent(folder)))
    after: str | None = ""
    while after is not None:
        page = await filesystem.list_page(principal, folder, recursive=True, after=after, limit=_PAGE)
        if not after and folder != paths.ROOT:
            yield _folder(stream, page.directory, above)
        for inode in page.entries:
            if inode.is_directory:
                yield _folder(stream, inode, above)
                continue
            try:
                opened = await filesystem.open(principal, inode.path)
            except _LEFT_OUT:
                continue
            async for piece in _file(stream, opened, above):
                yield piece
        after = page.after


def _folder(stream: ZipStream, inode: Inode, above: int) -> bytes:
    return stream.folder(f"{inode.path[above:]}/", inode.mode, inode.mtime / _SECOND)


async def _file(stream: ZipStream, opened: OpenFile, above: int) -> AsyncIterator[bytes]:
    """
    Stream the archive entry of one file.

    :param prefix_length: the number of leading characters of the path to omit from the name in the archive.
    """
    inode, size = opened.inode, opened.inode.size
    try:
        yield stream.begin(inode.path[above:], inode.mode, inode.mtime / _SECOND, size)
        for start in range(0, size, PIECE_BYTES):
            length = min(PIECE_BYTES, size - start)
            data = await opened.reader.read(start, length)
            if len(data) != length:
                raise PeerUnavailable(f"the content of {inode.path} is temporarily unavailable")
            yield stream.add(data)
        yield stream.end()
    finally:
        opened.reader.close()
