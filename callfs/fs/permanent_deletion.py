"""
Permanent deletions, which take the earlier versions of the deleted files with them.

A version is found through its file, and permissions on it can end with the file's directory. The versions are
therefore selected and authorized before the deletion. They are purged after it, so that a refused deletion destroys
nothing. After a crash in between, they stay until they expire or their path's history is purged.

Both passes read the same parts of the index in pages. The first remembers the exceptions, and not the versions that
will be purged.

The trash below a deleted directory stays, with its versions. :mod:`callfs.fs.erase` removes that too.
"""

from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from dataclasses import dataclass, field

from twisted.internet.task import deferLater

from callfs import paths
from callfs.errors import CallFSError, Conflict, PermissionDenied
from callfs.fs import namespace
from callfs.fs.context import FileContext
from callfs.fs.history_items import FoundItem, ItemReader
from callfs.metadata.commands import Purge, PurgeReason
from callfs.metadata.history.access import access_to_item
from callfs.metadata.history.policy import SECOND
from callfs.model import ROOT_USER, Inode, Preconditions, Principal
from callfs.permissions import Access

_EVERYTHING = Principal(ROOT_USER, is_admin=True)
_BATCH_SIZE = 20
"""This keeps each command as short as a few writes."""
_MAX_CACHED_ITEMS = 1000
_SETTLED = 60 * SECOND
"""A version can be committed this long after its time, by a slow command or a node whose clock is behind."""


@dataclass
class Versions:
    """
    The earlier versions of the files in an entry.

    :param prefixes: the parts of the index that were examined. A file's former names are forgotten with the file.
    :param settled_at: the time up to which all versions there were examined.
    :param recent: the hidden paths of the later versions that may be purged.
    :param other_files: the IDs of the files outside the entry that have versions there.
    :param spared: the hidden paths of the other versions that must stay.
    :param firm: the number that are under firm retention.
    :param denied: the number of others that the principal may not purge, including those that they cannot see.
    """

    prefixes: set[str]
    settled_at: int
    recent: set[str] = field(default_factory=set)
    other_files: set[str] = field(default_factory=set)
    spared: set[str] = field(default_factory=set)
    firm: int = 0
    denied: int = 0

    def judge(self, principal: Principal, item: FoundItem) -> bool:
        """Return whether the rule of a requested purge permits a version. If not, count and spare it."""
        access = access_to_item(principal, item.place)
        if item.is_firm:
            self.firm += 1
        elif access is None or not access.may_destroy(foreign_entries=0):
            self.denied += 1
        else:
            return True
        self.spared.add(item.hidden_path)
        return False

    def must_stay(self, item: FoundItem) -> bool:
        """Return whether a version was refused, or belongs to another entry."""
        return item.hidden_path in self.spared or item.retained.file_id in self.other_files

    def was_examined(self, item: FoundItem) -> bool:
        """Return whether a version within the prefixes, which need not stay, has been authorized."""
        return self.is_settled(item) or item.hidden_path in self.recent

    def is_settled(self, item: FoundItem) -> bool:
        """Return whether a version existed when the examination began. An editor's backup is dated back."""
        return item.retained.at <= self.settled_at and item.inode.id != item.retained.file_id


def requested_purge(context: FileContext, principal: Principal, hidden_paths: Iterable[str]) -> Purge:
    """Return the command that destroys entries of the history at a principal's request."""
    at = context.now()
    return Purge(
        at=at,
        paths=tuple(hidden_paths),
        garbage_not_before_at=context.garbage_not_before(at),
        reason=PurgeReason.REQUESTED,
        principal=principal,
    )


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
            removed_at = context.now()
            await purge_versions(context, principal, versions)
            late = _late_versions(context, principal, path, inode.is_directory, versions, removed_at)
            await _purge(context, principal, late)
        except CallFSError as error:
            # A repeated request would find no file, so this must not look like an error that a retry mends.
            raise Conflict(
                f"{path} was deleted, but some of its versions remain ({error.message}); run 'callfs trash empty' "
                "with that path"
            ) from error
        if versions.firm or versions.denied:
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
    reader, recursive = _reader(context), entry.is_directory
    found = Versions(await reader.index_prefixes(path, recursive), context.now() - _SETTLED)
    async with aclosing(_scan(reader, found.prefixes)) as scan:
        async for item, file in scan:
            if file is None:  # a live file also lists the versions of a file that it was moved over
                belongs = not paths.is_hidden(entry.path) and access_to_item(principal, item.place) is not None
            else:
                belongs = paths.is_within(file.path, entry.path)
            if belongs and reader.is_listed(item, path, recursive):
                if found.judge(principal, item) and not found.is_settled(item):
                    found.recent.add(item.hidden_path)
            elif file is None or belongs:
                found.spared.add(item.hidden_path)
            else:
                found.other_files.add(item.retained.file_id)
    return found


async def purge_versions(context: FileContext, principal: Principal, versions: Versions) -> int:
    """Purge those of the authorized versions whose files are gone, and return their number."""

    async def authorized() -> AsyncGenerator[str]:
        async with aclosing(_scan(_reader(context), versions.prefixes)) as scan:
            async for item, file in scan:
                # A file that was moved away before the deletion has taken its versions with it.
                if _is_gone(file) and not versions.must_stay(item) and versions.was_examined(item):
                    yield item.hidden_path

    return await _purge(context, principal, authorized())


async def _late_versions(
    context: FileContext, principal: Principal, path: str, recursive: bool, versions: Versions, removed_at: int
) -> AsyncGenerator[str]:
    """Judge the versions that were added between :func:`find_versions` and the removal, and yield the permitted."""
    reader = _reader(context)
    async with aclosing(_scan(reader, await reader.index_prefixes(path, recursive))) as scan:
        async for item, file in scan:
            is_late = _is_gone(file) and item.retained.at <= removed_at and not versions.must_stay(item)
            if is_late and reader.is_listed(item, path, recursive) and versions.judge(principal, item):
                yield item.hidden_path


def _reader(context: FileContext) -> ItemReader:
    return ItemReader(context.metadata, _EVERYTHING, context.now())


async def _scan(reader: ItemReader, prefixes: set[str]) -> AsyncGenerator[tuple[FoundItem, Inode | None]]:
    """Yield the earlier versions in some parts of the index, whoever may see them, each with its newest file."""
    count = 0
    async with aclosing(reader.indexed_versions(prefixes)) as items:
        async for item in items:
            yield item, await reader.newest_file(item)
            if (count := count + 1) % _MAX_CACHED_ITEMS == 0:
                reader.forget(trees=False)


def _is_gone(file: Inode | None) -> bool:
    return file is None or not file.path.startswith(paths.ROOT)  # the files of a removed tree have no path


async def _purge(context: FileContext, principal: Principal, permitted: AsyncGenerator[str]) -> int:
    # The principal's own grant may have ended with the directory. Even an administrator purges nothing firm.
    authorized, clock, purged = Principal(principal.user, is_admin=True), context.clock, 0
    async with aclosing(permitted):
        while True:
            began_seconds, batch = clock.seconds(), list[str]()
            while len(batch) < _BATCH_SIZE and (hidden_path := await anext(permitted, None)) is not None:
                batch.append(hidden_path)
            if batch:
                purged += len((await context.metadata.apply(requested_purge(context, authorized, batch))).paths)
                context.on_garbage_queued()
            if len(batch) < _BATCH_SIZE:
                return purged
            if busy_seconds := clock.seconds() - began_seconds:
                await deferLater(clock, busy_seconds)  # leave the store to other requests for as long
