"""
Keeps a write whose client has left from undoing later changes.

Complete content is stored even if its connection closes, because the client may only have half-closed it, or may
not wait for a file to close. But making it durable takes time, in which the client can already have uploaded the
file again, or deleted it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container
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
"""The number of recent changes in which a removal is searched."""


class Departure(NamedTuple):
    """
    A client that has left before its request was carried out.

    :param at: a time at which the client was still waiting. Later changes take precedence over its request.
    :param own_ids: the IDs of the content that its other waiting requests have stored since.
    """

    at: int
    own_ids: Container[str | None] = ()

    def precedes(self, inode: Inode, now: int) -> bool:
        """Return whether a file has later content. A time in the future can only come from a wrong clock."""
        if inode.blob is None or inode.content_id in self.own_ids:
            return False
        return self.at < written_at(inode) <= now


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
    Apply a write, unless its file has been replaced, moved or deleted since its client left.

    :raises ServerBusy: the file has been changed in that way.
    """
    current = await context.metadata.get(path)
    while True:
        if current is None and await _was_removed(context, path, departure.at):
            raise ServerBusy(CHANGED_MEANWHILE)
        if not _replaces_any_version(spec) or (current is not None and current.is_directory):
            return await apply(spec.preconditions)
        if current is not None and departure.precedes(current, context.now()):
            raise ServerBusy(CHANGED_MEANWHILE)
        etag = None if current is None else current.etag
        try:
            return await apply(replacing_only(etag, spec.preconditions))
        except (PreconditionFailed, FileNotFound):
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


async def _was_removed(context: FileContext, path: str, after_at: int) -> bool:
    """Return whether the entry at a path, or a directory above it, was moved or deleted after a time."""
    older_count = 0
    async with aclosing(newest_changes(context.metadata, _BATCH_ENTRIES, _MAX_ENTRIES)) as changes:
        async for change in changes:
            if change.at <= after_at:
                # The times are not sorted, because a command can wait, and the clocks of nodes differ.
                older_count += 1
                if older_count == _BATCH_ENTRIES:
                    break
            elif change.at <= context.now() and _removes(change, path):
                return True
    return False


def _removes(change: Change, path: str) -> bool:
    if change.before is None or change.kind not in (ChangeKind.MOVE, ChangeKind.DELETE):
        return False
    return paths.is_within(path, change.before.path)
