"""Copies of live files and directories, which may replace their destination."""

from collections.abc import AsyncIterator
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from callfs import paths
from callfs.errors import FileNotFound, PermissionDenied, PreconditionFailed
from callfs.fs import namespace
from callfs.fs.access import is_waypoint
from callfs.fs.context import FileContext
from callfs.fs.copies.copy_file import CopyReaders, copy_with_intent
from callfs.fs.copies.copy_tree import CopyOptions, TreeCopier
from callfs.fs.tree_reader import TreeReader, check_listable
from callfs.fs.types import MoveRequest, Replacement
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.commands import AttributeChanges, Written
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.metadata.decisions.tree.properties import property_names
from callfs.model import Inode, Principal
from callfs.permissions import as_waypoint, may_read_entry
from callfs.sharing import Intent, is_private


class LiveEntry(msgspec.Struct, frozen=True):
    """
    A :class:`callfs.fs.copies.copy_tree.Original` in the live tree.

    :param enters_waypoints: whether a directory that only leads to a grant is copied with its visible entries.
    """

    context: FileContext
    inode: Inode
    readers: CopyReaders
    enters_waypoints: bool = False

    @property
    def path(self) -> str:
        return self.inode.path

    async def descendants(self, principal: Principal) -> AsyncIterator[LiveEntry]:
        async for inode in TreeReader(self.context, principal, self.path, opens_files=False):
            assert isinstance(inode, Inode)
            if inode.path == self.path:
                continue
            if inode.is_directory and not may_read_entry(principal, inode):
                yield replace(self, inode=as_waypoint(inode))  # its properties must not be copied
            else:
                yield replace(self, inode=inode)

    async def check(self, principal: Principal) -> None:
        if not may_read_entry(principal, self.inode):
            may_enter = self.enters_waypoints and self.inode.is_directory
            if not (may_enter and await is_waypoint(self.context.metadata, principal, self.path)):
                raise PermissionDenied(f"{principal.user} is not allowed to read {self.path}")
        if self.inode.is_directory:
            await check_listable(self.context, self.inode)

    async def intent(self, path: str, is_covered: bool) -> Intent:
        return await self._readers(is_covered).intent(self.context, self.inode, path)

    async def write(self, principal: Principal, path: str, spec: WriteSpec, is_covered: bool) -> Written:
        return await copy_with_intent(self.context, principal, self.path, path, spec, self._readers(is_covered))

    async def is_deleted(self) -> bool:
        current = await self.context.metadata.get_by_id(self.inode.id)
        return current is None or paths.is_hidden(current.path)

    def _readers(self, is_covered: bool) -> CopyReaders:
        return CopyReaders.of(self.path, Intent.KEEP) if is_covered else self.readers


async def copy(
    source: LiveEntry, principal: Principal, request: Replacement, options: CopyOptions, in_place: bool = False
) -> Written:
    """
    Copy a file or directory. An existing destination is replaced only once the copy is complete.

    :param in_place: whether a new directory is filled at its destination, instead of being staged.
    """
    check_preconditions(source.inode, request.of_source)
    await source.check(principal)
    tokens = request.of_source.only_locks()
    conditions = replace(tokens, inside=request.of_destination.inside)
    copier = TreeCopier(source.context, principal, source, request.destination, conditions, options)
    # Only a staged copy can be checked against a condition on the source before it is published.
    is_one_write = not source.inode.is_directory and request.of_source.if_match is None
    if request.replaced is None and (in_place or is_one_write):
        return await copier.in_place()
    if request.replaced is not None and not request.replaced.is_directory and is_one_write:
        return await _overwrite(source, principal, request, options)
    publication = MoveRequest(
        source=source.path,
        destination=request.destination,
        overwrite_tree=request.replaced is not None,
        preconditions=tokens,
        readers=Intent.KEEP,
        is_save=options.is_save,
        destination_if_match=request.of_destination.if_match,
        destination_inside=request.of_destination.inside,
    )
    return await copier.staged(publication, request.of_source)


async def _overwrite(
    source: LiveEntry, principal: Principal, request: Replacement, options: CopyOptions
) -> Written:
    """Write the source's content to a file, which keeps its placement, links and locks."""
    path = request.destination
    must_exist = replace(request.of_destination, if_match=request.of_destination.if_match or ("*",))
    spec = WriteSpec(preconditions=must_exist, mtime=options.mtime)
    written = await source.write(principal, path, spec, is_covered=False)
    options.progress.add_file(written.inode)
    if is_private(written.inode.mode):
        options.progress.add_private(path, written.was_closed)
    # A write keeps the properties that the source lacks.
    if stale := set(property_names(written.inode.headers or {})) - set(source.inode.headers or {}):
        unchanged = replace(request.of_source.only_locks(), if_match=(written.inode.etag or "",))
        with suppress(PreconditionFailed, FileNotFound):  # the file has been replaced again
            changes = AttributeChanges(headers=dict.fromkeys(stale, ""))
            await namespace.set_attributes(source.context, principal, path, changes, unchanged)
    return written
