"""
The receive windows of uploads. A window limits both the data in flight and the memory that an upload occupies.

A client may send 64 KiB of a body before the route starts reading it. The window then opens to 1 MiB, on a limited
number of streams per connection. It quadruples whenever the route reads a whole window within half a second, so
that latency does not limit a fast link. That growth is limited per stream, per connection and per process.
"""

from __future__ import annotations

from callfs.web.server.http.context import Context
from callfs.web.server.http2.frames import ErrorCode, ProtocolError
from callfs.web.server.http2.session import INITIAL_WINDOW_BYTES

_MIB = 1024 * 1024
LARGE_WINDOW_BYTES = _MIB
MAX_LARGE_WINDOW_STREAMS = 8
MAX_WINDOW_BYTES = 8 * _MIB
"""The largest window of a stream. It sustains about 500 Mbit/s at a round-trip time of 100 ms."""

MAX_CONNECTION_GROWTH_BYTES = 16 * _MIB
MAX_PROCESS_GROWTH_BYTES = 128 * _MIB
GROWTH_SECONDS = 0.5


class _Window:
    """The receive window of one stream."""

    def __init__(self, now_seconds: float) -> None:
        self.size = INITIAL_WINDOW_BYTES
        """The sum of the client's credit, the data that the route has not read, and ``unannounced``."""
        self.credit = INITIAL_WINDOW_BYTES
        """The number of bytes that the client may still send."""
        self.unannounced = 0
        """Credit that is held back, so that fewer WINDOW_UPDATE frames are sent."""
        self.growth = 0
        """The part of ``size`` that counts against the growth limits."""
        self.measured_since = now_seconds
        self.measured_bytes = 0
        """The number of bytes that the route has read since ``measured_since``."""

    def announce(self) -> int:
        """Give the client the credit that was held back, and return its amount."""
        increment, self.unannounced = self.unannounced, 0
        self.credit += increment
        return increment


class ReceiveWindows:
    """The receive windows of one connection's streams."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._windows: dict[int, _Window] = {}
        self._large: set[int] = set()
        self._growth = 0

    def add(self, stream_id: int) -> None:
        """Create the window of a request that has a body."""
        self._windows[stream_id] = _Window(self._context.clock.seconds())

    def remove(self, stream_id: int) -> None:
        """Remove the window of a stream that no longer buffers data, if it has one."""
        if (window := self._windows.pop(stream_id, None)) is not None:
            self._large.discard(stream_id)
            growth = window.growth
            self._count_growth(window, -growth)
            self._context.memory.return_spare(growth)

    def receive(self, stream_id: int, count: int) -> None:
        """
        Deduct received bytes from the client's credit.

        :raises ProtocolError: the client exceeded its credit.
        """
        window = self._windows[stream_id]
        window.credit -= count
        if window.credit < 0:
            raise ProtocolError("receive window exceeded", ErrorCode.FLOW_CONTROL_ERROR)

    def enlarge(self, stream_id: int) -> int:
        """Open a large window unless too many streams have one. Return the increment to send, or 0."""
        window = self._windows[stream_id]
        if len(self._large) >= MAX_LARGE_WINDOW_STREAMS or window.size >= LARGE_WINDOW_BYTES:
            return 0
        if self._context.memory.buffer_bytes < LARGE_WINDOW_BYTES // 8:
            return 0  # memory is short, so the window has to earn its size by growing
        self._large.add(stream_id)
        window.unannounced += LARGE_WINDOW_BYTES - window.size
        window.size = LARGE_WINDOW_BYTES
        return window.announce()

    def release(self, stream_id: int, count: int, *, was_read: bool) -> int:
        """Record that ``count`` bytes were read by the route, or discarded. Return the increment to send, or 0."""
        window = self._windows.get(stream_id)
        if window is None:
            return 0
        window.unannounced += count
        window.measured_bytes += count if was_read else 0
        if window.measured_bytes >= window.size:
            now = self._context.clock.seconds()
            if now - window.measured_since <= GROWTH_SECONDS:
                self._grow(window)
            window.measured_since, window.measured_bytes = now, 0
        return window.announce() if window.unannounced >= window.size // 4 else 0

    def _grow(self, window: _Window) -> None:
        growth = min(
            3 * window.size,
            MAX_WINDOW_BYTES - window.size,
            MAX_CONNECTION_GROWTH_BYTES - self._growth,
            MAX_PROCESS_GROWTH_BYTES - self._context.window_growth_bytes,
        )
        growth = self._context.memory.take_spare(growth)
        window.size += growth
        window.unannounced += growth
        self._count_growth(window, growth)

    def _count_growth(self, window: _Window, count: int) -> None:
        window.growth += count
        self._growth += count
        self._context.window_growth_bytes += count
