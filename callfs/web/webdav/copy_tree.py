"""Server-side copies of files and directories."""

from __future__ import annotations

from callfs import paths
from callfs.fs.filesystem import Filesystem, MoveRequest
from callfs.metadata.commands import AttributeChanges
from callfs.metadata.decisions.properties import property_names
from callfs.model import DIRECTORY_MODE, Inode, Preconditions, Principal

_PAGE = 500


async def copy_tree(
    filesystem: Filesystem,
    principal: Principal,
    source: Inode,
    destination: str,
    known: Preconditions,
    *,
    replace: bool,
    alone: bool,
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
        await _copy_file(filesystem, principal, source, destination, known)
        return
    async with filesystem.copies.temporary_directory(principal, paths.parent(destination), known) as beside:
        if source.is_directory:
            whole = beside.path
            await _copy_folder(filesystem, principal, source, whole, known, alone)
        else:
            whole = paths.join(beside.path, paths.name(source.path))
            await filesystem.copy_file(principal, source.path, whole, known)
        await beside.check()
        wanted = MoveRequest(
            source=whole,
            destination=destination,
            overwrite_tree=replace,
            attributes=AttributeChanges(mode=source.mode),
            preconditions=known,
        )
        await filesystem.move(principal, wanted)


async def _copy_folder(
    filesystem: Filesystem,
    principal: Principal,
    source: Inode,
    destination: str,
    known: Preconditions,
    alone: bool,
) -> None:
    """Copy a directory's contents and properties into an existing directory."""
    if properties := _properties(source):
        await _change(filesystem, principal, destination, known, AttributeChanges(headers=properties))
    after: str | None = None if alone else ""
    while after is not None:
        page = await filesystem.list_page(principal, source.path, True, None, after, _PAGE)
        for inode in page.entries:
            path = destination + inode.path.removeprefix(source.path)
            if inode.is_directory:
                mode = None if inode.mode == DIRECTORY_MODE else inode.mode
                changes = AttributeChanges(mode=mode, headers=_properties(inode))
                await _make_directory(filesystem, principal, path, known, changes)
            else:
                await _copy_file(filesystem, principal, inode, path, known)
        after = page.after


async def _copy_file(
    filesystem: Filesystem, principal: Principal, source: Inode, path: str, known: Preconditions
) -> None:
    written = await filesystem.copy_file(principal, source.path, path, known)
    if written.inode.mode != source.mode:
        await _change(filesystem, principal, path, known, AttributeChanges(mode=source.mode))


def _properties(source: Inode) -> dict[str, str] | None:
    kept = source.headers or {}
    return {name: kept[name] for name in property_names(kept)} or None


async def _make_directory(
    filesystem: Filesystem, principal: Principal, path: str, known: Preconditions, changes: AttributeChanges
) -> None:
    await filesystem.create_directory(principal, path, known)
    if changes.any():
        await _change(filesystem, principal, path, known, changes)


async def _change(
    filesystem: Filesystem, principal: Principal, path: str, known: Preconditions, changes: AttributeChanges
) -> None:
    wanted = MoveRequest(source=path, destination=path, attributes=changes, preconditions=known)
    await filesystem.move(principal, wanted)
