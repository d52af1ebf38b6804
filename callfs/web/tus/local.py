"""Request handling for uploads that are stored on this node."""

from __future__ import annotations

from contextlib import suppress
from typing import Literal, Protocol
from urllib.parse import quote, urlsplit

from msgspec import Struct
from msgspec.structs import asdict, replace

from callfs.errors import (
    BadRequest,
    CallFSError,
    FileNotFound,
    NotFound,
    PayloadTooLarge,
    PermissionDenied,
    UnsupportedMediaType,
)
from callfs.fs.filesystem import Filesystem
from callfs.fs.uploads.plan import PARTIAL, Part, Progress, UploadPlan
from callfs.ids import TokenBytes, new_content_id
from callfs.model import Preconditions, Principal
from callfs.web import write_options
from callfs.web.bodies import has_empty_body
from callfs.web.messages import Request, Response
from callfs.web.parameters import parse_boolean
from callfs.web.schemas import DateTime
from callfs.web.semantics import conditional, tus
from callfs.web.semantics.dates import http_date, rfc3339
from callfs.web.semantics.representation import content_type_to_store, readers_header

COLLECTION = "/v1/uploads"
BLOB_HEADER = "X-CallFS-Blob"


class Upload(Struct):
    """
    :param id: the last segment of the upload's URL.
    :param protocol: s3 for a multipart upload, which these routes can only list and delete.
    :param path: the path of the file, or null for a partial upload.
    :param offset: the number of bytes received.
    :param length: the total size in bytes, or null if it is not declared yet.
    """

    id: str
    path: str | None
    user: str
    offset: int
    length: int | None
    expires: DateTime
    protocol: Literal["tus", "s3"]


class RemoteParts(Protocol):
    """Access to partial uploads that are stored on other nodes."""

    async def resolve_part(self, request: Request, upload: str) -> Part:
        """Convert a completed partial upload into a blob that this node can read."""

    async def handle(self, request: Request, method: str, upload: str) -> Response:
        """Forward the request to the node that stores the upload, and return its response."""


class LocalUploads:
    """
    The tus protocol for uploads that are stored on this node.

    :param max_upload_bytes: the maximum upload size. Larger uploads are rejected with 413.
    :param base_path: the path of ``server.external_url``, such as ``/store``, which prefixes every URL.
    """

    def __init__(
        self,
        filesystem: Filesystem,
        max_upload_bytes: int,
        token_bytes: TokenBytes,
        base_path: str = "",
    ) -> None:
        self._filesystem = filesystem
        self._uploads = filesystem.uploads
        self._max_upload_bytes = max_upload_bytes
        self._token_bytes = token_bytes
        self._base_path = base_path.rstrip("/")

    def is_local(self, upload: str) -> bool:
        """Return whether the last segment of an upload's URL names this node."""
        return upload.partition(".")[2] == self._filesystem.instance_id

    async def describe(self, principal: Principal, of_everyone: bool) -> list[Upload]:
        """Return the JSON entries of the unfinished uploads, including the multipart uploads of all nodes."""
        resumable = [
            Upload(
                id=f"{progress.id}.{self._filesystem.instance_id}",
                path=progress.plan.path or None,
                user=progress.plan.user,
                offset=progress.offset,
                length=None if progress.plan.deferred else progress.plan.length,
                expires=rfc3339(progress.expires_at),
                protocol="tus",
            )
            for progress in await self._uploads.unfinished(principal, of_everyone)
        ]
        return resumable + [
            Upload(each.id, each.path, each.item.owner, each.size, None, rfc3339(each.expires_at), "s3")
            for each in await self._filesystem.buckets.unfinished.list(principal, of_everyone)
        ]

    async def remove_multipart(self, request: Request, upload_id: str) -> Response:
        """Abort a multipart upload of the S3 API."""
        try:
            await self._filesystem.buckets.unfinished.remove(request.principal, upload_id)
        except NotFound:
            raise FileNotFound("the upload does not exist or has expired") from None
        return Response(status=204)

    async def create(self, request: Request, remote: RemoteParts) -> Response:
        """
        Create an upload, or concatenate partial uploads into a final one.

        :param remote: provides the partial uploads that are stored on other nodes.
        """
        concat = (request.header("upload-concat") or "").strip(" \t")
        if concat.startswith("final;"):
            parts = [
                await self._resolve_part(request, url, remote) for url in concat.removeprefix("final;").split()
            ]
            plan = await self._plan(request, sum(part.size for part in parts), concat)
            progress = await self._uploads.concatenate(request.principal, plan, parts)
            for part in parts:
                if part.instance_id:
                    with suppress(CallFSError):  # on failure the part is left to expire
                        await remote.handle(request, "DELETE", part.id)
            return self._created_response(progress)
        if concat not in ("", PARTIAL):
            raise BadRequest("Upload-Concat must be partial, or final; followed by the URLs of the partial uploads")
        plan = await self._plan(request, tus.declared_length(request.headers), concat)
        has_body = request.body.declared_length != 0 and _has_upload_data(request)
        if not has_body and not await has_empty_body(request):
            raise _wrong_content_type()
        progress = await self._uploads.create(request.principal, plan)
        if has_body:
            progress = await self._receive_initial_body(request, progress.id)
        return self._created_response(progress)

    async def handle(self, request: Request, method: str, upload: str) -> Response:
        """
        Report an upload's progress, append to it, or terminate it.

        POST, which only other nodes send, converts a completed partial upload into a blob.

        :param upload: the last segment of the upload's URL.
        """
        if not self.is_local(upload):
            raise FileNotFound("upload not found on this node")
        upload_id = upload.partition(".")[0]
        request.audit.path = self._uploads.path_for_log(upload_id, if_complete=method == "HEAD")
        if method == "HEAD":
            progress = await self._uploads.progress(request.principal, upload_id)
            return Response(headers={"Cache-Control": "no-store", **_headers(progress, full=True)})
        if method == "PATCH":
            return await self._append(request, upload_id)
        if method == "POST":
            blob_id, size = await self._uploads.part_as_blob(request.principal, upload_id)
            return Response(headers={BLOB_HEADER: blob_id, "Upload-Length": str(size)})
        await self._uploads.remove(request.principal, upload_id)
        return Response(status=204)

    async def _resolve_part(self, request: Request, url: str, remote: RemoteParts) -> Part:
        try:
            upload = urlsplit(url).path.rpartition("/")[2]
        except ValueError:
            raise BadRequest(f"Upload-Concat: {url[:100]} is not a valid URL") from None
        if not self.is_local(upload):
            return await remote.resolve_part(request, upload)
        progress = await self._uploads.progress(request.principal, upload.partition(".")[0])
        if not progress.plan.is_part or progress.plan.deferred or progress.offset != progress.plan.length:
            raise BadRequest(f"{upload[:100]} is not a completed partial upload")
        return Part(progress.id, progress.offset)

    def _created_response(self, progress: Progress) -> Response:
        location = f"{self._base_path}{COLLECTION}/{progress.id}.{self._filesystem.instance_id}"
        headers = {"Location": location, **_headers(progress)}
        return Response(status=201, headers=headers)

    async def _receive_initial_body(self, request: Request, upload_id: str) -> Progress:
        """Receive the body of the creation request. On failure, delete the upload: the client never got its URL."""
        try:
            checksum = tus.parse_checksum(request.header("upload-checksum"))
            return await self._uploads.receive(request.principal, upload_id, 0, request.body, checksum)
        except BaseException:
            with suppress(CallFSError):
                await self._uploads.remove(request.principal, upload_id)
            raise

    async def _plan(self, request: Request, length: int | None, concat: str) -> UploadPlan:
        raw_metadata = request.header("upload-metadata") or ""
        metadata = tus.parse_metadata(raw_metadata)
        path = "" if concat == PARTIAL else tus.destination_path(metadata)
        request.audit.path = path or None
        if length is not None and length > self._max_upload_bytes:
            raise PayloadTooLarge(f"the upload exceeds the limit of {self._max_upload_bytes} bytes")
        if path:
            spec = await write_options.TUS.read(request, self._filesystem.session(request.principal), path)
        else:
            # Clients send the final upload's options with each part too. They take effect only on the final one.
            spec = write_options.TUS.parse(request.headers, request.parameters)
        spec = replace(
            spec,
            preconditions=_preconditions(spec.preconditions, metadata),
            content_type=content_type_to_store(metadata.get("filetype") or metadata.get("type")),
            mtime=tus.parse_mtime(metadata.get("mtime")) if spec.mtime is None else spec.mtime,
            content_id=new_content_id(self._token_bytes),
        )
        return UploadPlan(
            **asdict(spec),
            user=request.principal.user,
            length=self._max_upload_bytes if length is None else length,
            deferred=length is None,
            path=path,
            said=raw_metadata,
            concat=concat,
        )

    async def _append(self, request: Request, upload_id: str) -> Response:
        if await self._is_final(request, upload_id):
            raise PermissionDenied("a final upload is assembled from its partial uploads and cannot be appended to")
        if not _has_upload_data(request):
            raise _wrong_content_type()
        offset = tus.parse_byte_count("Upload-Offset", request.header("upload-offset"))
        checksum = tus.parse_checksum(request.header("upload-checksum"))
        length_header = request.header("upload-length")
        length = None if length_header is None else tus.parse_byte_count("Upload-Length", length_header)
        progress = await self._uploads.receive(request.principal, upload_id, offset, request.body, checksum, length)
        return Response(status=204, headers=_headers(progress))

    async def _is_final(self, request: Request, upload_id: str) -> bool:
        """Return whether an upload is a concatenation, without interrupting a request that appends to it."""
        unfinished = await self._uploads.unfinished(request.principal)
        found = next((each for each in unfinished if each.id == upload_id), None)
        progress = found or await self._uploads.progress(request.principal, upload_id)
        return progress.plan.concat.startswith("final;")


def _has_upload_data(request: Request) -> bool:
    return (request.header("content-type") or "").strip(" \t").lower() == tus.CONTENT_TYPE


def _wrong_content_type() -> UnsupportedMediaType:
    return UnsupportedMediaType(f"upload data must have the Content-Type {tus.CONTENT_TYPE}")


def _preconditions(given: Preconditions, metadata: dict[str, str]) -> Preconditions:
    """Return the request's preconditions. With none, and without ``overwrite``, the file must not exist yet."""
    overwrite = parse_boolean("overwrite in Upload-Metadata", metadata.get("overwrite"))
    if overwrite or given != Preconditions(lock_tokens=given.lock_tokens, inside=given.inside):
        return given
    return replace(given, if_none_match=conditional.ANY)


def _headers(progress: Progress, full: bool = False) -> dict[str, str]:
    """Return the progress headers of an upload. With ``full``, add its length, metadata and concatenation."""
    headers = {"Upload-Offset": str(progress.offset)}
    if full:
        if progress.plan.deferred:
            headers["Upload-Defer-Length"] = "1"
        else:
            headers["Upload-Length"] = str(progress.plan.length)
        if progress.plan.said:
            headers["Upload-Metadata"] = progress.plan.said
        if progress.plan.concat:
            headers["Upload-Concat"] = progress.plan.concat
    if progress.etag is None:
        return {**headers, "Upload-Expires": http_date(progress.expires_at)}
    headers |= readers_header(progress.readers)
    return {**headers, "ETag": progress.etag, "X-CallFS-Path": quote(progress.plan.path, safe="/")}
