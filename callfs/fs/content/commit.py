"""
Functions that commit new content to one or two locations and publish it in the metadata store.

To *publish* content is to apply the command that makes a file reference it. A commit to two locations is atomic: a
failure in either fails the whole commit and leaves nothing in the other.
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
from callfs.fs.content.read import Unreadable
from callfs.fs.context import FileContext, StorageContext, locked
from callfs.fs.erasure.labels import label_shards_soon
from callfs.fs.placement.copy_blob import NewContent, begin_blob, copy_blob, discard_all
from callfs.fs.placement.rules import backend_of, backend_type, placement_for, with_copies, without_replicas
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
    Stage new content in each of its locations.

    :param placements: the locations, with the primary copy first.
    :param declared_size: the expected size in bytes, if known.
    :param hashers: hashers to feed the content to, once. Read them after the commit.
    :param instances: the nodes that may hold shards of erasure-coded content. If empty, any node may.
    :raises callfs.errors.InsufficientStorage: a location has too little free space.
    :raises callfs.errors.PeerUnavailable: a location is unreachable.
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
    """
    New content, with one staged blob per location.

    Calls must not overlap, and the last call must be :meth:`commit` or :meth:`abort`.
    """

    def __init__(self, context: StorageContext) -> None:
        self._context = context
        self._placements: list[tuple[str, Placement]] = []
        self._staged: list[IStagedBlob] = []

    def add(self, blob_id: str, placement: Placement, staged: IStagedBlob) -> None:
        """Add a location. This is allowed only before the first write."""
        self._placements.append((blob_id, placement))
        self._staged.append(staged)

    def write(self, data: bytes) -> Deferred[None]:
        """Append to every staged blob. See :meth:`IStagedBlob.write`."""
        if len(self._staged) == 1:
            return self._staged[0].write(data)
        return self._write_all(data)

    @returns_deferred
    async def _write_all(self, data: bytes) -> None:
        for failure in _failures(await _gather_outcomes([staged.write(data) for staged in self._staged])):
            failure.raiseException()

    @returns_deferred
    async def commit(self) -> NewContent:
        """
        Make the content durable in all locations or in none. If this fails, the caller must abort.

        :return: the primary copy, with the other copies as its replicas.
        """
        if len(self._staged) == 1:
            return NewContent.committed(*self._placements[0], await self._staged[0].commit())
        outcomes = await _gather_outcomes([staged.commit() for staged in self._staged])
        copies = [
            NewContent.committed(*place, outcome).blob
            for place, outcome in zip(self._placements, outcomes, strict=True)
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
        """Discard everything that is not committed. This never fails."""
        for staged in self._staged:
            await staged.abort()


async def _gather_outcomes(work: Sequence[Deferred[Any]]) -> list[Any]:
    """Wait for all Deferreds, even if some fail, and return the result or failure of each."""
    return [outcome for _, outcome in await DeferredList(work, consumeErrors=True)]


def _failures(outcomes: Sequence[Any]) -> list[Failure]:
    return [outcome for outcome in outcomes if isinstance(outcome, Failure)]


_log = Logger()
R = TypeVar("R")

PublishCommand = CreateFile | PutFile

_MAX_PUBLISH_ATTEMPTS = 100
"""
Maximum number of attempts to publish content while its file is being relocated.

After the first few attempts the content already exists in every location, so a relocation would have to win a
hundred consecutive races to reach this limit.
"""


class CommandOutcomeUnknown(Exception):
    """
    The command may have been applied, so its blobs must not be deleted.

    :param error: the error to report to the caller.
    """

    def __init__(self, error: CallFSError) -> None:
        super().__init__(error)
        self.error = error


async def apply_publishing(context: StorageContext, path: str, blob_ids: Sequence[str], command: Command[R]) -> R:
    """
    Apply a command that publishes new blobs.

    Only an explicit rejection proves that nothing changed. After any other error the blobs may be referenced.

    :param path: the file's path, for logging.
    :param blob_ids: the new blobs, for logging.
    :raises CommandOutcomeUnknown: the command may or may not have been applied.
    :raises callfs.errors.CallFSError: the command was rejected.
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
        "the outcome of the write to {path} is unknown; the orphan sweep will remove any unreferenced blobs "
        "among {blob_ids}: {reason!r}",
        event="outcome_unknown",
        path=path,
        blob_ids=list(blob_ids),
        reason=error,
    )
    if isinstance(error, CallFSError):
        raise CommandOutcomeUnknown(error)
    raise CommandOutcomeUnknown(OutcomeUnknown(f"the outcome of the write to {path} is unknown")) from error


def write_placements(context: FileContext, primary: Placement) -> tuple[Placement, ...]:
    """Return the locations that a write stores to: the primary, plus the replica if replication is synchronous."""
    settings = context.settings
    backend = settings.replica_backend
    if backend is None or not settings.require_replica_success or backend == backend_of(primary):
        return (primary,)
    if isinstance(primary, ErasurePlacement):
        return (primary,)  # shards take the place of replicas
    return primary, placement_for(backend, context.write_target_id)


async def publish_content(
    context: FileContext,
    path: str,
    content: NewContent,
    command: Callable[[BlobRef], PublishCommand],
    follow_relocation: bool = True,
) -> Written:
    """
    Publish committed content, and delete it if the command is rejected. This must not be cancelled.

    :param command: a function that builds the publishing command for a blob.
    :param follow_relocation: whether to copy the content if the file has since been created in, or relocated to, a
        different location.
    :raises callfs.errors.ContentMoved: the file is in a different location and ``follow_relocation`` is false.
    :raises callfs.errors.Conflict: the file is relocated faster than the content can follow it.
    """
    try:
        publishing, written = await _publish(context, path, content, command)
    except CommandOutcomeUnknown as unknown:
        raise unknown.error from unknown.__cause__
    except Exception as error:
        # Not "finally": if the coroutine is closed without an error, the outcome of the pending command is unknown.
        if follow_relocation and isinstance(error, ContentMoved):
            return await _publish_relocated(context, path, content, command)
        await discard_all(context, [content.blob])
        raise
    _report_published(context, publishing, written)
    return written


async def publish_unlocked(context: FileContext, publishing: PublishCommand) -> Written:
    """
    Publish small content without a lock, and delete it if the command is rejected. This must not be cancelled.

    :param publishing: a command that references a committed blob or carries inline content.
    :raises callfs.errors.ContentMoved: the file's content is in a different location.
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
    Publish the content with a single command.

    :raises CommandOutcomeUnknown: the content may or may not have been published.
    """
    async with locked(context, path):
        context.failpoint("write.before_command")
        publishing = command(content.blob)
        if content.checksums:
            publishing = msgspec.structs.replace(publishing, content=content.checksums)
        blob_ids = [stored.id for stored in content.blob.stored_blobs()]
        return publishing, await apply_publishing(context, path, blob_ids, publishing)


def _report_published(context: FileContext, publishing: PublishCommand, written: Written) -> None:
    """
    Count the write and trigger follow-up work. The content is published, even if something fails from here on.
    """
    context.failpoint("write.after_command")
    context.metrics.file_operation("create" if written.created else "update", backend_type(written.inode))
    if not written.created and publishing.blob.placement != INLINE:
        context.on_garbage_queued()
    if publishing.replicate is not None:
        context.on_replication_queued()
    label_shards_soon(context, written.inode)


async def _publish_relocated(
    context: FileContext, path: str, content: NewContent, command: Callable[[BlobRef], PublishCommand]
) -> Written:
    """
    Copy the content to the file's current location and publish it there.

    Intermediate copies are kept until one is published. A file that moves back and forth therefore needs no further
    copying, and there is at most one copy per location.
    """
    copies = [NewContent(without_replicas(copy)) for copy in content.blob.copies()]
    available = copies or [content]  # erasure-coded content has no complete copies
    try:
        for _ in range(_MAX_PUBLISH_ATTEMPTS):
            content = await _copy_to_current_placement(context, path, content, available)
            try:
                publishing, written = await _publish(context, path, content, command)
                break
            except ContentMoved:
                continue
        else:
            raise Conflict(f"{path} is being relocated too frequently to be written; retry later")
    except CommandOutcomeUnknown as unknown:
        await _discard_others(context, available, content.blob)
        raise unknown.error from unknown.__cause__
    except Exception:
        await discard_all(context, [each.blob for each in available])
        raise
    await _discard_others(context, available, content.blob)
    _report_published(context, publishing, written)
    return written


async def _copy_to_current_placement(
    context: FileContext, path: str, content: NewContent, available: list[NewContent]
) -> NewContent:
    """
    Return the same content in the file's current location, copying it if necessary.

    :param available: all existing copies. Newly created copies are appended.
    """
    inode = await context.metadata.get(path)
    if inode is None or inode.blob is None or inode.blob.placement == INLINE:
        # The file was removed, is now a directory, or is inline and not tied to a location. The command decides.
        return content
    copies: list[NewContent] = []
    for placement in write_placements(context, inode.blob.placement):
        copy = next((each for each in available if each.blob.placement == placement), None)
        if copy is None:
            copy = await _copy_to(context, path, available, placement)
            available.append(copy)
        copies.append(copy)
    return copies[0] if len(copies) == 1 else NewContent(with_copies([each.blob for each in copies]))


async def _copy_to(
    context: FileContext, path: str, available: Sequence[NewContent], placement: Placement
) -> NewContent:
    for source in available:
        with suppress(Unreadable):
            return await copy_blob(context, path, source.blob, placement, source.checksums)
    raise PeerUnavailable(f"the new content of {path} cannot be read back at the moment")


async def _discard_others(context: StorageContext, available: Iterable[NewContent], published: BlobRef) -> None:
    """Delete the intermediate copies, except those of ``published``, which are or may be referenced."""
    kept = {published.id, *(copy.id for copy in published.copies())}
    await discard_all(context, [each.blob for each in available if each.blob.id not in kept])
