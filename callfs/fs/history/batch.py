"""
Queues the steps of a rollback that cannot affect each other, so that the store commits them together.

A step is planned before the queued ones have run. It may therefore join them only if they have no *subject* in
common, which is a path, a file or a document.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Set
from contextlib import aclosing

from callfs.fs.history.cursors import Pass
from callfs.fs.history.timeline import Timeline
from callfs.fs.history_items import FoundItem, Position
from callfs.metadata.history.lineage import document_id, lineage_of
from callfs.model import Inode
from callfs.runtime.in_flight import IN_FLIGHT, in_order

MAX_STEPS = 4 * IN_FLIGHT
_MAX_POSITIONS = 1000
"""A request can end only between batches, so a batch also ends after this many positions of the scan."""


class Batch[R]:
    """
    The queued steps. It is false if there are none.

    :param record: receives the result of each step, in the order of the queue.
    :param forget: empties the caches after a batch.
    """

    def __init__(self, record: Callable[[R], Awaitable[None]], forget: Callable[[], None]) -> None:
        self._record = record
        self._forget = forget
        self._steps: list[Callable[[], Awaitable[R]]] = []
        self._subjects: set[str] = set()

    def __bool__(self) -> bool:
        return bool(self._steps)

    def concerns(self, subjects: Set[str]) -> bool:
        """Return whether a queued step has one of these subjects."""
        return not self._subjects.isdisjoint(subjects)

    def add(self, subjects: Set[str], step: Callable[[], Awaitable[R]]) -> None:
        """Queue a step."""
        self._steps.append(step)
        self._subjects |= subjects

    async def run(self) -> None:
        """Take the queued steps."""
        if not self._steps:
            return
        steps, self._steps, self._subjects = self._steps, [], set()
        async with aclosing(in_order(steps, lambda step: step())) as results:
            async for result in results:
                await self._record(result)
        self._forget()  # a read that overlapped the last step may have been cached

    async def run_pass(self, scan: Pass, start: Position) -> AsyncGenerator[Position]:
        """Run a pass that queues steps, and yield only the positions up to which all of them have been taken."""
        position, withheld = start, 0
        async with aclosing(scan(start)) as positions:
            async for position in positions:
                if len(self._steps) >= MAX_STEPS or withheld >= _MAX_POSITIONS:
                    await self.run()
                withheld = withheld + 1 if self._steps else 0
                if not withheld:
                    yield position
        if self._steps:
            await self.run()
            yield position


def subjects_of_inode(inode: Inode) -> set[str]:
    """Return the subjects of a step that changes a file."""
    return {inode.path, inode.id, document_id(inode), *lineage_of(inode).paths}


def subjects_of_item(item: FoundItem) -> set[str]:
    """Return the subjects of a step that restores an item."""
    file_id = item.retained.file_id if item.is_top else item.inode.id
    return {*subjects_of_inode(item.inode), *item.place.all_paths, file_id, document_id(item.inode, file_id)}


def subjects_of_timeline(path: str, timeline: Timeline) -> set[str]:
    """Return the subjects of the step for a path."""
    live = subjects_of_inode(timeline.live) if timeline.live else set()
    return {path}.union(live, *map(subjects_of_item, timeline.versions))
