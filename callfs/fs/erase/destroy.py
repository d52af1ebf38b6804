"""
Destroys what the metadata store has at and below an erased path.

Each step is an ordinary command that checks permissions and retention again. The order keeps the rest findable
after an interruption: the history below a directory is found through that directory, which therefore goes last.
"""

from collections.abc import Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import batched

import msgspec
from twisted.internet.task import deferLater

from callfs import paths
from callfs.errors import Conflict, FileNotFound, NotFound
from callfs.fs import namespace
from callfs.fs.context import FileContext
from callfs.fs.erase.survey import Survey, traces_within, unused_arrivals
from callfs.fs.open_multipart import UnfinishedMultipart, upload_prefixes
from callfs.fs.permanent_deletion import requested_purge
from callfs.fs.uploads.plan import UploadPlan
from callfs.metadata.buckets.multipart import is_resumable, key_of, state_of
from callfs.metadata.buckets.versions import DeleteObject
from callfs.metadata.commands import Command, TakeApart, WriteRecords
from callfs.metadata.history.items import UPLOADS, retained_of, upload_name
from callfs.metadata.history.lineage import ARRIVALS
from callfs.metadata.history.traces import Trace, trace_keys
from callfs.metadata.records import DropRecords, key_range
from callfs.model import NO_PRECONDITIONS, ROOT_INODE_ID, Inode, Principal

_BATCH_SIZE = 20
"""This keeps each command as short as a few writes."""


async def abort_uploads(context: FileContext, path: str, user: str | None) -> None:
    """
    Abort the S3 multipart uploads and the shared uploads for the files at and below a path.

    :param user: the only user whose uploads are aborted, or ``None`` for all users.
    """
    bucket = await context.metadata.get("/" + path.split("/")[1])
    # The parts of a concatenation and the chunks of a link are indexed without a path.
    for prefix in (upload_name(ROOT_INODE_ID, ""), *upload_prefixes(path, bucket)):
        async for record in UPLOADS.read_all(context.metadata, prefix):
            if user in (None, record.value.owner) and paths.is_within(_target(record.value, bucket), path):
                with suppress(NotFound):  # it has just ended
                    await UnfinishedMultipart(context).abort(paths.name(record.value.path))


def _target(upload: Inode, bucket: Inode | None) -> str:
    """Return the path for which an upload is meant. Its bucket may have been renamed since it began."""
    if is_resumable(upload):
        return msgspec.json.decode(state_of(upload).plan or "", type=UploadPlan).target
    assert bucket is not None
    return paths.join(bucket.path, key_of(retained_of(upload).path))


async def delete_versions(context: FileContext, principal: Principal, found: Survey) -> None:
    """Delete the S3 versions and delete markers. The versions then are items of the history."""

    def command(path: str, version_id: str, at: int) -> DeleteObject:
        return DeleteObject(
            at=at,
            principal=principal,
            path=path,
            parent_ids=context.parent_ids(path),
            garbage_not_before_at=context.garbage_not_before(at),
            version_id=version_id,
        )

    for path, version_id in found.versions:
        await namespace.apply_locked(context, path, partial(command, path, version_id))


async def destroy(context: FileContext, principal: Principal, path: str, found: Survey) -> int:
    """Destroy the history and the live entries of a survey, and return the number of purged items."""
    purged = await _purge(context, principal, found.items)
    context.failpoint("erase_history_purged")
    # A purge leaves a trace in the item's directory, and the trace's key names that directory.
    await _drop_traces(context, principal, path)
    purged += await _purge(context, principal, found.own_items)
    if found.live is not None:
        # A bucket with S3 versions refuses to remove a whole tree.
        for each in found.directories if found.is_versioned else [path]:
            with suppress(FileNotFound):  # another request was faster
                await namespace.remove(context, principal, each, True, False, NO_PRECONDITIONS, permanent=True)
    context.failpoint("erase_removed")
    await _drop_traces(context, principal, path)
    for arrival in await unused_arrivals(context.metadata, path):  # its key names a directory too
        with suppress(Conflict):  # it has just been written again, or the janitor has deleted it
            await context.metadata.apply(
                WriteRecords(at=context.now(), lock=ARRIVALS.prefix, writes=(arrival.delete(),))
            )
    return purged


async def _purge(context: FileContext, principal: Principal, hidden_paths: Sequence[str]) -> int:
    purged = 0
    for batch in batched(hidden_paths, _BATCH_SIZE, strict=False):
        purged += len((await _apply_and_pause(context, requested_purge(context, principal, batch))).paths)
    return purged


async def _drop_traces(context: FileContext, principal: Principal, path: str) -> None:
    async with aclosing(traces_within(context.metadata, principal, path)) as traces:
        while True:
            batch = list[Trace]()
            while len(batch) < _BATCH_SIZE and (trace := await anext(traces, None)) is not None:
                batch.append(trace)
            if not batch:
                return
            writes = tuple(DropRecords(*key_range(key)) for each in batch for key in trace_keys(each))
            await _apply_and_pause(context, WriteRecords(at=context.now(), lock="traces", writes=writes))


async def take_apart_removed_trees(context: FileContext) -> None:
    """Do the janitor's work on all removed trees, which deletes their links and queues their blobs as garbage."""
    count = _BATCH_SIZE
    while count == _BATCH_SIZE:
        at = context.now()
        command = TakeApart(at=at, garbage_not_before_at=context.garbage_not_before(at), limit=_BATCH_SIZE)
        count = (await _apply_and_pause(context, command)).count


async def _apply_and_pause[R](context: FileContext, command: Command[R]) -> R:
    """Apply a command, and then leave the store to other requests for as long as that took."""
    began_seconds = context.clock.seconds()
    result = await context.metadata.apply(command)
    if busy_seconds := context.clock.seconds() - began_seconds:
        await deferLater(context.clock, busy_seconds)
    return result
