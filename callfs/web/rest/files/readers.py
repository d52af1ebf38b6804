"""The preview of who gains and who loses access, ``/v1/readers/preview``."""

from typing import Annotated, Literal

from klein import Klein
from msgspec import Meta, Struct

from callfs import paths
from callfs.errors import BadRequest, NotADirectory
from callfs.fs.filesystem import Filesystem
from callfs.fs.readers.previews import Preview, Reader
from callfs.fs.types import MoveRequest
from callfs.model import Level, Principal
from callfs.web.bodies import JsonBody
from callfs.web.messages import Request
from callfs.web.routing import Operation, route
from callfs.web.schemas import Count

MAX_ENTRIES = 1000


class _Previewed(JsonBody, frozen=True):
    """
    :param source: the absolute path of a file or directory.
    :param name: the name at the destination. The default is that of the source.
    :param overwrite: whether an existing file is replaced.
    """

    source: Annotated[str, Meta(pattern="^/")]
    name: str | None = None
    overwrite: bool = False


class PreviewOrder(JsonBody, frozen=True):
    """
    :param operation: copy stands for POST /v1/copies with X-CallFS-Readers: source.
    :param directory: the absolute path of the existing destination of a move or copy.
    :param share: as in POST /v1/copies.
    """

    max_bytes = 1024 * 1024

    operation: Literal["move", "copy", "make_private"]
    entries: Annotated[list[_Previewed], Meta(min_length=1, max_length=MAX_ENTRIES)]
    directory: Annotated[str, Meta(pattern="^/")] | None = None
    share: bool = False


class ReaderPreview(Struct):
    """
    The effects of the operation on all entries together.

    :param gains: the readers of a result who cannot read its source in the same way.
    :param loses: the readers of a moved, replaced or closed entry who cannot read the result in the same way.
    :param links_ended: the number of links to replaced files that would end.
    :param private: the sources whose results would be private.
    :param needs_manage: the sources that only a manager may move there.
    """

    gains: list[Reader]
    loses: list[Reader]
    links_ended: Count
    private: list[str]
    needs_manage: list[str]


class ReaderResource:
    """The route that previews a change of readers."""

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem) -> None:
        self._filesystem = filesystem

    @route(router, "/v1/readers/preview", methods=("POST",))
    @Operation("previewReaders", "files", errors=(403, 404, 409))
    async def preview(self, request: Request, body: PreviewOrder) -> ReaderPreview:
        """
        Show who would gain or lose access by a move, a copy or making entries private.

        Nothing is changed. An entry that is missing or hidden has no effect on the result.

        Group memberships are not looked up, so a listed reader may also have access in another way. Links to
        entries inside a moved directory are not listed.
        """
        _check_options(body)
        directory = paths.canonical(body.directory or paths.ROOT)
        if body.directory is not None:
            target = await self._filesystem.session(request.principal).require_level(directory, Level.READ)
            if not target.is_directory:
                raise NotADirectory(f"{directory} is a file; give the directory that is to contain the entries")
        found = [(each.source, await self._of(request.principal, body, each, directory)) for each in body.entries]
        return ReaderPreview(
            gains=sorted({reader for _, each in found for reader in each.gains}),
            loses=sorted({reader for _, each in found for reader in each.loses}),
            links_ended=sum(each.links_ended for _, each in found),
            private=[source for source, each in found if each.is_private],
            needs_manage=[source for source, each in found if each.needs_manage],
        )

    async def _of(self, principal: Principal, order: PreviewOrder, entry: _Previewed, directory: str) -> Preview:
        previews, source = self._filesystem.previews, paths.canonical(entry.source)
        if source == paths.ROOT:
            raise BadRequest("the root can't be moved, copied or made private")
        if order.operation == "make_private":
            return await previews.of_making_private(principal, source)
        name = paths.name(source) if entry.name is None else paths.valid_name(entry.name)
        path = paths.canonical(paths.join(directory, name))
        if order.operation == "copy":
            return await previews.of_copy(principal, source, path, entry.overwrite, order.share)
        return await previews.of_move(
            principal, MoveRequest(source=source, destination=path, overwrite=entry.overwrite)
        )


def _check_options(order: PreviewOrder) -> None:
    if order.share and order.operation != "copy":
        raise BadRequest("share applies only to a copy")
    if order.operation != "make_private":
        if order.directory is None:
            raise BadRequest(f"a {order.operation} needs a directory")
    elif order.directory is not None or any(each.name is not None or each.overwrite for each in order.entries):
        raise BadRequest("directory, name and overwrite apply only to a move or a copy")
