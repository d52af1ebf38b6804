"""
The WebDAV routes under ``/dav/{path}``.

Files are read and written as in ``/v1/files``, with three differences required by RFC 4918. A missing parent
directory is a conflict and is never created, DELETE is always recursive, and a directory can be addressed without a
trailing slash.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from urllib.parse import urlsplit

from klein import Klein
from msgspec.structs import replace

from callfs.errors import (
    BadRequest,
    FileNotFound,
    MethodNotAllowed,
    NotAFile,
    PermissionDenied,
    UnsupportedMediaType,
)
from callfs.fs.failed_replacements import is_rclone
from callfs.fs.filesystem import Filesystem
from callfs.fs.types import MoveRequest, Replacement
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.commands import AttributeChanges, Written
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.model import Inode
from callfs.web import write_options
from callfs.web.bodies import has_empty_body
from callfs.web.messages import Request, Response
from callfs.web.rest.files.resource import FileResource
from callfs.web.routing import route
from callfs.web.semantics import conditional
from callfs.web.semantics.dates import parse_unix_time
from callfs.web.semantics.representation import readers_header, retention_headers, tolerance_header, validators
from callfs.web.webdav import headers, listing, proppatch
from callfs.web.webdav.headers import PATTERN
from callfs.web.webdav.properties import proppatch_response
from callfs.web.webdav.request_xml import MAX_XML_BYTES
from callfs.web.webdav.resolver import Conditions, RequestResolver


class WebdavResource:
    """
    The resource that implements the WebDAV methods, apart from locking.

    :param files: the REST resource used to read files.
    :param max_upload_bytes: the maximum size of a file's body.
    :param now: returns the current wall-clock timestamp.
    :param disk_space: returns the free and used bytes on this node's disk, if known.
    :param external_url: the public base URL, or empty.
    """

    router = Klein()
    runs_in_workers = True
    options = headers.OPTIONS

    def __init__(
        self,
        filesystem: Filesystem,
        files: FileResource,
        max_upload_bytes: int,
        now: Callable[[], int],
        disk_space: Callable[[], tuple[int, int] | None],
        external_url: str = "",
    ) -> None:
        self._filesystem = filesystem
        self._files = files
        self._max_upload_bytes = max_upload_bytes
        self._now = now
        self._disk_space = disk_space
        self._resolver = RequestResolver(filesystem, external_url)
        self._external_url = external_url
        self._base_path = urlsplit(external_url).path.rstrip("/")

    @route(router, "/", methods=("PROPFIND",))
    async def propfind_server_root(self, request: Request) -> Response:
        """List the server root, which contains only ``dav``. Windows and Linux file managers query it first."""
        return await listing.propfind_server_root(request, self._base_path)

    @route(router, PATTERN, methods=("PROPFIND",), is_listing=True)
    async def propfind(self, request: Request) -> Response:
        """Return the properties of a file or directory and, depending on ``Depth``, of its contents."""
        inode = await self._resolver.require(request)
        return await listing.propfind(
            self._filesystem, request, inode, self._now(), self._base_path, self._disk_space()
        )

    @route(router, PATTERN, methods=("GET", "HEAD"))
    async def read(self, request: Request) -> Response:
        """Return a file's content."""
        request = replace(request, headers=conditional.with_quoted_tags(request.headers), directory_expected=False)
        try:
            return await self._files.read(request)
        except FileNotFound, PermissionDenied:
            if request.path.isascii():
                raise
        inode = await self._resolver.require(request)
        return await self._files.read(replace(request, path=inode.path))

    @route(router, PATTERN, methods=("PUT",))
    async def put(self, request: Request) -> Response:
        """Create a file in an existing directory, or replace its content."""
        path, conditions = await self._resolver.put_target(request)
        try:
            return await self._put(request, path, conditions)
        except Exception:
            if _is_from_rclone(request):
                await self._filesystem.failed_replacements.note(request.principal, path)
            raise

    async def _put(self, request: Request, path: str, conditions: Conditions) -> Response:
        recheck = partial(self._resolver.recheck, request, conditions) if conditions.others else None
        session = self._filesystem.drive_session(request.principal, recheck)
        spec = await write_options.WEBDAV_FILE.read(request, session, path, conditions.target)
        try:
            written = await session.save(path, spec, write_options.source_of(request, self._max_upload_bytes))
        except NotAFile:
            raise MethodNotAllowed("the path is a directory", ("PROPFIND", "DELETE", "MOVE", "COPY")) from None
        inode = written.inode
        accepted = _mtime_confirmation(request, inode) | readers_header(spec.outcome(written))
        return Response(
            status=201 if written.created else 204, headers=validators(inode) | tolerance_header(inode) | accepted
        )

    @route(router, PATTERN, methods=("DELETE",))
    async def delete(self, request: Request) -> Response:
        """Delete a file, or a directory and all its contents."""
        inode = await self._resolver.require(request)
        headers.depth(request, headers.INFINITY, *(() if inode.is_directory else ("0",)))
        conditions = await self._resolver.check_conditions(request, inode)
        if _is_from_rclone(request):
            await self._filesystem.failed_replacements.check_removal(request.principal, inode.path)
        item = await self._filesystem.session(request.principal).remove(
            inode.path, recursive=True, preconditions=conditions.target, is_save=True
        )
        if item is None:
            return Response(status=204)
        shortages = await self._filesystem.history.shortages(request.principal, item)
        return Response(status=204, headers=retention_headers(item, shortages))

    @route(router, PATTERN, methods=("MKCOL",))
    async def mkcol(self, request: Request) -> Response:
        """Create a directory inside an existing one."""
        if not await has_empty_body(request):
            raise UnsupportedMediaType("MKCOL does not accept a request body")
        existing = await self._resolver.find(request)
        conditions = await self._resolver.check_conditions(request, existing)
        if existing is None:
            path = await self._resolver.new_path(request, request.path)
            session = self._filesystem.drive_session(request.principal)
            spec = await write_options.WEBDAV_DIRECTORY.read(request, session, path, conditions.target)
            written = await session.create_directory(path, spec.preconditions, spec.mode, spec.readers)
            if written.created:
                return await self._complete(request, 201, spec, written, conditions)
        raise MethodNotAllowed("the path already exists", ("PROPFIND", "DELETE", "MOVE", "COPY"))

    async def _complete(
        self, request: Request, status: int, spec: WriteSpec, written: Written, conditions: Conditions
    ) -> Response:
        """Finish MKCOL or COPY. Unlike a file, a directory cannot be created with a modification time."""
        inode = written.inode
        if inode.is_directory and spec.mtime is not None:
            session = self._filesystem.session(request.principal)
            tokens = conditions.target.only_locks()
            try:
                inode = await session.set_attributes(inode.path, AttributeChanges(mtime=spec.mtime), tokens)
            except PermissionDenied as error:
                error.message += "; the directory was created with the current time"
                raise
        accepted = _mtime_confirmation(request, inode) | readers_header(spec.outcome(written))
        return Response(status=status, headers=accepted)

    @route(router, PATTERN, methods=("MOVE",))
    async def move(self, request: Request) -> Response:
        """Rename or move a file or directory, replacing any existing destination."""
        return await self._transfer(request)

    @route(router, PATTERN, methods=("COPY",))
    async def copy(self, request: Request) -> Response:
        """Copy a file or directory on the server."""
        return await self._transfer(request)

    async def _transfer(self, request: Request) -> Response:
        with suppress(headers.ForeignDestination, BadRequest):  # raised again below
            request.audit.destination, _ = headers.destination(request, self._external_url)
        source = await self._resolver.require(request)
        is_move = request.method == "MOVE"
        depth = headers.depth(request, headers.INFINITY, *(() if is_move and source.is_directory else ("0",)))
        try:
            destination, replaced = await self._resolver.destination(request, source)
        except headers.ForeignDestination:
            request.audit.note_error(BadRequest.code, "the destination is on another server")
            return _foreign_destination_response()
        conditions = await self._resolver.check_conditions(request, source, replaced)
        replacement = Replacement(source, destination, replaced, conditions.target, conditions.destination)
        status = 201 if replaced is None else 204
        if is_move:
            session = self._filesystem.session(request.principal)
            confined = await write_options.confine(request, session, destination, conditions.destination)
            move = MoveRequest(
                source=source.path,
                destination=destination,
                overwrite_tree=replaced is not None,
                preconditions=conditions.target,
                readers=write_options.parse_intent(request.headers),
                is_save=True,
                destination_if_match=confined.if_match,
                destination_inside=confined.inside,
            )
            await session.move(move)
            return Response(status=status)
        spec = write_options.WEBDAV_COPY.parse(request.headers)
        session = self._filesystem.session(request.principal)
        written = await session.copy(replacement, depth == "0", spec.readers, spec.mtime)
        return await self._complete(request, status, spec, written, conditions)

    @route(router, PATTERN, methods=("PROPPATCH",))
    async def proppatch(self, request: Request) -> Response:
        """Set and remove properties atomically."""
        body = await request.body.read(MAX_XML_BYTES)
        inode = await self._resolver.require(request)
        conditions = await self._resolver.check_conditions(request, inode)
        changes, outcomes = proppatch.evaluate(body, inode)
        if changes.any():
            session = self._filesystem.drive_session(request.principal)
            await session.set_properties(inode.path, changes, conditions.target)
        else:
            check_preconditions(inode, conditions.target)
        url = self._base_path + headers.PREFIX + listing.href(inode)
        return listing.multistatus(proppatch_response(url, outcomes).encode())


def _mtime_confirmation(request: Request, inode: Inode) -> dict[str, str]:
    """Return the header that tells an ownCloud client not to set the time in another request."""
    return {"X-OC-Mtime": "accepted"} if inode.mtime == parse_unix_time(request.header("x-oc-mtime")) else {}


def _is_from_rclone(request: Request) -> bool:
    return is_rclone(request.header("user-agent") or "")


def _foreign_destination_response() -> Response:
    return Response(
        status=502,
        headers={"Content-Type": "text/plain; charset=utf-8"},
        body=b"the destination is on another server; only destinations on this server are supported\n",
    )
