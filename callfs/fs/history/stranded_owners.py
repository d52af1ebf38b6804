"""Finds the users who have stranded files at or below a path, which is a way in; see :mod:`.stranded`."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from callfs import paths
from callfs.fs.context import FileContext
from callfs.fs.history.stranded import StrandedFiles, may_be_stranded
from callfs.fs.history_items import FoundItem, ItemReader
from callfs.grants import settings_of
from callfs.metadata.interfaces import IMetadataStore
from callfs.model import Principal
from callfs.sharing import is_private

MAX_EXAMINED = 5000
"""The number of items and entries after which the search ends, so that an access report stays quick."""
_PAGE_SIZE = 500


async def stranded_owners(
    context: FileContext, caller: Principal, path: str, user: str | None
) -> list[tuple[str, str | None]]:
    """
    Return the directories and owners of the stranded files that the caller owns or can read.

    :param user: the only owner of interest.
    :return: also the path without an owner, if the search was incomplete.
    """
    metadata, now, examined = context.metadata, context.now(), 0
    views: dict[str, StrandedFiles | None] = {caller.user: (own := StrandedFiles(metadata, caller, now))}
    found: dict[tuple[str, str | None], None] = {}
    async with aclosing(_candidates(metadata, own.reader, path)) as candidates:
        async for item in candidates:
            if (examined := examined + 1) > MAX_EXAMINED:
                return [*found, (path, None)]
            if item is None or user not in (None, owner := item.inode.owner):
                continue
            if owner not in views and item.is_readable:
                principal = await context.users.resolve(owner)
                views[owner] = None if principal is None else StrandedFiles(metadata, principal, now)
            if (view := views.get(owner)) is None or not (view is own or item.is_readable):
                continue
            entry = await view.reader.at_hidden_path(item.hidden_path)
            file = None if entry is None else await view.recognize(entry)
            # An owner must not be able to confirm a guess at the file's secret path.
            if file is not None and (item.is_readable or paths.is_within(file.path, path)):
                found[file.directory, owner] = None
    return list(found)


async def _candidates(metadata: IMetadataStore, reader: ItemReader, path: str) -> AsyncGenerator[FoundItem | None]:
    """Yield the files that may be stranded, and ``None`` for each other item or page of entries."""
    async with aclosing(reader.scan(path, recursive=True)) as items:
        async for _, item in items:
            if item is None or not item.inode.is_directory:
                yield item if item and _is_shut_out(item) else None
                continue
            yield None
            if not _is_shut_out(item) and not await metadata.with_foreign_entries([item.inode.id]):
                continue
            after, is_closed = "", bool(_closers(item)) or item.place.origin is not None
            while page := await metadata.walk_below(item.inode.id, after, _PAGE_SIZE):
                for inode in page:
                    is_closed |= inode.is_directory and is_private(inode.mode)
                    if is_closed and not inode.is_directory:
                        entry = await reader.at_hidden_path(
                            item.hidden_path + inode.path.removeprefix(paths.ELLIPSIS)
                        )
                        yield entry if entry and _is_shut_out(entry) else None
                after = page[-1].path
                yield None


def _is_shut_out(item: FoundItem) -> bool:
    """Return whether an item's owner may be unable to enter a directory around it."""
    owner = item.inode.owner
    return may_be_stranded(owner, item.retained) and (
        item.place.origin is not None or bool(_closers(item) - {owner})
    )


def _closers(item: FoundItem) -> set[str]:
    """Return the owners of the closed directories below the first grant along an item's path."""
    owners, is_shared = set(), False
    for inode in item.place.chain:
        if is_shared and is_private(inode.mode):
            owners.add(inode.owner)
        is_shared |= bool(settings_of(inode).grants)
    return owners
