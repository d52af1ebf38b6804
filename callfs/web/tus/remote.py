"""Forwarding of upload requests to the node that stores the upload."""

from base64 import b64encode
from collections.abc import AsyncIterator, Mapping
from urllib.parse import unquote

import msgspec

from callfs.backends.interfaces import ForwardedResponse, IRequestForwarder
from callfs.errors import BadRequest, FileNotFound, InsufficientStorage, ServiceUnavailable
from callfs.fs.filesystem import Filesystem
from callfs.fs.uploads.plan import Part
from callfs.ids import is_blob_id
from callfs.model import Principal
from callfs.telemetry.waits import Cause, waiting_for
from callfs.web.messages import Request, Response
from callfs.web.tus.local import BLOB_HEADER

ADMIN_HEADER = "X-CallFS-Admin"
KEY_HEADER = "X-CallFS-Key-ID"
TOKEN_HEADER = "X-CallFS-Token-Limits"  # noqa: S105 (the name of a header)

_FORWARDED_REQUEST_HEADERS = ("Content-Type", "Tus-Resumable", "Upload-Checksum", "Upload-Length", "Upload-Offset")
_FORWARDED_RESPONSE_HEADERS = (
    "Cache-Control",
    "Content-Type",
    "ETag",
    "Retry-After",
    "Tus-Resumable",
    "Tus-Version",
    "Upload-Concat",
    "Upload-Defer-Length",
    "Upload-Expires",
    "Upload-Length",
    "Upload-Metadata",
    "Upload-Offset",
    "X-CallFS-Path",
    "X-CallFS-Readers",
)
_TRANSIENT_STATUSES = (429, 502, 503, 504)


class RemoteUploads:
    """
    Access to the uploads that are stored on other nodes.

    :param filesystem: used to check that a node exists.
    """

    def __init__(self, filesystem: Filesystem, forwarder: IRequestForwarder) -> None:
        self._filesystem = filesystem
        self._forwarder = forwarder

    async def handle(self, request: Request, method: str, upload: str) -> Response:
        """
        Forward the request to the node that stores the upload, and return its response.

        :param upload: the last segment of the upload's URL, which ends with the node ID.
        :raises callfs.errors.FileNotFound: the node does not exist.
        :raises callfs.errors.PeerUnavailable: the node is unreachable.
        """
        headers = {
            name: value for name in _FORWARDED_REQUEST_HEADERS if (value := request.header(name)) is not None
        }
        reply = await self._forward(request, method, upload, headers)
        response_headers = {
            name: reply.headers[name.lower()]
            for name in _FORWARDED_RESPONSE_HEADERS
            if name.lower() in reply.headers
        }
        if method == "PATCH":
            request.audit.path = unquote(response_headers.get("X-CallFS-Path", "")) or None
        return Response(status=reply.status, headers=response_headers, body=reply.body)

    async def resolve_part(self, request: Request, upload: str) -> Part:
        """
        Ask the other node to convert a completed partial upload into a blob that this node can read.

        :raises callfs.errors.BadRequest: the partial upload is incomplete or does not exist.
        """
        reply = await self._forward(request, "POST", upload, {})
        if reply.status == 507:
            raise InsufficientStorage(f"the node of {upload[:100]} has too little free space to transfer it")
        if reply.status >= 500:
            raise BadRequest(f"{upload[:100]} cannot be read on its node; upload that part again")
        if reply.status != 200:
            raise BadRequest(f"{upload[:100]} is not a completed partial upload")
        size, blob_id = int(reply.headers["upload-length"]), reply.headers[BLOB_HEADER.lower()]
        return Part(upload, size, blob_id, upload.partition(".")[2])

    async def _forward(
        self, request: Request, method: str, upload: str, headers: Mapping[str, str]
    ) -> ForwardedResponse:
        upload_id, _, instance_id = upload.partition(".")
        # A malformed ID would produce an invalid URL, and the failure would be attributed to the other node.
        if not is_blob_id(upload_id) or not await self._filesystem.api_endpoint(instance_id):
            raise FileNotFound("the upload does not exist or has expired; start a new one")
        chunks: AsyncIterator[bytes] | None = None
        length = None
        if method == "PATCH":
            chunks, length = aiter(request.body), request.body.declared_length
        elif method == "POST":  # the node may have to copy the part, and only a request with a body has no timeout
            chunks, length = _empty_body(), 0
        forwarding = self._forwarder.forward(
            instance_id,
            method,
            f"/v1/internal/uploads/{upload}",
            {**headers, **_principal_headers(request.principal)},
            chunks,
            length,
        )
        with waiting_for(Cause.STORAGE):
            reply = await forwarding
        if reply.status in _TRANSIENT_STATUSES or (method == "HEAD" and reply.status >= 500):
            raise ServiceUnavailable(f"node {instance_id} cannot continue this upload right now")
        return reply


def _principal_headers(principal: Principal) -> dict[str, str]:
    """Return the headers from which the other node rebuilds the limits of a principal."""
    if principal.token is not None:
        # A node that does not know tokens finds no such key, instead of applying the key's full permissions.
        limits = msgspec.json.encode((principal.key_id, principal.token))
        return {KEY_HEADER: "token", TOKEN_HEADER: b64encode(limits).decode()}
    headers = {ADMIN_HEADER: "true"} if principal.is_admin else {}
    if principal.key_id is not None:
        headers[KEY_HEADER] = principal.key_id
    return headers


async def _empty_body() -> AsyncIterator[bytes]:
    yield b""
