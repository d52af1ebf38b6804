"""
The WebDAV routes under ``/dav/{path}``.

Files are read and written as in ``/v1/files``, with three differences required by RFC 4918. A missing parent
directory is a conflict and is never created, DELETE is always recursive, and a directory can be addressed without a
trailing slash.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from urllib.parse import urlsplit

from klein import Klein
from msgspec.structs import replace

from callfs.errors import (
    BadRequest,
    FileNotFound,
    MethodNotAllowed,
    NotAFile,
    PreconditionFailed,
    UnsupportedMediaType,
)
from callfs.fs.filesystem import Filesystem, MoveRequest
from callfs.metadata.commands import AttributeChanges
from callfs.model import Inode, Preconditions
from callfs.web.messages import Request, Response
from callfs.web.resources.files.resource import FileResource
from callfs.web.routing import Access, route
from callfs.web.semantics import conditional
from callfs.web.semantics.dates import rfc3339
from callfs.web.webdav import headers, listing
from callfs.web.webdav.copy_tree import copy_tree
from callfs.web.webdav.headers import PATTERN
from callfs.web.webdav.properties import (
    FAILED_DEPENDENCY,
    FORBIDDEN,
    INSUFFICIENT_STORAGE,
    LAST_MODIFIED,
    MAX_DEAD_PROPERTY_BYTES,
    OK,
    is_protected,
    proppatch_response,
    stored_size,
)
from callfs.web.webdav.request_xml import MAX_XML_BYTES, Element, parse, write
from callfs.web.webdav.resolver import RequestResolver

_SECOND = 1_000_000


class WebdavResource:
    """
    The resource that implements the WebDAV methods, apart from locking.

    :param files: the REST resource used to read and write files.
    :param now: returns the current wall-clock timestamp.
    :param disk_space: returns the free and used bytes on this node's disk, if known.
    :param external_url: the public base URL, or empty.
    """

    router = Klein()
    options = headers.OPTIONS

    def __init__(
        self,
        filesystem: Filesystem,
        files: FileResource,
        now: Callable[[], int],
        disk_space: Callable[[], tuple[int, int] | None],
        external_url: str = "",
    ) -> None:
        self._filesystem = filesystem
        self._files = files
        self._now = now
        self._disk_space = disk_space
        self._resolver = RequestResolver(filesystem, external_url)
        self._base_path = urlsplit(external_url).path.rstrip("/")

    @route(router, "/", methods=("PROPFIND",), access=Access.MOUNT)
    async def propfind_server_root(self, request: Request) -> Response:
        """List the server root, which contains only ``dav``. Windows and Linux file managers query it first."""
        return await listing.propfind_server_root(request, self._base_path)

    @route(router, PATTERN, methods=("PROPFIND",), access=Access.MOUNT)
    async def propfind(self, request: Request) -> Response:
        """Return the properties of a file or directory and, depending on ``Depth``, of its contents."""
        inode = await self._resolver.require(request)
        return await listing.propfind(
            self._filesystem, request, inode, self._now(), self._base_path, self._disk_space()
        )

    @route(router, PATTERN, methods=("GET", "HEAD"), access=Access.MOUNT)
    async def read(self, request: Request) -> Response:
        """Return a file's content."""
        try:
            return await self._files.read(replace(request, directory_expected=False))
        except FileNotFound:
            if request.path.isascii():
                raise
        inode = await self._resolver.require(request)
        return await self._files.read(replace(request, path=inode.path, directory_expected=False))

    @route(router, PATTERN, methods=("PUT",), access=Access.MOUNT)
    async def put(self, request: Request) -> Response:
        """Create a file in an existing directory, or replace its content."""
        path, required_etag = await self._resolver.put_target(request)
        put_request = replace(
            request, path=path, headers=_with_condition(request, required_etag), directory_expected=False
        )
        try:
            written = await self._files.put(put_request)
        except NotAFile:
            raise MethodNotAllowed("the path is a directory", ("PROPFIND", "DELETE", "MOVE", "COPY")) from None
        response_headers = {name: value for name, value in written.headers.items() if name != "Location"}
        if (mtime := _parse_unix_time(request.header("x-oc-mtime"))) is not None:
            await self._set_mtime(request, path, mtime, written.headers["ETag"])
            response_headers["X-OC-Mtime"] = "accepted"
        return replace(written, status=201 if written.status == 201 else 204, headers=response_headers)

    async def _set_mtime(self, request: Request, path: str, mtime: int, etag: str) -> None:
        """Set the mtime of the file just written, unless it has already been replaced."""
        try:
            await self._set_attributes(request, path, AttributeChanges(mtime=mtime), (etag,))
        except (PreconditionFailed, FileNotFound):
            return

    @route(router, PATTERN, methods=("DELETE",), access=Access.MOUNT)
    async def delete(self, request: Request) -> Response:
        """Delete a file, or a directory and all its contents."""
        inode = await self._resolver.require(request)
        headers.depth(request, headers.INFINITY, *(() if inode.is_directory else ("0",)))
        required_etag = await self._resolver.check_conditions(request, inode)
        await self._filesystem.remove(
            request.principal, inode.path, recursive=True, preconditions=_preconditions(request, required_etag)
        )
        return Response(status=204)

    @route(router, PATTERN, methods=("MKCOL",), access=Access.MOUNT)
    async def mkcol(self, request: Request) -> Response:
        """Create a directory inside an existing one."""
        if request.body.declared_length != 0:
            raise UnsupportedMediaType("MKCOL does not accept a request body")
        existing = await self._resolver.find(request)
        await self._resolver.check_conditions(request, existing)
        if existing is None:
            path = await self._resolver.new_path(request, request.path)
            preconditions = conditional.write_preconditions(request.headers)
            if (await self._filesystem.create_directory(request.principal, path, preconditions)).created:
                return Response(status=201)
        raise MethodNotAllowed("the path already exists", ("PROPFIND", "DELETE", "MOVE", "COPY"))

    @route(router, PATTERN, methods=("MOVE",), access=Access.MOUNT)
    async def move(self, request: Request) -> Response:
        """Rename or move a file or directory, atomically replacing any existing destination."""
        source = await self._resolver.require(request)
        headers.depth(request, headers.INFINITY, *(() if source.is_directory else ("0",)))
        try:
            destination, replaced = await self._resolver.destination(request, source)
        except headers.ForeignDestination:
            return _foreign_destination_response()
        required_etag = await self._resolver.check_conditions(request, source)
        await self._filesystem.move(
            request.principal,
            MoveRequest(
                source=source.path,
                destination=destination,
                overwrite_tree=replaced,
                preconditions=_preconditions(request, required_etag),
            ),
        )
        return Response(status=204 if replaced else 201)

    @route(router, PATTERN, methods=("COPY",), access=Access.MOUNT)
    async def copy(self, request: Request) -> Response:
        """Copy a file or directory on the server."""
        source = await self._resolver.require(request)
        depth = headers.depth(request, headers.INFINITY, "0")
        try:
            destination, replaced = await self._resolver.destination(request, source)
        except headers.ForeignDestination:
            return _foreign_destination_response()
        await self._resolver.check_conditions(request, source)
        preconditions = Preconditions(lock_tokens=conditional.lock_tokens(request.headers))
        await copy_tree(
            self._filesystem,
            request.principal,
            source,
            destination,
            preconditions,
            replace=replaced,
            shallow=depth == "0",
        )
        return Response(status=204 if replaced else 201)

    @route(router, PATTERN, methods=("PROPPATCH",), access=Access.MOUNT)
    async def proppatch(self, request: Request) -> Response:
        """Set and remove properties atomically."""
        inode = await self._resolver.require(request)
        required_etag = await self._resolver.check_conditions(request, inode)
        body = await request.body.read(MAX_XML_BYTES)
        root = parse(body)
        if root.name != "{DAV:}propertyupdate":
            raise BadRequest("the request body must be a propertyupdate element")
        updates = _property_changes(root)
        outcomes = _outcomes(inode, updates)
        if all(status == OK for status in outcomes.values()):
            mtime = _parse_unix_time(updates.pop(LAST_MODIFIED, None))
            changes = AttributeChanges(mtime=mtime, headers=updates or None)
            if changes.any():
                await self._set_attributes(
                    request, inode.path, changes, None if required_etag is None else (required_etag,)
                )
        url = self._base_path + headers.PREFIX + listing.href(inode)
        return listing.multistatus(proppatch_response(url, outcomes).encode())

    async def _set_attributes(
        self, request: Request, path: str, changes: AttributeChanges, if_match: tuple[str, ...] | None = None
    ) -> None:
        preconditions = Preconditions(if_match=if_match, lock_tokens=conditional.lock_tokens(request.headers))
        move_request = MoveRequest(source=path, destination=path, attributes=changes, preconditions=preconditions)
        await self._filesystem.move(request.principal, move_request)


def _with_condition(request: Request, required_etag: str | None) -> Mapping[str, str]:
    """Return the request headers plus ``If-Match`` for the tag that ``If`` tested, so the write rechecks it."""
    return request.headers if required_etag is None else {"if-match": required_etag, **request.headers}


def _preconditions(request: Request, required_etag: str | None) -> Preconditions:
    return conditional.write_preconditions(_with_condition(request, required_etag))


def _foreign_destination_response() -> Response:
    return Response(
        status=502,
        headers={"Content-Type": "text/plain; charset=utf-8"},
        body=b"the destination is on another server; only destinations on this server are supported\n",
    )


def _parse_unix_time(text: str | None) -> int | None:
    """Parse possibly fractional seconds since 1970 into a timestamp. Return ``None`` if invalid or out of range."""
    try:
        timestamp = None if text is None else int(float(text) * _SECOND)
        return timestamp if timestamp is None or rfc3339(timestamp) else None
    except (ValueError, OverflowError):
        return None


def _property_changes(root: Element) -> dict[str, str]:
    """Return the changes of a PROPPATCH in document order. An empty value removes a property."""
    changes: dict[str, str] = {}
    for instruction in root.elements():
        properties = instruction.first("{DAV:}prop")
        if instruction.name not in ("{DAV:}set", "{DAV:}remove") or properties is None:
            continue
        for each in properties.elements():
            if instruction.name == "{DAV:}remove":
                changes[_property_name(each)] = ""
            elif each.name == LAST_MODIFIED:
                changes[LAST_MODIFIED] = each.text()
            else:
                changes[_property_name(each)] = write(each)
    if not changes:
        raise BadRequest("propertyupdate must set or remove at least one property")
    return changes


def _property_name(element: Element) -> str:
    return element.name if element.name.startswith("{") else "{}" + element.name


def _outcomes(inode: Inode, updates: Mapping[str, str]) -> dict[str, str]:
    """Return the status of each change. If one is rejected, all the others fail too (RFC 4918, section 9.2)."""
    rejected = {name: FORBIDDEN for name in updates if is_protected(name)}
    if LAST_MODIFIED in updates and _parse_unix_time(updates[LAST_MODIFIED]) is None:
        rejected[LAST_MODIFIED] = FORBIDDEN
    stored = {**(inode.headers or {}), **updates}
    if (
        not rejected
        and stored_size(stored, [name for name in stored if name.startswith("{")]) > MAX_DEAD_PROPERTY_BYTES
    ):
        rejected = {name: INSUFFICIENT_STORAGE for name, value in updates.items() if value}
    return {name: rejected.get(name, FAILED_DEPENDENCY if rejected else OK) for name in updates}
