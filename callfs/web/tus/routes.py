"""The routes for resumable uploads (tus 1.0), ``/v1/uploads``."""

from base64 import b64decode
from collections.abc import Coroutine
from contextlib import suppress
from typing import Literal

import msgspec
from klein import Klein
from msgspec import Struct
from msgspec.structs import replace

from callfs.account_rules import is_numbered
from callfs.errors import (
    AuthenticationFailed,
    BadRequest,
    CallFSError,
    ChecksumMismatch,
    PermissionDenied,
    PreconditionFailed,
)
from callfs.fs.filesystem import Filesystem
from callfs.model import Principal
from callfs.telemetry import tracing
from callfs.tokens import TokenLimits
from callfs.web import response_headers, write_options
from callfs.web.errors import error_response
from callfs.web.internal.blobs import INSTANCE_HEADER
from callfs.web.messages import Request, Response
from callfs.web.parameters import parse_boolean, parse_integer_or_none
from callfs.web.query import Parameter
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import BYTES, Count
from callfs.web.semantics import tus
from callfs.web.tus.front_end import to_tus_error
from callfs.web.tus.local import COLLECTION, LocalUploads, Upload
from callfs.web.tus.remote import ADMIN_HEADER, KEY_HEADER, TOKEN_HEADER, RemoteUploads
from callfs.web.write_options import PLACEMENT_PARAMETERS

CHECKSUM_MISMATCH = 460

_OVERRIDE = "X-HTTP-Method-Override"
_METHODS = ("HEAD", "PATCH", "DELETE")

_OFFSET = "Upload-Offset is the number of bytes received."
_ERRORS = (400, 403, 404, 412, 413, 415, 423, 460, 504, 507)
_CREATE_HEADERS = (
    Parameter("Upload-Length", "The total size in bytes.", Count),
    Parameter("Upload-Defer-Length", "Send 1 instead of Upload-Length to declare the size in a later PATCH."),
    Parameter("Upload-Concat", "partial, or final; followed by the space-separated URLs of the partial uploads."),
    Parameter(
        "Upload-Metadata",
        "Base64-encoded values for path (or directory and filename), filetype, mtime and overwrite. "
        "callfs-cache-control, callfs-content-disposition, callfs-content-encoding and callfs-content-language are "
        "stored as those headers.",
    ),
    *write_options.TUS.honors,
)
_APPEND_HEADERS = (
    Parameter("Upload-Offset", "The offset of the body; 409 if it is not the upload's current offset.", Count),
    Parameter("Upload-Length", "The total size in bytes, if it was deferred at creation.", Count),
    Parameter(
        "Upload-Checksum",
        "sha1, sha256 or sha512, followed by a space and the base64-encoded checksum of the body.",
    ),
)
_VERSION = Parameter("Tus-Resumable", "The version of the tus protocol.")
_PROGRESS_HEADERS = (
    _VERSION,
    response_headers.ETAG,
    response_headers.READERS,
    Parameter("Upload-Offset", "The number of bytes received.", Count),
    Parameter("Upload-Length", "The total size in bytes.", Count),
    Parameter("Upload-Defer-Length", "Present while the total size is unknown.", Literal["1"]),
    Parameter("Upload-Metadata", "As sent at the upload's creation."),
    Parameter("Upload-Concat", "As sent at the upload's creation."),
    Parameter("Upload-Expires", "The HTTP date at which an idle upload is deleted."),
    Parameter("X-CallFS-Path", "The percent-encoded path of the file, once it exists."),
)


class Uploads(Struct):
    """The resumable uploads and then the multipart uploads, each oldest first."""

    uploads: list[Upload]


class UploadResource:
    """
    Routes that create uploads, append to them and report their progress.

    An upload's URL ends with the ID of the node that stores it. Other nodes forward requests to that node. The URL
    of a shared upload names no node.

    :param has_disk: whether this node stores uploads itself. Only its main process knows those.
    """

    router = Klein()

    def __init__(self, local: LocalUploads, remote: RemoteUploads, has_disk: bool = True) -> None:
        self.runs_in_workers = not has_disk
        self._local = local
        self._remote = remote

    @route(router, COLLECTION, methods=("POST",), parameters=PLACEMENT_PARAMETERS)
    @Operation(
        "beginUpload",
        "uploads",
        {201: "Created. Location is the URL of the upload."},
        description="The request body, if any, is stored as the start of the file.",
        errors=(*_ERRORS, 429),
        headers=_CREATE_HEADERS,
        body=BYTES,
        sends=(response_headers.LOCATION, *_PROGRESS_HEADERS),
    )
    async def create(self, request: Request) -> Response:
        """
        Create a resumable upload (tus 1.0).

        If the disks are encrypted, the upload's last request takes longer and briefly needs twice the space. A
        request with Tus-Resumable must send its data as application/offset+octet-stream.
        """
        return await tus_response(request, self._local.create(request, self._remote))

    @route(
        router,
        COLLECTION,
        methods=("GET",),
        parameters=(Parameter("all", "List the uploads of all users. For administrators only.", bool),),
    )
    @Operation("listUploads", "uploads", errors=(400, 403), sends=(_VERSION,))
    async def list_uploads(self, request: Request) -> Uploads:
        """List the caller's unfinished resumable uploads on this node, and their S3 multipart uploads."""
        uploads = await self._local.describe(request.principal, parse_boolean("all", request.query("all")))
        return Uploads(uploads)

    @route(router, COLLECTION + "/{id}", methods=(*_METHODS, "POST"))
    @Operation(
        "headUpload",
        "uploads",
        _OFFSET,
        summary="Get the progress of an upload",
        description="Cancels any append in progress. The offset reaches the total size only once the file exists.",
        errors=(404, 412, 423),
        sends=_PROGRESS_HEADERS,
    )
    @Operation(
        "addToUpload",
        "uploads",
        {204: _OFFSET},
        method="PATCH",
        summary="Append to an upload",
        description="When the last byte arrives, the file is created, or rejected with the same errors as PUT.",
        errors=(*_ERRORS, 409),
        headers=_APPEND_HEADERS,
        body=BYTES,
        sends=_PROGRESS_HEADERS,
    )
    @Operation(
        "endUpload",
        "uploads",
        {204: "The upload was deleted."},
        method="DELETE",
        summary="Terminate an upload and delete its data",
        errors=(404, 412, 423),
        sends=(_VERSION,),
    )
    @Operation(
        "useUpload",
        "uploads",
        {200: _OFFSET, 204: "Done."},
        method="POST",
        summary="Send another method as POST, for clients that only support POST",
        errors=(*_ERRORS, 409),
        headers=(Parameter(_OVERRIDE, "The method to use.", Literal["PATCH", "HEAD", "DELETE"]),),
        body=BYTES,
        sends=_PROGRESS_HEADERS,
    )
    async def handle(self, request: Request) -> Response:
        """Report an upload's progress, append to it, or terminate it (tus 1.0)."""
        upload = request.captured["id"]
        override = request.header(_OVERRIDE)
        method = request.method if override is None or request.method != "POST" else override.strip().upper()
        if method == "POST" and not upload:
            return await self.create(request)
        if method not in _METHODS:
            raise BadRequest(f"a POST to an upload requires {_OVERRIDE} with one of: {', '.join(_METHODS)}")
        start = write_options.range_start(request.headers)
        if method == "PATCH" and start not in (None, parse_integer_or_none(request.header("upload-offset"))):
            raise BadRequest(f"Content-Range starts at byte {start}, but Upload-Offset does not")
        uploads = self._local if self._local.is_local(upload) else self._remote
        return await tus_response(request, uploads.handle(request, method, upload), method)


class InternalUploadResource:
    """The route through which other nodes access this node's uploads."""

    router = Klein()

    def __init__(self, local: LocalUploads, filesystem: Filesystem) -> None:
        self._local = local
        self._users = filesystem.users
        self._instance_id = filesystem.instance_id

    @route(router, "/v1/internal/uploads/{id}", methods=(*_METHODS, "POST"), access=Access.PEER)
    async def handle(self, request: Request) -> Response:
        """Query, append to or terminate an upload, or convert it to a blob, on behalf of a user of another node."""
        response = await tus_response(request, self._handle(request))
        return replace(response, headers={**response.headers, INSTANCE_HEADER: self._instance_id})

    async def _handle(self, request: Request) -> Response:
        origin = tracing.from_headers(request.headers)
        name, is_admin = origin.user if origin else "", request.header(ADMIN_HEADER) == "true"
        user: Principal | None = Principal(name, is_admin, is_application=is_numbered(name))
        key_id, token = request.header(KEY_HEADER), None
        if (limits := request.header(TOKEN_HEADER)) is not None:
            key_id, token = msgspec.json.decode(b64decode(limits), type=tuple[str, TokenLimits])
        if key_id is not None:
            user = await self._users.resolve(name, key_id)
        if user is not None:
            user = replace(user, token=token)
            with suppress(AuthenticationFailed):
                return await self._local.handle(
                    replace(request, principal=user), request.method, request.captured["id"], is_relayed=True
                )
        # The other node would take a 401 to mean that the internal secrets differ.
        raise PermissionDenied("the credentials are no longer valid")


async def tus_response(request: Request, work: Coroutine[object, None, Response], method: str = "") -> Response:
    """
    Await ``work`` and add the tus version header to its response, including error responses.

    :param method: the method of a client's request for an existing upload. If set, errors are translated for tus
        clients.
    """
    tus_headers = {"Tus-Resumable": tus.VERSION}
    try:
        if request.header("tus-resumable") not in (None, tus.VERSION):
            work.close()  # otherwise Python logs that it was never awaited
            tus_headers["Tus-Version"] = tus.VERSION
            raise PreconditionFailed(f"this server only supports tus version {tus.VERSION}")
        response = await work
    except CallFSError as error:
        response = error_response(to_tus_error(method, error) if method else error)
        if isinstance(error, ChecksumMismatch):
            response = replace(response, status=CHECKSUM_MISMATCH)
    return replace(response, headers={**response.headers, **tus_headers})
