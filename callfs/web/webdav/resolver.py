"""Resolution of a WebDAV request's target and destination, and evaluation of its preconditions."""

import unicodedata
from collections.abc import Mapping
from dataclasses import dataclass, field

from msgspec.structs import replace

from callfs import paths
from callfs.errors import BadRequest, Conflict, FileNotFound, PermissionDenied, PreconditionFailed
from callfs.fs.filesystem import Filesystem
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.metadata.decisions.tree.write_locks import locks_on
from callfs.model import NO_PRECONDITIONS, Inode, Preconditions
from callfs.web import write_options
from callfs.web.messages import Request
from callfs.web.semantics import conditional
from callfs.web.webdav import headers, if_header, names


@dataclass(frozen=True)
class Conditions:
    """
    The conditions that must still hold when a request's change commits.

    An entity tag that the ``If`` header tested must stay the same, whatever the header's lists said about it.

    :param target: the preconditions on the request path.
    :param destination: the preconditions on the destination of a MOVE or COPY.
    :param others: the entity tags of other paths, or ``None`` for a path without a file. No command checks these.
    """

    target: Preconditions
    destination: Preconditions = NO_PRECONDITIONS
    others: Mapping[str, str | None] = field(default_factory=dict)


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
        for_removal = request.method in ("DELETE", "MOVE")
        return await names.find(self._filesystem.session(request.principal), request.path, for_removal)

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
        parent = await names.find(self._filesystem.session(request.principal), paths.parent(path))
        if parent is None or not parent.is_directory:
            raise Conflict(f"the parent directory {paths.parent(path)} does not exist")
        path = await self._filesystem.drive_session(request.principal).spelling_of_new(path, parent)
        return names.new_name(parent, path, request.principal.scope)

    async def put_target(self, request: Request) -> tuple[str, Conditions]:
        """
        Return the path that a PUT writes to, and the result of :meth:`check_conditions`.

        :raises Conflict: the parent directory does not exist.
        """
        if request.path.isascii() and "if" not in request.headers and "if-unmodified-since" not in request.headers:
            # An ASCII name has only one normalization form, and the write itself detects an existing file.
            return await self.new_path(request, request.path), await self.check_conditions(request, None)
        existing = await self.find(request)
        path = await self.new_path(request, request.path) if existing is None else existing.path
        return path, await self.check_conditions(request, existing)

    async def destination(self, request: Request, source: Inode) -> tuple[str, Inode | None]:
        """
        Return the destination path of a MOVE or COPY, and the existing resource to replace, if any.

        :raises headers.ForeignDestination: the destination is on another server.
        :raises PermissionDenied: the source and destination are the same, or one contains the other.
        :raises PreconditionFailed: the destination exists and ``Overwrite`` is ``F``.
        """
        path, _ = headers.destination(request, self._external_url)
        if paths.ROOT in (path, source.path):
            raise PermissionDenied("the root can't be moved, copied or replaced")
        existing_target = await names.find(self._filesystem.session(request.principal), path, for_removal=True)
        if existing_target is None:
            # The final path is known only after resolving the parent, which may use another normalization form.
            new = path if paths.is_within(path, source.path) else await self.new_path(request, path)
            if paths.is_within(new, source.path):
                raise PermissionDenied("a directory cannot be moved or copied into itself")
            return new, None
        if existing_target.id == source.id and paths.name(path) != paths.name(source.path):
            # The destination is another normalization form of the source, so this is an ordinary rename.
            return paths.join(paths.parent(source.path), paths.name(path)), None
        if paths.is_within(existing_target.path, source.path) or paths.is_within(source.path, existing_target.path):
            raise PermissionDenied("the source and destination are the same, or one contains the other")
        if not headers.overwrites(request):
            raise PreconditionFailed("the destination exists and Overwrite is F")
        return existing_target.path, existing_target

    async def check_conditions(
        self, request: Request, inode: Inode | None, replaced: Inode | None = None
    ) -> Conditions:
        """
        Evaluate the ``If`` header, and return the conditions that remain for the commit.

        :param inode: the inode at the request path, or ``None`` if there is none.
        :param replaced: the existing destination of a MOVE or COPY.
        :raises PreconditionFailed: none of the header's lists is true.
        """
        given = conditional.write_preconditions(conditional.with_quoted_tags(request.headers), is_if_evaluated=True)
        target = conditional.resolve_date(given, inode)
        if request.method in ("DELETE", "MOVE"):
            target = write_options.with_readable(request.headers, target)
        else:
            write_options.refuse_readable(request.headers)
        header = request.header("if")
        if header is None:
            return Conditions(target, given.only_locks())
        lists = if_header.parse(header)
        urls = {each.resource for each in lists if each.resource}
        resources = {url: await self._resource_at(request, url) for url in urls}
        resources[""] = (request.path, inode)
        states = {url: await self._state(request, *resource) for url, resource in resources.items()}
        if not if_header.holds(lists, states):
            raise PreconditionFailed("the precondition in the If header failed")
        destination, others = given.only_locks(), {}
        for url in {each.resource for each in lists if any(condition.etag for condition in each.conditions)}:
            path, found = resources[url]
            if _key(path, found) == _key(request.path, inode):
                target = _pinned(target, found)
            elif found is not None and replaced is not None and found.path == replaced.path:
                destination = _pinned(destination, found)
            elif path:
                others[path] = states[url].etag
        return Conditions(target, destination, others)

    async def recheck(self, request: Request, conditions: Conditions) -> None:
        """
        Check the conditions on other paths again, immediately before a change that took time to prepare.

        :raises PreconditionFailed: an entity tag has changed.
        """
        for path, etag in conditions.others.items():
            inode = await self._find_readable(request, path)
            if (None if inode is None else inode.etag) != etag:
                raise PreconditionFailed(f"{path}, which the If header refers to, changed during the request")

    async def _resource_at(self, request: Request, url: str) -> tuple[str, Inode | None]:
        """Return the path of a URL, which is empty outside the WebDAV tree, and its inode."""
        try:
            path, _ = headers.path_of_url(url, request, self._external_url)
        except headers.ForeignDestination, BadRequest:
            return "", None
        return path, await self._find_readable(request, path)

    async def _find_readable(self, request: Request, path: str) -> Inode | None:
        try:
            return await names.find(self._filesystem.session(request.principal), path)
        except PermissionDenied:
            return None

    async def _state(self, request: Request, path: str, inode: Inode | None) -> if_header.ResourceState:
        locks = await self._filesystem.locks(path if inode is None else inode.path) if path else ()
        if inode is not None:
            return if_header.ResourceState(inode.etag, frozenset(lock.token for lock in locks_on(inode, locks)))
        # A deep lock also covers the members that don't exist yet (RFC 4918, section 7.4).
        parent = await self._find_readable(request, paths.parent(path)) if path and locks else None
        inherited = () if parent is None else locks_on(parent, locks)
        return if_header.ResourceState(None, frozenset(lock.token for lock in inherited if lock.deep))


def _key(path: str, inode: Inode | None) -> str:
    """Return a path that is the same for all spellings of a resource's URL."""
    return unicodedata.normalize("NFC", path) if inode is None else inode.path


def _pinned(given: Preconditions, inode: Inode | None) -> Preconditions:
    """Return preconditions that hold only while the path has its current entity tag, or none."""
    check_preconditions(inode, given)
    if inode is None:
        return replace(given, if_none_match=conditional.ANY)
    return given if inode.etag is None else replace(given, if_match=(inode.etag,))
