"""
Relocation of the content of a file, or of all files in a tree, to another backend or node. Paths do not change.

Each file is copied, verified, and then switched to the new copy with one compare-and-set. The file stays readable
throughout, and an interruption leaves at worst an orphaned blob. The first file that cannot be relocated fails the
request. Repeating the request resumes with the remaining files.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass
from typing import cast

from twisted.internet.defer import Deferred, DeferredList
from twisted.python.failure import Failure

from callfs.errors import BadRequest, Conflict, FileNotFound, PeerUnavailable, PermissionDenied
from callfs.fs.content.commit import CommandOutcomeUnknown, apply_publishing
from callfs.fs.content.read import Unreadable, report_unreadable
from callfs.fs.context import FileContext, StorageContext
from callfs.fs.erasure.labels import label_shards_soon
from callfs.fs.erasure.stripes import max_content_size
from callfs.fs.placement.copy_blob import NewContent, copy_blob, discard_all, is_intact
from callfs.fs.placement.drain_state import draining_nodes, refresh_write_target
from callfs.fs.placement.new_content import coded_placement
from callfs.fs.placement.rules import (
    ERASURE_BACKEND,
    LOCAL_BACKEND,
    copy_at,
    move_target,
    recode_target,
    task_for_new_content,
    with_new_primary,
)
from callfs.fs.tree_walk import descendant_pages
from callfs.fs.types import Coding, MoveRequest
from callfs.metadata.commands import Relocate
from callfs.metadata.storage.stored import written_at
from callfs.model import BlobRef, Inode, Placement, Principal, ReplicationTask
from callfs.permissions import owns
from callfs.runtime.deferreds import MAX_CONCURRENT, returns_deferred

MAX_RELOCATION_ATTEMPTS = 8
"""Maximum number of consecutive times that a file's content may change while it is being copied."""


@dataclass(frozen=True)
class RelocationPlan:
    """
    The location in which a file needs a copy, and the resulting arrangement of its copies.

    :param target: the location that must have a copy.
    :param arrange: a function that takes the current blob and the copy at ``target`` and returns the new blob.
    """

    target: Placement
    arrange: Callable[[BlobRef, BlobRef], BlobRef]


@dataclass(frozen=True)
class RelocationResult:
    """
    The result of relocating one file.

    :param inode: the file's current inode, or ``None`` if it was removed.
    :param copied_bytes: the number of bytes copied and published, or ``None`` if there was nothing to do.
    """

    inode: Inode | None
    copied_bytes: int | None = None


async def relocate_copies(
    context: StorageContext,
    principal: Principal,
    inode: Inode,
    plan: Callable[[BlobRef], RelocationPlan | None],
    task_for: Callable[[BlobRef], ReplicationTask | None],
) -> RelocationResult:
    """
    Rearrange a file's copies as ``plan`` specifies.

    An existing copy at the target is reused if it is intact. If the content is replaced concurrently, the
    relocation starts over. If the file is removed concurrently, it is skipped.

    :param plan: a function that returns the plan for a blob, or ``None`` if there is nothing to do. It is called
        again if the file changes.
    :param task_for: a function that returns the replication task to queue for the new arrangement.
    :raises callfs.errors.PermissionDenied: the file now belongs to another user.
    :raises callfs.errors.Conflict: the content is replaced faster than it can be copied.
    :raises callfs.fs.content.read.Unreadable: no copy is readable.
    :raises callfs.errors.CallFSError: as for :func:`callfs.fs.placement.copy_blob.copy_blob` and the metadata
        store.
    """
    found: Inode | None = inode
    for _ in range(MAX_RELOCATION_ATTEMPTS):
        if found is None or found.blob is None:
            return RelocationResult(None)
        blob, wanted = found.blob, plan(found.blob)
        if wanted is None:
            return RelocationResult(found)
        try:
            copy, is_new = await _copy_at_target(context, found, blob, wanted.target)
        except Unreadable as failure:
            # A concurrent replacement or relocation deletes the old blob immediately, so reload the inode.
            found = await context.metadata.get_by_id(inode.id)
            if found is not None and found.blob is not None and found.blob.ids() == blob.ids():
                report_unreadable(context, found.path, blob, failure)
                raise
            continue
        context.failpoint("relocate.copied")
        switched = await context.background.shield(
            switch_copies(
                context, principal, found, wanted.arrange(blob, copy.blob), task_for, copy if is_new else None
            )
        )
        if switched is not None:
            return RelocationResult(switched, copy.blob.size if is_new else 0)
        found = await context.metadata.get_by_id(inode.id)
    raise Conflict(f"the content of {inode.path} is being replaced faster than it can be copied")


async def queue_replication(
    context: StorageContext, principal: Principal, inode: Inode, task: ReplicationTask | None
) -> bool:
    """
    Replace a file's queued replication task without changing its copies.

    :param task: the new task, or ``None`` if there is nothing to replicate.
    :return: whether the file was still unchanged.
    """
    if inode.blob is None:
        return False
    switching = switch_copies(context, principal, inode, inode.blob, lambda _: task, None)
    return await context.background.shield(switching) is not None


async def _copy_at_target(
    context: StorageContext, inode: Inode, blob: BlobRef, target: Placement
) -> tuple[NewContent, bool]:
    """Return the copy at the target and whether it was newly created. An existing copy is verified first."""
    existing = copy_at(blob, target)
    if existing is not None and await is_intact(context, inode.path, existing):
        return NewContent(existing), False
    return await copy_blob(context, inode.path, blob, target, written_at=written_at(inode)), True


@returns_deferred
async def switch_copies(
    context: StorageContext,
    principal: Principal,
    inode: Inode,
    blob: BlobRef,
    task_for: Callable[[BlobRef], ReplicationTask | None],
    new_copy: NewContent | None,
) -> Inode | None:
    """
    Publish a new arrangement of copies and return the inode, or ``None`` if the file has changed.

    :param new_copy: the newly created copy, which is deleted if the command is rejected.
    """
    assert inode.blob is not None
    at = context.now()
    command = Relocate(
        at=at,
        principal=principal,
        inode_id=inode.id,
        expected_blob_ids=inode.blob.ids(),
        blob=blob,
        garbage_not_before_at=context.garbage_not_before(at),
        replicate=task_for(blob),
        content=b"" if new_copy is None else new_copy.checksums,
    )
    new_blobs = () if new_copy is None else new_copy.blob.stored_blobs()
    try:
        relocated = await apply_publishing(context, inode.path, [each.id for each in new_blobs], command)
    except (Conflict, FileNotFound):
        await discard_all(context, new_blobs)
        return None
    except CommandOutcomeUnknown as unknown:
        raise unknown.error from unknown.__cause__
    except Exception:
        await discard_all(context, new_blobs)
        raise
    context.failpoint("relocate.switched")
    label_shards_soon(context, relocated.inode)
    return relocated.inode


_MAX_PASSES = 3
"""Maximum number of passes over a tree. Each pass picks up files added or changed during the previous one."""


async def check_target(context: FileContext, request: MoveRequest) -> None:
    """
    Check that the target of a relocation exists.

    :raises callfs.errors.BadRequest: the backend or instance is unknown, or the node does not have the backend.
    :raises callfs.errors.Conflict: the instance is being drained.
    """
    own_id = context.settings.instance_id
    await refresh_write_target(context)
    if request.instance is not None:
        if request.instance not in await context.peers.known():
            raise BadRequest(f"unknown instance {request.instance!r}")
        if request.instance in await draining_nodes(context):
            raise Conflict(f"instance {request.instance} is being drained; choose another instance")
    if request.backend == ERASURE_BACKEND:
        if request.instance is not None:
            raise BadRequest("shards are spread over all nodes; omit the instance")
        coded_placement(context, Coding())
    elif request.backend not in (None, LOCAL_BACKEND):
        context.require_backend(request.backend)
    elif request.instance in (None, own_id) and (request.backend, request.instance) != (None, None):
        context.require_backend(LOCAL_BACKEND)


class Relocation:
    """
    The relocation of a file or tree to the backend or node that a move request specifies.

    :param source: the file or directory being moved.
    """

    def __init__(self, context: FileContext, principal: Principal, source: Inode, request: MoveRequest) -> None:
        self._context = context
        self._principal = principal
        self._source = source
        self._request = request

    async def is_needed(self) -> bool:
        """
        Return whether any content must be relocated.

        :raises callfs.errors.PermissionDenied: another user's file would have to be relocated.
        """
        needed = False
        async for page in self._pages():
            for inode in page:
                if inode.blob is None or self._plan(inode.blob) is None:
                    continue
                self._check_owner(inode)
                needed = True
        return needed

    def _check_owner(self, inode: Inode) -> None:
        """Reject another user's file. The error omits its path, because its directory may be unreadable."""
        if not owns(self._principal, inode.owner):
            prefix = "" if inode.id == self._source.id else "an entry in "
            raise PermissionDenied(f"{prefix}{self._source.path} belongs to another user")

    async def run(self) -> None:
        """
        Relocate all files.

        :raises callfs.errors.PeerUnavailable: a file's content is unreadable, or the target is unreachable.
        :raises callfs.errors.CallFSError: as for :func:`callfs.fs.placement.relocate.relocate_copies`.
        """
        for _ in range(_MAX_PASSES):
            relocated = 0
            async for page in self._pages():
                pending = [inode for inode in page if inode.blob is not None and self._plan(inode.blob) is not None]
                await run_in_batches(pending, self._relocate)
                relocated += len(pending)
            if not relocated:
                return

    async def _pages(self) -> AsyncGenerator[Sequence[Inode], None]:
        """Yield the source and then all its descendants, in pages."""
        source = await self._context.metadata.get_by_id(self._source.id)
        if source is None:
            return
        yield [source]
        if source.is_directory:
            async for page in descendant_pages(self._context.metadata, source):
                yield page

    def _plan(self, blob: BlobRef) -> RelocationPlan | None:
        settings = self._context.settings
        if self._request.backend == ERASURE_BACKEND:
            target: Placement | None = self._erasure_target(blob)
        else:
            target = move_target(blob, self._request.backend, self._request.instance, self._context.write_target_id)
        if target is None:
            return None
        return RelocationPlan(target, lambda blob, copy: with_new_primary(blob, copy, settings.replica_backend))

    def _erasure_target(self, blob: BlobRef) -> Placement | None:
        """Return the shard layout to convert a file to. In a tree, files too large for the layout are skipped."""
        wanted = coded_placement(self._context, Coding())
        if self._source.is_directory and blob.size > max_content_size(wanted):
            return None
        return recode_target(blob, wanted)

    @returns_deferred
    async def _relocate(self, inode: Inode) -> None:
        self._check_owner(inode)
        context, settings = self._context, self._context.settings
        try:
            relocated = await relocate_copies(
                context,
                self._principal,
                inode,
                self._plan,
                lambda blob: task_for_new_content(blob, settings.replica_backend, context.write_target_id),
            )
        except Unreadable:
            raise PeerUnavailable(f"the content of {inode.path} is temporarily unavailable") from None
        if relocated.copied_bytes is not None:
            context.on_garbage_queued()
            context.on_replication_queued()


async def run_in_batches(inodes: Sequence[Inode], action: Callable[[Inode], Deferred[None]]) -> None:
    """
    Apply ``action`` to all inodes in concurrent batches. On failure, let the batch finish and raise the error.
    """
    for start in range(0, len(inodes), MAX_CONCURRENT):
        batch = DeferredList(
            [action(inode) for inode in inodes[start : start + MAX_CONCURRENT]], consumeErrors=True
        )
        for succeeded, outcome in await batch:
            if not succeeded:
                cast(Failure, outcome).raiseException()
