"""Frees the space of what cannot be restored anyway: garbage, removed trees and expired items."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from callfs.errors import InsufficientStorage
from callfs.fs.feed_entries import Cursor, latest_cursor
from callfs.jobs.maintenance.expiry import Expiry
from callfs.jobs.maintenance.garbage import GarbageQueue
from callfs.jobs.purge.pacing import Pacer
from callfs.metadata.commands import TakeApart
from callfs.model import HISTORY_ID
from callfs.storage.context import StorageContext, never_rewound
from callfs.storage.placement.rules import LOCAL_BACKEND

_TREE_BATCH_SIZE = 50
_MIN_COUNTED_ROWS = 2500
_MAX_COUNTED_ROWS = 160_000

Missing = Callable[[], Awaitable[int]]
"""Measures how many bytes are still to be freed."""


async def purge_expired(context: StorageContext, stopping: Callable[[], bool]) -> bool:
    """Purge one batch of expired items, and return whether there was one."""
    batches = list[None]()
    expiry = Expiry(
        context.metadata,
        context.now,
        context.earliest,
        context.clock,
        garbage_delay=context.garbage_not_before(0),
        on_purged=lambda: batches.append(None),
        stopping=lambda: bool(batches) or stopping(),
        is_paused=never_rewound,  # if space is short, history expires after a rewind too
    )
    with suppress(InsufficientStorage):  # a store with no space for its records may still accept a purge
        await expiry.run()
    return bool(batches)


class Collector:
    """
    Does the janitor's work on demand.

    :ivar has_history: whether a policy has ever kept history.
    """

    def __init__(self, context: StorageContext, pacer: Pacer) -> None:
        self.has_history = False
        self._context = context
        self._pacer = pacer
        self._no_trees_at: Cursor | None = None
        """The end of the feed when no removed tree was left. Every removal appends to the feed."""
        self._garbage = None
        if LOCAL_BACKEND in context.backends:
            self._garbage = GarbageQueue(
                name=LOCAL_BACKEND,
                backend=context.backends[LOCAL_BACKEND],
                metadata=context.metadata,
                instance_id=context.settings.instance_id,
                now=context.now,
                clock=context.clock,
                metrics=context.metrics,
                stopping=pacer.should_stop,
                held_from=None,  # backups hold only the bucket's objects this way
            )

    async def look_for_history(self, is_polling: bool = False) -> bool:
        """Update and return :attr:`has_history`. A poll may miss history that is a few seconds old."""
        metadata = (self._context.recent if is_polling else self._context).metadata
        if not self.has_history:
            self.has_history = await metadata.get_by_id(HISTORY_ID) is not None
        return self.has_history

    async def is_paused(self) -> bool:
        """Return whether a cluster backup keeps garbage from being deleted."""
        return self._garbage is not None and await self._garbage.is_paused()

    async def collect(self, missing: Missing, is_urgent: bool = False) -> int:
        """
        Delete while bytes are missing, and return how many still are.

        :param is_urgent: whether to ignore ``backend.garbage_delay`` on this disk, which can break downloads.
        """
        while (lacking := await missing()) > 0:
            if not await self._pacer.step(partial(self.collect_some, lacking if is_urgent else 0)):
                break
        return await missing()  # the janitor may have deleted the last blobs meanwhile

    async def collect_some(self, urgent_bytes: int = 0) -> bool:
        """
        Delete some garbage, entries of removed trees or expired items, and return whether more may remain.

        :param urgent_bytes: the amount of garbage that may go before it is due.
        """
        # Delayed garbage is the protection against a rewind, so deleted content goes first.
        if self._context.metadata.may_rewind and (
            await self._delete_garbage(0) or await self._purge_removed_trees()
        ):
            return True
        if await self._delete_garbage(urgent_bytes):
            return True
        if not self.has_history:
            return False
        if await self._purge_removed_trees() or await purge_expired(self._context, self._pacer.is_interrupted):
            return True
        self._pacer.check()
        return await self._delete_garbage(urgent_bytes)  # the janitor may have queued some meanwhile

    async def delayed_bytes(self, since_at: int, wanted: int = 0) -> int:
        """
        Return the size of the garbage on this node's disk that was not due yet at ``since_at``.

        :param wanted: the size from which the rest of a long queue need not be counted.
        """
        context, limit = self._context, _MIN_COUNTED_ROWS
        due_at = context.garbage_not_before(context.now())
        while True:
            rows = await context.metadata.garbage(due_at, LOCAL_BACKEND, context.settings.instance_id, limit)
            size = sum(row.blob.size for row in rows if row.not_before_at > since_at)
            if size >= wanted or len(rows) < limit or limit >= _MAX_COUNTED_ROWS:
                return size
            limit *= 4

    async def _delete_garbage(self, urgent_bytes: int) -> bool:
        at = self._context.now()
        due_at = self._context.garbage_not_before(at) if urgent_bytes else at
        return self._garbage is not None and await self._garbage.delete_batch(due_at, urgent_bytes or None)

    async def _purge_removed_trees(self) -> bool:
        context, at = self._context, self._context.now()
        # Even a command without effect uses up the reserve of a full Raft log.
        if (cursor := await latest_cursor(context.metadata)) == self._no_trees_at:
            return False
        command = TakeApart(at=at, garbage_not_before_at=context.garbage_not_before(at), limit=_TREE_BATCH_SIZE)
        count = (await context.metadata.apply(command)).count
        if count < _TREE_BATCH_SIZE:
            self._no_trees_at = cursor
        return count > 0
