"""
Commits new content in one place or in two, and publishes it: gives it its name in the metadata store.

Two places are all or nothing: whatever fails in one fails the whole, and leaves nothing in the other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, TypeVar

import msgspec
from twisted.internet.defer import Deferred, DeferredList
from twisted.logger import Logger
from twisted.python.failure import Failure

from callfs.backends.interfaces import CommittedBlob, Hasher, IStagedBlob
from callfs.errors import CallFSError, Conflict, ContentMoved, InternalError, OutcomeUnknown, PeerUnavailable
from callfs.fs.context import FileContext, StorageContext, locked
from callfs.fs.copy_blob import NewContent, begin_blob, copy_blob, discard_all
from callfs.fs.placement import backend_of, backend_type, placement_for, with_copies, without_replicas
from callfs.fs.read import Unreadable
from callfs.ids import new_blob_id
from callfs.metadata.commands import Command, CreateFile, PutFile, Written
from callfs.model import INLINE, BlobRef, ErasurePlacement, Placement
from callfs.runtime.deferreds import returns_deferred


async def stage_content(
    context: StorageContext,
    placements: Sequence[Placement],
    declared_size: int | None,
    hashers: Sequence[Hasher],
    instances: Sequence[str] = (),
) -> StagedContent:
    """
    Stage new content in each of its places.

    :param placements: where the content goes, the first copy first.
    :param declared_size: bytes that will come, when known.
    :param hashers: fed once with the content on its way; read them after the commit.
    :param instances: the nodes for the shards of coded content; empty: any.
    :raises callfs.errors.InsufficientStorage: one of the places has no room.
    :raises callfs.errors.PeerUnavailable: one of the places can't be reached.
    """
    content = StagedContent(context)
    try:
        for number, placement in enumerate(placements):
            blob_id = new_blob_id(context.now(), context.token_bytes)
            staging = begin_blob(
                context, blob_id, placement, declared_size, hashers if number == 0 else (), instances
            )
            content.add(blob_id, placement, await staging)
    except Exception:
        await context.background.shield(content.abort())
        raise
    return content


class StagedContent:
    """A staged blob in each of its places. One call at a time; it ends with :meth:`commit` or :meth:`abort`."""

    def __init__(self, context: StorageContext) -> None:
        self._context = context
        self._places: list[tuple[str, Placement]] = []
        self._staged: list[IStagedBlob] = []

    def add(self, blob_id: str, placement: Placement, staged: IStagedBlob) -> None:
        """One place more; only before the first write."""
        self._places.append((blob_id, placement))
        self._staged.append(staged)

    def write(self, data: bytes) -> Deferred[None]:
        """Append to all; as :meth:`IStagedBlob.write`."""
        if len(self._staged) == 1:
            return self._staged[0].write(data)
        return self._write_all(data)

    @returns_deferred
    async def _write_all(self, data: bytes) -> None:
        for failure in _failures(await _ended([staged.write(data) for staged in self._staged])):
            failure.raiseException()

    @returns_deferred
    async def commit(self) -> NewContent:
        """
        Make the content durable, in all places or in none.

        :return: the first copy with the others as its replicas. Should it fail, abort.
        """
        if len(self._staged) == 1:
            return NewContent.committed(*self._places[0], await self._staged[0].commit())
        outcomes = await _ended([staged.commit() for staged in self._staged])
        copies = [
            NewContent.committed(*place, outcome).blob
            for place, outcome in zip(self._places, outcomes, strict=True)
            if isinstance(outcome, CommittedBlob)
        ]
        failures = _failures(outcomes)
        if not failures and len({(copy.size, copy.sha256) for copy in copies}) == 1:
            return NewContent(with_copies(copies))
        await self.abort()
        await discard_all(self._context, copies)
        for failure in failures:
            failure.raiseException()
        raise InternalError("the copies of the content differ from each other")

    @returns_deferred
    async def abort(self) -> None:
        """Forget what isn't committed; never fails."""
        for staged in self._staged:
            await staged.abort()


async def _ended(work: Sequence[Deferred[Any]]) -> list[Any]:
    """The result or failure of each, when all have ended: none is left to itself because another has failed."""
    return [outcome for _, outcome in await DeferredList(work, consumeErrors=True)]


def _failures(outcomes: Sequence[Any]) -> list[Failure]:
    return [outcome for outcome in outcomes if isinstance(outcome, Failure)]


_log = Logger()
R = TypeVar("R")

PublishCommand = CreateFile | PutFile

_FOLLOWED = 100
"""
How often content is tried to be named where its file has moved to meanwhile. All but the first few times its bytes
are there already, so that a relocation would have to win a hundred races in a row.
"""


class CommandOutcomeUnknown(Exception):
    """
    The command may have happened: its blobs must not be touched.

    :param error: what the caller is told.
    """

    def __init__(self, error: CallFSError) -> None:
        super().__init__(error)
        self.error = error


async def apply_publishing(context: StorageContext, path: str, blob_ids: Sequence[str], command: Command[R]) -> R:
    """
    Apply a command that names new blobs.

    Only a refusal is believed to say that nothing happened. After anything else the blobs may have their names.

    :param path: of the file, for the log.
    :param blob_ids: the new blobs, for the log.
    :raises CommandOutcomeUnknown: it isn't known whether it happened.
    :raises callfs.errors.CallFSError: it was refused.
    """
    try:
        return await context.metadata.apply(command)
    except (OutcomeUnknown, InternalError) as fault:
        error: Exception = fault
    except CallFSError:
        raise
    except Exception as unexpected:
        error = unexpected
    context.metrics.error("engine", "outcome_unknown")
    _log.error(
        "it isn't known whether {path} was written; what isn't named of the blobs {blob_ids} is left to the sweep: "
        "{reason!r}",
        event="outcome_unknown",
        path=path,
        blob_ids=list(blob_ids),
        reason=error,
    )
    if isinstance(error, CallFSError):
        raise CommandOutcomeUnknown(error)
    raise CommandOutcomeUnknown(OutcomeUnknown(f"it isn't known whether {path} was written")) from error


def write_placements(context: FileContext, first: Placement) -> tuple[Placement, ...]:
    """Where a write puts the bytes itself: where they belong, and the second copy if it has to wait for that."""
    settings = context.settings
    backend = settings.replica_backend
    if backend is None or not settings.require_replica_success or backend == backend_of(first):
        return (first,)
    if isinstance(first, ErasurePlacement):
        return (first,)  # its shards are what stands in for copies
    return first, placement_for(backend, context.home_id)


async def publish_content(
    context: FileContext,
    path: str,
    content: NewContent,
    command: Callable[[BlobRef], PublishCommand],
    follows: bool = True,
) -> Written:
    """
    Give committed content its name; what is refused takes its bytes along. Not to be cancelled.

    :param command: from the blob to the command that names it.
    :param follows: whether the content is copied to where its file has come to be, or has moved to, meanwhile.
    :raises callfs.errors.ContentMoved: the file is elsewhere, and ``follows`` is false.
    :raises callfs.errors.Conflict: the file moves on faster than it can be followed.
    """
    try:
        publishing, written = await _publish(context, path, content, command)
    except CommandOutcomeUnknown as unknown:
        raise unknown.error from unknown.__cause__
    except Exception as refusal:
        # Not "finally": what ends a coroutine without an error says nothing of the command that it has waited for.
        if follows and isinstance(refusal, ContentMoved):
            return await _publish_elsewhere(context, path, content, command)
        await discard_all(context, [content.blob])
        raise
    _report_published(context, publishing, written)
    return written


async def publish_unlocked(context: FileContext, publishing: PublishCommand) -> Written:
    """
    Give small content its name without a lock; what is refused takes its bytes along. Not to be cancelled.

    :param publishing: names a committed blob, or has the content itself.
    :raises callfs.errors.ContentMoved: the file's content is elsewhere.
    """
    try:
        context.failpoint("write.before_command")
        written = await apply_publishing(context, publishing.path, (publishing.blob.id,), publishing)
    except CommandOutcomeUnknown as unknown:
        raise unknown.error from unknown.__cause__
    except Exception:
        await discard_all(context, [publishing.blob])
        raise
    _report_published(context, publishing, written)
    return written


async def _publish(
    context: FileContext, path: str, content: NewContent, command: Callable[[BlobRef], PublishCommand]
) -> tuple[PublishCommand, Written]:
    """
    Name the content with one command.

    :raises CommandOutcomeUnknown: it isn't known whether the bytes have their name.
    """
    async with locked(context, path):
        context.failpoint("write.before_command")
        publishing = command(content.blob)
        if content.checksums:
            publishing = msgspec.structs.replace(publishing, content=content.checksums)
        blob_ids = [stored.id for stored in content.blob.stored()]
        return publishing, await apply_publishing(context, path, blob_ids, publishing)


def _report_published(context: FileContext, publishing: PublishCommand, written: Written) -> None:
    """Count the write, and set going what follows it. Whatever fails from here on, the bytes have their name."""
    context.failpoint("write.after_command")
    context.metrics.file_operation("create" if written.created else "update", backend_type(written.inode))
    if not written.created and publishing.blob.placement != INLINE:
        context.on_garbage_queued()
    if publishing.replicate is not None:
        context.on_replication_queued()


async def _publish_elsewhere(
    context: FileContext, path: str, content: NewContent, command: Callable[[BlobRef], PublishCommand]
) -> Written:
    """
    Copy the content to where its file is by now, and name it there.

    The copies on the way are kept until one has its name: a file that goes to and fro is caught without copying
    again, so that there are never more copies than places.
    """
    copies = [NewContent(without_replicas(copy)) for copy in content.blob.copies()]
    made = copies or [content]  # what is in shards has no copies
    try:
        for _ in range(_FOLLOWED):
            content = await _followed(context, path, content, made)
            try:
                publishing, written = await _publish(context, path, content, command)
                break
            except ContentMoved:
                continue
        else:
            raise Conflict(f"{path} is moved between places faster than new content can follow it: try again later")
    except CommandOutcomeUnknown as unknown:
        await _discard_others(context, made, content.blob)
        raise unknown.error from unknown.__cause__
    except Exception:
        await discard_all(context, [each.blob for each in made])
        raise
    await _discard_others(context, made, content.blob)
    _report_published(context, publishing, written)
    return written


async def _followed(context: FileContext, path: str, content: NewContent, made: list[NewContent]) -> NewContent:
    """
    The same content where the file is by now.

    :param made: all copies that there are; those that have to be made are added.
    """
    inode = await context.metadata.get(path)
    if inode is None or inode.blob is None or inode.blob.placement == INLINE:
        return content  # it is gone, a directory by now, or small and bound to no place: the command decides
    copies: list[NewContent] = []
    for placement in write_placements(context, inode.blob.placement):
        copy = next((each for each in made if each.blob.placement == placement), None)
        if copy is None:
            copy = await _copied_to(context, path, made, placement)
            made.append(copy)
        copies.append(copy)
    return copies[0] if len(copies) == 1 else NewContent(with_copies([each.blob for each in copies]))


async def _copied_to(
    context: FileContext, path: str, made: Sequence[NewContent], placement: Placement
) -> NewContent:
    for source in made:
        with suppress(Unreadable):
            return await copy_blob(context, path, source.blob, placement, source.checksums)
    raise PeerUnavailable(f"the content of {path} can't be read back just now")


async def _discard_others(context: StorageContext, made: Iterable[NewContent], named: BlobRef) -> None:
    """Delete what was made on the way; the copies of ``named`` have, or may have, their name."""
    kept = {named.id, *(copy.id for copy in named.copies())}
    await discard_all(context, [each.blob for each in made if each.blob.id not in kept])
