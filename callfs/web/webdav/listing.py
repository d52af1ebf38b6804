"""PROPFIND responses for a file or directory and, depending on ``Depth``, its paginated contents."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from types import MappingProxyType

from twisted.internet.defer import Deferred

from callfs.errors import BadRequest
from callfs.fs.filesystem import Filesystem, Page
from callfs.model import ROOT_INODE, Inode
from callfs.web.messages import Request, Response
from callfs.web.webdav import headers
from callfs.web.webdav.locks import SUPPORTED, active_locks
from callfs.web.webdav.properties import Selection, Value, href
from callfs.web.webdav.request_xml import MAX_XML_BYTES, parse

__all__ = ["above", "href", "multistatus", "propfind"]

LOCK_DISCOVERY, SUPPORTED_LOCK = "{DAV:}lockdiscovery", "{DAV:}supportedlock"
_NOTHING: Mapping[str, Value] = MappingProxyType({})
PAGE_ENTRIES = 500
MOST_AT_ONCE = 10_000
"""The maximum number of entries for ``Depth: infinity``. Larger trees must be listed one directory at a time."""
_MOST_BYTES_AT_ONCE = 16 * 1024 * 1024
_PIECE_CHARACTERS = 256 * 1024
_XML = {"Content-Type": headers.XML_TYPE}
_HEAD = headers.XML.encode()
_BEGIN = _HEAD + b'<D:multistatus xmlns:D="DAV:">'
_END = b"</D:multistatus>"


def multistatus(responses: bytes) -> Response:
    """Return a 207 (Multi-Status) response that contains the given ``response`` elements."""
    return Response(status=207, headers=_XML, body=_BEGIN + responses + _END)


async def above(request: Request, base_path: str) -> Response:
    """Respond to a PROPFIND of ``/``, listing ``dav`` as its only member."""
    depth = headers.depth(request, headers.INFINITY, "0", "1")
    selection = await _selection(request, base_path)
    mounted = selection.response(ROOT_INODE)
    # The server root has the same properties as the WebDAV root, apart from its URL.
    top = mounted.replace(f"{headers.PREFIX}/</D:href>", "/</D:href>", 1)
    return multistatus((top if depth == "0" else top + mounted).encode())


async def propfind(
    filesystem: Filesystem,
    request: Request,
    inode: Inode,
    now: int,
    base_path: str,
    room: tuple[int, int] | None = None,
) -> Response:
    """
    Respond to a PROPFIND of the inode found at the request path.

    :param now: the current timestamp.
    :param base_path: the prefix that precedes ``/dav`` in public URLs.
    :param disk_space: the free and used bytes on this node's disk, if known.
    """
    depth = headers.depth(request, headers.INFINITY, "0", "1")
    locks = await filesystem.locks()
    free, used = (None, None) if room is None else map(str, room)
    # Quota properties (RFC 4331) apply only to directories.
    further: dict[str, Value] = {
        "{DAV:}quota-available-bytes": lambda inode: free if inode.is_directory else None,
        "{DAV:}quota-used-bytes": lambda inode: used if inode.is_directory else None,
        LOCK_DISCOVERY: lambda inode: active_locks(inode, locks, now, base_path),
        SUPPORTED_LOCK: lambda _: SUPPORTED,
    }
    selection = await _selection(request, base_path, further)
    own = selection.response(inode).encode()
    if depth == "0" or not inode.is_directory:
        return multistatus(own)
    if depth == "1":
        first = await filesystem.list_page(request.principal, inode.path, limit=PAGE_ENTRIES)
        if first.after is None:
            pieces = _entries(selection, first.entries)
            begin = next(pieces, b"")
            if next(pieces, None) is None:
                return multistatus(own + begin)
        return Response(status=207, headers=_XML, body=_pages(filesystem, request, first, selection, own))
    return await _whole_tree(filesystem, request, inode, selection, own)


async def _whole_tree(
    filesystem: Filesystem, request: Request, inode: Inode, selection: Selection, own: bytes
) -> Response:
    parts, count, size, after = [own], 0, 0, ""
    while True:
        page = await filesystem.list_page(request.principal, inode.path, True, None, after, PAGE_ENTRIES)
        count += len(page.entries)
        for piece in _entries(selection, page.entries):
            size += len(piece)
            if count > MOST_AT_ONCE or size > _MOST_BYTES_AT_ONCE:
                body = _HEAD + b'<D:error xmlns:D="DAV:"><D:propfind-finite-depth/></D:error>'
                return Response(status=403, headers=_XML, body=body)
            parts.append(piece)
        if page.after is None:
            return multistatus(b"".join(parts))
        after = page.after


async def _pages(
    filesystem: Filesystem, request: Request, first: Page, selection: Selection, own: bytes
) -> AsyncIterator[bytes]:
    """Stream a directory listing. An error midway leaves the XML unterminated, so the client can detect it."""
    yield _BEGIN + own
    page, coming = first, None
    try:
        while True:
            if page.after is not None:
                # Prefetch the next page while this one is being sent.
                coming = Deferred.fromCoroutine(
                    filesystem.list_page(
                        request.principal, first.directory.path, after=page.after, limit=PAGE_ENTRIES
                    )
                )
            for piece in _entries(selection, page.entries):
                yield piece
            if page.after is None or coming is None:
                break
            page = await coming
    finally:
        if coming is not None:
            # If the client disconnected, the prefetch is no longer needed.
            coming.addErrback(lambda _: None)
            coming.cancel()
    yield _END


def _entries(selection: Selection, entries: Sequence[Inode]) -> Iterator[bytes]:
    """Yield ``response`` elements in chunks of bounded size. Entry sizes vary with the properties requested."""
    waiting, characters = [], 0
    for inode in entries:
        response = selection.response(inode)
        waiting.append(response)
        characters += len(response)
        if characters >= _PIECE_CHARACTERS:
            yield "".join(waiting).encode()
            waiting, characters = [], 0
    if waiting:
        yield "".join(waiting).encode()


async def _selection(request: Request, base_path: str, further: Mapping[str, Value] = _NOTHING) -> Selection:
    """
    Parse the property selection of a PROPFIND. An empty body selects all properties.

    :raises BadRequest: the body is malformed.
    """
    body = await request.body.read(MAX_XML_BYTES)
    minimal = "return=minimal" in (request.header("prefer") or "") or request.header("brief") == "t"
    if not body.strip():
        return Selection(None, base_path=base_path)
    root = parse(body)
    if root.name != "{DAV:}propfind":
        raise BadRequest("the request body must be a propfind element")
    if (properties := root.first("{DAV:}prop")) is not None:
        names = [each.name if each.name.startswith("{") else "{}" + each.name for each in properties.elements()]
        return Selection(names, further=further, base_path=base_path, minimal=minimal)
    names_only = root.first("{DAV:}propname") is not None
    if not names_only and root.first("{DAV:}allprop") is None:
        raise BadRequest("propfind must contain prop, allprop or propname")
    return Selection(None, names_only=names_only, base_path=base_path)
