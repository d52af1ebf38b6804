"""The file API, ``/v1/files/{path}``."""

import dataclasses
from contextlib import suppress
from functools import partial
from typing import Any, Literal
from urllib.parse import urlsplit

from klein import Klein
from msgspec import UNSET, Struct
from msgspec.structs import replace

from callfs import paths
from callfs.errors import (
    BadRequest,
    CallFSError,
    FileAlreadyExists,
    FileNotFound,
    NotADirectory,
    NotAFile,
    PermissionDenied,
)
from callfs.fs.filesystem import Filesystem
from callfs.fs.readers.previews import Preview
from callfs.fs.write.spec import WriteSpec
from callfs.fs.write.token_writes import restrict_to_token
from callfs.metadata.commands import Written
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.model import Inode, Preconditions
from callfs.sharing import is_private
from callfs.tokens import Op
from callfs.web import response_headers, write_options
from callfs.web.bodies import reject_body
from callfs.web.compression import compress_listing
from callfs.web.messages import Request, Response
from callfs.web.parameters import parse_boolean
from callfs.web.query import Parameter
from callfs.web.responses import json_response
from callfs.web.rest.files import download
from callfs.web.rest.files import patch as file_patch
from callfs.web.rest.files.directories import json_array
from callfs.web.rest.files.directory_archive import archive_response, selected_paths
from callfs.web.rest.files.directory_archive import is_requested as is_archive_requested
from callfs.web.rest.files.shards import build_manifest
from callfs.web.rest.files.thumbnail import THUMBNAIL_PARAMETERS, ThumbnailRead, Via, is_thumbnail_request
from callfs.web.routing import Operation, route
from callfs.web.schemas import BYTES
from callfs.web.semantics import conditional
from callfs.web.semantics.dates import rfc3339
from callfs.web.semantics.representation import (
    JSON,
    Entry,
    common_headers,
    file_location,
    location,
    readers_header,
    retention_headers,
    tolerance_header,
    validators,
)

PATTERN = "/v1/files/{path}"
_WRITE_ERRORS = (400, 409, 412, 423, 504)
READ_PARAMETERS = (
    Parameter("download", "Adds Content-Disposition: attachment.", bool),
    download.FILENAME,
    Parameter("archive", "zip: download a directory and its contents as a ZIP archive.", Literal["zip"]),
    Parameter(
        "entry",
        "With archive: include only these files and subdirectories. Their paths are relative to the directory.",
        list[str],
    ),
    *THUMBNAIL_PARAMETERS,
    Parameter("manifest", "Return the shard manifest of an erasure-coded file; 400 for any other file.", bool),
)
SHARE = Parameter(
    "share",
    "With copy_from: give a new copy the readers of its directory, unless the source's own mode is private.",
    bool,
)
CREATE_PARAMETERS = (
    Parameter("copy_from", "The path of a file to copy the content from. The request must have no body."),
    SHARE,
    *write_options.PLACEMENT_PARAMETERS,
)
PUT_PARAMETERS = (
    Parameter("overwrite", "false: only create the file, and return 412 if the path exists.", bool),
    *CREATE_PARAMETERS,
)


class WrittenFile(Struct):
    """The file that was written with a token. With an API key, the response has no body."""

    path: str


class FileResource:
    """
    Routes that read, write, move and delete files and directories by path.

    :param max_upload_bytes: the maximum body size. Larger bodies are rejected with 413.
    :param external_url: the base URL that clients use. Its path, such as ``/store``, is the prefix of ``Location``.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(
        self,
        filesystem: Filesystem,
        max_upload_bytes: int,
        external_url: str = "",
    ) -> None:
        self._filesystem = filesystem
        self._instance_id = filesystem.instance_id
        self._max_upload_bytes = max_upload_bytes
        self._external_url = external_url
        self._base_path = urlsplit(external_url).path.rstrip("/")

    @route(router, PATTERN, methods=("GET", "HEAD"), parameters=READ_PARAMETERS)
    @Operation(
        "readFile",
        "files",
        {
            200: "The content or thumbnail of a file, or a JSON array of a directory's entries.",
            **download.READ_RESULTS,
        },
        head="headFile",
        errors=(400, 403, 404, 412, 415, 416),
        headers=download.READ_HEADERS,
        returns={**BYTES, JSON: (list[Entry], Any)},
        sends=response_headers.ENTRY,
    )
    async def read(self, request: Request) -> Response:
        """
        Read a file, or list a directory.

        The X-CallFS headers have the entry's attributes, and Repr-Digest has a file's SHA-256 once it is known.
        X-CallFS-Lost marks a file that is known to have no intact content.
        """
        disposition = download.disposition_of(request)
        if request.parameters:
            if is_thumbnail_request(request):
                inode = await self._stat(request, "thumbnail")
                thumbnail = ThumbnailRead(self._filesystem, request, inode, Via.CREDENTIALS, disposition)
                return await thumbnail.response()
            if parse_boolean("manifest", request.query("manifest")):
                return await self._manifest(request)
            selected = selected_paths(request)
            if is_archive_requested(request):
                return await archive_response(
                    self._filesystem,
                    request,
                    request.principal,
                    request.path,
                    selected=selected,
                    name=disposition.name,
                )
            if selected:
                raise BadRequest("entry selects the contents of an archive; add archive=zip")
        if request.method == "HEAD":
            inode = await self._stat(request)
            if inode.is_directory:
                return self._directory_head(request, inode)
            return download.head_response(request, inode, self._instance_id, disposition=disposition)
        if (token := request.principal.token) is not None and not token.allows("read", request.path):
            await self._stat(request)  # refuses a file
            return await self._list(request)
        if conditional.is_conditional(request.headers):
            # Evaluate the preconditions before opening the content. If it is on another node, opening it would
            # start a needless transfer, or fail if that node is unreachable.
            inode = await self._stat(request)
            if not inode.is_directory:
                response = download.not_modified_response(request, inode, disposition=disposition)
                if response is not None:
                    return response
        admit = partial(download.reserve_memory, request, self._filesystem)
        try:
            opened = await self._filesystem.session(request.principal).open(
                request.path, request.directory_expected, admit
            )
        except NotAFile:
            return await self._list(request)
        return download.get_response(request, opened, self._instance_id, disposition=disposition)

    @route(router, PATTERN, methods=("POST",), parameters=CREATE_PARAMETERS)
    @Operation(
        "createFile",
        "files",
        {201: "Created. Returns Location and, for a file, ETag.", 200: "The directory already exists."},
        description="Missing parents are created. If the path exists, the response is 409 and nothing changes.",
        errors=(*_WRITE_ERRORS, 403, 404, 413, 415, 507),
        headers=write_options.FILE.honors,
        body=BYTES,
        sends=response_headers.WRITTEN,
    )
    async def create(self, request: Request) -> Response:
        """Create a file from the body or from another file, or, with a trailing slash, a directory."""
        try:
            if request.directory_expected:
                return await self._create_directory(request)
            return await self._write(request, create_only=True)
        except FileAlreadyExists as error:
            if request.principal.token is not None:
                raise FileAlreadyExists(error.message) from error  # without the addresses of nodes
            raise await self._conflict(error) from error

    async def _create_directory(self, request: Request) -> Response:
        if "copy_from" in request.parameters:
            raise BadRequest("copy_from creates a file, but the path has a trailing slash")
        _reject_share(request)
        session = self._filesystem.session(request.principal)
        spec = await write_options.DIRECTORY.read(request, session, request.path)
        await reject_body(request, "a request that creates a directory must not have a body")
        written = await session.create_directory(request.path, spec.preconditions, spec.mode, spec.readers)
        return self._write_response(written, spec)

    @route(router, PATTERN, methods=("PUT",), parameters=PUT_PARAMETERS)
    @Operation(
        "putFile",
        "files",
        {201: "Created. Returns Location and ETag.", 200: "Replaced. Returns Location and ETag."},
        description="The replacement is atomic: readers see either the old or the new content. With copy_from and "
        "X-CallFS-Readers, a new copy has its source's mode, and a private copy makes the replaced file private.",
        errors=(*_WRITE_ERRORS, 403, 404, 413, 415, 507),
        headers=write_options.FILE.honors,
        body=BYTES,
        sends=response_headers.WRITTEN,
    )
    async def put(self, request: Request) -> Response:
        """Create a file, or replace its content, from the body or from another file."""
        if request.directory_expected:
            raise NotAFile("PUT writes a file, but the path has a trailing slash")
        return await self._write(request, create_only=False)

    async def _write(self, request: Request, create_only: bool) -> Response:
        session, path = self._filesystem.session(request.principal), request.path
        source = request.parameters.get("copy_from")
        if source is None and request.parameters:
            _reject_share(request)
        spec = await (write_options.FILE if source is None else write_options.COPY).read(request, session, path)
        if create_only:
            spec = replace(spec, create_only=True)
        elif request.parameters and not parse_boolean("overwrite", request.query("overwrite"), default=True):
            spec = replace(spec, preconditions=replace(spec.preconditions, if_none_match=conditional.ANY))
        if (token := request.principal.token) is not None:
            spec = restrict_to_token(token, spec)
            content = write_options.source_of(request, min(self._max_upload_bytes, token.max_size))
            response = self._write_response(await session.write(path, spec, content), spec)
            return json_response(request, WrittenFile(path), response.status, response.headers)
        if source is None:
            written = await session.write(path, spec, write_options.source_of(request, self._max_upload_bytes))
            return self._write_response(written, spec)
        request.audit.source = source_path = paths.canonical(source)
        await reject_body(request, "a request with copy_from must not have a body")
        if source_path == paths.ROOT or paths.indicates_directory(source):
            raise NotADirectory("copy_from must be the path of a file, without a trailing slash")
        return self._write_response(await session.copy_file(source_path, path, spec, SHARE.of(request)), spec)

    @route(
        router,
        PATTERN,
        methods=("PATCH",),
        parameters=(Parameter("overwrite", "Same as overwrite in the body.", bool),),
    )
    @Operation(
        "changeFile",
        "files",
        description="A directory and its whole subtree are renamed atomically.",
        errors=(*_WRITE_ERRORS, 403, 404, 413, 507),
        headers=write_options.CONDITIONS + write_options.IF_READABLE,
        body=file_patch.Change,
        returns=file_patch.Changed,
        sends=response_headers.VALIDATORS,
    )
    async def patch(self, request: Request) -> Response:
        """Rename or move a file or directory, or change its attributes."""
        if request.path == paths.ROOT:
            raise BadRequest("the root can't be moved or changed")
        try:
            conditions = conditional.write_preconditions(request.headers)
            overwrite = parse_boolean("overwrite", request.query("overwrite"))
            inode = await self._filesystem.session(request.principal).stat_for_change(
                request.path, request.directory_expected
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
            overwrite=overwrite,
            directory_expected=request.directory_expected,
            preconditions=conditions,
        )
        session = self._filesystem.session(request.principal)
        readers = write_options.parse_intent(request.headers)
        if move.destination != move.source:
            confined = await write_options.confine(request, session, move.destination, conditions)
            of_source = write_options.with_readable(request.headers, conditions)
            move = dataclasses.replace(
                move, preconditions=of_source, destination_inside=confined.inside, readers=readers
            )
        elif readers is not None:
            raise BadRequest("X-CallFS-Readers applies only to a move; set the mode instead")
        else:
            write_options.refuse_readable(request.headers)
        preview = Preview()
        may_close_replaced = move.overwrite and move.destination != move.source and is_private(inode.mode)
        if (
            may_close_replaced
            or move.replace_directory
            or paths.parent(move.destination) != paths.parent(move.source)
        ):
            preview = await self._filesystem.previews.of_move(request.principal, move)
        try:
            moved = await session.move(move)
        except FileAlreadyExists as error:
            raise await self._conflict(error) from error
        changed = file_patch.Changed(
            moved.inode.path,
            moved.links_ended or UNSET,
            sorted(preview.gains) or UNSET,
            sorted(preview.loses) or UNSET,
        )
        return json_response(request, changed, headers={} if moved.inode.is_directory else validators(moved.inode))

    @route(
        router,
        PATTERN,
        methods=("DELETE",),
        parameters=(
            Parameter("recursive", "Delete a directory and all of its contents.", bool),
            Parameter(
                "permanent",
                "Bypass the trash, and delete the versions too. It requires manage.",
                bool,
            ),
        ),
    )
    @Operation(
        "deleteFile",
        "files",
        {204: "Deleted. If the entry is in the trash, X-CallFS-Version identifies it."},
        errors=(*_WRITE_ERRORS, 403, 404),
        headers=write_options.CONDITIONS + write_options.IF_READABLE,
        sends=response_headers.RETAINED,
    )
    async def delete(self, request: Request) -> Response:
        """
        Delete a file, an empty directory, or with ``recursive`` a whole tree.

        A recursive deletion requires permission to delete everything in the tree. For an entry in the trash,
        X-CallFS-Retained-At and X-CallFS-Retained-Until give the period. X-CallFS-Retained-Unless-Full lists the
        shortages for which it can be purged earlier: disk and quota.
        """
        item = await self._filesystem.session(request.principal).remove(
            request.path,
            recursive=parse_boolean("recursive", request.query("recursive")),
            directory_expected=request.directory_expected,
            preconditions=await self._preconditions(request),
            permanent=parse_boolean("permanent", request.query("permanent")),
        )
        if item is None:
            return Response(status=204)
        shortages = await self._filesystem.history.shortages(request.principal, item)
        return Response(status=204, headers=retention_headers(item, shortages))

    async def _preconditions(self, request: Request) -> Preconditions:
        given = write_options.with_readable(request.headers, conditional.write_preconditions(request.headers))
        if given.if_unmodified_since is not None:
            with suppress(FileNotFound, PermissionDenied):
                return conditional.resolve_date(
                    given, await self._filesystem.session(request.principal).stat(request.path)
                )
        return given

    def _write_response(self, written: Written, spec: WriteSpec) -> Response:
        inode = written.inode
        headers = {"Location": self._base_path + location(inode)}
        if not inode.is_directory:
            headers |= validators(inode) | tolerance_header(inode)
        if spec.readers is not None:
            headers |= readers_header(spec.outcome(written))
        if spec.mtime == inode.mtime:
            headers["X-CallFS-MTime"] = rfc3339(inode.mtime)
        return Response(status=201 if written.created else 200, headers=headers)

    async def _conflict(self, error: FileAlreadyExists) -> FileAlreadyExists:
        """Build the conflict error for the client. For a file on another node, add its URL and a suggestion."""
        holder = error.details.get("instance_id")
        if holder in (None, self._instance_id):
            return FileAlreadyExists(error.message)
        suggestion = (
            "choose another path, or replace the file's content with PUT on this node or on the node that stores it"
        )
        details = {**error.details, "error": error.message, "suggestion": suggestion}
        if (endpoint := await self._filesystem.api_endpoint(holder)) is not None:
            details["update_url"] = endpoint.rstrip("/") + file_location(error.details["existing_path"])
        return FileAlreadyExists(error.message, **details)

    async def _stat(self, request: Request, *other_ops: Op) -> Inode:
        """Return the requested entry. For a file, a token needs ``read`` or one of ``other_ops``."""
        inode = await self._filesystem.session(request.principal).stat(request.path, request.directory_expected)
        if (token := request.principal.token) is not None:
            ops: tuple[Op, ...] = ("list",) if inode.is_directory else ("read", *other_ops)
            token.check_permitted(request.path, *ops)
        return inode

    async def _manifest(self, request: Request) -> Response:
        inode = await self._stat(request)
        manifest = build_manifest(inode, self._external_url, self._instance_id)
        if (response := download.not_modified_response(request, inode, derived=True)) is not None:
            return response
        headers = validators(inode) | download.derived_headers(inode)
        return json_response(request, manifest, headers=headers)

    def _directory_head(self, request: Request, inode: Inode) -> Response:
        conditional.evaluate_read(request.headers, None, None)
        return Response(headers={"Content-Type": JSON} | common_headers(inode))

    async def _list(self, request: Request) -> Response:
        if (token := request.principal.token) is not None:
            token.check_permitted(request.path, "list")
        listing = await self._filesystem.session(request.principal).listing(request.path)
        conditional.evaluate_read(request.headers, None, None)
        headers = {"Content-Type": JSON} | common_headers(listing.first.directory)
        response = Response(headers=headers, body=json_array(listing, self._instance_id))
        return compress_listing(request.headers, response)


def _reject_share(request: Request) -> None:
    if SHARE.of(request):
        raise BadRequest("share applies only to a copy; add copy_from, or remove it")
