"""Lets a user who may not purge their own deleted upload make it private instead."""

from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress

from callfs.errors import FileNotFound, LinkNotFound, PermissionDenied
from callfs.fs.context import FileContext
from callfs.fs.history_items import Item, ItemReader
from callfs.metadata.commands import RevokeLink
from callfs.metadata.decisions.namespace.retained_access import Withdraw, belongs_only_to
from callfs.metadata.history.items import Kind
from callfs.metadata.history.lineage import lineage_of
from callfs.model import ROOT_USER, Level, Link, Principal

_PAGE_SIZE = 500


async def withdraw(context: FileContext, principal: Principal, item: Item) -> bool:
    """
    Make a trash item private, if the principal wrote all of it and of its history. Return whether that was done.

    The principal's links to it end, because any member could otherwise revive them with a restore.
    """
    metadata, user = context.metadata, principal.user
    if item.retained.kind is Kind.OVERWRITTEN:
        return False
    found = await ItemReader(metadata, principal, context.now()).at_hidden_path(item.hidden_path)
    if found is None or found.access is None or found.access.now.by_grants >= Level.MANAGE:
        return False  # only firm retention has stopped a manager, who did not ask to hide anything
    if (links := await _links_if_own(context, user, item)) is None:
        return False
    versions = set[str]()
    async with aclosing(_history_of(context, item)) as history:
        async for each in history:
            if (more := await _links_if_own(context, user, each)) is None:
                return False
            links += more
            if not item.inode.is_directory:
                versions.add(each.hidden_path)
    try:
        await metadata.apply(Withdraw(at=context.now(), principal=principal, path=item.hidden_path))
    except FileNotFound, PermissionDenied:
        return False
    # A file's versions are private now, but a later save under the same name could pass them to a shared file.
    for hidden_path in sorted(versions):
        with suppress(FileNotFound):
            await metadata.apply(Withdraw(at=context.now(), principal=principal, path=hidden_path))
    for link in links:
        with suppress(LinkNotFound):
            await metadata.apply(RevokeLink(at=context.now(), principal=principal, token_hash=link.token_hash))
    return True


async def _history_of(context: FileContext, item: Item) -> AsyncGenerator[Item]:
    """Yield the versions of a deleted file, or the other items from inside a deleted directory. Some may repeat."""
    reader = ItemReader(context.metadata, Principal(ROOT_USER, is_admin=True), context.now())
    # A scan does not know the former paths of an entry inside a deleted tree.
    for path in (item.path, *lineage_of(item.inode).paths):
        async with aclosing(reader.scan(path, item.inode.is_directory)) as scan:
            async for _, found in scan:
                if found is None:
                    continue
                if any(each.id == item.inode.id for each in (*found.place.slot[:-1], *(found.place.file or ()))):
                    yield found


async def _links_if_own(context: FileContext, user: str, item: Item) -> list[Link] | None:
    """Return a user's links to an item and its entries, or ``None`` unless all of those belong only to the user."""
    links, page, after = list[Link](), [item.inode], ""
    while page:
        if not all(belongs_only_to(user, each) for each in page):
            return None
        links += await context.metadata.links_to([each.id for each in page])
        if not item.inode.is_directory:
            break
        if page := list(await context.metadata.walk_below(item.inode.id, after, _PAGE_SIZE)):
            after = page[-1].path
    return [link for link in links if link.created_by == user]
