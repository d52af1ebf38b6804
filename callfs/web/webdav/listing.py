"""PROPFIND responses for a file or directory and, depending on ``Depth``, its paginated contents."""

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import aclosing

from callfs import paths
from callfs.errors import BadRequest, PermissionDenied
from callfs.fs.filesystem import Filesystem
from callfs.fs.listing import Listing
from callfs.metadata.commands import WriteLock
from callfs.model import ROOT_INODE, Inode
from callfs.permissions import may_read_entry
from callfs.web.messages import Request, Response
from callfs.web.webdav import headers
from callfs.web.webdav.locks import SUPPORTED_LOCKS, active_locks
from callfs.web.webdav.properties import (
    LOCK_DISCOVERY,
    SUPPORTED_LOCK,
    PropertyGetter,
    PropertySelection,
    href,
    property_name,
)
from callfs.web.webdav.request_xml import MAX_XML_BYTES, Element, parse
from callfs.web.webdav.space import DirectorySpace

__all__ = ["href", "multistatus", "propfind", "propfind_server_root"]

MAX_TREE_ENTRIES = 10_000
"""The maximum number of entries for ``Depth: infinity``. Larger trees must be listed one directory at a time."""
_MAX_TREE_BYTES = 16 * 1024 * 1024
_CHUNK_CHARACTERS = 256 * 1024
_XML_HEADERS = {"Content-Type": headers.XML_TYPE}
_HEAD = headers.XML_DECLARATION.encode()
_BEGIN = _HEAD + b'<D:multistatus xmlns:D="DAV:">'
_END = b"</D:multistatus>"
_CONTENTS_OMITTED = (
    "<D:responsedescription>contents omitted: you may not read this directory</D:responsedescription></D:response>"
)


def multistatus(responses: bytes) -> Response:
    """Return a 207 (Multi-Status) response that contains the given ``response`` elements."""
    return Response(status=207, headers=_XML_HEADERS, body=_BEGIN + responses + _END)


async def propfind_server_root(request: Request, base_path: str) -> Response:
    """Respond to a PROPFIND of ``/``, listing ``dav`` as its only member."""
    depth = headers.depth(request, headers.INFINITY, "0", "1")
    selection = await _parse_selection(request, base_path, {})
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
    disk_space: tuple[int, int] | None = None,
) -> Response:
    """
    Respond to a PROPFIND of the inode found at the request path.

    :param now: the current timestamp.
    :param base_path: the prefix that precedes ``/dav`` in public URLs.
    :param disk_space: the free and used bytes on this node's disk, if known.
    """
    depth = headers.depth(request, headers.INFINITY, "0", "1")
    is_filtered = headers.wants_private_files(request, depth)
    locks: dict[str, list[WriteLock]] = {}
    for lock in await filesystem.locks(inode.path, below=depth != "0"):
        locks.setdefault(lock.path, []).append(lock)

    def lock_discovery(entry: Inode) -> str:
        if not locks or not may_read_entry(request.principal, entry):
            return ""
        nearby = [lock for path in (*paths.ancestors(entry.path), entry.path) for lock in locks.get(path, ())]
        return active_locks(entry, nearby, now, base_path)

    space = DirectorySpace(filesystem, request.principal, disk_space)
    extra: dict[str, PropertyGetter] = {
        **space.getters(),
        LOCK_DISCOVERY: lock_discovery,
        SUPPORTED_LOCK: lambda _: SUPPORTED_LOCKS,
    }
    selection = await _parse_selection(request, base_path, extra)
    await space.load(selection, [inode])
    target_response = selection.response(inode).encode()
    if depth == "0" or not inode.is_directory:
        return multistatus(target_response)
    if depth == "1":
        if is_filtered:
            listing = await filesystem.private_files(request.principal, inode.path)
        else:
            listing = await filesystem.session(request.principal).listing(inode.path)
        if listing.first.after is None:
            await space.load(selection, listing.first.entries)
            chunks = _entries(selection, listing.first.entries)
            first_chunk = next(chunks, b"")
            if next(chunks, None) is None:
                return multistatus(target_response + first_chunk)
        return Response(status=207, headers=_XML_HEADERS, body=_pages(listing, selection, space, target_response))
    return await _whole_tree(filesystem, request, inode, selection, space, target_response)


async def _whole_tree(
    filesystem: Filesystem,
    request: Request,
    inode: Inode,
    selection: PropertySelection,
    space: DirectorySpace,
    target_response: bytes,
) -> Response:
    parts, count, size = [target_response], 0, 0
    listing = await filesystem.session(request.principal).listing(inode.path, recursive=True)
    async for page in listing.pages():
        count += len(page.entries)
        await space.load(selection, page.entries)
        # The walk does not enter a directory whose path is too long.
        is_too_deep = any(each.is_directory and paths.is_too_long(each.path) for each in page.entries)
        for each in page.entries:
            response = selection.response(each)
            if each.is_directory and not may_read_entry(request.principal, each):
                response = response.removesuffix("</D:response>") + _CONTENTS_OMITTED
            chunk = response.encode()
            size += len(chunk)
            if is_too_deep or count > MAX_TREE_ENTRIES or size > _MAX_TREE_BYTES:
                body = _HEAD + b'<D:error xmlns:D="DAV:"><D:propfind-finite-depth/></D:error>'
                request.audit.note_error(PermissionDenied.code, "the tree is too large for Depth: infinity")
                return Response(status=403, headers=_XML_HEADERS, body=body)
            parts.append(chunk)
    return multistatus(b"".join(parts))


async def _pages(
    listing: Listing, selection: PropertySelection, space: DirectorySpace, target_response: bytes
) -> AsyncIterator[bytes]:
    """Stream a directory listing. An error midway leaves the XML unterminated, so the client can detect it."""
    yield _BEGIN + target_response
    async with aclosing(listing.pages(read_ahead=True)) as pages:
        async for page in pages:
            await space.load(selection, page.entries)
            for chunk in _entries(selection, page.entries):
                yield chunk
    yield _END


def _entries(selection: PropertySelection, entries: Sequence[Inode]) -> Iterator[bytes]:
    """Yield ``response`` elements in chunks of bounded size. Entry sizes vary with the properties requested."""
    buffered, characters = [], 0
    for inode in entries:
        response = selection.response(inode)
        buffered.append(response)
        characters += len(response)
        if characters >= _CHUNK_CHARACTERS:
            yield "".join(buffered).encode()
            buffered, characters = [], 0
    if buffered:
        yield "".join(buffered).encode()


async def _parse_selection(
    request: Request, base_path: str, extra: Mapping[str, PropertyGetter]
) -> PropertySelection:
    """
    Parse the property selection of a PROPFIND. An empty body selects all properties.

    :raises BadRequest: the body is malformed.
    """
    body = await request.body.read(MAX_XML_BYTES)
    minimal = "return=minimal" in (request.header("prefer") or "") or request.header("brief") == "t"
    root = parse(body) if body.strip() else Element("{DAV:}propfind", content=[Element("{DAV:}allprop")])
    if root.name != "{DAV:}propfind":
        raise BadRequest("the request body must be a propfind element")
    properties = root.first("{DAV:}prop")
    names_only = properties is None and root.first("{DAV:}propname") is not None
    if properties is None and not names_only and root.first("{DAV:}allprop") is None:
        raise BadRequest("propfind must contain prop, allprop or propname")
    named = properties or root.first("{DAV:}include")
    return PropertySelection(
        [property_name(each) for each in named.elements()] if named else [],
        request.principal,
        everything=properties is None,
        names_only=names_only,
        extra=extra,
        base_path=base_path,
        minimal=minimal,
    )
