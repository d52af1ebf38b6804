"""
Overrides that make ``aioquic`` grant flow-control credit as routes consume data, not as it arrives.

Otherwise a route that is slower than its client would buffer the whole body in memory. This module relies on
``aioquic`` internals, so the library is pinned to a minor release and tests cover each change.
"""

from typing import Any

from aioquic.h3.connection import ErrorCode
from aioquic.quic.connection import QuicConnection, QuicConnectionState
from aioquic.quic.packet import QuicErrorCode
from aioquic.quic.stream import QuicStream, QuicStreamSender

INITIAL_WINDOW_BYTES = 64 * 1024
LARGE_WINDOW_BYTES = 1024 * 1024
CONNECTION_WINDOW_BYTES = 16 * 1024 * 1024
MAX_UNACKED_BYTES = 256 * 1024
"""The maximum amount of unacknowledged data that a stream may buffer in QUIC."""

_NO_ERRORS = (QuicErrorCode.NO_ERROR, ErrorCode.H3_NO_ERROR)
_MIN_SEND_WINDOW_BYTES = 16 * 1024
_MAX_FRAME_HEADER_BYTES = 9
"""The maximum size of a DATA frame header."""


def is_request_stream(stream_id: int) -> bool:
    """Return whether a stream is client-initiated and bidirectional (RFC 9000, section 2.1)."""
    return stream_id % 4 == 0


class ServerQuicConnection(QuicConnection):
    """
    The server side of a QUIC connection.

    :param options: see :class:`aioquic.quic.connection.QuicConnection`.
    """

    def __init__(self, max_streams: int, **options: Any) -> None:
        super().__init__(**options)
        limit = self._local_max_streams_bidi
        limit.value = limit.sent = max_streams
        # With a zero window, aioquic never raises the limit automatically.
        self._local_max_data_window = 0
        self._held: dict[int, int] = {}
        self._total_held = 0
        self._large_window_bytes: dict[int, int] = {}

    # Receive-side flow control.

    def hold(self, stream_id: int, count: int) -> None:
        """Withhold credit for ``count`` request bytes that are buffered for the route."""
        self._held[stream_id] = self._held.get(stream_id, 0) + count
        self._total_held += count

    def release(self, stream_id: int, count: int) -> None:
        """Return the credit for ``count`` bytes that the route has consumed."""
        self._total_held -= count
        if stream_id in self._held:
            self._held[stream_id] -= count
            self._review_window(stream_id)

    def release_connection_credit(self, count: int) -> None:
        """Return the credit for discarded data to the connection window, but not to the stream's window."""
        self._total_held -= count

    def enlarge_window(self, stream_id: int, size: int) -> None:
        """Enlarge a stream's receive window, so that the client can send further ahead of the route."""
        self._large_window_bytes[stream_id] = size
        self._review_window(stream_id)

    def _review_window(self, stream_id: int) -> None:
        """Recompute a stream's credit. aioquic does so only for new data, and the client may be blocked."""
        if (stream := self._streams.get(stream_id)) is not None:
            self._streams_credited[stream_id] = stream

    def forget_request(self, stream_id: int) -> None:
        """Drop the flow-control state of a finished request."""
        self._held.pop(stream_id, None)
        self._large_window_bytes.pop(stream_id, None)

    def _write_connection_limits(self, builder: Any, space: Any) -> None:
        limit, consumed = self._local_max_data, self._local_max_data_consumed - self._total_held
        if (limit.value - consumed) * 2 < CONNECTION_WINDOW_BYTES:
            limit.value = consumed + CONNECTION_WINDOW_BYTES
        super()._write_connection_limits(builder, space)

    def _write_stream_limits(self, builder: Any, space: Any, stream: QuicStream) -> None:
        if is_request_stream(stream.stream_id or 0) and stream.receiver.final_size is None:
            stream.max_stream_data_local_window = 0
            window = self._large_window_bytes.get(stream.stream_id or 0, INITIAL_WINDOW_BYTES)
            consumed = stream.receiver.starting_offset() - self._held.get(stream.stream_id or 0, 0)
            if (stream.max_stream_data_local - consumed) * 2 < window:
                stream.max_stream_data_local = consumed + window
        super()._write_stream_limits(builder, space, stream)

    # Send-side flow control.

    def send_window(self, stream_id: int) -> int:
        """Return how many response bytes can be queued now, within flow control and :data:`MAX_UNACKED_BYTES`."""
        stream = self._streams.get(stream_id)
        if stream is None:
            return 0
        sender = stream.sender
        waiting = sum(unsent_bytes(each.sender) for each in self._streams.values())
        return (
            min(
                MAX_UNACKED_BYTES - (sender._buffer_stop - sender._buffer_start),
                stream.max_stream_data_remote - sender._buffer_stop,
                self._remote_max_data - self._remote_max_data_used - waiting,
            )
            - _MAX_FRAME_HEADER_BYTES
        )

    def has_send_window(self, stream_id: int) -> bool:
        """Return whether the send window is large enough to resume a stream. Many tiny writes are inefficient."""
        window = self.send_window(stream_id)
        return window >= _MIN_SEND_WINDOW_BYTES or (
            window > 0 and _is_acknowledged(self._streams[stream_id].sender)
        )

    def sender(self, stream_id: int) -> QuicStreamSender | None:
        """Return the sending part of a stream, or ``None`` if both parts have finished."""
        stream = self._streams.get(stream_id)
        return None if stream is None else stream.sender

    @property
    def client_closed_cleanly(self) -> bool:
        """
        Whether the client closed the connection without an error.

        Some clients do so as soon as they receive the last byte, and never acknowledge it.
        """
        end = self._closing_event
        return self._state is QuicConnectionState.DRAINING and end is not None and end.error_code in _NO_ERRORS

    @property
    def undelivered(self) -> tuple[bool, bool]:
        """A pair of flags: whether any responses are unacknowledged, and whether any other stream data is."""
        waiting = [
            is_request_stream(stream_id)
            for stream_id, each in self._streams.items()
            if not (each.sender.is_finished if is_request_stream(stream_id) else _is_acknowledged(each.sender))
        ]
        return any(waiting), not all(waiting)


def delivered(sender: QuicStreamSender) -> bool | None:
    """Return true if a response is fully acknowledged, false if it was reset, or ``None`` if it is pending."""
    if sender.reset_reliable_size is not None:
        return False
    return True if sender.is_finished else None


def _is_acknowledged(sender: QuicStreamSender) -> bool:
    return sender._buffer_start == sender._buffer_stop


def unsent_bytes(sender: QuicStreamSender) -> int:
    """Return the number of buffered bytes that have never been transmitted."""
    return 0 if sender.reset_reliable_size is not None else sender._buffer_stop - sender.highest_offset
