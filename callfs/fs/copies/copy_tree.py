"""Server-side copies of files and whole directories, which replace their destination."""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from callfs import paths
from callfs.errors import (
    CallFSError,
    Conflict,
    FileNotFound,
    InvalidPath,
    PermissionDenied,
    PreconditionFailed,
)
from callfs.fs import namespace
from callfs.fs.access import check_may_change_new
from callfs.fs.context import FileContext
from callfs.fs.copies.copy_file import copy_file, must_be_private
from callfs.fs.copies.unfinished import CopyDirectory, UnfinishedCopies
from callfs.fs.tree_reader import TreeReader
from callfs.fs.types import MoveRequest, OpenFile, Replacement
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.decisions.history.protection import check_not_versioned
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.metadata.decisions.tree.properties import property_names
from callfs.model import DIRECTORY_MODE, Inode, Preconditions, Principal
from callfs.permissions import OTHERS_MAY_READ, owns
from callfs.sharing import OWNER_BITS


async def mode_of_copy(context: FileContext, source: Inode, path: str, share: bool = False) -> int:
    """Return the source's mode, made private if a copy at ``path`` would otherwise gain readers."""
    is_exposing = source.mode & OTHERS_MAY_READ and await must_be_private(context, source, path, share)
    return source.mode & OWNER_BITS if is_exposing else source.mode


class Copy:
    """
    One copy; see :meth:`callfs.fs.session.Session.copy`.

    A directory is copied under a temporary name next to the destination, and is renamed into place atomically once
    complete. A partial copy is therefore never visible, and an existing destination is removed only at that point.
    Until then, other users cannot access the copy.

    :param share: see :func:`callfs.permissions.is_copy_private`.
    """

    def __init__(
        self, context: FileContext, principal: Principal, request: Replacement, share: bool = False
    ) -> None:
        self._context = context
        self._principal = principal
        self._request = request
        self._share = share
        self._tokens = Preconditions(lock_tokens=request.of_source.lock_tokens)
        self._in_place = replace(self._tokens, inside=request.of_destination.inside)

    async def run(self, shallow: bool) -> None:
        request = self._request
        source, replaced = request.source, request.replaced
        check_preconditions(source, request.of_source)
        mode = await self._mode()
        # Only a staged copy can be checked against a condition on the source before it is published.
        if source.is_directory or request.of_source.if_match is not None or (replaced and replaced.is_directory):
            await self._stage(mode, shallow)
        elif replaced is None:
            await self._copy_file(source, request.destination, mode, self._in_place)
        else:
            await self._overwrite(replaced, mode)

    async def _mode(self) -> int:
        return await mode_of_copy(self._context, self._request.source, self._request.destination, self._share)

    async def _overwrite(self, target: Inode, mode: int) -> None:
        """Write the source's content to a file, which keeps its placement, links and locks."""
        source, of_target = self._request.source, self._request.of_destination
        of_target = replace(of_target, if_match=of_target.if_match or ("*",))
        if closes := target.mode & OTHERS_MAY_READ and not mode & OTHERS_MAY_READ:
            if not owns(self._principal, target.owner):
                raise PermissionDenied(f"{target.path} belongs to another user, so it can't get private content")
            await self._set(target.path, AttributeChanges(mode=target.mode & OWNER_BITS), of_target.if_match)
        try:
            written = await copy_file(
                self._context, self._principal, source.path, target.path, WriteSpec(preconditions=of_target)
            )
        except CallFSError as error:
            # The mode is not restored, because another write of private content may rely on it by now.
            if closes:
                error.message += f"; {target.path} was made private for the copy, and stays private"
            raise
        # A write keeps the properties that the source lacks.
        stale = (_properties(written.inode) or {}).keys() - (source.headers or {}).keys()
        with suppress(PreconditionFailed, FileNotFound):  # the file has been replaced again
            changes = AttributeChanges(headers=dict.fromkeys(stale, "") or None)
            await self._set(target.path, changes, (written.inode.etag or "",))

    async def _stage(self, mode: int, shallow: bool) -> None:
        context, principal, request = self._context, self._principal, self._request
        replaced, parent = request.replaced, paths.parent(request.destination)
        await check_may_change_new(context, principal, request.destination)
        problem = "only single files can be copied into it, without a condition on the source"
        check_not_versioned(await context.metadata.get_chain(request.destination), problem)
        async with UnfinishedCopies(context).temporary_directory(principal, parent, self._in_place) as staging:
            try:
                staged = await self._fill(staging, mode, shallow)
            except Conflict:
                await staging.check()
                raise
            await staging.check()
            mode &= await self._mode()  # the source may have become private meanwhile
            publication = MoveRequest(
                source=staged,
                destination=request.destination,
                overwrite_tree=replaced is not None,
                attributes=AttributeChanges(mode=mode),
                preconditions=self._tokens,
                is_save=True,
                destination_if_match=request.of_destination.if_match,
                destination_inside=request.of_destination.inside,
            )
            await namespace.move(context, principal, publication)

    async def _fill(self, staging: CopyDirectory, mode: int, shallow: bool) -> str:
        """Copy the source into the temporary directory, and return the path to rename."""
        source, inside = self._request.source, replace(self._tokens, inside=staging.inode_id)
        if source.is_directory:
            await self._set(staging.path, AttributeChanges(headers=_properties(source)))
            if not shallow:
                await self._copy_contents(source.path, staging.path, inside)
            return staging.path
        staged = paths.join(staging.path, paths.name(source.path))
        # The copy has the entity tag of the content that was read.
        check_preconditions(await self._copy_file(source, staged, mode, inside), self._request.of_source)
        return staged

    async def _copy_contents(self, source: str, staged: str, conditions: Preconditions) -> None:
        tree = TreeReader(self._context, self._principal, source)
        async for entry in tree:
            if isinstance(entry, OpenFile):
                entry.reader.close()  # the backend may be able to copy the content without reading it
            inode = entry.inode if isinstance(entry, OpenFile) else entry
            relative = inode.path.removeprefix(source)
            if tree.unreadable:
                break
            if paths.is_too_long(self._request.destination + relative):
                raise InvalidPath(f"the copy would contain a path longer than {paths.MAX_PATH_BYTES} bytes")
            if relative:
                await self._copy_entry(inode, staged + relative, conditions)
        if tree.unreadable:
            raise PermissionDenied(
                f"{source} contains a file or directory that you may not read; nothing was copied"
            )

    async def _copy_entry(self, source: Inode, path: str, conditions: Preconditions) -> None:
        if source.is_directory:
            await namespace.create_directory(self._context, self._principal, path, conditions)
            mode = None if source.mode == DIRECTORY_MODE else source.mode
            await self._set(path, AttributeChanges(mode=mode, headers=_properties(source)))
            return
        try:
            await self._copy_file(source, path, source.mode, conditions)
        except FileNotFound:
            raise Conflict(f"{source.path} was moved or deleted during the copy; try again") from None

    async def _copy_file(self, source: Inode, path: str, mode: int, conditions: Preconditions) -> Inode:
        spec = WriteSpec(create_only=True, preconditions=conditions)
        written = await copy_file(self._context, self._principal, source.path, path, spec, self._share)
        if written.inode.mode != mode and source.etag is not None:
            # The mode belongs to the content that the source had when it was looked up. With only ``append``, the
            # copy keeps its initial mode, which is at least as private.
            with suppress(PreconditionFailed, PermissionDenied):
                await self._set(path, AttributeChanges(mode=mode), (source.etag,))
        return written.inode

    async def _set(self, path: str, changes: AttributeChanges, if_match: tuple[str, ...] | None = None) -> None:
        if changes.any():
            conditions = replace(self._tokens, if_match=if_match)
            await namespace.set_attributes(self._context, self._principal, path, changes, conditions)


def _properties(source: Inode) -> dict[str, str] | None:
    stored = source.headers or {}
    return {name: stored[name] for name in property_names(stored)} or None
