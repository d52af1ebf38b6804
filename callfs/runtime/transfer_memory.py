"""
A process's memory for transfers.

Buffers shrink as transfers become numerous, so that a slow transfer costs little. Each transfer also reserves the
memory that it needs at the smallest buffer size, and waits in a :class:`callfs.runtime.fair_queue.FairQueue` if
there is none. Three rules keep that wait harmless:

- A transfer reserves before it opens content, involves another node or starts a timeout.
- Requests from other nodes never wait, nor does the reading side of a copy, so no cycle of waits can form.
- The last quarter is kept for clients that have few transfers, so that one client's slow ones cannot starve others.
  Only users get its second half, because one person can appear as many visitors or customers.
"""

import resource
import socket
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Literal

from callfs.runtime.downloads import Downloads
from callfs.runtime.fair_queue import FairQueue, Queues, Turn
from callfs.runtime.requesters import Client

Direction = Literal["upload", "download"]

TRANSFER_BYTES = 512 * 1024
"""The cost of an ordinary transfer with the smallest buffers, including its TLS connection."""

READER_BYTES = 1024 * 1024
"""The further cost of a download whose reader fetches, decodes or decrypts its content."""

SMALL_BYTES = 256 * 1024
"""A transfer up to this size is neither counted nor delayed."""

MIN_BUFFER_BYTES = 32 * 1024
MAX_BUFFER_BYTES = 1024 * 1024
FEW_TRANSFERS = 4
_TCP_NOTSENT_LOWAT: int = getattr(socket, "TCP_NOTSENT_LOWAT", 25)
"""Builds of Python for old C libraries, such as the self-contained file's, lack Linux's constant."""

_DESCRIPTORS_PER_SUSPENDED = 6
"""A suspended download holds up to four descriptors. The rest is left for everything else, and a node raises
its limit to the hard one."""
_BUFFER_SHARE = 16
"""The sum of the transfers' buffer sizes is the limit divided by this. Each has up to four such buffers."""
_MIN_SPARE_BYTES = 16 * 1024 * 1024
"""Enough for the windows of two fast uploads from far away."""
_MAX_QUEUED_BYTES = 8 * 1024 * 1024
"""The sum of the sizes of the queues for received data. Longer queues do not make a busy process faster."""


class TransferMemory:
    """
    The accounts of a process's memory for transfers.

    :param on_freed: called with an estimate of the freed bytes, whenever the number of transfers has halved.
    :param max_suspended: see :class:`callfs.runtime.downloads.Downloads`.
    :ivar buffer_bytes: the size that a transfer's buffers should not exceed at the moment.
    :ivar has_small_buffers: whether that is less than the usual size of a read.
    :ivar queue_bytes: the same for the queue of received data that a transfer has yet to process.
    :ivar read_bytes: the same for one read from a socket.
    """

    def __init__(
        self,
        queues: Queues,
        limit_bytes: int = sys.maxsize,
        on_freed: Callable[[int], None] = lambda _: None,
        max_suspended: int = sys.maxsize,
    ) -> None:
        self.limit_bytes = limit_bytes
        self.queue = FairQueue(queues, "transfers", "memory for transfers", limit_bytes, self._ceiling)
        max_suspended = min(
            max_suspended, resource.getrlimit(resource.RLIMIT_NOFILE)[1] // _DESCRIPTORS_PER_SUSPENDED
        )
        self.downloads = Downloads(queues.clock, self.queue, lambda: self.is_short, on_freed, max_suspended)
        self._on_freed = on_freed
        self._streams = self._peak_streams = 0
        self._reported_streams = 0
        """The number of streams at their latest peak, or when they have last halved since."""
        self._spare_bytes = 0
        self._is_congested = False
        self.count_streams(0)

    @property
    def used_bytes(self) -> int:
        """The sum of the reservations, and of the spare memory that was taken."""
        return self.queue.used

    @property
    def streams(self) -> int:
        """The number of large bodies that are being received or sent."""
        return self._streams

    @property
    def is_short(self) -> bool:
        """Whether so much is in use that slow transfers should return their spare memory."""
        return self.used_bytes > self.limit_bytes // 4

    @contextmanager
    def stream(self) -> Iterator[None]:
        """Count a large body while it is being received or sent. Their number determines the buffer sizes."""
        self.count_streams(1)
        try:
            yield
        finally:
            self.count_streams(-1)

    def set_congested(self, is_congested: bool) -> None:
        """Set whether uploads are waiting for their storage. If so, reading ahead would only occupy memory."""
        self._is_congested = is_congested
        self.count_streams(0)

    def count_streams(self, change: int) -> None:
        """Change the number of streams; see :meth:`stream`."""
        self._streams += change
        streams = max(1, self._streams)
        share = self.limit_bytes // _BUFFER_SHARE // streams
        if self.downloads.suspended and self.is_short:
            share = 0  # more downloads are likely to pause, and a connection's buffers do not shrink again
        self.buffer_bytes = max(MIN_BUFFER_BYTES, min(share, MAX_BUFFER_BYTES))
        self.has_small_buffers = self.buffer_bytes < SMALL_BYTES
        self.queue_bytes = max(MIN_BUFFER_BYTES, min(_MAX_QUEUED_BYTES // streams, self.buffer_bytes))
        self.read_bytes = self.buffer_bytes
        if self._is_congested:
            self.queue_bytes, self.read_bytes = MIN_BUFFER_BYTES, min(self.read_bytes, 2 * MIN_BUFFER_BYTES)
        if self._streams > self._reported_streams:
            self._peak_streams = self._reported_streams = self._streams
        elif change < 0 and self._streams <= self._reported_streams // 2:
            # The last transfers of a burst report all of it, because they have reused the pages of the others.
            self._on_freed((self._peak_streams - self._streams) * MAX_BUFFER_BYTES)
            self._reported_streams = self._streams

    def limit_unsent(self, connection: socket.socket | None) -> None:
        """
        If memory is short, limit the data that waits in the kernel until a TCP connection can send it.

        A client that stops reading would otherwise pin 4 MiB, which count against the limit of a cgroup. Data in
        flight is not limited, so a distant client is as fast as before.
        """
        if connection is not None and self.buffer_bytes < MAX_BUFFER_BYTES:
            with suppress(OSError):  # the connection has just been closed
                connection.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, self.buffer_bytes // 2)

    def take_spare(self, count: int, may_idle: bool = False) -> int:
        """
        Take up to ``count`` bytes for an optional buffer, such as a larger window, and return the amount taken.

        Only the first half of the memory is spare. A stalled sender never returns its window, so all such buffers
        together get only a quarter. Return the memory with :meth:`return_spare`.

        :param may_idle: whether the holder can stay idle for days, like a mount. It leaves half of that to others.
        """
        share = max(self.limit_bytes // 4, _MIN_SPARE_BYTES) // (2 if may_idle else 1)
        taken = max(0, min(count, self.limit_bytes // 2 - self.used_bytes, share - self._spare_bytes))
        self._spare_bytes += taken
        self.queue.add_use(taken)
        return taken

    def return_spare(self, count: int) -> None:
        """Return memory that :meth:`take_spare` has provided."""
        self._spare_bytes -= count
        self.queue.add_use(-count)

    def reserve(
        self, client: Client, direction: Direction, cost: int = TRANSFER_BYTES, may_wait: bool = True
    ) -> Awaitable[Turn]:
        """Reserve the memory for a transfer. See :meth:`callfs.runtime.fair_queue.FairQueue.acquire`."""
        return self.queue.acquire(client, cost, direction, may_wait)

    def would_admit(self, client: Client, direction: Direction) -> bool:
        """Return whether an ordinary transfer could start now without waiting."""
        return self.queue.would_admit(client, TRANSFER_BYTES, direction)

    def _ceiling(self, client: Client, transfers: int) -> int:
        if transfers >= FEW_TRANSFERS:
            return self.limit_bytes * 3 // 4
        return self.limit_bytes if client.kind == "user" else self.limit_bytes * 7 // 8
