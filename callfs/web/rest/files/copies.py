"""Copies that run in the background, ``/v1/copies``."""

import posixpath
from functools import partial
from typing import Annotated

from klein import Klein
from msgspec import UNSET, Meta, Struct, UnsetType
from twisted.logger import Logger, LogLevel

from callfs import paths
from callfs.errors import BadRequest, CallFSError
from callfs.fs.copies.background import BackgroundCopy, State
from callfs.fs.copies.selection import Selected, Settings
from callfs.fs.filesystem import Filesystem
from callfs.telemetry.audit import AuditDetails, RequestSummary, log_request
from callfs.web import write_options
from callfs.web.bodies import JsonBody
from callfs.web.errors import STATUS, status_of
from callfs.web.messages import Request
from callfs.web.routing import Operation, route
from callfs.web.schemas import Count

_log = Logger()


class _Source(JsonBody, frozen=True):
    """
    :param source: the absolute path of a file or directory.
    :param name: the name of the copy. The default is that of the source.
    :param overwrite: let a file replace the content of an existing file.
    """

    source: str
    name: str | None = None
    overwrite: bool = False


class CopyOrder(JsonBody, frozen=True):
    """
    :param directory: the absolute path of the existing directory that is to contain the copies.
    :param share: give the copies the readers of that directory, unless a source's own mode is private.
    :param in_place: copy directories as a client would. Each entry appears at once, and stays if the copy fails. A
        directory that only leads to a grant is copied with the entries that the caller sees.
    :param stop_on_error: end the copy at the first entry that cannot be copied, instead of skipping it.
    :param jobs: the number of entries to copy concurrently. By default it is 16, or fewer for large files.
    """

    max_bytes = 1024 * 1024

    directory: str
    entries: Annotated[list[_Source], Meta(min_length=1)]
    share: bool = False
    in_place: bool = False
    stop_on_error: bool = False
    jobs: Annotated[int, Meta(ge=1, le=16)] | None = None


class _PrivateCopy(Struct):
    """:param closed: it has replaced a file that was not private."""

    path: str
    closed: bool


class _Problem(Struct):
    """:param status: the HTTP status that belongs to the code."""

    path: str
    code: str
    message: str
    status: int


class Copy(Struct):
    """
    A copy and its progress.

    :param state: failed means that it has ended, and has skipped something.
    :param name: the name of the first requested entry.
    :param count: the number of requested entries.
    :param copied: the number of those that have been copied completely.
    :param files: the number of files that have been written, including those in directories.
    :param skipped: the number of entries at any depth that were not copied.
    :param problems: the first of those entries, with the reasons.
    :param private_count: the number of private copies, without those inside another one.
    :param private: the first of those copies.
    :param current: the last destination that a running or interrupted copy is known to have started.
    """

    id: str
    state: State
    directory: str
    name: str
    count: Count
    copied: Count
    files: Count
    bytes: Count
    skipped: Count
    problems: list[_Problem]
    private_count: Count
    private: list[_PrivateCopy]
    current: str | UnsetType = UNSET


class CopyList(Struct):
    """The caller's copies, oldest first."""

    items: list[Copy]


class CopyResource:
    """The routes that start, follow and stop background copies."""

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem) -> None:
        self._copies = filesystem.copies

    @route(router, "/v1/copies", methods=("POST",), status=202)
    @Operation("startCopy", "files", errors=(403, 404, 409), headers=write_options.BACKGROUND_COPY.honors)
    async def start(self, request: Request, body: CopyOrder) -> Copy:
        """
        Start to copy files and directories into a directory.

        The copy continues without the client. An entry that cannot be copied is skipped and named in the result.

        A directory appears only when its copy has ended, except with in_place, with only the level append, or in a
        versioned bucket. Private content always makes a replaced file private. The copy fails if its key or session
        ends. If its node stops, its state becomes interrupted: check current, and copy the rest again.
        """
        spec = write_options.BACKGROUND_COPY.parse(request.headers)
        settings = Settings(
            readers=spec.readers,
            leases=spec.preconditions.leases,
            share=body.share,
            in_place=body.in_place,
            stops=body.stop_on_error,
            jobs=body.jobs,
        )
        directory = request.audit.destination = _absolute(body.directory)
        entries = [_selected(each, directory) for each in body.entries]
        request.audit.source = posixpath.commonpath([each.source for each in entries])
        report = partial(_log_entry, request)
        return _described(await self._copies.start(request.principal, directory, entries, settings, report))

    @route(router, "/v1/copies")
    @Operation("listCopies", "files")
    async def list(self, request: Request) -> CopyList:
        """List the caller's running and finished copies."""
        return CopyList([_described(each) for each in await self._copies.list(request.principal)])

    @route(router, "/v1/copies/{id}", methods=("DELETE",))
    @Operation("removeCopy", "files", "Removed.", errors=(403, 404), captures={"id": "The ID of the copy."})
    async def remove(self, request: Request) -> None:
        """
        Remove a copy from the list.

        A running copy stops within seconds. The entries that it has finished stay.
        """
        await self._copies.remove(request.principal, request.captured["id"])


def _log_entry(request: Request, entry: Selected, error: BaseException | None) -> None:
    """Log a requested entry as a request of its own, so that the audit log shows what was read and replaced."""
    status = 201 if error is None else status_of(error) if isinstance(error, CallFSError) else 499
    audit = AuditDetails(path=entry.destination, source=entry.source, key_id=request.principal.key_id)
    if isinstance(error, CallFSError):
        audit.note_error(error.code, error.message)
    summary = RequestSummary(
        method="COPY",
        route="/v1/copies",
        status=status,
        bytes_in=0,
        bytes_out=0,
        duration_seconds=0,
        request_id=request.request_id,
        user=request.principal.user,
        client_address=request.client_address,
        aborted=status == 499,
        client_request_id=request.header("x-request-id"),
        audit=audit,
    )
    log_request(_log, summary, LogLevel.info)


def _absolute(text: str) -> str:
    if not text.startswith("/"):
        raise BadRequest("directory and source must be absolute paths, beginning with a slash")
    return paths.canonical(text)


def _selected(entry: _Source, directory: str) -> Selected:
    source = _absolute(entry.source)
    if source == paths.ROOT:
        raise BadRequest("the root can't be copied; list its entries instead")
    name = paths.name(source) if entry.name is None else paths.valid_name(entry.name)
    return Selected(source, paths.canonical(paths.join(directory, name)), entry.overwrite)


def _described(copy: BackgroundCopy) -> Copy:
    progress = copy.progress
    return Copy(
        id=copy.id,
        state=copy.state,
        directory=copy.directory,
        name=copy.name,
        count=copy.count,
        copied=progress.copied,
        files=progress.files,
        bytes=progress.bytes,
        skipped=progress.skipped,
        problems=[
            _Problem(path, code, message, STATUS.get(code, 500)) for path, code, message in progress.problems
        ],
        private_count=progress.private_count,
        private=[_PrivateCopy(*each) for each in progress.private],
        current=progress.current if copy.state in ("running", "interrupted") else UNSET,
    )
