"""
The receive windows of uploads. A window limits both the data in flight and the memory that an upload occupies.

A client may send 64 KiB of a body before the route starts reading it. The window then opens to 1 MiB, on a limited
number of streams per connection. It quadruples whenever the route reads a whole window within half a second, so
that latency does not limit a fast link. That growth is limited per stream, per connection and per process.
:mod:`callfs.runtime.receive_window` keeps all of this within the node's memory.
"""

from callfs.runtime.receive_window import ReceiveWindow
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


class _Window(ReceiveWindow):
    """The receive window of one stream."""

    def __init__(self, context: Context) -> None:
        super().__init__(context.memory, context.clock.seconds, INITIAL_WINDOW_BYTES)
        self.credit = INITIAL_WINDOW_BYTES
        """The number of bytes that the client may still send."""
        self.growth = 0
        """The part of ``size`` that counts against the growth limits."""

    def announce(self, at_least: int = 0) -> int:
        increment = super().announce(at_least)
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
        self._windows[stream_id] = _Window(self._context)

    def remove(self, stream_id: int) -> None:
        """Remove the window of a stream that no longer buffers data, if it has one."""
        if (window := self._windows.pop(stream_id, None)) is not None:
            self._large.discard(stream_id)
            self._count_growth(window, -window.growth)
            window.reset()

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
        if window.open(LARGE_WINDOW_BYTES):
            self._large.add(stream_id)
        return window.announce()

    def release(self, stream_id: int, count: int, *, was_read: bool) -> int:
        """Record that ``count`` bytes were read by the route, or discarded. Return the increment to send, or 0."""
        window = self._windows.get(stream_id)
        if window is None:
            return 0
        if window.release(count, was_read=was_read):
            self._grow(window)
        elif window.growth > window.spare_bytes:
            self._count_growth(window, window.spare_bytes - window.growth)
        return window.announce(at_least=window.size // 4)

    def _grow(self, window: _Window) -> None:
        growth = min(
            3 * window.size,
            MAX_WINDOW_BYTES - window.size,
            MAX_CONNECTION_GROWTH_BYTES - self._growth,
            MAX_PROCESS_GROWTH_BYTES - self._context.window_growth_bytes,
        )
        self._count_growth(window, window.grow(growth))

    def _count_growth(self, window: _Window, count: int) -> None:
        window.growth += count
        self._growth += count
        self._context.window_growth_bytes += count
