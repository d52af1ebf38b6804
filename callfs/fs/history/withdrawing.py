"""Lets a user who may not purge their own deleted upload make it private instead."""

from contextlib import suppress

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
    history = await _history_of(context, item)
    for each in history:
        if (more := await _links_if_own(context, user, each)) is None:
            return False
        links += more
    try:
        await metadata.apply(Withdraw(at=context.now(), principal=principal, path=item.hidden_path))
    except FileNotFound, PermissionDenied:
        return False
    if not item.inode.is_directory:
        # The versions are private now, but a later save under the same name could pass them to a shared file.
        for each in history:
            with suppress(FileNotFound):
                await metadata.apply(Withdraw(at=context.now(), principal=principal, path=each.hidden_path))
    for link in links:
        with suppress(LinkNotFound):
            await metadata.apply(RevokeLink(at=context.now(), principal=principal, token_hash=link.token_hash))
    return True


async def _history_of(context: FileContext, item: Item) -> list[Item]:
    """Return the versions of a deleted file, or the other items from inside a deleted directory."""
    reader = ItemReader(context.metadata, Principal(ROOT_USER, is_admin=True), context.now())
    history: dict[str, Item] = {}
    # A scan does not know the former paths of an entry inside a deleted tree.
    for path in (item.path, *lineage_of(item.inode).paths):
        async for _, found in reader.scan(path, item.inode.is_directory):
            if found is None:
                continue
            if any(each.id == item.inode.id for each in (*found.place.slot[:-1], *(found.place.file or ()))):
                # Its place would take several times the memory.
                history[found.hidden_path] = Item(found.inode, found.hidden_path, found.retained)
    return list(history.values())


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
