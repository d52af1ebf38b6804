"""
Rewriting of existing content under the key for new content, while it stays readable and writable.

Each outdated copy or shard is replaced in its own location, and read back before the file switches to it. An
interruption leaves at worst orphaned blobs, and a repeated batch skips what is done.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import batched

from twisted.logger import Logger

from callfs.errors import Conflict, KeyUnavailable, MetadataUnavailable, PeerUnavailable
from callfs.fs.context import FileContext
from callfs.ids import blob_created_at, key_number, new_blob_id, with_key_number
from callfs.jobs.backup_lease import BackupLeaseWatch
from callfs.jobs.encryption.survey import is_outdated, outdated_garbage
from callfs.jobs.file_batch import FileBatch, Item, Postponed, SpaceBudget, space_for
from callfs.metadata.commands import DropGarbage, RepairInline
from callfs.metadata.storage.encryption import Encryption, encryption_of
from callfs.metadata.storage.layout import BUCKET, location_of
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import INLINE, BlobRef, Inode, S3Placement
from callfs.runtime.deferreds import gather_all
from callfs.storage.cluster_state import read_cluster, read_root
from callfs.storage.content.executor import ROOT, Change, Changed, change_layout, layout_of
from callfs.storage.content.inline import decrypt_inline, encrypt_inline
from callfs.storage.content.inline_repair import is_intact
from callfs.storage.content.read import Unreadable, require_blob
from callfs.storage.placement.cluster import Cluster
from callfs.storage.placement.rules import LOCAL_BACKEND, S3_BACKEND

_PAGE_SIZE = 512
_CONCURRENT_FILES = 16
_DELETE_BATCH = 10_000
_DAMAGED = "it is damaged; run callfs status"
_log = Logger()


@dataclass
class RewriteProgress:
    """
    The result of one batch.

    :param blobs: the number of new copies and shards.
    :param bytes: their size.
    :param failed: the path and the reason for each file that keeps outdated content.
    :param after: the cursor for the next batch, or ``None`` after the last one.
    :param waits_for: a node that must delete replaced blobs before the next file fits.
    """

    files: int = 0
    blobs: int = 0
    bytes: int = 0
    failed: list[tuple[str, str]] = field(default_factory=list)
    after: str | None = None
    waits_for: str | None = None


async def rewrite_batch(
    context: FileContext, after: str, keep_seconds: float, spare_bytes: Mapping[str, int], may_wait: bool
) -> RewriteProgress:
    """
    Rewrite files for a few seconds.

    :param after: the cursor of the previous batch.
    :param keep_seconds: how long replaced objects stay in the bucket, because backups may refer to them.
    :param spare_bytes: the space that the batch may take on each node that is up.
    :param may_wait: whether to end the batch at a file that may fit once a node has deleted its garbage.
    :raises callfs.errors.MetadataUnavailable: the store is unavailable.
    :raises callfs.errors.KeyUnavailable: this node lacks a key.
    """
    state = encryption_of(await read_root(context))
    cluster = await read_cluster(context)
    rewrite = _Rewrite(context, state, cluster, after, keep_seconds, SpaceBudget(spare_bytes), may_wait)
    try:
        return await rewrite.run()
    finally:
        context.on_garbage_queued()


def _log_failure(path: str) -> None:
    _log.failure("{path} could not be rewritten", event="rewrite_failed", path=path)


class _Rewrite:
    def __init__(
        self,
        context: FileContext,
        state: Encryption,
        cluster: Cluster,
        after: str,
        keep_seconds: float,
        budget: SpaceBudget,
        may_wait: bool,
    ) -> None:
        self._batch = FileBatch(
            context,
            after,
            concurrency=_CONCURRENT_FILES,
            fatal=(KeyUnavailable, MetadataUnavailable),
            log_failure=_log_failure,
        )
        self._progress = RewriteProgress(failed=self._batch.failed)
        self._context = context
        self._state = state
        self._cluster = cluster
        self._keep_seconds = keep_seconds
        self._budget = budget
        self._may_wait = may_wait
        self._used: set[str] = set()

    async def run(self) -> RewriteProgress:
        batch, state = self._batch, self._state
        while page := await self._context.metadata.list_blobs(batch.after or "", _PAGE_SIZE):
            items = [
                Item(blob.id, path, partial(self._rewrite, blob), blob.size)
                for blob, path in page
                if path and is_outdated(state, blob.id, blob.placement)
            ]
            end = page[-1][0].id
            if not state.except_disks and key_number(end) == state.active:
                end = with_key_number("z" * len(end), state.active)  # all blobs in this range are current
            if not await batch.run_page(items, end):
                self._progress.after = batch.after
                break
        return self._progress

    async def _rewrite(self, piece: BlobRef) -> None:
        """Rewrite the file that has a piece."""
        if (inode := await self._batch.file_of(piece.id)) is None:
            return
        if damaged_ids(inode):
            raise Conflict(_DAMAGED)
        if piece.placement == INLINE:
            await self._rewrite_inline(inode, piece)
            return
        self._reserve(inode)
        if changes := await self._replace_pieces(inode):
            self._count(sum(each.pieces for each in changes), sum(each.bytes for each in changes))
            self._used.update(map(location_of, self._outdated(inode)))

    async def _replace_pieces(self, inode: Inode) -> list[Changed]:
        """Replace a file's outdated pieces. Those in the bucket can need a second change."""
        first = await change_layout(self._context, inode, self._plan, ROOT)
        if first is None:
            return []
        if not self._spares_bucket(inode):
            return [first]
        second = await change_layout(self._context, first.inode, self._plan, ROOT)
        return [first] if second is None else [first, second]

    def _spares_bucket(self, inode: Inode) -> bool:
        """Return whether the disks go first, because their old copies would be kept as long as the bucket's."""
        has_both = len({location_of(piece) == BUCKET for piece in self._outdated(inode)}) == 2
        return has_both and self._keep_seconds > 0 and self._context.metadata.may_rewind

    def _count(self, blobs: int, size: int) -> None:
        self._progress.blobs += blobs
        self._progress.files += 1
        self._progress.bytes += size

    async def _rewrite_inline(self, inode: Inode, blob: BlobRef) -> None:
        context, keys = self._context, self._context.keys
        stored = await context.metadata.get_content(blob.id)
        content = await decrypt_inline(keys, blob.id, stored)
        if content is None or not await is_intact(context, stored, blob):
            if await context.metadata.get_by_blob(blob.id) is None:
                return
            raise Conflict(_DAMAGED)
        number = (await context.encryption()).on_disks  # it may have changed during the batch
        # Inline content is never an orphan, so its ID can keep the time at which it was written.
        new_id = with_key_number(new_blob_id(blob_created_at(blob.id), context.token_bytes), number)
        stored = await encrypt_inline(keys, new_id, content)
        if await decrypt_inline(keys, new_id, stored) != content:
            raise Unreadable("the new copy could not be read back")
        command = RepairInline(
            at=context.now(), inode_id=inode.id, blob_id=blob.id, content=stored, new_blob_id=new_id
        )
        if (await context.metadata.apply(command)).count:
            self._count(1, blob.size)

    def _outdated(self, inode: Inode) -> list[BlobRef]:
        pieces = require_blob(inode).stored_blobs()
        return [piece for piece in pieces if is_outdated(self._state, piece.id, piece.placement)]

    def _reserve(self, inode: Inode) -> None:
        """Take the space for a file's new pieces from the budget, or postpone the file."""
        needed = Counter[str]()
        for piece in self._outdated(inode):
            needed[location_of(piece)] += space_for(piece.size)
        del needed[BUCKET]
        for node, size in self._budget.take(needed).items():
            if node not in self._budget.spare:
                raise PeerUnavailable(f"node {node} is not available")
            reason = f"a second copy does not fit on node {node} without purging the history; free up space"
            raise Postponed(partial(self._should_wait, node, size), reason)

    async def _should_wait(self, node: str, size: int) -> bool:
        """Return whether a node may have the bytes that it lacks once it has deleted the replaced blobs."""
        if node in self._used or await self._will_free(node, size):
            self._progress.waits_for = node
            return True
        return False

    async def _will_free(self, node: str, size: int) -> bool:
        """Return whether the garbage that a node deletes soon may have this size, and is worth waiting for."""
        context = self._context
        due_at = context.garbage_not_before(context.now())
        rows = await context.metadata.garbage(due_at, LOCAL_BACKEND, node, _PAGE_SIZE) if self._may_wait else ()
        return len(rows) == _PAGE_SIZE or sum(space_for(row.blob.size) for row in rows) >= size

    def _plan(self, inode: Inode, failed: Collection[str]) -> Change | None:
        if failed or not (outdated := self._outdated(inode)):
            return None
        if damaged_ids(inode):
            raise Conflict(_DAMAGED)
        if self._spares_bucket(inode):
            outdated = [piece for piece in outdated if location_of(piece) != BUCKET]
        is_in_bucket = any(location_of(piece) == BUCKET for piece in outdated)
        return Change(
            cluster=self._cluster,
            layout=layout_of(inode),
            replaced={piece.id for piece in outdated},
            keep_seconds=self._keep_seconds if is_in_bucket else 0,
        )


async def delete_kept(context: FileContext) -> int:
    """
    Delete a batch of the objects that an earlier rewrite kept in the bucket, and return their number.

    :raises callfs.errors.Conflict: a cluster backup is running, and may be reading them.
    """
    rows = await outdated_garbage(context, encryption_of(await read_root(context)), S3_BACKEND)
    kept = [row for row in rows if row.not_before_at > context.garbage_not_before(context.now())][:_DELETE_BATCH]
    if kept and await BackupLeaseWatch(context.metadata, context.clock).is_held(context.now()):
        raise Conflict("a cluster backup is running, so the objects that the bucket keeps were not deleted")
    if kept and not await context.may_delete_objects():
        raise Conflict(
            "the objects that the bucket keeps were not deleted, because the database may be rewound or a copy; "
            "check callfs status, and try again in a minute"
        )
    for batch in batched(kept, _CONCURRENT_FILES, strict=False):
        group, bucket = batch, await context.backend_at(S3Placement())
        await gather_all([bucket.delete(row.blob.id) for row in group])
        await context.metadata.apply(DropGarbage(at=context.now(), ids=tuple(row.id for row in group)))
    return len(kept)
