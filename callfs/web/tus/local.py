"""Request handling for the uploads on this node's disk, and for shared uploads, which any node serves."""

from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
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
from callfs.fs.write.spec import ExpectedDigest
from callfs.fs.write.token_writes import restrict_to_token
from callfs.ids import TokenBytes, new_content_id
from callfs.metadata.history.items import is_version
from callfs.model import Preconditions, Principal
from callfs.runtime.quantities import size_text
from callfs.web import write_options
from callfs.web.bodies import has_empty_body
from callfs.web.messages import Body, Request, Response
from callfs.web.parameters import parse_boolean
from callfs.web.schemas import OCTET_STREAM, DateTime
from callfs.web.semantics import conditional, tus
from callfs.web.semantics.dates import http_date, rfc3339
from callfs.web.semantics.representation import content_type_to_store, readers_header, stored_headers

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


class _Service(Protocol):
    """The operations that uploads on this node's disk and shared uploads have in common."""

    async def peek(self, principal: Principal, upload_id: str) -> Progress:
        """Return an upload's state without interrupting it."""

    async def progress(self, principal: Principal, upload_id: str) -> Progress:
        """Return an upload's progress."""

    async def receive(
        self,
        principal: Principal,
        upload_id: str,
        offset: int,
        body: Body,
        checksum: ExpectedDigest | None = None,
        length: int | None = None,
    ) -> Progress:
        """Append to an upload."""

    async def remove(self, principal: Principal, upload_id: str) -> object:
        """Terminate an upload."""


class LocalUploads:
    """
    The tus protocol for the uploads that this node serves itself.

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
        self._shared = filesystem.shared_uploads
        self._max_upload_bytes = max_upload_bytes
        self._token_bytes = token_bytes
        self._base_path = base_path.rstrip("/")

    def is_local(self, upload: str) -> bool:
        """Return whether the last segment of an upload's URL names this node or a shared upload."""
        return _is_shared(upload) or upload.partition(".")[2] == self._filesystem.instance_id

    def _name_of(self, upload_id: str) -> str:
        """Return the last segment of an upload's URL."""
        return upload_id if _is_shared(upload_id) else f"{upload_id}.{self._filesystem.instance_id}"

    def _service_of(self, upload_id: str) -> _Service:
        return self._shared if _is_shared(upload_id) else self._uploads

    @property
    def _creates_shared(self) -> bool:
        return not self._uploads.has_disk

    async def describe(self, principal: Principal, of_everyone: bool) -> list[Upload]:
        """Return the JSON entries of the unfinished uploads, including all shared and multipart uploads."""
        resumable = [
            Upload(
                id=self._name_of(progress.id),
                path=progress.plan.path or None,
                user=progress.plan.user,
                offset=progress.offset,
                length=None if progress.plan.deferred else progress.plan.length,
                expires=rfc3339(progress.expires_at),
                protocol="tus",
            )
            for service in (self._uploads, self._shared)
            for progress in await service.unfinished(principal, of_everyone)
        ]
        return resumable + [
            Upload(each.id, each.path, each.item.owner, each.size, None, rfc3339(each.expires_at), "s3")
            for each in await self._filesystem.buckets.unfinished.list(principal, of_everyone)
        ]

    async def plans(self, principal: Principal) -> list[UploadPlan]:
        """Return the plans of the principal's unfinished uploads of the kind that this node creates."""
        service = self._shared if self._creates_shared else self._uploads
        return [progress.plan for progress in await service.unfinished(principal)]

    async def begin(self, principal: Principal, plan: UploadPlan) -> str:
        """Create an upload with a new content ID, and return the last segment of its URL."""
        service = self._shared if self._creates_shared else self._uploads
        plan = replace(plan, content_id=new_content_id(self._token_bytes))
        return self._name_of((await service.create(principal, plan)).id)

    async def read_part(self, request: Request, upload: str, remote: RemoteParts) -> AsyncGenerator[bytes]:
        """Yield the content of a completed partial upload on any node."""
        part = await self._resolve_part(request, upload, remote)
        service = self._shared if part.blob_id or _is_shared(part.id) else self._uploads
        async with aclosing(service.read_part(request.principal, part)) as chunks:
            async for chunk in chunks:
                yield chunk

    async def _remove_multipart(self, request: Request, upload_id: str) -> Response:
        """Abort a multipart upload of the S3 API, or a shared upload."""
        try:
            await self._filesystem.buckets.unfinished.remove(request.principal, upload_id)
        except NotFound:
            request.audit.path = await self._shared.remove(request.principal, upload_id) or None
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
            progress = await self._concatenate(request.principal, plan, parts)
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
        may_collect = has_body and not self._creates_shared and self._uploads.may_collect(plan)
        if may_collect and (data := _whole_content(request, plan)) is not None:
            return self._created_response(await self._uploads.create(request.principal, plan, data))
        service = self._shared if self._creates_shared else self._uploads
        progress = await service.create(request.principal, plan)
        if has_body:
            progress = await self._receive_initial_body(request, progress.id)
        return self._created_response(progress)

    async def handle(self, request: Request, method: str, upload: str, is_relayed: bool = False) -> Response:
        """
        Report an upload's progress, append to it, or terminate it.

        POST, which only other nodes send, converts a completed partial upload into a blob.

        :param upload: the last segment of the upload's URL.
        :param is_relayed: whether another node has forwarded the request.
        """
        if not self.is_local(upload):
            raise FileNotFound("upload not found on this node")
        upload_id = upload.partition(".")[0]
        if method == "DELETE" and _is_shared(upload_id):
            return await self._remove_multipart(request, upload_id)
        request.audit.path = await self._path_for_log(request, upload_id, if_complete=method == "HEAD")
        if method == "HEAD":
            progress = await self._service_of(upload_id).progress(request.principal, upload_id)
            request.audit.read_path = progress.plan.path or None
            return Response(headers={"Cache-Control": "no-store", **_headers(progress, full=True)})
        if method == "PATCH":
            return await self._append(request, upload_id, is_relayed)
        if method == "POST":
            blob_id, size = await self._uploads.part_as_blob(request.principal, upload_id)
            return Response(headers={BLOB_HEADER: blob_id, "Upload-Length": str(size)})
        await self._uploads.remove(request.principal, upload_id)
        return Response(status=204)

    async def _path_for_log(self, request: Request, upload_id: str, if_complete: bool) -> str | None:
        if not _is_shared(upload_id):
            return self._uploads.path_for_log(upload_id, if_complete)
        progress = await self._shared.peek(request.principal, upload_id)
        if progress.etag is not None or (if_complete and not progress.awaits_publication):
            return None
        return progress.plan.path or None

    async def _concatenate(self, principal: Principal, plan: UploadPlan, parts: list[Part]) -> Progress:
        if not self._creates_shared and not any(_is_shared(part.id) for part in parts):
            return await self._uploads.concatenate(principal, plan, parts)
        on_own_disk: dict[str, Part] = {}
        for part in set(parts):
            if not part.blob_id and not _is_shared(part.id):
                blob_id, size = await self._uploads.part_as_blob(principal, part.id)
                on_own_disk[part.id] = Part(part.id, size, blob_id, self._filesystem.instance_id)
        progress = await self._shared.concatenate(
            principal, plan, [on_own_disk.get(each.id, each) for each in parts]
        )
        for upload_id in on_own_disk:
            with suppress(CallFSError):  # on failure the part is left to expire
                await self._uploads.remove(principal, upload_id)
        return progress

    async def _resolve_part(self, request: Request, url: str, remote: RemoteParts) -> Part:
        try:
            upload = urlsplit(url).path.rpartition("/")[2]
        except ValueError:
            raise BadRequest(f"Upload-Concat: {url[:100]} is not a valid URL") from None
        if not self.is_local(upload):
            return await remote.resolve_part(request, upload)
        progress = await self._service_of(upload).progress(request.principal, upload.partition(".")[0])
        if not progress.is_finished_part:
            raise BadRequest(f"{upload[:100]} is not a completed partial upload")
        return Part(progress.id, progress.offset)

    def _created_response(self, progress: Progress) -> Response:
        location = f"{self._base_path}{COLLECTION}/{self._name_of(progress.id)}"
        headers = {"Location": location, **_headers(progress)}
        return Response(status=201, headers=headers)

    async def _receive_initial_body(self, request: Request, upload_id: str) -> Progress:
        """Receive the body of the creation request. On failure, delete the upload: the client never got its URL."""
        try:
            checksum = tus.parse_checksum(request.header("upload-checksum"))
            return await self._service_of(upload_id).receive(
                request.principal, upload_id, 0, request.body, checksum
            )
        except BaseException:
            with suppress(CallFSError):
                await self._service_of(upload_id).remove(request.principal, upload_id)
            raise

    async def _plan(self, request: Request, length: int | None, concat: str) -> UploadPlan:
        raw_metadata = request.header("upload-metadata") or ""
        metadata = tus.parse_metadata(raw_metadata)
        path = "" if concat == PARTIAL else tus.destination_path(metadata)
        request.audit.path = path or None
        token, max_bytes = request.principal.token, self._max_upload_bytes
        if token is not None:
            token.check_permitted(path, "create", "replace")
            max_bytes = min(max_bytes, token.max_size)
        if length is not None and length > max_bytes:
            raise PayloadTooLarge(f"the upload exceeds the limit of {size_text(max_bytes)}")
        if path:
            spec = await write_options.TUS.read(request, self._filesystem.session(request.principal), path)
        else:
            # Clients send the final upload's options with each part too. They take effect only on the final one.
            spec = write_options.TUS.parse(request.headers, request.parameters)
        spec = replace(
            spec,
            headers=(stored_headers(tus.header_fields(metadata)) or {}) | (spec.headers or {}) or None,
            preconditions=_preconditions(spec.preconditions, metadata),
            content_type=content_type_to_store(metadata.get("filetype") or metadata.get("type")),
            mtime=tus.parse_mtime(metadata.get("mtime")) if spec.mtime is None else spec.mtime,
            content_id=new_content_id(self._token_bytes),
        )
        if token is not None:
            spec = restrict_to_token(token, spec)
        return UploadPlan(
            **asdict(spec),
            user=request.principal.user,
            length=max_bytes if length is None else length,
            deferred=length is None,
            path=path,
            said=raw_metadata,
            concat=concat,
        )

    async def _append(self, request: Request, upload_id: str, is_relayed: bool) -> Response:
        if await self._is_final(request, upload_id):
            raise PermissionDenied("a final upload is assembled from its partial uploads and cannot be appended to")
        if not _has_upload_data(request):
            raise _wrong_content_type()
        offset = tus.parse_byte_count("Upload-Offset", request.header("upload-offset"))
        checksum = tus.parse_checksum(request.header("upload-checksum"))
        length_header = request.header("upload-length")
        length = None if length_header is None else tus.parse_byte_count("Upload-Length", length_header)
        arguments = request.principal, upload_id, offset, request.body, checksum, length
        if _is_shared(upload_id):
            progress = await self._shared.receive(*arguments)
        else:
            progress = await self._uploads.receive(*arguments, is_relayed)
        return Response(status=204, headers=_headers(progress))

    async def _is_final(self, request: Request, upload_id: str) -> bool:
        """Return whether an upload is a concatenation, without interrupting a request that appends to it."""
        return (await self._service_of(upload_id).peek(request.principal, upload_id)).plan.is_final


def _is_shared(upload: str) -> bool:
    """Return whether an ID is that of a multipart upload, which is how shared uploads are stored."""
    return is_version(upload)


def _has_upload_data(request: Request) -> bool:
    content_type = (request.header("content-type") or "").strip(" \t").lower()
    # Clients that are generated from the OpenAPI description can send only the generic type.
    is_generic = content_type == OCTET_STREAM and request.header("tus-resumable") is None
    return content_type == tus.CONTENT_TYPE or is_generic


def _whole_content(request: Request, plan: UploadPlan) -> bytes | None:
    """Return the body of a creation request if it is a whole small file that has arrived and needs no checks."""
    if request.body.declared_length != plan.length or "upload-checksum" in request.headers:
        return None
    return request.body.read_if_buffered(plan.length)


def _wrong_content_type() -> UnsupportedMediaType:
    return UnsupportedMediaType(f"upload data must have the Content-Type {tus.CONTENT_TYPE}")


def _preconditions(given: Preconditions, metadata: dict[str, str]) -> Preconditions:
    """Return the request's preconditions. With none, and without ``overwrite``, the file must not exist yet."""
    overwrite = parse_boolean("overwrite in Upload-Metadata", metadata.get("overwrite"))
    if overwrite or given != replace(given.only_locks(), inside=given.inside):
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
