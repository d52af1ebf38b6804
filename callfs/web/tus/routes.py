"""The routes for resumable uploads (tus 1.0), ``/v1/uploads``."""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import suppress

from klein import Klein
from msgspec.structs import replace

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
from callfs.web.errors import error_response
from callfs.web.internal.blobs import INSTANCE_HEADER
from callfs.web.messages import Request, Response
from callfs.web.openapi.schemas import boolean
from callfs.web.parameters import parse_boolean
from callfs.web.query import Parameter
from callfs.web.responses import json_response
from callfs.web.routing import Access, route
from callfs.web.semantics import tus
from callfs.web.tus.front_end import to_tus_error
from callfs.web.tus.local import COLLECTION, LocalUploads
from callfs.web.tus.remote import ADMIN_HEADER, KEY_HEADER, RemoteUploads
from callfs.web.write_options import PLACEMENT_PARAMETERS

CHECKSUM_MISMATCH = 460

_OVERRIDE = "X-HTTP-Method-Override"
_METHODS = ("HEAD", "PATCH", "DELETE")


class UploadResource:
    """
    Routes that create uploads, append to them and report their progress.

    An upload's URL ends with the ID of the node that stores it. Other nodes forward requests to that node.
    """

    router = Klein()

    def __init__(self, local: LocalUploads, remote: RemoteUploads) -> None:
        self._local = local
        self._remote = remote

    @route(router, COLLECTION, methods=("POST",), parameters=PLACEMENT_PARAMETERS)
    async def create(self, request: Request) -> Response:
        """Create a resumable upload (tus 1.0)."""
        return await tus_response(request, self._local.create(request, self._remote))

    @route(
        router,
        COLLECTION,
        methods=("GET",),
        parameters=(Parameter("all", "List the uploads of all users. For administrators only.", boolean()),),
    )
    async def list_uploads(self, request: Request) -> Response:
        """List the unfinished uploads on this node."""
        uploads = await self._local.describe(request.principal, parse_boolean("all", request.query("all")))
        return json_response(request, {"uploads": uploads}, headers={"Cache-Control": "no-store"})

    @route(router, COLLECTION + "/{id}", methods=(*_METHODS, "POST"))
    async def handle(self, request: Request) -> Response:
        """Report an upload's progress, append to it, or terminate it (tus 1.0)."""
        upload = request.captured["id"]
        override = request.header(_OVERRIDE)
        method = request.method if override is None or request.method != "POST" else override.strip().upper()
        if method == "POST" and not upload:
            return await self.create(request)
        if method not in _METHODS:
            raise BadRequest(f"a POST to an upload requires {_OVERRIDE} with one of: {', '.join(_METHODS)}")
        uploads = self._local if self._local.is_local(upload) else self._remote
        return await tus_response(request, uploads.handle(request, method, upload), method)


class InternalUploadResource:
    """The route through which other nodes access this node's uploads."""

    router = Klein()

    def __init__(self, local: LocalUploads, filesystem: Filesystem) -> None:
        self._local = local
        self._users = filesystem.users
        self._instance_id = filesystem.instance_id

    @route(router, "/v1/internal/uploads/{id}", methods=(*_METHODS, "POST"), access=Access.INTERNAL)
    async def handle(self, request: Request) -> Response:
        """Query, append to or terminate an upload, or convert it to a blob, on behalf of a user of another node."""
        response = await tus_response(request, self._handle(request))
        return replace(response, headers={**response.headers, INSTANCE_HEADER: self._instance_id})

    async def _handle(self, request: Request) -> Response:
        origin = tracing.from_headers(request.headers)
        user: Principal | None = Principal(origin.user if origin else "", request.header(ADMIN_HEADER) == "true")
        if (key_id := request.header(KEY_HEADER)) is not None:
            user = await self._users.resolve(origin.user if origin else "", key_id)
        if user is not None:
            with suppress(AuthenticationFailed):
                return await self._local.handle(
                    replace(request, principal=user), request.method, request.captured["id"]
                )
        # The other node would take a 401 to mean that the internal secrets differ.
        raise PermissionDenied("the credentials are no longer valid")


async def tus_response(request: Request, work: Awaitable[Response], method: str = "") -> Response:
    """
    Await ``work`` and add the tus version header to its response, including error responses.

    :param method: the method of a client's request for an existing upload. If set, errors are translated for tus
        clients.
    """
    tus_headers = {"Tus-Resumable": tus.VERSION}
    try:
        if request.header("tus-resumable") not in (None, tus.VERSION):
            tus_headers["Tus-Version"] = tus.VERSION
            raise PreconditionFailed(f"this server only supports tus version {tus.VERSION}")
        response = await work
    except CallFSError as error:
        response = error_response(to_tus_error(method, error) if method else error)
        if isinstance(error, ChecksumMismatch):
            response = replace(response, status=CHECKSUM_MISMATCH)
    return replace(response, headers={**response.headers, **tus_headers})
