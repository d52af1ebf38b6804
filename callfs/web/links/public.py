"""Public files and directories, without credentials: ``/public/{path}``."""

from collections.abc import Sequence
from contextlib import aclosing
from itertools import takewhile
from urllib.parse import quote

from klein import Klein
from msgspec.structs import replace

from callfs import paths
from callfs.errors import CallFSError, FileNotFound, NotADirectory, NotAFile, PermissionDenied
from callfs.fs.filesystem import Filesystem
from callfs.fs.publishing import public_file, visitor_of
from callfs.grants import ANYONE, settings_of
from callfs.model import Inode, Principal
from callfs.permissions import may_read_entry
from callfs.publishing import VISITOR
from callfs.web import response_headers
from callfs.web.links.browse import PARAMETERS, listing_response, read_batch
from callfs.web.links.gate import error_page, html_response, ordering_of, wants_error_page, wants_page
from callfs.web.links.guard import LinkLimits
from callfs.web.messages import Audience, Policy, Request, Response
from callfs.web.parameters import parse_boolean
from callfs.web.rest.files import directory_archive, download
from callfs.web.rest.files.thumbnail import ThumbnailRead, Via, is_thumbnail_request
from callfs.web.routing import Access, Operation, route
from callfs.web.schemas import BYTES
from callfs.web.semantics.disposition import Disposition
from callfs.web.ui import gallery


class PublicResource:
    """
    The route that serves public directories. Like a link, it shows only names, sizes and times.

    :param limits: the rate limits of links, which also apply to archives and thumbnails.
    :param base_path: the path of ``server.external_url``, such as ``/store``, which prefixes every URL.
    """

    router = Klein()
    runs_in_workers = True

    def __init__(self, filesystem: Filesystem, limits: LinkLimits, base_path: str = "") -> None:
        self._limits = limits
        self._filesystem = filesystem
        self._root = base_path.rstrip("/") + "/"

    @route(router, "/public/{path}", methods=("GET", "HEAD"), access=Access.PUBLIC, parameters=PARAMETERS)
    @Operation(
        "readPublic",
        "files",
        {200: "The file, thumbnail or archive, or a listing as for a directory link.", **download.READ_RESULTS},
        head="statPublic",
        errors=(400, 404, 412, 415, 416, 429),
        returns=BYTES,
        sends=response_headers.CONTENT,
    )
    async def read(self, request: Request) -> Response:
        """Download or list what is public, without credentials."""
        try:
            return await self._read(request)
        except CallFSError as error:
            if not wants_error_page(request):
                raise
            request.audit.note_error(error.code, error.message)
            return error_page(error, self._root)

    async def _read(self, request: Request) -> Response:
        try:
            chain = (await self._filesystem.session(VISITOR).access(request.path)).whole_chain
            if chain[-1].is_directory:
                return await self._directory(request, chain)
            if request.directory_expected:
                raise NotADirectory(request.path)
            inode = public_file(chain, request.path)
            if is_thumbnail_request(request):
                return await self._thumbnail(request, inode)
            if parse_boolean("preview", request.query("preview")) and wants_page(request):
                return html_response(gallery.file_page(self._presentation(request), inode, self._trail(chain)))
            return await self._file(request, inode)
        except FileNotFound, PermissionDenied, NotADirectory, NotAFile:
            raise FileNotFound(f"{request.path} does not exist or is not public") from None

    async def _directory(self, request: Request, chain: Sequence[Inode]) -> Response:
        visitor = visitor_of(chain)
        if visitor is None or chain[-1].path != request.path:
            raise FileNotFound(request.path)
        if is_thumbnail_request(request):
            return await self._thumbnail(request, chain[-1])
        if directory_archive.is_requested(request):
            return await self._archive(request, visitor, chain[-1])
        return await self._list(request, visitor, chain)

    async def _thumbnail(self, request: Request, inode: Inode) -> Response:
        self._limits.check_use(request.client_address, is_embedded=True)
        # Any other value of download has always been ignored here.
        disposition = Disposition(request.query("download") == "true")
        return await ThumbnailRead(self._filesystem, request, inode, Via.PUBLIC, disposition).response()

    async def _archive(self, request: Request, visitor: Principal, directory: Inode) -> Response:
        self._limits.check_use(request.client_address)
        return await directory_archive.archive_response(
            self._filesystem,
            request,
            visitor,
            directory.path,
            directory.id,
            closed=directory_archive.Closed.SKIPPED,
        )

    async def _file(self, request: Request, inode: Inode) -> Response:
        disposition = Disposition(parse_boolean("download", request.query("download")))
        if request.method == "HEAD":
            response = download.head_response(request, inode, "", disposition=disposition)
        elif (unchanged := download.not_modified_response(request, inode, disposition=disposition)) is not None:
            response = unchanged
        else:
            await download.reserve_memory(request, self._filesystem, inode)
            opened = await self._filesystem.publishing.open(request.path)
            response = download.get_response(request, opened, "", disposition=disposition)
        headers = {name: value for name, value in response.headers.items() if not name.startswith("X-CallFS-")}
        policy = Policy.EMBEDDABLE if response.policy is Policy.PASSIVE else response.policy
        return replace(response, headers=headers, policy=policy, audience=Audience.ANYONE)

    async def _list(self, request: Request, visitor: Principal, chain: Sequence[Inode]) -> Response:
        async def readable_entries(after: str, limit: int) -> list[Inode]:
            found: list[Inode] = []
            listing = await self._filesystem.session(visitor).listing(request.path, after=after)
            async with aclosing(listing.pages()) as pages:
                async for page in pages:
                    found += [entry for entry in page.entries if may_read_entry(visitor, entry)]
                    if len(found) >= limit:
                        break
            return found[:limit]

        if not wants_page(request):
            return await listing_response(request, readable_entries)
        batch = await read_batch(request, self._filesystem.links.sort_entries, readable_entries)
        return html_response(gallery.directory_page(self._presentation(request), self._trail(chain), batch))

    def _presentation(self, request: Request) -> gallery.Presentation:
        has_thumbnails = self._filesystem.thumbnails is not None
        return gallery.Presentation(root=self._root, has_thumbnails=has_thumbnails, ordering=ordering_of(request))

    def _trail(self, chain: Sequence[Inode]) -> gallery.Trail:
        """Return the way from the deepest grant, or else from the highest directory that visitors can list."""
        listed = list(takewhile(visitor_of, (chain[:end] for end in range(len(chain) - 1, 0, -1))))
        tops = [chain[-1], *(each[-1] for each in listed)]
        top = next((each for each in tops if ANYONE in settings_of(each).grants), tops[-1]).path
        names = [paths.name(each.path) or "Files" for each in chain[paths.depth(top) :]]
        return gallery.Trail(f"{self._root}public{quote(paths.subtree_start(top))}", names)
