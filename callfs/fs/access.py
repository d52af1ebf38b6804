"""
Permission checks for reads, and the navigation to shared directories.

A directory with a grant, or the path of a key, is an *entry point*. It can lie below directories that the principal
cannot read, but clients such as WebDAV drives start at the root. The ancestors of entry points are therefore
*waypoints*: they can be looked up, and their listings contain only waypoints and entry points.
"""

from collections.abc import AsyncGenerator

from msgspec.structs import replace

from callfs import paths
from callfs.errors import FileNotFound, PreconditionFailed
from callfs.fs.context import FileContext
from callfs.fs.entry_points import Candidates, candidates_of
from callfs.metadata.buckets.times import arrival_of, with_arrival
from callfs.metadata.decisions.tree.lookup import check_may_create
from callfs.metadata.decisions.tree.preconditions import check_inside
from callfs.metadata.interfaces import IMetadataStore, StoredFile
from callfs.model import Inode, Level, Preconditions, Principal
from callfs.permissions import OTHERS_MAY_READ, Access, as_waypoint, check_scope, is_in_scope, may_read_entry


async def access_to(metadata: IMetadataStore, principal: Principal, path: str) -> Access:
    """Return the principal's access to the deepest inode of a path that they can see."""
    return Access.along(principal, await metadata.get_chain(path))


async def require_level(context: FileContext, principal: Principal, path: str, level: Level) -> Inode:
    """
    Return the inode at ``path`` if the principal has a level on it.

    :raises callfs.errors.FileNotFound: the path does not exist, or is hidden from the principal.
    :raises callfs.errors.PermissionDenied: the principal's level is lower, or the key does not cover the path.
    """
    return checked(await access_to(context.metadata, principal, path), path, level)


def checked(access: Access, path: str, level: Level) -> Inode:
    """Like :func:`require_level`, for a path that has been looked up."""
    check_scope(access.principal, path)
    if access.inode.path != path:
        raise FileNotFound(f"{path} does not exist")
    if access.level < level:
        raise access.refusal(level, path, f"{access.principal.user} is not allowed to {level.label} {path}")
    return access.inode


def relies_on_grants(principal: Principal) -> bool:
    """Return whether a principal's reads are probably allowed by grants, and not by the ownership rule."""
    return principal.is_restricted or bool(principal.groups)


async def find_readable(context: FileContext, principal: Principal, path: str, with_content: bool) -> StoredFile:
    """
    Return the inode at ``path`` if it is readable or a waypoint. Raises the errors of :func:`require_level`.

    :param with_content: whether to fetch inline content too, if that takes no further query.
    """
    metadata = context.metadata
    # One query settles the common case that the ownership rule allows the read.
    if not relies_on_grants(principal) and is_in_scope(principal, path):
        if with_content:
            found = await metadata.get_with_content(path, principal)
        else:
            inode = await metadata.get(path, principal)
            found = None if inode is None else StoredFile(inode)
        if found is not None and may_read_entry(principal, found.inode):
            return found
    chain, content = await metadata.get_likely_chain(path, with_content)
    access = Access.along(principal, chain)
    if access.level_at(path):
        return StoredFile(access.inode, content)
    return StoredFile(await readable_or_waypoint(metadata, access, path))


async def find_object(context: FileContext, principal: Principal, path: str, with_content: bool) -> StoredFile:
    """Like :func:`find_readable`, but with the time that S3 reports; see :mod:`callfs.metadata.buckets.times`."""
    chain, content = await context.metadata.get_likely_chain(path, with_content)
    access = Access.along(principal, chain)
    if access.level_at(path):
        return StoredFile(with_arrival(access.inode, arrival_of(access.chain[:-1])), content)
    return StoredFile(await readable_or_waypoint(context.metadata, access, path))


async def readable_or_waypoint(metadata: IMetadataStore, access: Access, path: str) -> Inode:
    """Like :func:`find_readable`, for a path that has been looked up."""
    if access.level_at(path):
        return access.inode
    last = access.whole_chain[-1]
    if last.path == path and last.is_directory and await is_waypoint(metadata, access.principal, path):
        return as_waypoint(last)
    return checked(access, path, Level.READ)


async def is_waypoint(metadata: IMetadataStore, principal: Principal, path: str) -> bool:
    """Return whether a directory is the root, or leads to an entry point or to a key's path that can be created."""
    if path == paths.ROOT:
        return True
    if path in paths.ancestors(principal.scope):
        access = await access_to(metadata, principal, principal.scope)
        if (
            access.inode.path != principal.scope
            and access.inode.is_directory
            and access.may_create(principal.scope)
        ):
            return True
    return await (await Waypoints.of(metadata, principal)).get(path) is not None


async def entry_points(metadata: IMetadataStore, principal: Principal, below: str) -> AsyncGenerator[Access]:
    """Yield the access to the key's path and to each directory with a grant, if readable and within ``below``."""
    for path in (await candidates_of(metadata, principal)).within(below):
        access = await access_to(metadata, principal, path)
        if access.level_at(path):
            yield access


class Waypoints:
    """A principal's entry points and waypoints, for one request. Each is looked up when it is first needed."""

    def __init__(self, metadata: IMetadataStore, principal: Principal, candidates: Candidates) -> None:
        self._metadata = metadata
        self._principal = principal
        self._candidates = candidates
        self._found: dict[str, Inode | None] = {}

    @classmethod
    async def of(cls, metadata: IMetadataStore, principal: Principal) -> Waypoints:
        """Return the waypoints of a principal."""
        return cls(metadata, principal, await candidates_of(metadata, principal))

    def may_exist(self, directory: str) -> bool:
        """Return whether there may be an entry point at or below a directory, without a query."""
        return any(self._candidates.within(directory))

    async def get(self, path: str) -> Inode | None:
        """Return the inode at a path if it is an entry point or leads to one."""
        if path not in self._found:
            self._found[path] = None
            for candidate in self._candidates.within(path):
                access = await access_to(self._metadata, self._principal, candidate)
                if access.level_at(candidate):
                    inode = access.chain[paths.depth(path)]
                    self._found[path] = inode if candidate == path else as_waypoint(inode)
                    break
        return self._found[path]

    async def children(self, directory: str, after: str, limit: int) -> list[Inode]:
        """Return the first entries of an unreadable directory whose paths sort after ``after``."""
        found: list[Inode] = []
        for stop in self._candidates.stops(directory, after + "\0"):
            if not stop.endswith("/") and (inode := await self.get(stop)) is not None:
                found.append(inode)
                if len(found) == limit:
                    break
        return found

    async def next_stop(self, directory: str, path: str) -> tuple[str, Inode | None]:
        """Return where a walk continues from a path in an unreadable directory, and the entry there, if any."""
        for stop in self._candidates.stops(directory, path):
            if (inode := await self.get(stop.removesuffix("/"))) is not None:
                return stop, None if stop.endswith("/") else inode
        # Hardly any name sorts after the highest code point.
        return max(path, paths.subtree_start(directory) + "\U0010ffff"), None


async def find_removable(context: FileContext, principal: Principal, path: str) -> Inode:
    """Like :func:`find_readable`, but also return a closed entry that a grant permits to move or delete."""
    access = await access_to(context.metadata, principal, path)
    if access.inode.path == path and access.may_delete():
        return access.inode
    return await readable_or_waypoint(context.metadata, access, path)


async def check_may_change_new(context: FileContext, principal: Principal, path: str) -> None:
    """Refuse an operation that creates an entry and then changes it, before it leaves that entry behind."""
    check_scope(principal, path)
    access = await access_to(context.metadata, principal, paths.parent(path))
    if access.may_create(path) and not access.may_change_new(path):
        raise access.refusal(Level.WRITE, path, "")


async def access_for_write(
    metadata: IMetadataStore, principal: Principal, path: str, preconditions: Preconditions
) -> Access:
    """Like :func:`access_to`, but check the key's path, and that the required directory is above the path."""
    check_scope(principal, path)
    access = await access_to(metadata, principal, path)
    check_inside(access.whole_chain, path, preconditions)
    return access


async def confine(
    metadata: IMetadataStore,
    principal: Principal,
    path: str,
    directory: str,
    preconditions: Preconditions,
    is_private: bool,
) -> Preconditions:
    """
    Add the condition that ``path`` is written inside a directory.

    :param is_private: whether the directory must also be private.
    :raises callfs.errors.PreconditionFailed: ``directory`` is not such a directory above ``path``.
    """
    access = await access_for_write(metadata, principal, path, preconditions)
    found = next((inode for inode in access.chain if inode.path == directory), None)
    if found is None and access.level < Level.READ:
        check_may_create(access, path)  # the directory may be there, hidden from this user
    if not is_private and (found is None or not found.is_directory):
        raise PreconditionFailed(f"the directory {directory} was moved or removed; nothing was stored")
    if found is None or not found.is_directory or (is_private and found.mode & OTHERS_MAY_READ):
        raise PreconditionFailed(
            f"the private directory {directory} was moved, removed or made public; nothing was stored. "
            "Check that the destination is private before you try again"
        )
    return replace(preconditions, inside=found.id)
