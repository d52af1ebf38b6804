"""Server-side copies of files and directories."""

from __future__ import annotations

from callfs import paths
from callfs.fs.filesystem import Filesystem, MoveRequest
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.decisions.tree.properties import property_names
from callfs.model import DIRECTORY_MODE, Inode, Preconditions, Principal

_PAGE_ENTRIES = 500


async def copy_tree(
    filesystem: Filesystem,
    principal: Principal,
    source: Inode,
    destination: str,
    preconditions: Preconditions,
    *,
    replace: bool,
    shallow: bool,
) -> None:
    """
    Copy a file, or a directory and its contents.

    A directory is copied under a temporary name next to the destination, and is renamed into place atomically once
    complete. A partial copy is therefore never visible, and an existing destination is removed only at that point.
    Until then, other users cannot access the copy.

    :param preconditions: the lock tokens that the client submitted.
    :param replace: whether the destination exists and may be replaced.
    :param shallow: whether to copy a directory without its contents.
    """
    if not (source.is_directory or replace):
        await _copy_file(filesystem, principal, source, destination, preconditions)
        return
    async with filesystem.copies.temporary_directory(
        principal, paths.parent(destination), preconditions
    ) as staging:
        if source.is_directory:
            staged_path = staging.path
            await _copy_directory(filesystem, principal, source, staged_path, preconditions, shallow)
        else:
            staged_path = paths.join(staging.path, paths.name(source.path))
            await filesystem.copy_file(principal, source.path, staged_path, preconditions)
        await staging.check()
        move_request = MoveRequest(
            source=staged_path,
            destination=destination,
            overwrite_tree=replace,
            attributes=AttributeChanges(mode=source.mode),
            preconditions=preconditions,
        )
        await filesystem.move(principal, move_request)


async def _copy_directory(
    filesystem: Filesystem,
    principal: Principal,
    source: Inode,
    destination: str,
    preconditions: Preconditions,
    shallow: bool,
) -> None:
    """Copy a directory's contents and properties into an existing directory."""
    if properties := _properties(source):
        await _set_attributes(
            filesystem, principal, destination, preconditions, AttributeChanges(headers=properties)
        )
    after: str | None = None if shallow else ""
    while after is not None:
        page = await filesystem.list_page(principal, source.path, True, None, after, _PAGE_ENTRIES)
        for inode in page.entries:
            path = destination + inode.path.removeprefix(source.path)
            if inode.is_directory:
                mode = None if inode.mode == DIRECTORY_MODE else inode.mode
                changes = AttributeChanges(mode=mode, headers=_properties(inode))
                await _create_directory(filesystem, principal, path, preconditions, changes)
            else:
                await _copy_file(filesystem, principal, inode, path, preconditions)
        after = page.after


async def _copy_file(
    filesystem: Filesystem, principal: Principal, source: Inode, path: str, preconditions: Preconditions
) -> None:
    written = await filesystem.copy_file(principal, source.path, path, preconditions)
    if written.inode.mode != source.mode:
        await _set_attributes(filesystem, principal, path, preconditions, AttributeChanges(mode=source.mode))


def _properties(source: Inode) -> dict[str, str] | None:
    stored = source.headers or {}
    return {name: stored[name] for name in property_names(stored)} or None


async def _create_directory(
    filesystem: Filesystem, principal: Principal, path: str, preconditions: Preconditions, changes: AttributeChanges
) -> None:
    await filesystem.create_directory(principal, path, preconditions)
    if changes.any():
        await _set_attributes(filesystem, principal, path, preconditions, changes)


async def _set_attributes(
    filesystem: Filesystem, principal: Principal, path: str, preconditions: Preconditions, changes: AttributeChanges
) -> None:
    move_request = MoveRequest(source=path, destination=path, attributes=changes, preconditions=preconditions)
    await filesystem.move(principal, move_request)
