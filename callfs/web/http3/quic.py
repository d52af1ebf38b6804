"""
Overrides that make ``aioquic`` grant flow-control credit as routes consume data, not as it arrives.

Otherwise a route that is slower than its client would buffer the whole body in memory. This module relies on
``aioquic`` internals, so the library is pinned to a minor release and tests cover each change.
"""

from __future__ import annotations

from typing import Any

from aioquic.h3.connection import ErrorCode
from aioquic.quic.connection import QuicConnection, QuicConnectionState
from aioquic.quic.packet import QuicErrorCode
from aioquic.quic.stream import QuicStream, QuicStreamSender

FIRST_CREDIT_BYTES = 64 * 1024
WIDE_CREDIT_BYTES = 1024 * 1024
CONNECTION_CREDIT_BYTES = 16 * 1024 * 1024
UNACKNOWLEDGED_BYTES = 256 * 1024
"""The maximum amount of unacknowledged data that a stream may buffer in QUIC."""

_NO_ERRORS = (QuicErrorCode.NO_ERROR, ErrorCode.H3_NO_ERROR)
_LEAST_ROOM_BYTES = 16 * 1024
_FRAME_BYTES = 9
"""The maximum size of a DATA frame header."""


def is_request(stream_id: int) -> bool:
    """Return whether a stream is client-initiated and bidirectional (RFC 9000, section 2.1)."""
    return stream_id % 4 == 0


class ServerQUIC(QuicConnection):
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
        self._held_in_all = 0
        self._wide: set[int] = set()

    # Receive-side flow control.

    def hold(self, stream_id: int, count: int) -> None:
        """Withhold credit for ``count`` request bytes that are buffered for the route."""
        self._held[stream_id] = self._held.get(stream_id, 0) + count
        self._held_in_all += count

    def release(self, stream_id: int, count: int) -> None:
        """Return the credit for ``count`` bytes that the route has consumed."""
        self._held_in_all -= count
        if stream_id in self._held:
            self._held[stream_id] -= count

    def throw_away(self, count: int) -> None:
        """Return the credit for discarded data to the connection window, but not to the stream's window."""
        self._held_in_all -= count

    def widen(self, stream_id: int) -> None:
        """Enlarge a stream's receive window, so that the client can send further ahead of the route."""
        self._wide.add(stream_id)

    def forget(self, stream_id: int) -> None:
        """Drop the flow-control state of a finished request."""
        self._held.pop(stream_id, None)
        self._wide.discard(stream_id)

    def _write_connection_limits(self, builder: Any, space: Any) -> None:
        limit, taken = self._local_max_data, self._local_max_data_consumed - self._held_in_all
        if (limit.value - taken) * 2 < CONNECTION_CREDIT_BYTES:
            limit.value = taken + CONNECTION_CREDIT_BYTES
        super()._write_connection_limits(builder, space)

    def _write_stream_limits(self, builder: Any, space: Any, stream: QuicStream) -> None:
        if is_request(stream.stream_id or 0) and stream.receiver.final_size is None:
            stream.max_stream_data_local_window = 0
            window = WIDE_CREDIT_BYTES if stream.stream_id in self._wide else FIRST_CREDIT_BYTES
            taken = stream.receiver.starting_offset() - self._held.get(stream.stream_id or 0, 0)
            if (stream.max_stream_data_local - taken) * 2 < window:
                stream.max_stream_data_local = taken + window
        super()._write_stream_limits(builder, space, stream)

    # Send-side flow control.

    def room(self, stream_id: int) -> int:
        """Return how many response bytes can be queued now, within flow control and :data:`MAX_UNACKED_BYTES`."""
        stream = self._streams.get(stream_id)
        if stream is None:
            return 0
        sender = stream.sender
        waiting = sum(unsent(each.sender) for each in self._streams.values())
        return (
            min(
                UNACKNOWLEDGED_BYTES - (sender._buffer_stop - sender._buffer_start),
                stream.max_stream_data_remote - sender._buffer_stop,
                self._remote_max_data - self._remote_max_data_used - waiting,
            )
            - _FRAME_BYTES
        )

    def has_room(self, stream_id: int) -> bool:
        """Return whether the send window is large enough to resume a stream. Many tiny writes are inefficient."""
        room = self.room(stream_id)
        return room >= _LEAST_ROOM_BYTES or (room > 0 and _is_acknowledged(self._streams[stream_id].sender))

    def sender(self, stream_id: int) -> QuicStreamSender | None:
        """Return the sending part of a stream, or ``None`` if both parts have finished."""
        stream = self._streams.get(stream_id)
        return None if stream is None else stream.sender

    @property
    def client_is_content(self) -> bool:
        """
        Whether the client closed the connection without an error.

        Some clients do so as soon as they receive the last byte, and never acknowledge it.
        """
        end = self._close_event
        return self._state is QuicConnectionState.DRAINING and end is not None and end.error_code in _NO_ERRORS

    @property
    def undelivered(self) -> tuple[bool, bool]:
        """A pair of flags: whether any responses are unacknowledged, and whether any other stream data is."""
        waiting = [
            is_request(stream_id)
            for stream_id, each in self._streams.items()
            if not (each.sender.is_finished if is_request(stream_id) else _is_acknowledged(each.sender))
        ]
        return any(waiting), not all(waiting)


def delivered(sender: QuicStreamSender) -> bool | None:
    """Return true if a response is fully acknowledged, false if it was reset, or ``None`` if it is pending."""
    if sender.reset_reliable_size is not None:
        return False
    return True if sender.is_finished else None


def _is_acknowledged(sender: QuicStreamSender) -> bool:
    return sender._buffer_start == sender._buffer_stop


def unsent(sender: QuicStreamSender) -> int:
    """Return the number of buffered bytes that have never been transmitted."""
    return 0 if sender.reset_reliable_size is not None else sender._buffer_stop - sender.highest_offset
