"""
Uploads through a share link in several requests, ``PATCH /download/{token}/{path}``, for proxies that limit a body.

The chunks are collected in a partial tus upload of the link's creator, which has no path and so can never become a
file by itself. The last request reads it as the body of an ordinary upload through the link, with all its rules.
"""

from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress

from klein import Klein
from msgspec import Struct
from msgspec.structs import replace

from callfs.errors import (
    BadRequest,
    CallFSError,
    Conflict,
    FileNotFound,
    InsufficientStorage,
    PayloadTooLarge,
    QuotaExceeded,
    ResourceLocked,
)
from callfs.fs.filesystem import Filesystem
from callfs.fs.links.single_write import SingleWrite
from callfs.fs.types import FoundLink
from callfs.fs.uploads.errors import TRANSIENT_ERRORS, upload_not_found
from callfs.fs.uploads.plan import PARTIAL, UploadPlan
from callfs.fs.write.spec import Source
from callfs.model import UNLIMITED_USES
from callfs.runtime.deferreds import Mutex
from callfs.runtime.quantities import size_text
from callfs.telemetry import tracing
from callfs.web import write_options
from callfs.web.bodies import has_empty_body
from callfs.web.links.gate import TOKEN_AND_PATH
from callfs.web.links.guard import masked_errors
from callfs.web.links.upload import (
    RENAME,
    LinkUpload,
    LinkUploadResource,
    check_unused,
    first_option,
    masked_conflicts,
    result_of,
    wants_rename,
)
from callfs.web.messages import Request, Response
from callfs.web.query import Parameter
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import BYTES, Count
from callfs.web.semantics import tus
from callfs.web.tus.local import LocalUploads
from callfs.web.tus.remote import RemoteUploads

MAX_UNFINISHED = 32
"""The maximum number of a link's unfinished uploads on one node."""

_MAX_ABANDONED = 2
"""The number of unfinished uploads that a link may have beyond its number of uses."""


class LinkChunks(Struct):
    """
    The progress of an upload in chunks.

    :param upload: the value of the parameter upload for the next request.
    :param offset: the number of bytes received.
    :param file: the stored file, once it exists.
    """

    upload: str
    offset: int
    file: LinkUpload | None = None


class LinkChunkResource:
    """
    The route for uploads in chunks.

    :param whole: the route that stores the collected file.
    :param has_disk: see :class:`callfs.web.tus.routes.UploadResource`.
    """

    router = Klein()

    def __init__(
        self,
        filesystem: Filesystem,
        whole: LinkUploadResource,
        local: LocalUploads,
        remote: RemoteUploads,
        *,
        max_upload_bytes: int,
        has_disk: bool,
    ) -> None:
        self.runs_in_workers = not has_disk
        self._filesystem = filesystem
        self._whole = whole
        self._local = local
        self._remote = remote
        self._max_upload_bytes = max_upload_bytes
        self._has_disk = has_disk
        self._beginning = Mutex()

    @route(
        router,
        "/download/{token}/{path}",
        methods=("PATCH",),
        access=Access.PUBLIC,
        parameters=(RENAME, Parameter("upload", "The upload to continue. Without it, a new one begins.")),
    )
    @Operation(
        "uploadChunkByLink",
        "links",
        summary="Upload a new file to the directory of a link in several requests",
        description="Begin with Upload-Length and no body. Send each chunk with Upload-Offset, as "
        f"{tus.CONTENT_TYPE}. A request without either header stores a complete file as PUT does, and otherwise "
        "reports the offset. With the ID of a PUT, it returns that request's file. An idle upload expires "
        "within a day.",
        errors=(400, 403, 404, 409, 410, 412, 413, 415, 423, 429, 507),
        headers=(
            Parameter("Upload-Length", "The total size in bytes.", Count),
            Parameter("Upload-Offset", "The offset of the body; 409 if it is not the upload's offset.", Count),
            *write_options.LINK.honors,
        ),
        captures=TOKEN_AND_PATH,
        body=BYTES,
    )
    async def handle(self, request: Request) -> LinkChunks:
        """Begin, continue or finish an upload."""
        with masked_errors(request):
            found = await self._whole.admit(request)
            upload = request.query("upload")
            is_chunk = upload is not None and request.header("upload-offset") is not None
            if not is_chunk and not await has_empty_body(request):
                raise BadRequest("a chunk needs the parameter upload and the header Upload-Offset")
            if upload is None or is_chunk:
                _refuse_options(request)
            if upload is None:
                return LinkChunks(await self._begin(request, found), 0)
        with masked_errors(request, upload_not_found()):
            if not is_chunk and (stored := await result_of(self._whole.single_put(request, found, upload))):
                return LinkChunks(upload, stored.size, stored)
            if (origin := tracing.current()) is not None:  # another node takes the user from it
                tracing.enter(replace(origin, user=found.creator.user))
            as_creator = replace(request, principal=found.creator, audit=replace(request.audit))
            single = self._filesystem.links.single_write(found, upload)
            if found.link.used_at is not None and not is_chunk and (stored := await result_of(single)) is not None:
                return LinkChunks(upload, stored.size, stored)
            check_unused(found)
            try:
                return await self._continue(request, as_creator, found, upload, single)
            except FileNotFound:
                # An upload is deleted only after its result has been recorded.
                if is_chunk or (stored := await result_of(single)) is None:
                    raise
                return LinkChunks(upload, stored.size, stored)

    async def _continue(
        self, request: Request, as_creator: Request, found: FoundLink, upload: str, single: SingleWrite
    ) -> LinkChunks:
        state = (await self._ask(as_creator, "HEAD", upload)).headers
        if state.get("Upload-Metadata") != _mark(found):
            raise upload_not_found()
        if request.header("upload-offset") is not None:
            appended = await self._ask(as_creator, "PATCH", upload)
            return LinkChunks(upload, int(appended.headers["Upload-Offset"]))
        offset = int(state["Upload-Offset"])
        if offset < int(state["Upload-Length"]):
            return LinkChunks(upload, offset)

        async def publish() -> LinkUpload:
            async with aclosing(self._local.read_part(as_creator, upload, self._remote)) as content:
                source = Source(content, self._max_upload_bytes, offset)
                return await self._whole.publish(request, found, source, single)

        # Copying a large file can outlast a proxy's timeout, and must not start again at each retry.
        stored = await self._filesystem.run_to_end(self._finish(as_creator, upload, single, publish))
        return LinkChunks(upload, offset, stored)

    async def _begin(self, request: Request, found: FoundLink) -> str:
        """Create an upload, if it could be stored together with the link's other unfinished ones."""
        length = tus.parse_byte_count("Upload-Length", request.header("upload-length"))
        if length > self._max_upload_bytes:
            raise PayloadTooLarge(f"the upload exceeds the limit of {size_text(self._max_upload_bytes)}")
        self._filesystem.links.check_available(found)
        spec, path = self._whole.target_of(request, found)
        mark, uses = _mark(found), found.link.terms.max_uses
        limit = MAX_UNFINISHED if uses == UNLIMITED_USES else min(MAX_UNFINISHED, uses + _MAX_ABANDONED)
        async with self._beginning:
            others = [plan for plan in await self._local.plans(found.creator) if plan.said == mark]
            if len(others) >= limit:
                raise Conflict("the link has too many unfinished uploads; send the file in one request")
            # A shared upload counts against the quota until its file is stored.
            needed = length if self._has_disk else 2 * length
            spec = replace(spec, size=needed + sum(plan.length for plan in others))
            with masked_conflicts():
                await self._filesystem.session(found.creator).check_write(path, spec, wants_rename(request))
            plan = UploadPlan(
                user=found.creator.user, length=length, path="", content_id="", sub=mark, said=mark, concat=PARTIAL
            )
            return await self._local.begin(found.creator, replace(plan, part_of=path))

    async def _finish(
        self, as_creator: Request, upload: str, single: SingleWrite, publish: Callable[[], Awaitable[LinkUpload]]
    ) -> LinkUpload:
        """Store a complete upload, and delete it unless another attempt can succeed."""

        async def remove() -> None:
            with suppress(CallFSError):  # on failure it is left to expire
                await self._ask(as_creator, "DELETE", upload)

        try:
            async with single.claimed():
                stored = await result_of(single) or await publish()
        except InsufficientStorage, QuotaExceeded:
            await remove()  # the chunks may be what takes the space, and one PUT would then succeed
            raise
        except (*TRANSIENT_ERRORS, ResourceLocked):
            raise
        except CallFSError:
            await remove()
            raise
        await remove()
        return stored

    async def _ask(self, request: Request, method: str, upload: str) -> Response:
        """Make a tus request on the node that has the upload. That node's messages are not for a visitor."""
        uploads = self._local if self._local.is_local(upload) else self._remote
        response = await uploads.handle(request, method, upload)
        match response.status:
            case 200 | 204:
                return response
            case 404:
                raise upload_not_found()
            case 409:
                raise Conflict("the upload is at another offset; ask for it and continue there")
            case 423:
                raise ResourceLocked("the upload is busy; retry shortly")
            case 507:
                raise InsufficientStorage("there is not enough free space to store this file")
            case _:
                raise BadRequest("the chunk was refused; check its size and its headers")


def _refuse_options(request: Request) -> None:
    """Refuse the options of a write, which only the last request can honor. Every request may have a type."""
    if (name := first_option(request)) is not None:
        raise BadRequest(f"send {name} with the last request, which stores the file")


def _mark(found: FoundLink) -> str:
    """Return the tus metadata that ties an upload to its link."""
    return f"link-{found.link.token_hash.hex()}"
