"""The file API, ``/v1/files/{path}``."""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import suppress
from itertools import starmap
from urllib.parse import urlsplit

import msgspec
from klein import Klein

from callfs import paths
from callfs.errors import (
    BadRequest,
    CallFSError,
    FileAlreadyExists,
    NotADirectory,
    NotAFile,
    PayloadTooLarge,
)
from callfs.fs.filesystem import Coding, ExpectedDigest, Filesystem, Upload
from callfs.fs.thumbnails.service import Thumbnails
from callfs.metadata.commands import Written
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.model import Inode, Preconditions
from callfs.web.bodies import reject_body, reject_form
from callfs.web.messages import Request, Response
from callfs.web.openapi.schemas import boolean, text
from callfs.web.parameters import parse_boolean, parse_integer
from callfs.web.query import Parameter
from callfs.web.responses import json_response
from callfs.web.rest.files import download
from callfs.web.rest.files import patch as file_patch
from callfs.web.rest.files.directories import json_array
from callfs.web.rest.files.directory_archive import archive_response, selected_paths
from callfs.web.rest.files.directory_archive import is_requested as is_archive_requested
from callfs.web.rest.files.placement_options import PARAMETERS as PLACEMENT
from callfs.web.rest.files.placement_options import PlacementValidator
from callfs.web.rest.files.shards import build_manifest
from callfs.web.rest.files.thumbnail import THUMBNAIL, is_thumbnail_request, thumbnail_response
from callfs.web.routing import route
from callfs.web.semantics import conditional, digests, initial_attributes, user_headers
from callfs.web.semantics.dates import rfc3339
from callfs.web.semantics.representation import (
    JSON,
    common_headers,
    content_type_to_store,
    location,
    retention_headers,
    stored_headers,
    tolerance_header,
    validators,
)

PATTERN = "/v1/files/{path}"
READ_PARAMETERS = (
    Parameter("download", "Adds Content-Disposition: attachment.", boolean()),
    Parameter("archive", "zip: download a directory and its contents as a ZIP archive.", text(enum=["zip"])),
    Parameter(
        "entry",
        "With archive: include only these files and subdirectories. Their paths are relative to the directory.",
        {"type": "array", "items": text()},
        is_reserved=False,
    ),
    THUMBNAIL,
    Parameter("manifest", "Return the shard manifest of an erasure-coded file; 400 for any other file.", boolean()),
)
CREATE_PARAMETERS = (
    Parameter("copy_from", "The path of a file to copy the content from. The request must have no body."),
    *PLACEMENT,
)
PUT_PARAMETERS = (
    Parameter("overwrite", "false: only create the file, and return 412 if the path exists.", boolean()),
    *CREATE_PARAMETERS,
)
RequestedPlacement = tuple[str | None, Coding | None]
"""The backend and erasure coding that a client requested for a new file."""
MAX_BUFFERED_BODY_BYTES = 64 * 1024
"""Maximum size of a body that is passed on as bytes, without streaming, if it arrived with its headers."""


class FileResource:
    """
    Routes that read, write, move and delete files and directories by path.

    :param placements: validates the backend and node that a client requests.
    :param max_upload_bytes: the maximum body size. Larger bodies are rejected with 413.
    :param external_url: the base URL that clients use. Its path, such as ``/store``, is the prefix of ``Location``.
    :param thumbnails: ``None`` if thumbnails are disabled.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(
        self,
        filesystem: Filesystem,
        placements: PlacementValidator,
        max_upload_bytes: int,
        external_url: str = "",
        thumbnails: Thumbnails | None = None,
    ) -> None:
        self._thumbnails = thumbnails
        self._filesystem = filesystem
        self._placements = placements
        self._instance_id = placements.instance_id
        self._max_upload_bytes = max_upload_bytes
        self._external_url = external_url
        self._base_path = urlsplit(external_url).path.rstrip("/")

    @route(router, PATTERN, methods=("GET", "HEAD"), parameters=READ_PARAMETERS)
    async def read(self, request: Request) -> Response:
        """Return the content of a file or the entries of a directory."""
        as_attachment = False
        if request.parameters:
            as_attachment = parse_boolean("download", request.query("download"))
            if is_thumbnail_request(request):
                return await thumbnail_response(self._thumbnails, request, await self._stat(request))
            if parse_boolean("manifest", request.query("manifest")):
                return await self._manifest(request)
            selected = selected_paths(request)
            if is_archive_requested(request):
                return await archive_response(
                    self._filesystem, request, request.principal, request.path, selected=selected
                )
            if selected:
                raise BadRequest("entry selects the contents of an archive; add archive=zip")
        if request.method == "HEAD":
            inode = await self._stat(request)
            if inode.is_directory:
                return self._directory_head(request, inode)
            return download.head_response(request, inode, self._instance_id, as_attachment=as_attachment)
        if conditional.is_conditional(request.headers):
            # Evaluate the preconditions before opening the content. If it is on another node, opening it would
            # start a needless transfer, or fail if that node is unreachable.
            inode = await self._stat(request)
            if not inode.is_directory and (response := download.not_modified_response(request, inode)) is not None:
                return response
        try:
            opened = await self._filesystem.open(request.principal, request.path, request.directory_expected)
        except NotAFile:
            return await self._list(request)
        return download.get_response(request, opened, self._instance_id, as_attachment=as_attachment)

    @route(router, PATTERN, methods=("POST",), parameters=CREATE_PARAMETERS)
    async def create(self, request: Request) -> Response:
        """Create a file from the body or from another file, or, with a trailing slash, a directory."""
        try:
            return self._write_response(request, await self._create(request))
        except FileAlreadyExists as error:
            raise await self._conflict(error) from error

    async def _create(self, request: Request) -> Written:
        placement = self._placements.for_creation(request)
        source = request.query("copy_from")
        # Dates don't apply to a new entry.
        conditions = await self._confine(request, conditional.write_preconditions(request.headers))
        if request.directory_expected:
            if source is not None:
                raise BadRequest("copy_from creates a file, but the path has a trailing slash")
            await reject_body(request, "a request that creates a directory must not have a body")
            if user_headers.from_request(request.headers):
                raise BadRequest("a directory can't have tags or user metadata")
            if initial_attributes.mtime_of(request.headers) is not None:
                raise BadRequest(f"{initial_attributes.SET_MTIME} applies only to files")
            mode = initial_attributes.mode_of(request.headers)
            return await self._filesystem.create_directory(request.principal, request.path, conditions, mode)
        if source is not None:
            return await self._copy(request, source, conditions, placement)
        upload = self._upload(request, conditions, placement)
        return await self._filesystem.create_file(request.principal, request.path, upload)

    @route(router, PATTERN, methods=("PUT",), parameters=PUT_PARAMETERS)
    async def put(self, request: Request) -> Response:
        """Create a file, or replace its content, from the body or from another file."""
        if request.directory_expected:
            raise NotAFile("PUT writes a file, but the path has a trailing slash")
        placement = self._placements.for_creation(request)
        conditions = await self._confine(request, await self._preconditions(request))
        if request.parameters:
            if not parse_boolean("overwrite", request.query("overwrite"), default=True):
                conditions = msgspec.structs.replace(conditions, if_none_match=conditional.ANY)
            source = request.query("copy_from")
            if source is not None:
                return self._write_response(
                    request, await self._copy(request, source, conditions, placement, replace=True)
                )
        upload = self._upload(request, conditions, placement)
        return self._write_response(
            request, await self._filesystem.put_file(request.principal, request.path, upload)
        )

    def upload(self, request: Request, conditions: Preconditions) -> Upload:
        """Return the body and headers of a PUT as an upload, for a front end with its own preconditions."""
        return self._upload(request, conditions, self._placements.for_creation(request))

    @route(
        router,
        PATTERN,
        methods=("PATCH",),
        parameters=(Parameter("overwrite", "Same as overwrite in the body.", boolean()),),
    )
    async def patch(self, request: Request) -> Response:
        """Rename or move a file or directory, or change its attributes."""
        if request.path == paths.ROOT:
            raise BadRequest("the root can't be moved or changed")
        try:
            conditions = conditional.write_preconditions(request.headers)
            overwrite = parse_boolean("overwrite", request.query("overwrite"))
            inode = await self._filesystem.stat_for_change(
                request.principal, request.path, request.directory_expected
            )
            conditions = conditional.resolve_date(conditions, inode)
            check_preconditions(inode, conditions)
        except CallFSError:
            # Log the destination of a refused move, unless the client is waiting for permission to send it.
            if "expect" not in request.headers:
                with suppress(CallFSError):
                    await file_patch.read_change(request)
            raise
        move = file_patch.move_request(
            await file_patch.read_change(request),
            inode,
            request.principal,
            self._placements,
            overwrite=overwrite,
            directory_expected=request.directory_expected,
            preconditions=conditions,
        )
        try:
            moved = await self._filesystem.move(request.principal, move)
        except FileAlreadyExists as error:
            raise await self._conflict(error) from error
        return json_response(request, {"path": moved.path}, headers={} if moved.is_directory else validators(moved))

    @route(
        router,
        PATTERN,
        methods=("DELETE",),
        parameters=(
            Parameter("recursive", "Delete a directory and all of its contents.", boolean()),
            Parameter("permanent", "Bypass the trash. It requires manage.", boolean(), is_reserved=False),
        ),
    )
    async def delete(self, request: Request) -> Response:
        """Delete a file, an empty directory, or with ``recursive`` a whole tree."""
        item = await self._filesystem.remove(
            request.principal,
            request.path,
            recursive=parse_boolean("recursive", request.query("recursive")),
            directory_expected=request.directory_expected,
            preconditions=await self._preconditions(request),
            permanent=parse_boolean("permanent", request.query("permanent")),
        )
        return Response(status=204, headers=retention_headers(item))

    def _preconditions(self, request: Request) -> Awaitable[Preconditions]:
        return conditional.commit_preconditions(
            request.headers, lambda: self._filesystem.stat(request.principal, request.path)
        )

    def _confine(self, request: Request, conditions: Preconditions) -> Awaitable[Preconditions]:
        directory = conditional.private_directory(request.headers, request.path)
        return self._filesystem.confine(request.principal, request.path, directory, conditions)

    def _write_response(self, request: Request, written: Written) -> Response:
        headers = {"Location": self._base_path + location(written.inode)}
        if not written.inode.is_directory:
            headers |= validators(written.inode) | tolerance_header(written.inode)
        if initial_attributes.mtime_of(request.headers) == written.inode.mtime:
            # This confirms the request header, which older versions ignore.
            headers["X-CallFS-MTime"] = rfc3339(written.inode.mtime)
        return Response(status=201 if written.created else 200, headers=headers)

    async def _conflict(self, error: FileAlreadyExists) -> FileAlreadyExists:
        """Build the conflict error for the client. If the existing file is on another node, look up its URL."""
        owner = self._placements.other_node(error)
        endpoint = None if owner is None else await self._filesystem.api_endpoint(owner)
        return self._placements.conflict(error, endpoint)

    async def _stat(self, request: Request) -> Inode:
        return await self._filesystem.stat(request.principal, request.path, request.directory_expected)

    async def _manifest(self, request: Request) -> Response:
        inode = await self._stat(request)
        manifest = build_manifest(inode, self._external_url, self._instance_id)
        if (response := download.not_modified_response(request, inode, derived=True)) is not None:
            return response
        headers = validators(inode) | download.derived_cache_headers(request)
        return json_response(request, manifest, headers=headers)

    def _directory_head(self, request: Request, inode: Inode) -> Response:
        conditional.evaluate_read(request.headers, None, None)
        return Response(headers={"Content-Type": JSON} | common_headers(inode))

    async def _list(self, request: Request) -> Response:
        listing = await self._filesystem.listing(request.principal, request.path)
        conditional.evaluate_read(request.headers, None, None)
        headers = (
            {"Content-Type": JSON}
            | common_headers(listing.first.directory)
            | download.private_cache_headers(request)
        )
        return Response(headers=headers, body=json_array(listing, self._instance_id))

    async def _copy(
        self,
        request: Request,
        source: str,
        conditions: Preconditions,
        placement: RequestedPlacement,
        replace: bool = False,
    ) -> Written:
        path = request.audit.source = paths.canonical(source)
        await reject_body(request, "a request with copy_from must not have a body")
        if user_headers.from_request(request.headers):
            raise BadRequest("a copy has the tags and user metadata of its source; change them with PATCH")
        if (initial_attributes.mode_of(request.headers), initial_attributes.mtime_of(request.headers)) != (
            None,
            None,
        ):
            raise BadRequest("a copy can't be given a mode or modification time; change them with PATCH")
        if path == paths.ROOT or paths.indicates_directory(source):
            raise NotADirectory("copy_from must be the path of a file, without a trailing slash")
        backend, coding = placement
        return await self._filesystem.copy_file(
            request.principal, path, request.path, conditions, backend, replace=replace, coding=coding
        )

    def _upload(self, request: Request, conditions: Preconditions, placement: RequestedPlacement) -> Upload:
        reject_form(request)
        if "content-range" in request.headers:
            # RFC 9110, section 14.5: a server without partial PUT support must not store the part as the whole
            # file.
            raise BadRequest("Content-Range isn't supported here: send the whole file")
        declared = _declared_size(request)
        if declared is not None and declared > self._max_upload_bytes:
            raise PayloadTooLarge(f"the body exceeds the limit of {self._max_upload_bytes} bytes")
        buffered = request.body.read_if_buffered(MAX_BUFFERED_BODY_BYTES)
        return Upload(
            body=aiter(request.body) if buffered is None else buffered,
            max_size=self._max_upload_bytes,
            declared_size=declared,
            content_type=content_type_to_store(request.header("content-type")),
            headers=stored_headers(request.headers),
            digests=tuple(starmap(ExpectedDigest, digests.expected_digests(request.headers))),
            preconditions=conditions,
            backend=placement[0],
            coding=placement[1],
            stores_checksums="oc-checksum" in request.headers,
            mode=initial_attributes.mode_of(request.headers),
            mtime=initial_attributes.mtime_of(request.headers),
        )


def _declared_size(request: Request) -> int | None:
    """
    Return the size of the body. The macOS Finder sends it chunked, with the size in a header of its own.

    :raises BadRequest: the sizes differ. Some proxies drop or truncate chunked bodies.
    """
    length, header = request.body.declared_length, request.headers.get("x-expected-entity-length")
    if header is None:
        return length
    expected = parse_integer("X-Expected-Entity-Length", header, 0, (1 << 63) - 1)
    if length not in (None, expected):
        raise BadRequest(
            f"the body has {length} bytes, but X-Expected-Entity-Length is {expected}; "
            "check that your proxy forwards chunked uploads"
        )
    return expected
