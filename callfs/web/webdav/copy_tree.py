"""Server-side copies of files and directories."""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from callfs import paths
from callfs.errors import Conflict, FileNotFound, InvalidPath, PermissionDenied, PreconditionFailed
from callfs.fs.filesystem import Filesystem, MoveRequest, OpenFile
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.decisions.tree.preconditions import check_preconditions
from callfs.metadata.decisions.tree.properties import property_names
from callfs.model import DIRECTORY_MODE, Inode, Preconditions, Principal
from callfs.web.webdav.resolver import Conditions


class Copy:
    """
    One COPY request.

    A directory is copied under a temporary name next to the destination, and is renamed into place atomically once
    complete. A partial copy is therefore never visible, and an existing destination is removed only at that point.
    Until then, other users cannot access the copy.
    """

    def __init__(self, filesystem: Filesystem, principal: Principal, conditions: Conditions) -> None:
        self._filesystem = filesystem
        self._principal = principal
        self._conditions = conditions
        self._tokens = Preconditions(lock_tokens=conditions.target.lock_tokens)

    async def run(self, source: Inode, destination: str, replaced: Inode | None, shallow: bool) -> None:
        """
        Copy a file, or a directory and its contents. The copy is as private as the source and as what it replaces.

        :param replaced: the existing destination, if any.
        :param shallow: whether to copy a directory without its contents.
        :raises PermissionDenied: the principal cannot read all of the directory. Nothing was copied.
        """
        filesystem, conditions = self._filesystem, self._conditions
        if replaced is not None and not (source.is_directory or replaced.is_directory):
            await filesystem.replacements.copy_over(
                self._principal, source, replaced, conditions.target, conditions.destination
            )
            return
        check_preconditions(source, conditions.target)
        mode = await filesystem.replacements.mode_of_copy(source, destination, replaced)
        if not source.is_directory and replaced is None and conditions.target.if_match is None:
            await self._copy_file(source, destination, mode)
            return
        parent = paths.parent(destination)
        async with filesystem.copies.temporary_directory(self._principal, parent, self._tokens) as staging:
            if source.is_directory:
                staged = staging.path
                await self._set_attributes(staged, AttributeChanges(headers=_properties(source)))
                if not shallow:
                    await self._copy_contents(source.path, staged, destination)
            else:
                staged = paths.join(staging.path, paths.name(source.path))
                # The copy has the entity tag of the content that was read.
                check_preconditions(await self._copy_file(source, staged, mode), conditions.target)
            await staging.check()
            if conditions.destination.if_match is not None:
                check_preconditions(await filesystem.stat(self._principal, destination), conditions.destination)
            move_request = MoveRequest(
                source=staged,
                destination=destination,
                overwrite_tree=replaced is not None,
                attributes=AttributeChanges(mode=mode),
                preconditions=self._tokens,
            )
            await filesystem.move(self._principal, move_request)

    async def _copy_contents(self, source: str, staged: str, destination: str) -> None:
        tree = self._filesystem.read_tree(self._principal, source)
        async for entry in tree:
            if isinstance(entry, OpenFile):
                entry.reader.close()  # the backend may be able to copy the content without reading it
            inode = entry.inode if isinstance(entry, OpenFile) else entry
            relative = inode.path.removeprefix(source)
            if tree.unreadable:
                break
            if paths.is_too_long(destination + relative):
                raise InvalidPath(f"the copy would contain a path longer than {paths.MAX_PATH_BYTES} bytes")
            if relative:
                await self._copy_entry(inode, staged + relative)
        if tree.unreadable:
            raise PermissionDenied(
                f"{source} contains a file or directory that you may not read; nothing was copied"
            )

    async def _copy_entry(self, source: Inode, path: str) -> None:
        if source.is_directory:
            await self._filesystem.create_directory(self._principal, path, self._tokens)
            mode = None if source.mode == DIRECTORY_MODE else source.mode
            await self._set_attributes(path, AttributeChanges(mode=mode, headers=_properties(source)))
            return
        try:
            await self._copy_file(source, path, source.mode)
        except FileNotFound:
            raise Conflict(f"{source.path} was moved or deleted during the copy; try again") from None

    async def _copy_file(self, source: Inode, path: str, mode: int) -> Inode:
        copy = (await self._filesystem.copy_file(self._principal, source.path, path, self._tokens)).inode
        if copy.mode != mode and source.etag is not None:
            # The mode belongs to the content that the source had when it was looked up.
            with suppress(PreconditionFailed):
                await self._set_attributes(path, AttributeChanges(mode=mode), (source.etag,))
        return copy

    async def _set_attributes(
        self, path: str, changes: AttributeChanges, if_match: tuple[str, ...] | None = None
    ) -> None:
        if changes.any():
            conditions = replace(self._tokens, if_match=if_match)
            request = MoveRequest(source=path, destination=path, attributes=changes, preconditions=conditions)
            await self._filesystem.move(self._principal, request)


def _properties(source: Inode) -> dict[str, str] | None:
    stored = source.headers or {}
    return {name: stored[name] for name in property_names(stored)} or None
