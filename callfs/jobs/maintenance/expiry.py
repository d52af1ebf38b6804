"""Deletes expired items and traces. All nodes may do so concurrently, because what no longer exists is skipped."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress

from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater

from callfs import paths
from callfs.errors import Conflict
from callfs.metadata.commands import PostponeExpiry, Purge, PurgeReason, WriteRecords
from callfs.metadata.history.items import BY_EXPIRY, FIRM_PATH, retained_of
from callfs.metadata.history.policy import SECOND, own_history
from callfs.metadata.history.traces import TRACE_ENDS, TRACES
from callfs.metadata.interfaces import IMetadataStore
from callfs.metadata.records import DropRecords, SetRecord, key_range
from callfs.model import Inode

BATCH_SIZE = 20
_WALK_PAGE_SIZE = 100
"""These sizes keep each step as short as a few writes."""


class Expiry:
    """
    The expiry job. It pauses after each step for as long as the step took.

    :param earliest: see :meth:`callfs.storage.context.StorageContext.earliest`.
    :param garbage_delay: how long blobs that are not on a local disk outlive their item, in microseconds.
    :param on_purged: called when there may be new garbage or removed trees.
    :param stopping: returns whether to stop.
    :param is_paused: returns whether items must stay although they are due.
    """

    def __init__(
        self,
        metadata: IMetadataStore,
        now: Callable[[], int],
        earliest: Callable[[], int],
        clock: IReactorTime,
        garbage_delay: int,
        on_purged: Callable[[], None],
        stopping: Callable[[], bool],
        is_paused: Callable[[], Awaitable[bool]],
    ) -> None:
        self._metadata = metadata
        self._now = now
        self._earliest = earliest
        self._clock = clock
        self._garbage_delay = garbage_delay
        self._on_purged = on_purged
        self._stopping = stopping
        self._is_paused = is_paused
        self._step_began_seconds = 0.0

    async def run(self) -> None:
        """Delete everything that has expired."""
        await self._purge_items()
        await self._delete_traces()

    async def _delete_traces(self) -> None:
        while not self._stopping():
            self._step_began_seconds = self._clock.seconds()
            page, now = await TRACE_ENDS.read_page(self._metadata, limit=_WALK_PAGE_SIZE), self._earliest()
            if not (due := [record for record in page if int(record.name[:16], 16) <= now]):
                return
            traces = [
                DropRecords(*key_range(TRACES.prefix + name)) for name in sorted({each.value for each in due})
            ]
            writes: tuple[SetRecord | DropRecords, ...] = (*(record.delete() for record in due), *traces)
            with suppress(Conflict):  # another node was faster, or a trace has been extended
                await self._metadata.apply(WriteRecords(at=self._now(), lock="traces", writes=writes))
            self._on_purged()
            if len(due) < _WALK_PAGE_SIZE:
                return
            await self._pause()

    async def _purge_items(self) -> None:
        after = None
        while not self._stopping():
            self._step_began_seconds = self._clock.seconds()
            page, now = await BY_EXPIRY.read_page(self._metadata, "", after, BATCH_SIZE), self._earliest()
            due = [record.value for record in page if int(record.name[:16], 16) <= now]
            if due and await self._is_paused():
                return
            # A firm period overrides the policies of subdirectories.
            trees = [path for path, is_directory in due if is_directory and paths.parent(path) != FIRM_PATH]
            expired = [path for path, _ in due if path not in trees]
            for path in trees:
                if not await self._spare_longer_keeps(path):
                    expired.append(path)
            await self._purge(expired)
            if len(due) < BATCH_SIZE:
                return
            after = page[-1].name
            await self._pause()

    async def _spare_longer_keeps(self, path: str) -> bool:
        """
        Return whether a tree must stay. If subdirectories have a longer ``keep``, purge the rest of it.

        Deleting a tree must not take time to find them, so its expiry reflects only the policy of its top.
        """
        top = await self._metadata.get(path)
        spared = {} if top is None else await self._unexpired_directories(top)
        if top is None or self._stopping():
            return True
        leading = {
            each for directory in spared for each in paths.ancestors(directory) if paths.is_within(each, path)
        }
        for each in sorted(leading):
            directory, after = await self._metadata.get(each), ""
            while directory and (page := await self._metadata.list_children(directory.id, after, BATCH_SIZE)):
                await self._purge(
                    [child.path for child in page if child.path not in leading and child.path not in spared]
                )
                after = paths.name(page[-1].path)
                await self._pause()
                if self._stopping():
                    return True
        if spared:
            await self._metadata.apply(PostponeExpiry(at=self._now(), item=path, expires_at=min(spared.values())))
        return bool(spared)

    async def _unexpired_directories(self, top: Inode) -> dict[str, int]:
        """Return the expiry of the topmost directories in a tree whose own ``keep`` has not elapsed, by path."""
        retained_at, now, found, after = retained_of(top).at, self._earliest(), dict[str, int](), ""
        while not self._stopping():
            page = await self._metadata.walk_below(top.id, after, _WALK_PAGE_SIZE)
            for inode, keep in _with_keep(page):
                path = top.path + inode.path.removeprefix(paths.ELLIPSIS)
                if retained_at + keep * SECOND > now and found.keys().isdisjoint(paths.ancestors(path)):
                    found[path] = retained_at + keep * SECOND
            if len(page) < _WALK_PAGE_SIZE:
                break
            after = page[-1].path
            await self._pause()
        return found

    async def _purge(self, hidden_paths: Sequence[str]) -> None:
        if hidden_paths:
            at = self._earliest()
            not_before_at = self._now() + self._garbage_delay
            await self._metadata.apply(
                Purge(
                    at=at,
                    paths=tuple(hidden_paths),
                    garbage_not_before_at=not_before_at,
                    reason=PurgeReason.EXPIRED,
                )
            )
            self._on_purged()

    async def _pause(self) -> None:
        await deferLater(self._clock, self._clock.seconds() - self._step_began_seconds)
        self._step_began_seconds = self._clock.seconds()


def _with_keep(inodes: Iterable[Inode]) -> Iterable[tuple[Inode, int]]:
    return ((inode, keep) for inode in inodes if (keep := own_history(inode).keep))
