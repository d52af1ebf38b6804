"""
The driver of the recall, the rewrite and the drain, which a client runs in batches.

A batch works on several files at once, and returns a cursor for the next batch. A file that fails is named with its
reason, and the others proceed.
"""

from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from twisted.internet.defer import CancelledError

from callfs.errors import CallFSError
from callfs.model import Inode, encrypted_size
from callfs.paths import ELLIPSIS
from callfs.runtime.in_flight import in_order
from callfs.storage.content.read import Unreadable
from callfs.storage.context import StorageContext
from callfs.storage.display import display_path, displayed

BATCH_SECONDS = 5.0
_CONCURRENT_BYTES = 64 << 20
_OVERHEAD_BYTES = 8192
"""The space that a blob takes beyond its content, for its label and its last block."""


def space_for(size: int) -> int:
    """Return the disk space that a copy or shard of some size can take."""
    return encrypted_size(size) + _OVERHEAD_BYTES


class SpaceBudget:
    """
    The disk space that a batch may take.

    :param spare: the bytes on each node that is up.
    :ivar taken: the part of them that the batch has planned to use.
    """

    def __init__(self, spare: Mapping[str, int]) -> None:
        self.spare = spare
        self.taken = Counter[str]()

    def take(self, needed: Mapping[str, int]) -> dict[str, int]:
        """Take space on several nodes or on none. Return the bytes that each full node lacks."""
        excess = {node: self.taken[node] + size - self.spare.get(node, 0) for node, size in needed.items()}
        lacking = {node: size for node, size in excess.items() if size > 0}
        if not lacking:
            self.taken.update(needed)
        return lacking


class Item(NamedTuple):
    """
    One step of a batch.

    :param cursor: the position from which a batch continues after this item.
    :param size: the bytes that the step holds in flight, if they should limit the concurrency.
    """

    cursor: str
    path: str
    work: Callable[[], Awaitable[None]]
    size: int = 0


class Postponed(Exception):
    """
    An item cannot run now, but may in a later batch.

    :param should_wait: called once no other item is running. If it returns true, the batch ends before the item.
    :param reason: the item's failure otherwise.
    """

    def __init__(self, should_wait: Callable[[], Awaitable[bool]], reason: str) -> None:
        super().__init__(reason)
        self.should_wait = should_wait
        self.reason = reason


class FileBatch:
    """
    One batch.

    :param after: the cursor of the previous batch.
    :param concurrency: the number of items in flight.
    :param seconds: the time after which no further item starts.
    :param fatal: the errors that would hit every file, and therefore end the batch.
    :param log_failure: logs the unexpected exception that is being handled for a path.
    :ivar after: the cursor of the next batch, or ``None`` after the last one.
    :ivar failed: the path and the reason for each file that has failed.
    """

    def __init__(
        self,
        context: StorageContext,
        after: str,
        *,
        concurrency: int,
        seconds: float = BATCH_SECONDS,
        fatal: tuple[type[Exception], ...],
        log_failure: Callable[[str], None],
    ) -> None:
        self.after: str | None = after
        self.failed: list[tuple[str, str]] = []
        self._context = context
        self._concurrency = concurrency
        self._deadline_seconds = context.clock.seconds() + seconds
        self._passed_on: tuple[type[BaseException], ...] = (CancelledError, Postponed, *fatal)
        self._log_failure = log_failure
        self._seen_files: set[str] = set()
        self._is_postponing = False

    async def run_page(self, items: Iterable[Item], end: str | None) -> bool:
        """
        Run items and advance the cursor. Return whether the batch can go on with another page.

        :param end: the cursor after all of them, or ``None`` if this is the last page.
        """
        pending = deque(items)
        while pending:
            self._is_postponing = False
            started = self._take(pending)
            steps = in_order(
                started, self._run, self._concurrency, share=lambda each: each.size / _CONCURRENT_BYTES
            )
            for item, postponed in [each async for each in steps]:
                if postponed is not None:
                    if await postponed.should_wait():
                        return False
                    await self.fail(item.path, postponed.reason)
                self.after = item.cursor
            if pending and not self._has_time():
                return False
        self.after = end
        return end is not None and self._has_time()

    async def attempt(self, path: str, work: Callable[[], Awaitable[None]]) -> None:
        """Work on one file, and record its failure. An item with several files calls this for each."""
        try:
            await work()
        except self._passed_on:
            raise
        except Unreadable as failure:
            await self.fail(path, failure.reason)
        except CallFSError as error:
            await self.fail(path, error.message)
        except Exception as error:
            self._log_failure(displayed(path, ELLIPSIS))
            await self.fail(path, f"internal error: {type(error).__name__}")

    async def fail(self, path: str, reason: str) -> None:
        """Record the failure of a file."""
        shown = displayed(path, ELLIPSIS)
        with suppress(CallFSError):  # the store may be the cause
            shown = await display_path(self._context.metadata, path)
        self.failed.append((shown, reason))

    async def file_of(self, blob_id: str) -> Inode | None:
        """Return the file that has a blob, unless the batch has met it through another of its blobs."""
        file = await self._context.metadata.get_by_blob(blob_id)
        if file is None or file.id in self._seen_files:
            return None
        self._seen_files.add(file.id)
        return file

    def _has_time(self) -> bool:
        return self._context.clock.seconds() < self._deadline_seconds

    def _take(self, pending: deque[Item]) -> Iterator[Item]:
        """Yield the items that may start. The first always does, so that every batch advances."""
        yield pending.popleft()
        while pending and self._has_time() and not self._is_postponing:
            yield pending.popleft()

    async def _run(self, item: Item) -> tuple[Item, Postponed | None]:
        try:
            await self.attempt(item.path, item.work)
        except Postponed as postponed:
            self._is_postponing = True
            return item, postponed
        return item, None
