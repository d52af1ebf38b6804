"""Uploads into a directory through a share link, ``PUT /download/{token}/{path}``."""

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from klein import Klein
from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from callfs import paths
from callfs.errors import (
    BadRequest,
    CallFSError,
    Conflict,
    FileAlreadyExists,
    FileNotFound,
    LinkUsed,
    OutcomeUnknown,
    ParentNotADirectory,
    PayloadTooLarge,
    PermissionDenied,
    ResourceLocked,
)
from callfs.fs.filesystem import Filesystem
from callfs.fs.links.single_write import SingleWrite
from callfs.fs.types import FoundLink
from callfs.fs.uploads.errors import upload_not_found
from callfs.fs.write.spec import Source, WriteSpec
from callfs.model import UNLIMITED_USES, LinkKind
from callfs.runtime.quantities import size_text
from callfs.runtime.unwinding import MustWait, repeat_after_wait
from callfs.telemetry.metrics import Metrics
from callfs.web import write_options
from callfs.web.bodies import has_empty_body
from callfs.web.links.gate import TOKEN_AND_PATH, admit, link_cookie
from callfs.web.links.guard import LinkLimits, masked_errors
from callfs.web.messages import Request
from callfs.web.parameters import parse_boolean
from callfs.web.query import Parameter
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import BYTES

RENAME = Parameter("rename", "true: if the name is taken, add a number to the new file's name.", bool)
_NAME_REQUIRED = "append a slash and the file name to the link's URL"
_MIN_ID_LENGTH = 16
_ONCE = Parameter(
    "upload",
    f"A random ID for this file, of at least {_MIN_ID_LENGTH} characters. A repetition returns the "
    "first result and stores nothing. Other content gets 409.",
)


class LinkUpload(Struct):
    """
    The stored file.

    :param name: the file's name, which rename can change.
    :param path: the file's path, in which / is the link's directory.
    :param remaining: for a directory, or a PUT with the parameter upload: the number of further files, if that is
        limited.
    """

    name: str
    path: str
    size: int
    remaining: int | UnsetType = UNSET


class LinkUploadResource:
    """
    The route for upload links. New files belong to the link's creator; existing files are never replaced or shown.

    :param max_upload_bytes: the maximum body size. Larger bodies are rejected with 413.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(
        self,
        filesystem: Filesystem,
        *,
        limits: LinkLimits,
        metrics: Metrics,
        max_upload_bytes: int,
    ) -> None:
        self._filesystem = filesystem
        self._links = filesystem.links
        self._limits = limits
        self._metrics = metrics
        self._max_upload_bytes = max_upload_bytes

    @route(
        router,
        "/download/{token}/{path}",
        methods=("PUT",),
        access=Access.PUBLIC,
        status=201,
        parameters=(RENAME, _ONCE),
    )
    @Operation(
        "uploadByLink",
        "links",
        summary="Upload a new file to the directory of a link",
        description="The file belongs to the link's creator. Existing files are never replaced. A path that "
        "ends with a slash, without a body, creates a directory. That is one use, unless the directory exists.",
        errors=(400, 403, 404, 409, 410, 412, 413, 415, 423, 429, 507),
        headers=write_options.LINK.honors,
        captures=TOKEN_AND_PATH,
        body=BYTES,
    )
    async def store(self, request: Request) -> LinkUpload:
        """Store a new file under this name in the link's directory."""
        with masked_errors(request):
            found = await self.admit(request)
            if request.directory_expected:
                created = await self._filesystem.run_to_end(self._create_directory(request, found))
                return await self._with_remaining(request, found, created)
            source = write_options.source_of(request, self._max_upload_bytes)
            if (upload := request.query("upload")) is None:
                return await self.publish(request, found, source)
        with masked_errors(request, upload_not_found()):
            stored = await self._store_once(request, found, source, upload)
            return await self._with_remaining(request, found, stored)

    async def _create_directory(self, request: Request, found: FoundLink) -> LinkUpload:
        """Create a directory. It counts as a use, so that a limited link cannot add any number of entries."""
        if request.path == paths.ROOT or not await has_empty_body(request):
            raise BadRequest(_NAME_REQUIRED)
        given = (each.name for each in (RENAME, _ONCE) if each.name in request.parameters)
        if (name := first_option(request) or next(given, None)) is not None:
            raise BadRequest(f"{name} does not apply to a directory")
        check_unused(found)
        spec, path = self.target_of(request, found)
        use = await self._links.begin_use(found)
        is_used = False
        try:
            with masked_conflicts():
                written = await self._filesystem.session(found.creator).create_directory(path, spec.preconditions)
            is_used = written.created
            if use is not None and not is_used:
                await use.give_back()  # before the remaining uses are reported
        finally:
            if use is not None:
                use.end(completed=is_used)
        return LinkUpload(paths.name(request.path), request.path, 0)

    def single_put(self, request: Request, found: FoundLink, upload: str) -> SingleWrite:
        """Return the write of a PUT that names its upload."""
        # The path is a part of the ID, so that a reused ID cannot pass for another file.
        return self._links.single_write(found, f"{upload}\0{request.path}")

    async def _store_once(self, request: Request, found: FoundLink, source: Source, upload: str) -> LinkUpload:
        """Store the file, or return the result of an earlier request with the same ID and content."""
        if len(upload) < _MIN_ID_LENGTH:
            raise BadRequest(f"upload must be a random ID of at least {_MIN_ID_LENGTH} characters")
        spec, _ = self.target_of(request, found)
        single = self.single_put(request, found, upload)
        try:
            if (stored := await result_of(single)) is None:
                check_unused(found)
                async with single.claimed():
                    if (stored := await result_of(single)) is None:
                        return await self.publish(request, found, source, single)
        except FileNotFound:
            if await single.has_result():
                await _measure(source, set())  # a client that is still sending would get a reset
            raise
        size, digests = await _measure(source, {"sha256", *(each.algorithm for each in spec.digests)})
        is_declared = spec.size in (None, size) and all(
            digests[each.algorithm] == each.value for each in spec.digests
        )
        if not is_declared or not await single.has_stored(size, digests["sha256"]):
            raise FileAlreadyExists("this upload ID has stored other content; use a new ID for each file")
        return stored

    async def _with_remaining(self, request: Request, found: FoundLink, stored: LinkUpload) -> LinkUpload:
        if found.link.terms.max_uses == UNLIMITED_USES:
            return stored
        return replace(stored, remaining=await self._remaining(request))

    async def _remaining(self, request: Request) -> int | UnsetType:
        """Return the number of uses that are neither counted nor claimed. A use is counted after its response."""
        try:
            link = (await self._links.find(request.captured["token"], allows_used=True)).link
        except CallFSError:
            return UNSET  # the file is stored, so the request must succeed
        if link.used_at is not None:
            return 0
        return max(link.terms.max_uses - link.terms.uses - len(link.terms.claims), 0)

    async def admit(self, request: Request) -> FoundLink:
        """
        Return a request's link, if the visitor may upload through it.

        A request that names an upload gets even a used link, because that upload may have taken the last use. The
        caller must then :func:`check_unused`, unless it returns the earlier result.
        """
        may_repeat = request.query("upload") is not None
        found = await admit(request, self._filesystem, self._limits, allows_used=may_repeat)
        request.audit.path, request.audit.link_of = _path_of(request, found), found.link.created_by
        if found.link.terms.kind is not LinkKind.UPLOAD:
            raise PermissionDenied("this is a download link; it does not accept uploads")
        if not self._links.is_unlocked(found, link_cookie(request)):
            raise PermissionDenied(
                "this link requires a password: POST it to the link's URL first, then send the returned cookie"
            )
        if request.directory_expected and request.method != "PUT":
            raise BadRequest(_NAME_REQUIRED)
        return found

    def target_of(self, request: Request, found: FoundLink) -> tuple[WriteSpec, str]:
        """Return the specification and the path of a request's file."""
        spec = write_options.LINK.parse(request.headers)
        spec = replace(spec, create_only=True, preconditions=replace(spec.preconditions, inside=found.inode.id))
        return spec, paths.canonical(_path_of(request, found))

    async def publish(
        self, request: Request, found: FoundLink, source: Source, single: SingleWrite | None = None
    ) -> LinkUpload:
        """
        Store the file of an admitted request, and count the use of its link.

        :param single: makes the write, if the request can be repeated.
        """
        # A commit outlasts a disconnect, and its use must still be counted.
        return await self._filesystem.run_to_end(
            repeat_after_wait(partial(self._publish, request, found, source, single))
        )

    async def _publish(
        self, request: Request, found: FoundLink, source: Source, single: SingleWrite | None
    ) -> LinkUpload:
        spec, path = self.target_of(request, found)
        recheck = partial(self._links.check_creator, found)
        session = self._filesystem.session(found.creator, recheck)
        try:
            use = await self._links.begin_use(found)
        except LinkUsed:
            if single is None:
                raise
            # The claim may be that of an attempt that crashed. If the link is used up, the retry is refused.
            raise ResourceLocked("other uploads are taking the link's last uses; retry shortly") from None
        stored = False
        try:
            with masked_conflicts():
                if single is not None:
                    claim_id = None if use is None else use.claim_id
                    inode = (await single.write(path, spec, source, recheck, wants_rename(request), claim_id)).inode
                elif wants_rename(request):
                    inode = (await session.write_under_free_name(path, spec, source)).inode
                else:
                    inode = (await session.write(path, spec, source)).inode
            stored = True
        except MustWait:
            if use is not None:
                await use.give_back()
            raise
        except OutcomeUnknown:
            if single is not None and use is not None:
                use.abandon()  # the retry counts the use if it finds the file
            raise
        finally:
            if use is not None:
                use.end(completed=stored)
        request.audit.path = inode.path
        self._metrics.link_consumed("success")
        name = paths.name(inode.path)
        return LinkUpload(name, paths.join(paths.parent(request.path), name), inode.size)


def first_option(request: Request) -> str | None:
    """Return the name of a write option that a request has, apart from the content type."""
    names = (each.name for each in write_options.LINK.honors if each.name.lower() != "content-type")
    return next((name for name in names if request.header(name) is not None), None)


def check_unused(found: FoundLink) -> None:
    """Raise :class:`LinkUsed` if a link has no uses left."""
    if found.link.used_at is not None:
        raise LinkUsed("the link accepts no more files")


async def result_of(single: SingleWrite) -> LinkUpload | None:
    """Return the file that an earlier request has stored, if any."""
    result = await single.result()
    return None if result is None else LinkUpload(paths.name(result.path), result.path, result.size)


async def _measure(source: Source, algorithms: set[str]) -> tuple[int, dict[str, bytes]]:
    """Read a body without storing it, and return its size and digests."""
    hashers = {name: hashlib.new(name, usedforsecurity=False) for name in algorithms}
    size = 0
    async for chunk in source.chunks():
        size += len(chunk)
        if size > source.max_size:
            raise PayloadTooLarge(f"the body exceeds the limit of {size_text(source.max_size)}")
        for hasher in hashers.values():
            hasher.update(chunk)
    return size, {name: hasher.digest() for name, hasher in hashers.items()}


def _path_of(request: Request, found: FoundLink) -> str:
    return ("" if found.inode.path == paths.ROOT else found.inode.path) + request.path


def wants_rename(request: Request) -> bool:
    """Return whether a file whose name is taken gets a numbered one."""
    return parse_boolean("rename", request.query("rename"))


@contextmanager
def masked_conflicts() -> Iterator[None]:
    """Omit the details of a refused write that authenticated users get, so that its location is not revealed."""
    try:
        yield
    except FileAlreadyExists:
        raise FileAlreadyExists("a file with this name already exists") from None
    except ResourceLocked as error:
        raise ResourceLocked("the directory is temporarily locked", error.retry_after_seconds) from None
    except PermissionDenied, ParentNotADirectory:
        raise PermissionDenied("a file with this name cannot be stored here") from None
    except Conflict:
        raise Conflict("the directory changed during the upload; send the file again") from None
