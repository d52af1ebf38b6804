"""The scrubber's work on inline content."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import batched, islice

from callfs.errors import CallFSError
from callfs.metadata.storage.stored import damaged_ids
from callfs.model import INLINE, BlobRef
from callfs.runtime.deferreds import gather_all, returns_deferred
from callfs.runtime.quantities import count_text
from callfs.storage.content.inline_repair import is_intact, read_from_peers, repair
from callfs.storage.context import StorageContext
from callfs.storage.display import display_path
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import Finding, Verdict
from callfs.storage.marks import log_corrupt

_MAX_PENDING = 100_000
_RETRIES_PER_RUN = 100
_CONCURRENT_READS = 8


class InlineScrub:
    """Verifies inline content. A repair that is not possible yet raises an alarm, and is retried."""

    def __init__(self, context: StorageContext) -> None:
        self._context = context
        self._pending: dict[str, None] = {}
        """The blob IDs to repair, least recently tried first."""

    @property
    def lowest_pending_id(self) -> str | None:
        """One blob that awaits its repair. Unsuccessful retries do not change it."""
        return min(self._pending, default=None)

    async def verify(self, blobs: Sequence[BlobRef]) -> None:
        """Read inline content from this node's store, and repair or mark the damaged files."""
        metadata = self._context.metadata
        for batch in batched(blobs, _CONCURRENT_READS, strict=False):
            contents = await gather_all([self._read(blob) for blob in batch])
            for blob, content in zip(batch, contents, strict=True):
                if await is_intact(self._context, content, blob):
                    continue
                if (inode := await metadata.get_by_blob(blob.id)) is not None:
                    if blob.id not in damaged_ids(inode):
                        log_corrupt(self._context.metrics, await display_path(metadata, inode.path), blob)
                    await self._repair(blob.id)

    @returns_deferred
    async def _read(self, blob: BlobRef) -> bytes | None:
        """Return stored content. A row that stays unreadable while the store responds counts as damaged."""
        for _ in range(2):
            with suppress(CallFSError):
                return await self._context.metadata.get_content(blob.id)
            await self._context.metadata.get_by_blob(blob.id)
        return None

    async def recheck(self, blob: BlobRef) -> None:
        """Clear the mark of a lost file if this node has its content after all."""
        if await is_intact(self._context, content := await self._context.metadata.get_content(blob.id), blob):
            await repair(self._context, blob, content)

    def report(self, blob_ids: Iterable[str]) -> None:
        """Queue content that is damaged on some node for :meth:`retry`."""
        self._pending.update(dict.fromkeys(islice(blob_ids, _MAX_PENDING - len(self._pending))))

    async def retry(self, should_stop: Callable[[], bool]) -> None:
        """Try to repair some of the queued content."""
        for blob_id in list(islice(self._pending, _RETRIES_PER_RUN)):
            if not should_stop():
                await self._repair(blob_id)

    async def _repair(self, blob_id: str) -> None:
        context = self._context
        self._pending.pop(blob_id, None)
        self.report([blob_id])
        with suppress(CallFSError):
            inode = await context.metadata.get_by_blob(blob_id)
            if inode is not None and (blob := inode.blob) is not None and blob.placement == INLINE:
                own = await context.metadata.get_content(blob_id)
                intact = own if await is_intact(context, own, blob) else await read_from_peers(context, blob)
                await repair(context, blob, intact)
            self._pending.pop(blob_id, None)
        finding = Finding(
            Code.INLINE_DAMAGED,
            about(Kind.INLINE_CONTENT),
            f"{count_text(len(self._pending), 'small file')} damaged in the metadata, and not repaired yet",
            "start any other nodes, and run callfs fsck; the log names the files",
            Verdict.AT_RISK,
        )
        context.alarms.set("inline_damaged", finding if self._pending else None)
