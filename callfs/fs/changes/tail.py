"""
Polls the feed once for all waiting readers of a process.

Waiters are indexed by path. An entry costs one lookup per ancestor, however many readers wait for other paths. Only
an entry that affects a whole tree is compared with every watched path. A waiter that no entry concerns receives the
tail's cursor when it times out, so it never has to read those entries itself.
"""

from collections.abc import Iterator

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from callfs.errors import CallFSError
from callfs.fs.changes.view import affects_descendants, states
from callfs.fs.feed_entries import BATCH_ENTRIES, Cursor, cursor_of, read_after
from callfs.metadata.feed import Change
from callfs.metadata.interfaces import IMetadataStore
from callfs.paths import ancestors, is_within

POLL_SECONDS = 0.1

_WAKE_BATCH = 50
"""The number of waiters that are woken in one reactor iteration, so that other requests get their turn."""

_log = Logger()


class _Waiter:
    """
    A reader that has seen everything up to ``cursor``.

    It is in the index for as long as no entry up to the tail's cursor concerns it.
    """

    __slots__ = ("cursor", "path", "result", "timer")

    def __init__(self, path: str, cursor: Cursor) -> None:
        self.path = path
        self.cursor = cursor
        self.result: Deferred[Cursor]
        self.timer: IDelayedCall


class Tail:
    """A loop that reads new entries while any reader is waiting."""

    def __init__(self, metadata: IMetadataStore, clock: IReactorTime) -> None:
        self._metadata = metadata
        self._clock = clock
        self._waiters: dict[str, set[_Waiter]] = {}
        self._cursor: Cursor | None = None
        """The last entry that was examined, or ``None`` if the loop is not running."""
        self._pause: Deferred[None] | None = None
        self.is_stopped = False

    def wait(self, path: str, cursor: Cursor, seconds: float) -> Deferred[Cursor]:
        """
        Wait until an entry after ``cursor`` may concern ``path``, or for at most ``seconds``.

        :return: the cursor to read from. No entry between the two cursors concerns the path.
        """
        if self.is_stopped or (self._cursor is not None and self._cursor.position > cursor.position):
            return succeed(cursor)  # the tail has passed entries that the reader has not seen
        waiter = _Waiter(path, cursor)
        waiter.result = Deferred(lambda _: self._cancel(waiter))
        waiter.timer = self._clock.callLater(seconds, self._release, waiter)
        self._waiters.setdefault(path, set()).add(waiter)
        if self._cursor is None:
            self._cursor = cursor
            Deferred.fromCoroutine(self._run())
        return waiter.result

    def stop(self) -> None:
        """End all waits, now and in the future."""
        self.is_stopped = True
        for waiter in self._all_waiters():
            self._release(waiter)
        if self._pause is not None:
            self._pause.cancel()

    async def _run(self) -> None:
        try:
            while self._waiters:
                self._pause = deferLater(self._clock, POLL_SECONDS)
                await self._pause
                while self._waiters and await self._poll():
                    pass
        except Exception as error:
            if not isinstance(error, CallFSError | CancelledError):
                _log.failure("cannot follow the change feed", event="feed_failed")
        # After a failure, each reader finds out for itself whether the store is unavailable or its cursor expired.
        remaining = self._all_waiters()
        for waiter in remaining:
            self._remove(waiter, self._cursor)
        self._cursor = self._pause = None
        await self._wake(remaining)

    async def _poll(self) -> bool:
        """Examine the next entries, and return whether there may be more."""
        assert self._cursor is not None
        entries = await read_after(self._metadata, self._cursor, BATCH_ENTRIES)
        woken = []
        previous = None
        for entry in entries:
            for waiter in list(self._concerned(entry.value)):
                if waiter.cursor.position < int(entry.name):
                    self._remove(waiter, self._cursor if previous is None else cursor_of(previous))
                    woken.append(waiter)
            previous = entry
        if previous is not None:
            self._cursor = cursor_of(previous)
        await self._wake(woken)
        return len(entries) == BATCH_ENTRIES

    def _concerned(self, change: Change) -> Iterator[_Waiter]:
        paths: set[str] = set()
        for state in states(change):
            paths.update(ancestors(state.path), (state.path,))
            if affects_descendants(change):
                paths.update(path for path in self._waiters if is_within(path, state.path))
        for path in paths:
            yield from self._waiters.get(path, ())

    async def _wake(self, waiters: list[_Waiter]) -> None:
        for number, waiter in enumerate(waiters, 1):
            self._release(waiter)
            if number % _WAKE_BATCH == 0:
                await deferLater(self._clock, 0)

    def _all_waiters(self) -> list[_Waiter]:
        return [waiter for waiters in self._waiters.values() for waiter in waiters]

    def _remove(self, waiter: _Waiter, examined: Cursor | None) -> None:
        """Take a waiter out of the index, if it is still there, and advance it to the entry ``examined``."""
        waiters = self._waiters.get(waiter.path)
        if waiters is None or waiter not in waiters:
            return
        waiters.remove(waiter)
        if not waiters:
            del self._waiters[waiter.path]
        if examined is not None and examined.position > waiter.cursor.position:
            waiter.cursor = examined

    def _cancel(self, waiter: _Waiter) -> None:
        self._remove(waiter, self._cursor)
        if waiter.timer.active():
            waiter.timer.cancel()

    def _release(self, waiter: _Waiter) -> None:
        self._cancel(waiter)
        if not waiter.result.called:
            waiter.result.callback(waiter.cursor)
