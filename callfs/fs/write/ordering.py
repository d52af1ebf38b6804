"""
Keeps a write whose client has left from replacing newer content.

Complete content is stored even if its connection closes, because the client may only have half-closed it. But
making it durable takes time, in which the client can already have uploaded the file again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from callfs.errors import FileNotFound, PreconditionFailed, ServerBusy
from callfs.fs.context import FileContext
from callfs.ids import blob_created_at, is_blob_id
from callfs.metadata.commands import Written
from callfs.model import Inode, Preconditions

CHANGED_MEANWHILE = "the file was changed while its upload was waiting; retry to replace it"


def replaces_any_version(conditions: Preconditions) -> bool:
    """Return whether a write's conditions let it replace whatever its path holds."""
    return (
        conditions.if_match is None
        and conditions.if_none_match is None
        and conditions.if_unmodified_since is None
        and conditions.delivery is None
    )


def replacing_only(etag: str | None, conditions: Preconditions) -> Preconditions:
    """Add the condition that the file has an entity tag or, without one, that it does not exist."""
    return replace(conditions, if_none_match=("*",)) if etag is None else replace(conditions, if_match=(etag,))


async def apply_unless_newer(
    context: FileContext,
    path: str,
    began_at: int,
    conditions: Preconditions,
    apply: Callable[[Preconditions], Awaitable[Written]],
) -> Written:
    """
    Apply a write, unless its file has content from an upload that began later.

    An upload that began earlier is replaced as usual, so a client that never awaits a response keeps its last one.

    :raises ServerBusy: the file has such content.
    """
    current = await context.metadata.get(path)
    while current is None or not current.is_directory:
        if current is not None and _was_stored_between(current, began_at, context.now()):
            raise ServerBusy(CHANGED_MEANWHILE)
        etag = None if current is None else current.etag
        try:
            return await apply(replacing_only(etag, conditions))
        except (PreconditionFailed, FileNotFound):
            current = await context.metadata.get(path)
            if (current and current.etag) == etag:
                raise
    return await apply(conditions)


def _was_stored_between(file: Inode, start_at: int, end_at: int) -> bool:
    """Return whether a file's content was created in a period. A later time can only come from a wrong clock."""
    return file.blob is not None and is_blob_id(file.blob.id) and start_at < blob_created_at(file.blob.id) <= end_at
