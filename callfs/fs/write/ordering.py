"""
Keeps a write whose client has left from undoing later changes.

Complete content is stored even if its connection closes, because the client may only have half-closed it, or may
not wait for a file to close. But making it durable takes time, in which the client can already have uploaded the
file again, or deleted it.

Changes are ordered by the time at which their requests *began*, which the feed records. The time of a commit says
nothing about the order: ffmpeg sends its playlist again before the last one is stored.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress

from msgspec.structs import replace
from twisted.logger import Logger

from callfs import paths
from callfs.errors import FileNotFound, PreconditionFailed, ServerBusy
from callfs.fs.context import FileContext
from callfs.fs.feed_entries import newest_changes
from callfs.fs.write.spec import WriteSpec
from callfs.metadata.commands import Remove, Written
from callfs.metadata.feed import Change, ChangeKind
from callfs.metadata.storage.stored import written_at
from callfs.model import Inode, Preconditions, Principal
from callfs.runtime import requesters
from callfs.storage.content.publishing import CommandOutcomeUnknown, apply_publishing

_CHANGED_MEANWHILE = "the file was changed while its upload was waiting; retry to replace it"
_ANY = ("*",)
_BATCH_ENTRIES = 100

_Apply = Callable[[Preconditions], Awaitable[Written]]

_log = Logger()


async def apply_in_order(
    context: FileContext,
    principal: Principal,
    path: str,
    spec: WriteSpec,
    may_have_left: Callable[[], bool],
    apply: _Apply,
) -> Written:
    """
    Apply a write, unless its client has left and a change that began later has been committed.

    :raises ServerBusy: that change takes precedence.
    """
    at, written = context.now(), None
    if _replaces_any_version(spec) and not may_have_left():
        # The client can still leave, and write again through a process that is faster than this one.
        with suppress(PreconditionFailed):
            written = await apply(replace(spec.preconditions, if_unchanged_since=at))
    if written is None:
        if not may_have_left() or (began_at := context.began_at()) is None:
            return await apply(spec.preconditions)
        written = await _apply_unless_superseded(context, path, spec, began_at, apply)
    if written.created and may_have_left() and _may_be_withdrawn(path, spec):
        await _withdraw_if_overtaken(context, principal, written.inode, at)
    return written


def _may_be_withdrawn(path: str, spec: WriteSpec) -> bool:
    """
    Return whether a write may delete the file that it has created.

    A given content ID is shared with the repetitions of a copy or a resumable upload. One of them may have been
    acknowledged, and the entity tag cannot tell them apart.
    """
    return spec.content_id is None and _replaces_any_version(spec) and not paths.is_hidden(path)


async def _withdraw_if_overtaken(context: FileContext, principal: Principal, file: Inode, sent_at: int) -> None:
    """
    Delete a new file whose client has left, if a later request has vacated its path ahead of its command.

    No precondition can tell such a path from one that has always been vacant.

    :raises CommandOutcomeUnknown: the file was or may have been deleted. Unlike other errors, this leaves its
        content to the file or the trash.
    """
    origin = requesters.origin()
    if origin is None or origin.is_answered or not origin.has_left:
        return
    began_at = origin.began_at(context.now)
    try:
        if not await _was_vacated_before(context, file, began_at, sent_at):
            return
        removal = _removal_of(context, principal, file, began_at)
        await apply_publishing(context, file.path, (), context.metadata.apply(removal))
    except CommandOutcomeUnknown:
        raise  # a client that has only half-closed its connection must not be told that the file is stored
    except PreconditionFailed, FileNotFound:
        return  # a later change has taken over the file
    except Exception as error:  # the write has succeeded, and an error would make the caller delete its content
        _log.warn(
            "{path} stays, although its client has left and it may have been deleted or moved since: {reason!r}",
            event="withdrawal_failed",
            path=file.path,
            reason=error,
        )
        return
    context.on_garbage_queued()
    raise CommandOutcomeUnknown(ServerBusy(_CHANGED_MEANWHILE))


def _removal_of(context: FileContext, principal: Principal, file: Inode, began_at: int) -> Remove:
    at = context.now()
    return Remove(
        at=at,
        began_at=began_at,
        principal=principal,
        path=file.path,
        garbage_not_before_at=context.garbage_not_before(at),
        recursive=False,
        directory_expected=False,
        preconditions=Preconditions(if_match=(file.etag or "",), if_unchanged_since=file.ctime),
    )


async def _was_vacated_before(context: FileContext, file: Inode, began_at: int, sent_at: int) -> bool:
    """Return whether a request that began later has vacated a file's path between ``sent_at`` and its creation."""
    precedes_creation = False
    async with aclosing(_changes_after(context, sent_at - 1)) as changes:
        async for change in changes:
            if not precedes_creation:
                precedes_creation = change.inode_id == file.id and change.kind is ChangeKind.CREATE
            elif _vacates(change, file.path) and began_at < (change.began_at or 0) <= context.now():
                return True
    return False


def _vacates(change: Change, path: str) -> bool:
    """Return whether a change deletes or moves the file at a path. A directory can go merely for being empty."""
    if change.is_directory or change.before is None or change.before.path != path:
        return False
    return change.after is None or change.after.path != path


async def check_not_superseded(context: FileContext, path: str, spec: WriteSpec) -> None:
    """Refuse the write of a client that has left before its content is stored, if :func:`apply_in_order` would."""
    if _replaces_any_version(spec) and (began_at := context.began_at()) is not None:
        current = await context.metadata.get(path)
        if await is_superseded(context, path, current, began_at):
            raise ServerBusy(_CHANGED_MEANWHILE)


async def conditions_in_order(context: FileContext, path: str, conditions: Preconditions) -> Preconditions:
    """
    Check the order of a deletion or a move. Return its conditions, with those that keep the check valid.

    :raises ServerBusy: the request's client has left, and a change that began later has been committed.
    """
    origin = requesters.origin()
    if origin is None or conditions.if_match not in (None, _ANY) or not origin.has_left:
        return conditions
    at, current = context.now(), await context.metadata.get(path)
    if await is_superseded(context, path, current, origin.began_at(context.now)):
        raise ServerBusy(f"{path} was changed while the request was waiting; send it again")
    if current is None:
        return replace(conditions, if_unchanged_since=at)
    return conditions if current.etag is None else replace(conditions, if_match=(current.etag,))


async def _apply_unless_superseded(
    context: FileContext, path: str, spec: WriteSpec, began_at: int, apply: _Apply
) -> Written:
    current, is_conditional = await context.metadata.get(path), not _replaces_any_version(spec)
    while True:
        if current is not None and (is_conditional or current.is_directory):
            return await apply(spec.preconditions)
        if await is_superseded(context, path, current, began_at):
            raise ServerBusy(_CHANGED_MEANWHILE)
        if is_conditional:
            return await apply(spec.preconditions)
        etag = None if current is None else current.etag
        try:
            return await apply(_replacing_only(etag, spec.preconditions))
        except PreconditionFailed, FileNotFound:
            current = await context.metadata.get(path)
            if (current and current.etag) == etag:
                raise


def _replacing_only(etag: str | None, conditions: Preconditions) -> Preconditions:
    """Add the condition that the file has an entity tag or, without one, that it does not exist."""
    return replace(conditions, if_none_match=_ANY) if etag is None else replace(conditions, if_match=(etag,))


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


async def is_superseded(context: FileContext, path: str, current: Inode | None, began_at: int) -> bool:
    """
    Return whether a request that began after a time has written a path, filled it by a move, or vacated it.

    :param current: the entry that is at the path now.
    """

    def is_later(at: int) -> bool:
        return began_at < at <= context.now()  # a time in the future can only come from a wrong clock

    has_seen_current = False
    async with aclosing(_changes_after(context, began_at)) as changes:
        async for change in changes:
            state = change.before if current is None else change.after
            is_concerned = state is not None and (
                paths.is_within(state.path, path)  # the path itself, or an entry in that directory
                or (change.kind is not ChangeKind.CREATE and paths.is_within(path, state.path))
            )
            if is_concerned and is_later(change.began_at or change.at):
                return True
            if current is not None and (change.inode_id, change.content_id) == (current.id, current.content_id):
                has_seen_current = True
    if current is None or has_seen_current:
        return False
    # The feed no longer has this write. It began shortly before its content was stored.
    return is_later(current.created_at if current.blob is None else written_at(current))


async def _changes_after(context: FileContext, after_at: int) -> AsyncGenerator[Change]:
    """Yield the changes of contents and names at the end of the feed that were made after a time."""
    older_count = 0
    async with aclosing(newest_changes(context.metadata, _BATCH_ENTRIES)) as changes:
        async for change in changes:
            if change.at <= after_at:
                # The times are not sorted, because a command can wait, and the clocks of nodes differ.
                older_count += 1
                if older_count == _BATCH_ENTRIES:
                    return
            elif change.kind not in (ChangeKind.ATTRIBUTES, ChangeKind.RESCAN):
                yield change
