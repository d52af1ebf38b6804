"""
Permanent deletions, which take the earlier versions of the deleted files with them.

A version is found through its file, and permissions on it can end with the file's directory. The versions are
therefore selected and authorized before the deletion. They are purged after it, so that a refused deletion destroys
nothing. After a crash in between, they stay until they expire or their path's history is purged.

The trash below a deleted directory stays, with its versions. :mod:`callfs.fs.erase` removes that too.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from itertools import batched

from twisted.internet.task import deferLater

from callfs import paths
from callfs.errors import CallFSError, Conflict, PermissionDenied
from callfs.fs import namespace
from callfs.fs.context import FileContext
from callfs.fs.history_items import FoundItem, Item, ItemReader
from callfs.metadata.commands import Purge, PurgeReason
from callfs.metadata.history.access import access_to_item
from callfs.metadata.history.items import Kind, retained_of
from callfs.model import ROOT_USER, Inode, Preconditions, Principal
from callfs.permissions import Access

_EVERYTHING = Principal(ROOT_USER, is_admin=True)
_BATCH_SIZE = 20
"""This keeps each command as short as a few writes."""
_MAX_CACHED_ITEMS = 1000


@dataclass
class Versions:
    """
    The earlier versions of the files in an entry.

    :param permitted: those that the principal may purge, without their places.
    :param firm: the number that are under firm retention.
    :param denied: the number of others, including those that the principal cannot see.
    :param seen: the hidden paths of all versions that were examined, whichever file they belong to.
    """

    permitted: list[Item] = field(default_factory=list)
    firm: int = 0
    denied: int = 0
    seen: set[str] = field(default_factory=set)

    def add(self, principal: Principal, item: FoundItem) -> None:
        """Judge a version by the rule of a requested purge."""
        access = access_to_item(principal, item.place)
        if item.is_firm:
            self.firm += 1
        elif access is None or not access.may_destroy(foreign_entries=0):
            self.denied += 1
        else:
            self.permitted.append(Item(item.inode, item.hidden_path, item.retained))


async def remove_permanently(
    context: FileContext,
    principal: Principal,
    path: str,
    recursive: bool,
    directory_expected: bool,
    preconditions: Preconditions,
) -> None:
    """
    Remove an entry and the versions of its files. See :class:`callfs.metadata.commands.Remove` for other errors.

    :raises callfs.errors.PermissionDenied: the principal may not purge one of the versions.
    :raises callfs.errors.Conflict: one of them is under firm retention.
    """
    access, versions = Access.along(principal, await context.metadata.get_chain(path)), None
    inode = access.inode
    # In any other case, the command refuses the removal, or the directory is empty.
    may_have_versions = inode.path == path and path != paths.ROOT and (recursive or not inode.is_directory)
    if may_have_versions and access.may_delete() and access.may_destroy(foreign_entries=0):
        versions = await find_versions(context, principal, path, inode)
        if versions.firm:
            raise Conflict(f"{path} has versions under firm retention, so it can't be deleted permanently yet")
        if versions.denied:
            raise PermissionDenied(
                f"{path} has versions that you may not delete, so nothing was deleted; move it to the trash "
                "instead, or ask an administrator"
            )

    async def destroy() -> None:
        await namespace.remove(
            context, principal, path, recursive, directory_expected, preconditions, permanent=True
        )
        if versions is None:
            return
        try:
            late = await _find_late_versions(context, principal, path, inode.is_directory, versions.seen)
            await purge_versions(context, principal, [*versions.permitted, *late.permitted])
        except CallFSError as error:
            # A repeated request would find no file, so this must not look like an error that a retry mends.
            raise Conflict(
                f"{path} was deleted, but some of its versions remain ({error.message}); run 'callfs trash empty' "
                "with that path"
            ) from error
        if late.firm or late.denied:
            raise PermissionDenied(
                f"{path} was deleted, but it was overwritten just before, and you may not delete those versions; "
                "ask an administrator"
            )

    await context.background.run(destroy())  # a client that leaves must not leave the versions behind


async def find_versions(context: FileContext, principal: Principal, path: str, entry: Inode) -> Versions:
    """
    Find the versions of a file, or of the files in a directory.

    :param path: the path under which the entry's history is listed.
    :param entry: the entry with its actual path, which is hidden if it is in the trash.
    """
    found = Versions()
    async with aclosing(_scan(context, path, entry.is_directory)) as scan:
        async for item, file in scan:
            found.seen.add(item.hidden_path)
            if file is None:  # a live file also lists the versions of a file that it was moved over
                belongs = not paths.is_hidden(entry.path) and access_to_item(principal, item.place) is not None
            else:
                belongs = paths.is_within(file.path, entry.path)
            if belongs:
                found.add(principal, item)
    return found


async def _find_late_versions(
    context: FileContext, principal: Principal, path: str, recursive: bool, seen: set[str]
) -> Versions:
    """Find the versions that writes have added between :func:`find_versions` and the removal of their files."""
    found, removed_at = Versions(), context.now()
    async with aclosing(_scan(context, path, recursive)) as scan:
        async for item, file in scan:
            if item.hidden_path not in seen and item.retained.at <= removed_at and _is_gone(file):
                found.add(principal, item)
    return found


async def _scan(context: FileContext, path: str, recursive: bool) -> AsyncGenerator[tuple[FoundItem, Inode | None]]:
    """Yield the earlier versions at or below a path, whoever may see them, each with its newest file."""
    reader, count = ItemReader(context.metadata, _EVERYTHING, context.now()), 0
    if not recursive and not await _has_versions(reader, path):
        return  # a name that was deleted thousands of times, such as that of a lock file, is slow to scan
    async with aclosing(reader.scan(path, recursive)) as scan:
        async for _, item in scan:
            if item is not None and item.retained.kind is Kind.OVERWRITTEN:
                yield item, await reader.newest_file(item)
            if (count := count + 1) % _MAX_CACHED_ITEMS == 0:
                reader.forget(trees=False)


async def _has_versions(reader: ItemReader, path: str) -> bool:
    async with aclosing(reader.indexed_at(path)) as tops:
        async for top in tops:
            if retained_of(top).kind is Kind.OVERWRITTEN:
                return True
    return False


def _is_gone(file: Inode | None) -> bool:
    return file is None or not file.path.startswith(paths.ROOT)  # the files of a removed tree have no path


async def purge_versions(context: FileContext, principal: Principal, permitted: Sequence[Item]) -> int:
    """Purge those of some authorized versions whose files are gone, and return their number."""
    # The principal's own grant may have ended with the directory. Even an administrator purges nothing firm.
    authorized, clock, purged = Principal(principal.user, is_admin=True), context.clock, 0
    for batch in batched(permitted, _BATCH_SIZE, strict=False):
        began_seconds, at = clock.seconds(), context.now()
        reader = ItemReader(context.metadata, _EVERYTHING, at)
        # A file that was moved away before the deletion has taken its versions with it.
        if hidden_paths := [each.hidden_path for each in batch if _is_gone(await reader.newest_file(each))]:
            command = Purge(
                at=at,
                paths=tuple(hidden_paths),
                garbage_not_before_at=context.garbage_not_before(at),
                reason=PurgeReason.REQUESTED,
                principal=authorized,
            )
            purged += len((await context.metadata.apply(command)).paths)
            context.on_garbage_queued()
        if len(batch) == _BATCH_SIZE and (busy_seconds := clock.seconds() - began_seconds):
            await deferLater(clock, busy_seconds)  # leave the store to other requests for as long
    return purged
