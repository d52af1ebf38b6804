"""
Takes the memory of downloads whose clients have stopped reading, as media players do.

While memory is short, such a download is *suspended*: it releases its buffers, and keeps only the cost of its
connection. It resumes ahead of new transfers when its client reads again. If downloads are waiting to resume, the
running ones are suspended in turn, so that each of those waits ends.

Suspending costs nothing if the content is on a disk. A bucket's object or a shard has to be requested again, so a
download that pauses after little progress is taken for a slow reader, and gets more time.
"""

import enum
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from twisted.internet.interfaces import IDelayedCall, IReactorTime

from callfs.runtime.fair_queue import FairQueue, Turn
from callfs.runtime.heap import TRIM_AFTER_BYTES

SUSPENDED_BYTES = 64 * 1024
"""What a suspended download counts against the memory for transfers: the data that it has yet to send."""

SLICE_SECONDS = 5.0
"""How long a download may run while others are waiting to resume."""

_CHECK_SECONDS = 0.1
_IDLE_SECONDS = 1.0
"""How long a client may accept nothing while memory is short. If transfers are waiting, one check is enough."""
_MAX_IDLE_SECONDS = 30.0
_WORTH_A_REQUEST_BYTES = 2 * 1024 * 1024


class Suspension(enum.Enum):
    """The result of asking the source of a download to release its memory."""

    KEPT_OPEN = enum.auto()
    """It has released its buffers, and continuing costs nothing."""
    CLOSED = enum.auto()
    """It has also closed its connections, and continuing costs a request."""
    REFUSED = enum.auto()
    """It has released nothing, because its content might be deleted before it is opened again."""


@dataclass(frozen=True)
class Suspendable:
    """
    The interface that suspension needs from a download.

    :param suspend: releases the buffers. It is never called during a read.
    :param acked_bytes: returns the number of bytes that the client has accepted.
    :param suspended_bytes: the memory that remains in use after that.
    :param may_wait: false if the client is another node, whose requests never wait.
    """

    suspend: Callable[[], Suspension]
    acked_bytes: Callable[[], int]
    suspended_bytes: int = SUSPENDED_BYTES
    may_wait: bool = True


class Downloads:
    """
    The downloads of a process that have a turn.

    :param is_short: returns whether memory is short.
    :param on_freed: called with an estimate of the freed bytes after a number of suspensions.
    :param max_suspended: the number beyond which downloads keep their turns. Each holds descriptors and sockets.
    :ivar suspended: the number of suspended downloads, including those that are waiting to resume.
    """

    def __init__(
        self,
        clock: IReactorTime,
        queue: FairQueue,
        is_short: Callable[[], bool],
        on_freed: Callable[[int], None],
        max_suspended: int,
    ) -> None:
        self.clock = clock
        self.queue = queue
        self.suspended = 0
        self._max_suspended = max_suspended
        self._ever_suspended: set[Download] = set()
        """These keep their places. One that could not be suspended again would keep others from resuming."""
        self._is_short = is_short
        self._on_freed = on_freed
        self._freed_bytes = 0
        self._running: dict[Download, None] = {}
        self._check: IDelayedCall | None = None

    @contextmanager
    def track(self, turn: Turn, source: Suspendable) -> Iterator[Download]:
        """Let a download be suspended while it is being sent. The caller releases the turn afterwards."""
        download = Download(self, turn, source)
        self.add_running(download)
        try:
            yield download
        finally:
            self._ever_suspended.discard(download)
            if download.is_suspended:
                self.suspended -= 1
            else:
                self.remove_running(download)

    def add_running(self, download: Download) -> None:
        """Start checking a download."""
        self._running[download] = None
        if self._check is None:
            self._check = self.clock.callLater(_CHECK_SECONDS, self._check_all)

    def remove_running(self, download: Download) -> None:
        """Stop checking a download."""
        del self._running[download]
        if not self._running and self._check is not None:
            self._check.cancel()
            self._check = None

    def may_suspend(self, download: Download) -> bool:
        """Return whether there is a place for a download among the suspended ones."""
        return download in self._ever_suspended or len(self._ever_suspended) < self._max_suspended

    def note_suspended(self, download: Download, freed_bytes: int) -> None:
        """Record a suspension. The freed memory lies between the buffers of other connections, so it is trimmed."""
        self.suspended += 1
        self._ever_suspended.add(download)
        self.remove_running(download)
        self._freed_bytes += freed_bytes
        if self._freed_bytes >= TRIM_AFTER_BYTES:
            self._on_freed(self._freed_bytes)
            self._freed_bytes = 0

    def _check_all(self) -> None:
        self._check = self.clock.callLater(_CHECK_SECONDS, self._check_all)
        if self._is_short() or self.queue.waiting:
            for download in list(self._running):
                if download in self._running:  # suspending one download can run others to their end
                    download.check()


class Download:
    """One download. Its sender calls :meth:`resume` before each read, and waits through :meth:`wait_for_client`."""

    def __init__(self, downloads: Downloads, turn: Turn, source: Suspendable) -> None:
        self.is_suspended = False
        self._downloads = downloads
        self._turn = turn
        self._source = source
        self._full_cost = turn.cost
        self._running_since = downloads.clock.seconds()
        self._is_slice_over = False
        self._is_blocked = False
        self._acked_bytes = -1
        self._acked_at = 0.0
        """The time at which a check first found ``_acked_bytes``."""
        self._was_closed = False
        self._acked_at_reopening = 0
        self._slow_reader_seconds = 0.0
        """Twice the length of the pause before the source was last opened again."""

    @property
    def may_continue(self) -> bool:
        """Whether :meth:`resume` would do nothing."""
        return not (self.is_suspended or self._is_slice_over)

    async def wait_for_client(self, blocked: Awaitable[None]) -> None:
        """Wait until the client accepts more data. The download can be suspended meanwhile."""
        self._is_blocked, self._acked_bytes = True, -1
        try:
            await blocked
        finally:
            self._is_blocked = False

    async def resume(self) -> None:
        """Wait until the download has its memory again."""
        if self._is_slice_over:
            self._suspend()
        if not self.is_suspended:
            return
        downloads = self._downloads
        if self._was_closed:
            self._acked_at_reopening = self._source.acked_bytes()
            self._slow_reader_seconds = min(2 * (downloads.clock.seconds() - self._acked_at), _MAX_IDLE_SECONDS)
        if self._source.may_wait:
            await downloads.queue.grow(self._turn, self._full_cost)
        else:
            downloads.queue.force(self._turn, self._full_cost)
        self.is_suspended = False
        self._running_since = downloads.clock.seconds()
        downloads.suspended -= 1
        downloads.add_running(self)

    def check(self) -> None:
        """Suspend the download if its client has paused, or if its time slice is over."""
        queue, now = self._downloads.queue, self._downloads.clock.seconds()
        self._is_slice_over = queue.has_growing and now - self._running_since >= SLICE_SECONDS
        if self._is_blocked and (self._has_paused(now) or self._is_slice_over):
            self._suspend()

    def _has_paused(self, now: float) -> bool:
        acked_bytes = self._source.acked_bytes()
        if acked_bytes != self._acked_bytes:
            self._acked_bytes, self._acked_at = acked_bytes, now
            return False
        idle_seconds = 0.0 if self._downloads.queue.waiting else _IDLE_SECONDS
        if acked_bytes - self._acked_at_reopening < _WORTH_A_REQUEST_BYTES:
            idle_seconds = max(idle_seconds, self._slow_reader_seconds)
        return now - self._acked_at >= idle_seconds

    def _suspend(self) -> None:
        downloads = self._downloads
        self._is_slice_over = False
        if not downloads.may_suspend(self):
            return
        if (suspension := self._source.suspend()) is Suspension.REFUSED:
            return
        self.is_suspended, self._was_closed = True, suspension is Suspension.CLOSED
        downloads.note_suspended(self, self._full_cost - self._source.suspended_bytes)
        downloads.queue.shrink(
            self._turn, min(self._source.suspended_bytes, self._turn.cost - self._turn.overdraft)
        )
