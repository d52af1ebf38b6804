"""Resolution of a WebDAV request's target and destination, and evaluation of its preconditions."""

from __future__ import annotations

from collections.abc import Sequence

from callfs import paths
from callfs.errors import BadRequest, Conflict, FileNotFound, PermissionDenied, PreconditionFailed
from callfs.fs.filesystem import Filesystem
from callfs.metadata.commands import WriteLock
from callfs.metadata.decisions.tree.write_locks import locks_on
from callfs.model import Inode
from callfs.web.messages import Request
from callfs.web.webdav import headers, if_header, names


class RequestResolver:
    """
    The path resolver shared by the WebDAV methods.

    :param external_url: the public base URL, or empty.
    """

    def __init__(self, filesystem: Filesystem, external_url: str) -> None:
        self._filesystem = filesystem
        self._external_url = external_url

    async def find(self, request: Request) -> Inode | None:
        """Return the inode at any normalization form of the request path, or ``None`` if there is none."""
        return await names.find(self._filesystem, request.principal, request.path)

    async def require(self, request: Request) -> Inode:
        """
        Return the inode at the request path.

        :raises FileNotFound: the path does not exist.
        """
        inode = await self.find(request)
        if inode is None:
            raise FileNotFound(f"{request.path} does not exist")
        return inode

    async def new_path(self, request: Request, path: str) -> str:
        """
        Return the path at which to create a new resource.

        :raises Conflict: the parent directory does not exist. It is never created implicitly.
        """
        parent = await names.find(self._filesystem, request.principal, paths.parent(path))
        if parent is None or not parent.is_directory:
            raise Conflict(f"the parent directory {paths.parent(path)} does not exist")
        return names.new_name(parent, path)

    async def put_target(self, request: Request) -> tuple[str, str | None]:
        """
        Return the path that a PUT writes to, and the result of :meth:`check_conditions`.

        :raises Conflict: the parent directory does not exist.
        """
        if request.path.isascii() and request.header("if") is None:
            # An ASCII name has only one normalization form, and the write itself detects an existing file.
            return await self.new_path(request, request.path), None
        existing = await self.find(request)
        path = await self.new_path(request, request.path) if existing is None else existing.path
        return path, await self.check_conditions(request, existing)

    async def destination(self, request: Request, source: Inode) -> tuple[str, bool]:
        """
        Return the destination path of a MOVE or COPY, and whether an existing resource must be replaced.

        :raises headers.ForeignDestination: the destination is on another server.
        :raises PermissionDenied: the source and destination are the same, or one contains the other.
        :raises PreconditionFailed: the destination exists and ``Overwrite`` is ``F``.
        """
        path, _ = headers.destination(request, self._external_url)
        if paths.ROOT in (path, source.path):
            raise PermissionDenied("the root can't be moved, copied or replaced")
        existing_target = await names.find(self._filesystem, request.principal, path)
        if existing_target is None:
            # The final path is known only after resolving the parent, which may use another normalization form.
            new = path if paths.is_within(path, source.path) else await self.new_path(request, path)
            if paths.is_within(new, source.path):
                raise PermissionDenied("a directory cannot be moved or copied into itself")
            return new, False
        if existing_target.id == source.id and path != source.path:
            # The destination is another normalization form of the source, so this is an ordinary rename.
            return path, False
        if paths.is_within(existing_target.path, source.path) or paths.is_within(source.path, existing_target.path):
            raise PermissionDenied("the source and destination are the same, or one contains the other")
        if not headers.overwrites(request):
            raise PreconditionFailed("the destination exists and Overwrite is F")
        return existing_target.path, True

    async def check_conditions(self, request: Request, inode: Inode | None) -> str | None:
        """
        Evaluate the ``If`` header.

        :param inode: the inode at the request path, or ``None`` if there is none.
        :return: the inode's entity tag if the header tested it. The tag must still match when the change commits.
        :raises PreconditionFailed: none of the header's lists is true.
        """
        header = request.header("if")
        if header is None:
            return None
        lists = if_header.parse(header)
        locks = await self._filesystem.locks()
        target_state = _state(inode, locks)
        states = {"": target_state}
        for url in {each.resource for each in lists if each.resource}:
            states[url] = await self._state_at(request, url, locks)
        if not if_header.holds(lists, states):
            raise PreconditionFailed("the precondition in the If header failed")
        tests_etag = any(
            each.etag
            for condition_list in lists
            if not condition_list.resource
            for each in condition_list.conditions
        )
        return target_state.etag if tests_etag else None

    async def _state_at(self, request: Request, url: str, locks: Sequence[WriteLock]) -> if_header.ResourceState:
        try:
            path, _ = headers.path_of_url(url, request, self._external_url)
        except (headers.ForeignDestination, BadRequest):
            return if_header.ResourceState(None)
        return _state(await names.find(self._filesystem, request.principal, path), locks)


def _state(inode: Inode | None, locks: Sequence[WriteLock]) -> if_header.ResourceState:
    if inode is None:
        return if_header.ResourceState(None)
    return if_header.ResourceState(inode.etag, frozenset(lock.token for lock in locks_on(inode, locks)))
