"""
Keeps a write whose client has left from undoing later changes.

Complete content is stored even if its connection closes, because the client may only have half-closed it, or may
not wait for a file to close. But making it durable takes time, in which the client can already have uploaded the
file again, or deleted it.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Container
from contextlib import aclosing
from typing import NamedTuple

from msgspec.structs import replace

from callfs import paths
from callfs.errors import FileNotFound, PreconditionFailed, ServerBusy
from callfs.fs.context import FileContext
from callfs.fs.feed_entries import newest_changes
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.commands import Written
from callfs.metadata.feed import Change, ChangeKind
from callfs.metadata.storage.stored import written_at
from callfs.model import Inode, Preconditions

CHANGED_MEANWHILE = "the file was changed while its upload was waiting; retry to replace it"

_ANY = ("*",)
_BATCH_ENTRIES = 100
_MAX_ENTRIES = 10_000
"""The number of recent changes that are searched for moves and deletions."""


class Departure(NamedTuple):
    """
    A client that has left before its request was carried out.

    :param at: a time at which the client was still waiting. Later changes take precedence over its request.
    :param own_ids: what its other waiting requests have changed since; see :func:`id_of`.
    """

    at: int
    own_ids: Container[str] = ()


def id_of(inode: Inode) -> str:
    """Return the ID of a file's content, or of a directory."""
    return inode.content_id or inode.id


def replacing_only(etag: str | None, conditions: Preconditions) -> Preconditions:
    """Add the condition that the file has an entity tag or, without one, that it does not exist."""
    return replace(conditions, if_none_match=_ANY) if etag is None else replace(conditions, if_match=(etag,))


async def apply_unless_superseded(
    context: FileContext,
    path: str,
    spec: WriteSpec,
    departure: Departure,
    apply: Callable[[Preconditions], Awaitable[Written]],
) -> Written:
    """
    Apply the write of a client that has left.

    :raises ServerBusy: a later change takes precedence; see :func:`is_superseded`.
    """
    current, is_conditional = await context.metadata.get(path), not _replaces_any_version(spec)
    while True:
        if current is not None and (is_conditional or current.is_directory):
            return await apply(spec.preconditions)
        if await is_superseded(context, path, current, departure):
            raise ServerBusy(CHANGED_MEANWHILE)
        if is_conditional:
            return await apply(spec.preconditions)
        etag = None if current is None else current.etag
        try:
            return await apply(replacing_only(etag, spec.preconditions))
        except PreconditionFailed, FileNotFound:
            current = await context.metadata.get(path)
            if (current and current.etag) == etag:
                raise


def _replaces_any_version(spec: WriteSpec) -> bool:
    """Return whether a write may replace content that its client has not seen."""
    conditions = spec.preconditions
    return (
        not spec.create_only
        and conditions.if_match in (None, _ANY)
        and conditions.if_none_match != _ANY
        and conditions.if_unmodified_since is None
        and conditions.delivery is None
    )


async def is_superseded(context: FileContext, path: str, current: Inode | None, departure: Departure) -> bool:
    """
    Return whether a path has been written, filled by a move, or vacated since a departure.

    :param current: the entry that is at the path now.
    """

    def is_later(at: int, changed_id: str) -> bool:
        # A time in the future can only come from a wrong clock.
        return departure.at < at <= context.now() and changed_id not in departure.own_ids

    if current is not None:
        created_at = current.created_at if current.blob is None else written_at(current)
        if is_later(created_at, id_of(current)):
            return True
    async with aclosing(_moves_and_deletions(context, departure.at)) as changes:
        async for change in changes:
            state = change.before if current is None else change.after
            is_concerned = state is not None and paths.is_within(path, state.path)
            if is_concerned and is_later(change.at, change.content_id or change.inode_id):
                return True
    return False


async def _moves_and_deletions(context: FileContext, after_at: int) -> AsyncGenerator[Change]:
    """Yield the moves and deletions at the end of the feed that are later than a time."""
    older_count = 0
    async with aclosing(newest_changes(context.metadata, _BATCH_ENTRIES, _MAX_ENTRIES)) as changes:
        async for change in changes:
            if change.at <= after_at:
                # The times are not sorted, because a command can wait, and the clocks of nodes differ.
                older_count += 1
                if older_count == _BATCH_ENTRIES:
                    return
            elif change.kind in (ChangeKind.MOVE, ChangeKind.DELETE):
                yield change
